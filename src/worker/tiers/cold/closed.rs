//! Reads closed candles from the warm scope of the same group, for the `candles` table.
//!
//! Candles are read from the warm scope's records once those are replicated, so that a promotion cannot roll them back.
//! The table tracks archived records by token and sequence number: after a rollback a number may be reused, but never
//! with the same token.

use crate::ingest::model::Source;
use crate::ingest::range_set::RangeSet;
use crate::storage::fenced_log::fence::Sink;
use crate::storage::fenced_log::proofs::Proofs;
use crate::storage::fenced_log::record::decode_header;
use crate::storage::fenced_log::store::{Store as _, StoreError};
use crate::tiers::cold::{last_replicated_seq, parse_source, to_table_scale};
use crate::tiers::sources::ScopeSources;
use crate::tiers::warm::batch::CandleBatch;
use crate::tiers::warm::candle::{Candle, CandleState};
use crate::tiers::warm::candles::CandleStoreHandle;
use crate::tiers::warm::store::CandleStore;
use cryptorun_archive::tables::candles;
use cryptorun_client::session::state::{ClockState, SessionState};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::market_time::Minute;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum bytes of records read at once. The rest goes into the next table version.
const READ_BYTES_MAX: usize = 8 << 20;

/// Sequence numbers of warm records, by fencing token.
pub type RecordsByToken = BTreeMap<String, RangeSet<u64>>;

/// Candles that closed or were revised since the last table version.
pub struct NewClosedCandles {
    pub rows: Vec<candles::TableCandle>,
    /// The warm records from which `rows` were read.
    pub records: RecordsByToken,
    pub progress: WarmLogProgress,
}

/// How far the warm scope's log has progressed, as of the last record that was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WarmLogProgress {
    /// Whether the newly read warm records follow the already archived records without a gap.
    pub is_contiguous: bool,
    pub proofs: Proofs,
}

impl WarmLogProgress {
    /// Returns the minute (since the Unix epoch) before which all of a pair's candles are closed and no new one can
    /// appear.
    pub fn candles_final_before(&self, pair: &str) -> Minute {
        let proof = parse_source(pair).and_then(|source| self.proofs.get(&source));
        proof.unwrap_or_default().final_before()
    }
}

pub struct ClosedCandles {
    sink: Sink,
    candles: CandleStoreHandle,
    session: Arc<SessionState>,
    sources: ScopeSources,
    /// The warm scope's records whose candles are archived in the `candles` table, or are about to be.
    archived_records: RecordsByToken,
    /// Records read since the last table version.
    newly_read_records: RecordsByToken,
    /// Whether the records read since the last table version follow the archived records without a gap.
    is_contiguous: bool,
}

impl ClosedCandles {
    pub fn new(
        sink: Sink,
        candles: CandleStoreHandle,
        session: Arc<SessionState>,
        sources: ScopeSources,
    ) -> Self {
        let (archived_records, newly_read_records) = Default::default();
        Self {
            sink,
            candles,
            session,
            sources,
            archived_records,
            newly_read_records,
            is_contiguous: true,
        }
    }

    /// Resumes reading the warm log after the `known` records, whose candles the table already has.
    pub fn resume(&mut self, known: RecordsByToken) {
        (self.archived_records, self.is_contiguous) = (known, true);
        self.newly_read_records.clear();
    }

