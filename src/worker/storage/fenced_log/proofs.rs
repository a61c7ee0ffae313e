//! A record's completeness proofs: for each source, the time up to which the chain is proven to have every trade.
//!
//! Every record repeats the proofs of all sources, so a copy's last record gives its age, and a cut reverts the proofs
//! together with the rows. `tiers/quality.rs` computes them.

use super::record::{RecordError, split_proofs};
use super::store::{Store, StoreError};
use crate::ingest::model::Source;
use crate::storage::codec::{decode, encode};
use cryptorun_core::types::market_time::Minute;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::types::trade_id::TradeId;
use std::collections::BTreeMap;

/// The format states each watermark this much later than the time up to which it has closed the candles.
const STORED_WATERMARK_LEAD: Millis = Millis::secs(5);
/// A minute is finished without the sources that trail the others by more than this.
const TRAILING_MAX: Millis = Millis::secs(5);

/// States up to which trade id and time the log is known to have all of one source's trades.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SourceProof {
    /// Every id up to this one is stored, known to be lost, or was never issued. `None` before the first trade.
    pub last_id: Option<TradeId>,
    /// No trade before this time has an id above `last_id`. Never decreases once `last_id` is set.
    pub proven_to: WallTime,
    /// The venue time up to which this source's feed has been processed. The candles that end by then have closed.
    pub watermark: WallTime,
    /// Whether the venue has stopped trading the pair.
    pub is_halted: bool,
}

/// How far a scope's sources have closed their minutes. Each field is the first minute that is not covered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Closing {
    /// The minutes that some source has closed.
    pub newest: Minute,
    /// The minutes that every source has closed, except for halted sources and those that trail far behind.
    pub finished: Minute,
    /// Changes whenever a source closes a minute.
    sum: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Proofs {
    /// How far each source that the writer tracked is complete. `None` for a record written before cluster version 5.
    sources: Option<BTreeMap<Source, SourceProof>>,
    /// The latest time up to which any source is known to be complete, or the record's watermark if `sources` is
    /// `None`.
    newest: WallTime,
    /// Data before this time has expired under the scope's retention. Zero if retention was never applied.
    expired_before: WallTime,
    closing: Closing,
}

/// The serialized form of [`Proofs`]: a base time, then each source with its times given as milliseconds before the
/// base, which keeps the numbers small.
type Encoded = (u64, Vec<(Source, Option<TradeId>, u64, u64, bool)>);

impl SourceProof {
    pub fn closed_before(&self) -> Minute {
        self.watermark.micros().minute()
    }

    /// Returns the minute before which all candles have closed, and no other can appear.
    pub fn final_before(&self) -> Minute {
        self.closed_before().min(self.proven_to.micros().minute())
    }
}

impl Closing {
    pub fn of(proofs: impl Iterator<Item = SourceProof> + Clone) -> Self {
        let newest = proofs.clone().map(|it| it.watermark).max().unwrap_or_default();
        let is_awaited =
            |it: &SourceProof| !it.is_halted && newest.since(it.watermark) <= TRAILING_MAX;
        let awaited = proofs.clone().filter(is_awaited).map(|it| it.watermark);
        Self {
            newest: newest.micros().minute(),
            finished: awaited.fold(newest, WallTime::min).micros().minute(),
            sum: proofs.fold(0, |sum, it| sum.wrapping_add(it.closed_before().0)),
        }
    }
}

impl Proofs {
    pub fn new(sources: BTreeMap<Source, SourceProof>) -> Self {
        let newest = sources.values().map(|it| it.proven_to).max().unwrap_or_default();
        let closing = Closing::of(sources.values().copied());
        Self { sources: Some(sources), newest, expired_before: WallTime(0), closing }
    }

    pub fn closing(&self) -> Closing {
        self.closing
    }

    #[must_use]
    pub fn with_expired_before(self, expired_before: WallTime) -> Self {
        Self { expired_before, ..self }
    }

    pub fn expired_before(&self) -> WallTime {
        self.expired_before
    }

