//! Delta encoding of the trade ids that a region announces. A source with a few new consecutive ids takes one byte.

use super::message::LinkState;
use crate::ingest::model::IdRange;
use cryptorun_core::types::trade_id::TradeId;

/// Newly received id ranges, keyed and sorted by the source's index in the last `State` message.
pub type GainedIds = Vec<(u16, Vec<IdRange>)>;
/// Encoded [`GainedIds`]: small numbers that usually take one byte each on the wire.
///
/// Each source starts with `4 * skipped + code`, where `skipped` counts the sources left out since the previous one. A
/// code below [`CODE_RANGES`] means the next `code + 1` consecutive ids. Otherwise the number of ranges follows, and
/// for each range its zigzag distance from the next expected id and its length minus one.
pub type IdDeltas = Vec<u64>;

const CODE_RANGES: u64 = 3;

/// The last announced id by source index. Both ends of a link keep identical copies.
#[derive(Default)]
pub struct LastIds(Vec<TradeId>);

impl LastIds {
    pub fn of(state: &LinkState) -> Self {
        let last = |ids: &[IdRange]| ids.last().map_or(TradeId::ZERO, |range| range.last);
        Self(state.sources.iter().map(|held| last(&held.ids)).collect())
    }

    pub fn encode(&mut self, gains: GainedIds) -> IdDeltas {
        let (mut deltas, mut next_index) = (IdDeltas::new(), 0);
        for (index, ranges) in gains {
            let Some(end) = self.0.get_mut(usize::from(index)) else { continue };
            let header = 4 * (u64::from(index) - next_index);
            next_index = u64::from(index) + 1;
            if let [IdRange { first, last }] = &ranges[..]
                && end.checked_add(1) == Some(*first)
                && *last - *first < CODE_RANGES
            {
                deltas.push(header + (*last - *first));
                *end = *last;
                continue;
            }
            deltas.extend([header + CODE_RANGES, ranges.len() as u64]);
            for IdRange { first, last } in ranges {
                let step = first.0.wrapping_sub(end.wrapping_add(1).0).cast_signed();
                deltas.extend([zigzag(step), last - first]);
                *end = last;
            }
        }
        deltas
    }

    /// Decodes an announcement, stopping at the first malformed entry.
    pub fn decode(&mut self, deltas: IdDeltas) -> GainedIds {
        let (mut gains, mut deltas, mut next_index) = (GainedIds::new(), deltas.into_iter(), 0u64);
        let mut next = |index: u64, deltas: &mut std::vec::IntoIter<u64>, code: u64| {
            let end = self.0.get_mut(usize::try_from(index).ok()?)?;
            let mut range = |step: u64, more: u64| {
                let first = end.wrapping_add(1).wrapping_add(step);
                *end = first.checked_add(more)?;
                Some(IdRange { first, last: *end })
            };
            if code < CODE_RANGES {
                return Some(vec![range(0, code)?]);
            }
            let count = deltas.next()?;
            let ranges = (0..count)
                .map_while(|_| range(unzigzag(deltas.next()?).cast_unsigned(), deltas.next()?));
            Some(ranges.collect())
        };
        while let Some(header) = deltas.next() {
            let index = next_index.saturating_add(header / 4);
            let Some(ranges) = next(index, &mut deltas, header % 4) else { break };
            gains.push((index as u16, ranges));
            next_index = index + 1;
        }
        gains
    }
}

/// Maps signed numbers of small magnitude to small unsigned numbers.
fn zigzag(number: i64) -> u64 {
    (number << 1 ^ number >> 63).cast_unsigned()
}

fn unzigzag(number: u64) -> i64 {
    (number >> 1).cast_signed() ^ -((number & 1).cast_signed())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingest::test_util::source;
    use crate::storage::codec::encode;
    use crate::tiers::hot::message::{LinkMessage, SourceState};
    use proptest::prelude::*;

    fn codec_pair(lasts: &[u64]) -> [LastIds; 2] {
        let held = |last: &u64| {
            let ids = vec![IdRange { first: TradeId::ZERO, last: TradeId(*last) }];
            SourceState { source: source(), ids }
        };
        let state = LinkState { sources: lasts.iter().map(held).collect(), ..LinkState::default() };
        [LastIds::of(&state), LastIds::of(&state)]
    }

    #[test]
    fn consecutive_ids_take_one_byte_per_source() {
        let [mut here, _] = codec_pair(&[70_000_000; 200]);
        let next = IdRange { first: TradeId(70_000_001), last: TradeId(70_000_003) };
        let deltas = here.encode((0..200).map(|index| (index, vec![next])).collect());
        let bytes = encode(&LinkMessage::Have(deltas)).len();
        assert!(bytes <= 200 + 4, "{bytes}");
    }

    proptest! {
        #[test]
        fn sender_and_receiver_agree_on_the_ids(
            announced in prop::collection::vec((0u16..3, any::<u64>(), 0u64..9), 0..20),
        ) {
            let [mut here, mut there] = codec_pair(&[5, u64::MAX, 0]);
            for (index, first, more) in announced {
                let range = IdRange { first: TradeId(first), last: TradeId(first.saturating_add(more)) };
                let gains = vec![(index, vec![range, range])];
                let deltas = here.encode(gains.clone());
                prop_assert_eq!(there.decode(deltas), gains);
            }
        }

        #[test]
        fn arbitrary_deltas_never_panic(deltas in prop::collection::vec(any::<u64>(), 0..9)) {
            let [mut ends, _] = codec_pair(&[5, 6, 7]);
            for (index, ranges) in ends.decode(deltas) {
                prop_assert!(index < 3 && ranges.iter().all(|range| range.first <= range.last));
            }
        }
    }
}