    /// Returns the candles that closed or were revised since the last call, or `None` if there are none.
    pub async fn take(&mut self) -> Result<Option<NewClosedCandles>, StoreError> {
        let (known, upto) =
            (self.archived_records.clone(), last_replicated_seq(&self.sink, &self.session));
        let read = move |store: &mut CandleStore| {
            let after = last_archived_seq(store, &known)?;
            // Read nothing while a candle is quarantined: rollups would treat its minute as having no trades.
            let upto = if store.quarantined(1)?.is_empty() { upto } else { after };
            let batches = read_batches(store, after, upto)?;
            let last = batches
                .last()
                .map(|it| Proofs::read_from_store(&*store, it.header.seq()))
                .transpose()?;
            Ok((after, batches, last))
        };
        let (after, batches, proofs) = self.candles.query(read).await?;
        let (Some(first), Some(proofs)) = (batches.first(), proofs) else { return Ok(None) };
        self.is_contiguous &= first.header.seq() == after + 1;
        let (keeps_all, sources) = (self.keeps_every_symbol(), self.sources.snapshot());
        let mut closed: BTreeMap<(Source, Micros), Candle> = BTreeMap::new();
        for CandleBatch { header, rows, .. } in batches {
            for records in [&mut self.archived_records, &mut self.newly_read_records] {
                records.entry(header.token.to_string()).or_default().insert(header.seq());
            }
            let rows = rows
                .into_iter()
                .filter(|row| row.clock != ClockState::Quarantined)
                .filter(|row| row.state != CandleState::Open)
                .filter(|row| keeps_all || sources.records(&row.source, row.open_us));
            closed.extend(rows.map(|row| ((row.source.clone(), row.open_us), row)));
        }
        let rows: Vec<_> = closed.values().map(to_table_candle).collect();
        Ok((!rows.is_empty()).then(|| {
            let records = std::mem::take(&mut self.newly_read_records);
            let is_contiguous = std::mem::replace(&mut self.is_contiguous, true);
            NewClosedCandles { rows, records, progress: WarmLogProgress { is_contiguous, proofs } }
        }))
    }

    /// Returns whether to archive the candles of symbols that the warm scope has but the cold scope does not list.
    ///
    /// Each record is read only once, so a skipped symbol would be missing permanently. Symbols are skipped only if
    /// archiving them could violate the warm scope's residency.
    fn keeps_every_symbol(&self) -> bool {
        let warm = self.sink.scope();
        let cold = ScopeId::new(Tier::Cold, warm.group.as_str());
        let directives = self.session.directive(warm).zip(self.session.directive(&cold));
        directives.is_some_and(|(warm, cold)| {
            warm.residency.is_none() || warm.residency == cold.residency
        })
    }
}

/// Returns the sequence number of the last record of the warm log that is in `known`. After a rollback, the result can
/// be below the highest number in `known`.
fn last_archived_seq(store: &CandleStore, known: &RecordsByToken) -> Result<u64, StoreError> {
    let last = known.values().filter_map(RangeSet::last).max().unwrap_or(0);
    let mut seq = last.min(store.position().seq);
    while let Some(record) = store.records(seq.saturating_sub(1), seq, 1)?.pop() {
        let header = decode_header(&record).map_err(|error| store.decode_error(error))?;
        let token = header.token.to_string();
        if known.get(&token).is_some_and(|records| records.contains(seq)) {
            break;
        }
        seq -= 1;
    }
    Ok(seq)
}

/// Returns the first warm batches that are not in `known`, and whether they reach the end of the log.
pub(crate) fn unarchived_batches(
    store: &CandleStore,
    known: &RecordsByToken,
) -> Result<(Vec<CandleBatch>, bool), StoreError> {
    let (after, end) = (last_archived_seq(store, known)?, store.position().seq);
    let batches = read_batches(store, after, end)?;
    let is_all = after + batches.len() as u64 == end;
    Ok((batches, is_all))
}

fn read_batches(
    store: &CandleStore,
    after: u64,
    upto: u64,
) -> Result<Vec<CandleBatch>, StoreError> {
    let records = store.records(after, upto, READ_BYTES_MAX)?;
    let batches = records.iter().map(|record| CandleBatch::decode(record));
    batches.collect::<Result<_, _>>().map_err(|error| store.decode_error(error))
}

