//! Finds when past minutes became known to readers, from the times of the warm log's records.

use crate::ingest::model::Source;
use crate::query::QueryError;
use crate::query::candles::{CandleReader, SourceView};
use crate::storage::fenced_log::proofs::Proofs;
use crate::storage::fenced_log::store::StoreError;
use crate::tiers::warm::store::CandleStore;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;

/// How many records after a minute's end are searched for the one that closes it.
const RECORDS_MAX: usize = 128;

/// Keeps the records after one time, because all sources ask for the same times in ascending order.
#[derive(Default)]
pub(super) struct ClosingTimes {
    at_us: Micros,
    first_seq: Option<u64>,
    records: Vec<(WallTime, Proofs)>,
}

impl ClosingTimes {
    /// Returns when the source's minute that ends at `end_us` was written as closed. Blocks.
    pub fn of(
        &mut self,
        reader: &CandleReader,
        source: SourceView<'_>,
        end_us: Micros,
    ) -> Result<Option<WallTime>, QueryError> {
        let live = source.live.filter(|_| end_us >= source.timeline.live_from_us());
        let Some((warm, live)) = reader.warm.as_ref().zip(live) else { return Ok(None) };
        Ok(warm.query_blocking(|store| self.find(store, &live.source, end_us))?)
    }

    fn find(
        &mut self,
        store: &CandleStore,
        source: &Source,
        end_us: Micros,
    ) -> Result<Option<WallTime>, StoreError> {
        if self.at_us != end_us {
            let from_seq = self.first_seq.filter(|_| self.at_us < end_us).unwrap_or(0);
            let first_seq = store.first_record_since(end_us, from_seq)?;
            *self = Self { at_us: end_us, first_seq, records: Vec::new() };
        }
        let Some(first_seq) = self.first_seq else { return Ok(None) };
        for (index, seq) in (first_seq..).take(RECORDS_MAX).enumerate() {
            if index == self.records.len() {
                self.records.extend(store.record_progress(seq)?);
            }
            let Some((at, proofs)) = self.records.get(index) else { break };
            let Some(proof) = proofs.get(source) else { break };
            if proof.closed_before().start() >= end_us {
                return Ok(Some(*at));
            }
        }
        Ok(None)
    }
}
