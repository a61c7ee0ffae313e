//! Checksums of a source's trades over id ranges, used to locate differences between two event logs.

use crate::ingest::ids::IdSet;
use crate::ingest::model::{IdRange, Side, Trade};
use cryptorun_core::types::trade_id::TradeId;
use std::collections::BTreeMap;

/// Number of consecutive ids covered by one checksum.
const IDS_PER_BLOCK: u64 = 64;
/// Number of subranges into which a differing range is split.
const SPLIT_FACTOR: u64 = 64;

#[derive(Debug, Default)]
pub struct TradeDigest {
    ids: IdSet,
    /// The sum of the trades' hashes, by block number.
    sums: BTreeMap<u64, u64>,
    /// Ids that were stored more than once.
    duplicates: IdSet,
}

impl TradeDigest {
    /// Adds a trade to the checksums. If its id was added before, the first version of the trade keeps counting until
    /// [`Self::replace`] is called.
    pub fn add(&mut self, trade: &Trade) {
        if self.ids.insert(trade.id) {
            let sum = self.sums.entry(trade.id.0 / IDS_PER_BLOCK).or_default();
            *sum = sum.wrapping_add(hash(trade));
        } else {
            self.duplicates.insert(trade.id);
        }
    }

    /// Replaces a trade's contribution with that of another version with the same id.
    pub fn replace(&mut self, before: &Trade, now: &Trade) {
        let sum = self.sums.entry(now.id.0 / IDS_PER_BLOCK).or_default();
        *sum = sum.wrapping_sub(hash(before)).wrapping_add(hash(now));
    }

    /// Takes a trade out of the checksums, if it is in them.
    pub fn remove(&mut self, trade: &Trade) {
        if self.ids.remove(trade.id) {
            let sum = self.sums.entry(trade.id.0 / IDS_PER_BLOCK).or_default();
            *sum = sum.wrapping_sub(hash(trade));
        }
    }

    pub fn duplicates(&self) -> &IdSet {
        &self.duplicates
    }

    pub fn ids(&self) -> &IdSet {
        &self.ids
    }

    /// Returns the checksum of a whole range, or of a subrange from [`split_range`].
    pub fn checksum(&self, part: IdRange) -> u64 {
        let blocks = self.sums.range(part.first.0 / IDS_PER_BLOCK..=part.last.0 / IDS_PER_BLOCK);
        blocks.fold(0, |all, (_, sum)| all.wrapping_add(*sum))
    }
}

/// Splits a range into block-aligned subranges. Returns none if the range is within one block.
pub fn split_range(span: IdRange) -> Vec<IdRange> {
    let (first, last) = (span.first.0 / IDS_PER_BLOCK, span.last.0 / IDS_PER_BLOCK);
    if first == last {
        return Vec::new();
    }
    let blocks = (last - first + 1).div_ceil(SPLIT_FACTOR);
    let part = |from: u64| {
        let last = from.saturating_add(blocks).saturating_mul(IDS_PER_BLOCK).saturating_sub(1);
        let first = TradeId(from * IDS_PER_BLOCK).max(span.first);
        IdRange { first, last: TradeId(last).min(span.last) }
    };
    let starts = (0..SPLIT_FACTOR).map(|at| first + at * blocks);
    starts.take_while(|from| *from <= last).map(part).collect()
}

fn hash(trade: &Trade) -> u64 {
    let Trade { source: _, id, at_us, price, qty, price_scale, qty_scale, taker } = trade;
    let mut bytes = [0; 35];
    let numbers = [id.0, at_us.0, price.cast_unsigned(), qty.cast_unsigned()];
    for (to, number) in bytes.chunks_exact_mut(8).zip(numbers) {
        to.copy_from_slice(&number.to_le_bytes());
    }
    bytes[32..].copy_from_slice(&[*price_scale, *qty_scale, u8::from(*taker == Side::Buy)]);
    let hash = blake3::hash(&bytes);
    hash.as_bytes().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingest::test_util::trade;
    use proptest::prelude::*;

    #[test]
    fn splitting_ranges_locates_a_single_differing_trade() {
        let span = IdRange { first: TradeId(70), last: TradeId(70_000) };
        let (mut ours, mut theirs) = (TradeDigest::default(), TradeDigest::default());
        for id in (70..=70_000).rev() {
            ours.add(&trade(id));
            ours.add(&trade(id)); // As after a crash, each trade is stored twice.
        }
        for id in 70..=70_000 {
            let price = trade(id).price + i64::from(id == 4711);
            theirs.add(&Trade { price, ..trade(id) });
        }
        let (mut differs, mut checked) = (vec![span], 0);
        while !split_range(differs[0]).is_empty() {
            let all: Vec<IdRange> = differs.iter().flat_map(|it| split_range(*it)).collect();
            checked += all.len();
            let sum = |sum: u64, part: &IdRange| sum.wrapping_add(ours.checksum(*part));
            assert_eq!(all.iter().fold(0, sum), ours.checksum(differs[0]));
            differs =
                all.into_iter().filter(|it| ours.checksum(*it) != theirs.checksum(*it)).collect();
            assert_eq!(differs.len(), 1);
        }
        assert!(
            differs[0].contains(TradeId(4711))
                && differs[0].count() <= IDS_PER_BLOCK
                && checked < 130
        );
    }

    proptest! {
        #[test]
        fn parts_are_the_whole_span_and_never_share_a_block(first in 0u64..=u64::MAX, more in 0u64..1 << 40) {
            let span = IdRange { first: TradeId(first), last: TradeId(first.saturating_add(more)) };
            let parts = split_range(span);
            if let (Some(a), Some(b)) = (parts.first(), parts.last()) {
                prop_assert_eq!((a.first, b.last), (span.first, span.last));
                prop_assert!(parts.len() <= SPLIT_FACTOR as usize);
            } else {
                prop_assert_eq!(span.first.0 / IDS_PER_BLOCK, span.last.0 / IDS_PER_BLOCK);
            }
            for pair in parts.windows(2) {
                prop_assert_eq!(pair[0].last + 1, pair[1].first);
                prop_assert_eq!(pair[1].first.0 % IDS_PER_BLOCK, 0);
            }
        }
    }
}