    pub fn of_record(record: &[u8]) -> Result<Self, RecordError> {
        let (header, bytes) = split_proofs(record)?;
        if bytes.is_empty() {
            return Ok(Self { newest: header.watermark, ..Self::default() });
        }
        let ((base, sources), expired_before): (Encoded, u64) = decode(bytes)
            .map(|encoded| (encoded, 0))
            .or_else(|_| decode(bytes))
            .map_err(|_| RecordError::Malformed { field: "proofs" })?;
        let at = |before: u64| WallTime(base.saturating_sub(before));
        let proof = |(source, last_id, proven_to, watermark, is_halted)| {
            let (proven_to, watermark) = (at(proven_to), at(watermark) - STORED_WATERMARK_LEAD);
            (source, SourceProof { last_id, proven_to, watermark, is_halted })
        };
        Ok(Self::new(sources.into_iter().map(proof).collect())
            .with_expired_before(WallTime(expired_before)))
    }

    /// Reads from the store how far each source was complete at record `seq`. Returns an empty value if that record is
    /// missing or undecodable. Blocks.
    pub fn read_from_store(store: &dyn Store, seq: u64) -> Result<Self, StoreError> {
        let record = store.records(seq.saturating_sub(1), seq, 1)?.pop();
        Ok(record.and_then(|record| Self::of_record(&record).ok()).unwrap_or_default())
    }

    pub fn encode(&self) -> Vec<u8> {
        let Some(sources) = &self.sources else { return Vec::new() };
        let stored = |it: &SourceProof| match it.watermark {
            WallTime(0) => WallTime(0),
            watermark => watermark + STORED_WATERMARK_LEAD,
        };
        let base = sources.values().map(stored).fold(self.newest, WallTime::max).0;
        let entry = |(source, it): (&Source, &SourceProof)| {
            (source.clone(), it.last_id, base - it.proven_to.0, base - stored(it).0, it.is_halted)
        };
        let encoded: Encoded = (base, sources.iter().map(entry).collect());
        match self.expired_before.0 {
            0 => encode(&encoded).into(),
            expired_before => encode(&(encoded, expired_before)).into(),
        }
    }

    /// Returns how far a source's trades are complete, or `None` if the writer did not track the source. For an older
    /// record without this information, the record's watermark is used for every source.
    pub fn get(&self, source: &Source) -> Option<SourceProof> {
        let (proven_to, watermark) = (self.newest, self.newest - STORED_WATERMARK_LEAD);
        let fallback = SourceProof { proven_to, watermark, ..SourceProof::default() };
        self.sources.as_ref().map_or(Some(fallback), |sources| sources.get(source).copied())
    }

    pub fn sources(&self) -> impl Iterator<Item = (&Source, &SourceProof)> {
        self.sources.iter().flatten()
    }

    /// Returns the latest time up to which any source is known to be complete, or `None` for an older record without
    /// this information.
    pub fn newest(&self) -> Option<WallTime> {
        self.sources().next().map(|_| self.newest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::fenced_log::record::BatchKind;
    use crate::tiers::warm::batch::CandleBatch;
    use crate::tiers::warm::batch::tests::{batch, row};
    use cryptorun_core::types::position::Position;
    use cryptorun_core::types::token::Token;

    #[test]
    fn proof_encoding_is_stable_and_old_records_use_their_watermark() {
        let rows = vec![row("BTC/USD", 3, 7)];
        let (source, old) =
            (rows[0].source.clone(), batch(Token::NONE, Position::START, BatchKind::Data, rows));
        let proof = SourceProof {
            last_id: Some(TradeId(300)),
            proven_to: WallTime(6_000),
            watermark: WallTime(1_020),
            is_halted: true,
        };
        let proofs = Proofs::new([(source.clone(), proof)].into());
        assert_eq!(proofs.encode(), b"\xfb\x84\x17\x01\x00\x07BTC/USD\x01\xfb\x2c\x01\x14\x00\x01");
        let new = CandleBatch { proofs: proofs.encode(), ..old.clone() };
        assert_eq!(Proofs::of_record(&new.encode()), Ok(proofs));
        assert_eq!(CandleBatch::decode(&new.encode()), Ok(new));
        let older = Proofs::of_record(&old.encode()).unwrap();
        assert_eq!(older.newest(), None);
        assert_eq!(older.get(&source).unwrap().proven_to, old.header.watermark);
    }
}