pub(crate) fn to_table_candle(candle: &Candle) -> candles::TableCandle {
    let Candle { price_scale, qty_scale, .. } = *candle;
    let price = |mantissa: i64| to_table_scale(mantissa.into(), price_scale);
    candles::TableCandle {
        venue: candle.source.venue.as_str().into(),
        symbol: candle.source.symbol.clone(),
        open_us: candle.open_us,
        open: price(candle.open),
        high: price(candle.high),
        low: price(candle.low),
        close: price(candle.close),
        volume: to_table_scale(candle.volume, qty_scale),
        quote_volume: Some(to_table_scale(
            candle.quote_volume,
            price_scale.saturating_add(qty_scale),
        )),
        trades: Some(candle.trades),
        taker_buy_volume: candle.taker_buy_volume.map(|it| to_table_scale(it, qty_scale)),
        origin: candles::CandleOrigin::Trades,
        complete: candle.complete,
        revision: candle.revision,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::access::tests::session;
    use crate::storage::fenced_log::fence::tests::{CandleSink, Host, begin_epoch};
    use crate::storage::fenced_log::record::BatchKind;
    use crate::testkit::fixtures::{epoch_of, token};
    use crate::tiers::warm::batch::tests::{batch, row};
    use cryptorun_core::types::position::Position;

    /// Writes a record with one closed minute and the next minute open.
    async fn write(sink: &Sink, epoch: u64, minute: u64, revision: u32) -> Position {
        let state = if revision == 0 { CandleState::Closed } else { CandleState::Revised };
        let closed = Candle { state, revision, ..row("BTC/USD", minute, 7) };
        let rows = vec![closed, row("BTC/USD", minute + 1, 9), row("XRP/USD", minute, 1)];
        let make = move |prev| batch(token(epoch), prev, BatchKind::Data, rows);
        sink.write(token(epoch), make, Arc::new(|| true)).await.unwrap();
        sink.view().end
    }

    #[test]
    fn extreme_scales_are_truncated_without_overflow() {
        let scaled = |price_scale, qty_scale| {
            to_table_candle(&Candle { price_scale, qty_scale, ..row("BTC/USD", 1, 7) })
        };
        assert_eq!(scaled(1, 8).close, 7 * 10_i128.pow(17));
        assert_eq!(scaled(18, 18).quote_volume, Some(0), "cut");
        assert_eq!(scaled(u8::MAX, u8::MAX).close, 0);
    }

    fn minute_revision(minute: u64, revision: u32) -> (Micros, u32) {
        (Micros::mins(minute), revision)
    }

    #[tokio::test]
    async fn closed_candle_is_returned_once_per_revision() {
        let CandleSink { sink, candles } = Host::new("us-east-1").open().unwrap();
        let sources = ScopeSources::fixed([row("BTC/USD", 0, 0).source].into());
        let mut closed = ClosedCandles::new(sink.clone(), candles, session(), sources);
        let mut known = RecordsByToken::new();
        let mut take = async |closed: &mut ClosedCandles| {
            let Some(found) = closed.take().await.unwrap() else { return Vec::new() };
            let NewClosedCandles { rows, records, .. } = found;
            for (token, more) in records {
                let of = known.entry(token).or_default();
                more.ranges().for_each(|range| of.insert_range(range));
            }
            // Resume from the table's state, as a new writer would.
            closed.resume(known.clone());
            rows.iter().map(|row| (row.open_us, row.revision)).collect()
        };
        begin_epoch(&sink, 1, "us-east-1").await;
        let first = write(&sink, 1, 1, 0).await;
        assert_eq!(take(&mut closed).await, [], "a promotion may still roll back the record");
        sink.record_peer_position(first);
        assert_eq!(take(&mut closed).await, [minute_revision(1, 0)]);
        assert_eq!(take(&mut closed).await, []);
        write(&sink, 1, 2, 0).await;
        sink.record_peer_position(write(&sink, 1, 1, 1).await);
        assert_eq!(take(&mut closed).await, [minute_revision(1, 1), minute_revision(2, 0)]);

        // Roll back both records even though they were replicated, and reuse their sequence numbers under the next
        // fencing token.
        sink.seal(token(2)).await.unwrap();
        sink.apply_epochs(vec![epoch_of(2, "us-east-1", first)]).await.unwrap();
        let make = |prev| batch(token(2), prev, BatchKind::EpochStart, Vec::new());
        sink.write(token(2), make, Arc::new(|| true)).await.unwrap();
        let last = write(&sink, 2, 2, 0).await;
        sink.record_peer_position(last);
        assert_eq!(take(&mut closed).await, [minute_revision(2, 0)]);
    }
}
