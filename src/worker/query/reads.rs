//! Opens the readers of candles and trades for a request, and runs them within the budget.

use super::budget::{ReadBudget, ReadSize};
use super::worker_state::WorkerState;
use crate::ingest::ids::IdSet;
use crate::ingest::ids::MinuteSet;
use crate::ingest::model::{Source, Trade};
use crate::query::QueryError;
use crate::query::candles::{CandleReader, is_source_selected};
use crate::query::factors::Memberships;
use crate::query::history::TableSnapshot;
use crate::query::limit::breaks_during;
use crate::query::timelines::{self, QualitySummary};
use crate::storage::fenced_log::proofs::Closing;
use crate::tiers::cold::last_replicated_seq;
use crate::tiers::cold::to_table_trade;
use crate::tiers::handle::{ScopeData, ScopeHandle};
use crate::tiers::hot::StreamView;
use cryptorun_archive::RecordBatch;
use cryptorun_archive::breaks::PriceBreak;
use cryptorun_archive::export::{ExportRow, to_batch};
use cryptorun_archive::file::scan::{Selection, parse_source};
use cryptorun_archive::interval::Interval;
use cryptorun_archive::responses::DataOrigin;
use cryptorun_archive::tables::trades::TableTrade;
use cryptorun_core::types::quality::UnprovenReason;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::trade_id::TradeId;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Trades per read from the event log.
pub const LIVE_PAGE_TRADES: usize = 10_000;

/// The rows of a response, as columns.
pub type Batches = BoxStream<'static, Result<RecordBatch, QueryError>>;

/// The warm and cold scopes of a group that the caller may read here. At least one is present.
#[derive(Clone)]
pub struct ReadableScopes {
    pub warm: Option<ScopeHandle>,
    pub cold: Option<ScopeHandle>,
    /// The warm scope if present, otherwise the cold scope.
    pub main: ScopeHandle,
    /// Whether the caller gets the candles that this region writes while it is cut off from the cluster.
    pub with_fork: bool,
}

impl ReadableScopes {
    /// Returns the watermark of the candles that this region is writing without a lease, if the caller gets any.
    pub fn fork_watermark(&self) -> Option<WallTime> {
        let ScopeData::Candles(candles) = &self.main.rows else { return None };
        Some(candles.isolated_rows().freshness().filter(|_| self.with_fork)?.1)
    }

    /// Returns how far the minutes that the caller gets have closed.
    pub fn closing(&self) -> Closing {
        let fork = match &self.main.rows {
            ScopeData::Candles(it) if self.with_fork => it.isolated_rows().freshness(),
            _ => None,
        };
        fork.map_or_else(|| self.main.sink.view().proofs, |(proofs, _)| proofs).closing()
    }

    /// Includes the fork if there is one, and the caller is in this region.
    pub fn for_reader(self, is_local: bool) -> Self {
        let scopes = Self { with_fork: is_local, ..self };
        Self { with_fork: scopes.fork_watermark().is_some(), ..scopes }
    }
}

impl WorkerState {
    pub(crate) async fn history(
        &self,
        scopes: &ReadableScopes,
        at: Option<WallTime>,
    ) -> Result<Option<TableSnapshot>, QueryError> {
        let Some(ScopeHandle { sink, rows: ScopeData::Tables(replica), .. }) = &scopes.cold else {
            return Ok(None);
        };
        let (cold, cache) = (Arc::clone(&replica.cold), Arc::clone(&self.file_cache));
        let replicated_seq = last_replicated_seq(sink, &self.session);
        self.budget
            .run(move || TableSnapshot::open(cold, cache, replicated_seq, at))
            .await
            .map(Some)
    }

    pub async fn candle_reader(
        &self,
        scopes: &ReadableScopes,
        selection: &Selection,
        at: Option<WallTime>,
    ) -> Result<(CandleReader, Option<TableSnapshot>), QueryError> {
        let history = self.history(scopes, at).await?;
        let warm = match &scopes.warm {
            Some(ScopeHandle { rows: ScopeData::Candles(candles), .. }) => {
                Some((candles.clone(), (*scopes.main.sources.current()).clone()))
            }
            _ => None,
        };
        let (hot, tables, selection) = (Arc::clone(&self.hot), history.clone(), selection.clone());
        let (now, with_fork) = (at.unwrap_or(self.session.reader_time()), scopes.with_fork);
        let reader = self
            .budget
            .run(move || CandleReader::open(&hot, warm, with_fork, tables, &selection, now))
            .await?;
        Ok((reader, history))
    }

    /// Returns the price breaks of the selected sources and times.
    pub(crate) async fn price_breaks(
        &self,
        scopes: &ReadableScopes,
        selection: Selection,
        at: Option<WallTime>,
    ) -> Result<Vec<PriceBreak>, QueryError> {
        let (reader, _) = self.candle_reader(scopes, &selection, at).await?;
        let sources = scopes.main.sources.snapshot();
        self.budget
            .run(move || breaks_during(&reader, &Memberships::new(&sources), &selection))
            .await
    }

    /// Returns the quality of the selected trades in the tables and, if `with_log` is set, in the event log.
    pub(crate) fn summary_of_trades(
        &self,
        scopes: &ReadableScopes,
        history: &TableSnapshot,
        selection: &Selection,
        with_log: bool,
    ) -> QualitySummary {
        let now = self.session.reader_time();
        let followed = scopes.main.sources.current();
        let live = followed.iter().filter(|it| is_source_selected(selection, it));
        let live: Vec<_> = live
            .map(|it| (it, timelines::of_trades(&self.hot, it, history, with_log, now)))
            .collect();
        let names: BTreeSet<String> = live.iter().map(|(source, _)| source.to_string()).collect();
        let others = history.ids.keys().filter(|it| !names.contains(*it));
        let (mut verdicts, mut ended) = (Vec::new(), None::<WallTime>);
        for name in others.filter(|it| selection.has_named_source(it)) {
            let followed = live.iter().map(|(source, _)| &source.symbol);
            let is_named = parse_source(name).is_some_and(|it| selection.needs(&it.1, followed));
            let end = is_named.then(|| self.end_of_trades(scopes, history, name));
            let end = end.filter(|end| *end < now && end.micros() < selection.times.end);
            let reason = end.map_or(UnprovenReason::Imported, |_| UnprovenReason::NotRecorded);
            verdicts.push(reason.into());
            ended = ended.into_iter().chain(end).min();
        }
        let timelines = live.iter().map(|(source, timeline)| (*source, timeline));
        let mut summary =
            timelines::summarize(timelines, Interval::Minute, selection, Some(history), verdicts);
        summary.proven_to = summary.proven_to.into_iter().chain(ended).min();
        QualitySummary {
            proven_to: summary.proven_to.filter(|_| with_log || history.proofs.newest().is_some()),
            ..summary
        }
    }

    /// Returns the time up to which the tables have the trades of a source that the scope does not follow. That may be
    /// before its removal, because the venue was down or the last trades are not stored yet.
    fn end_of_trades(
        &self,
        scopes: &ReadableScopes,
        history: &TableSnapshot,
        name: &str,
    ) -> WallTime {
        let imported = history.imported_minutes.get(name).and_then(MinuteSet::last);
        let imported = imported.map(|minute| minute.end().wall());
        let recorded = parse_source(name).and_then(|(venue, symbol)| {
            let source = Source { venue: venue.parse().ok()?, symbol };
            let evidence = self.hot.ledger().id_evidence(&source);
            let held = evidence.live_ids(history.ids.get(name)?);
            let stored = history.proofs.get(&source).unwrap_or_default();
            let proof = evidence.extend_proof(stored, &held, None, self.session.reader_time());
            let removed = scopes.main.sources.snapshot().changes.ends.get(&source).copied();
            Some(removed.map_or(proof.proven_to, |end| end.min(proof.proven_to)))
        });
        imported.max(recorded).unwrap_or_default()
    }

    /// Builds the metadata that describes a response's data. If `summary` has no time up to which the data is complete,
    /// the staleness of the whole scope is reported.
    pub(crate) fn data_origin(
        &self,
        scopes: &ReadableScopes,
        history: Option<&TableSnapshot>,
        summary: QualitySummary,
    ) -> DataOrigin {
        let QualitySummary { proven_to, verdict, withheld } = summary;
        let provenance = match scopes.with_fork {
            true => self.local_provenance(&scopes.main),
            false => self.provenance(&scopes.main),
        };
        let provenance = self.with_staleness_since(provenance, proven_to);
        let versions = history.into_iter().flat_map(|it| &it.versions);
        DataOrigin {
            region: self.region.clone(),
            authority: provenance.authority.to_owned(),
            token: provenance.token,
            position: scopes.main.sink.view().end,
            staleness: provenance.staleness,
            proven_to,
            quality: Some(verdict.quality()),
            reason: verdict.reason().to_owned(),
            withheld,
            watermark: provenance.watermark,
            finished_to: None,
            warnings: Vec::new(),
            price_breaks: Vec::new(),
            tables: versions.map(|(table, it)| ((*table).to_owned(), it.0)).collect(),
        }
    }

    /// Returns a source's trades above an id from the hot tier.
    pub(crate) fn live_trades(
        &self,
        source: Source,
        after: TradeId,
        selection: &Selection,
    ) -> Batches {
        let start = (self.clone(), source, Some(after), selection.times.clone());
        let pages = stream::try_unfold(start, |(worker, source, after, times)| async move {
            let Some(after) = after else { return Ok(None) };
            let (mut trades, next) = read_live_page(&worker, &source, after).await?;
            trades.retain(|it| times.contains(&it.at_us));
            let trades: Vec<TableTrade> = trades.iter().map(to_table_trade).collect();
            Ok(Some((to_batch(&trades)?, (worker, source, next, times))))
        });
        pages.boxed()
    }

    /// Returns a source's trades after an id, from memory or from the event log.
    pub(crate) async fn read_hot_trades(
        &self,
        source: &Source,
        after: TradeId,
        limit: usize,
    ) -> Result<StreamView, QueryError> {
        let (hot, source) = (Arc::clone(&self.hot), source.clone());
        let is_in_memory = hot.offset_after(&source, Some(after)).is_some();
        let budget =
            if is_in_memory { &self.budget } else { &self.budget.for_size(ReadSize::Large) };
        budget.in_turn(async move { Ok(hot.read_with_evicted(&source, after, limit).await?) }).await
    }

    /// Calls `next` within the budget, one batch ahead of the caller.
    pub(crate) fn batches(
        &self,
        next: impl FnMut() -> Result<Option<RecordBatch>, QueryError> + Send + 'static,
    ) -> Batches {
        fn start<F>(
            budget: &ReadBudget,
            mut next: F,
        ) -> BoxFuture<'static, Result<Option<(RecordBatch, F)>, QueryError>>
        where
            F: FnMut() -> Result<Option<RecordBatch>, QueryError> + Send + 'static,
        {
            Box::pin(budget.run(move || Ok(next()?.map(|batch| (batch, next)))))
        }
        let first = (start(&self.budget, next), self.budget.clone());
        let batches = stream::try_unfold(first, |(read, budget)| async move {
            Ok(read.await?.map(|(batch, next)| (batch, (start(&budget, next), budget))))
        });
        batches.boxed()
    }

    /// Works like [`Self::batches`], for rows that are computed and not read as columns.
    pub(crate) fn batches_of_rows<R: ExportRow>(
        &self,
        mut next: impl FnMut() -> Result<Option<Vec<R>>, QueryError> + Send + 'static,
    ) -> Batches {
        self.batches(move || Ok(next()?.as_deref().map(to_batch).transpose()?))
    }
}

/// Returns the next trades after an id, and the id after which to continue. Trades that wait for their sync are left
/// out, so that a backup or a power failure after the response cannot lack one.
///
/// # Errors
/// Fails if the page lacks a trade that the ledger has, because a response's quality rests on the ledger.
async fn read_live_page(
    worker: &WorkerState,
    source: &Source,
    after: TradeId,
) -> Result<(Vec<Trade>, Option<TradeId>), QueryError> {
    let hot = &worker.hot;
    let (promised, durable_to) = (hot.ledger().retained(source), hot.last_durable_id(source));
    let view = worker.read_hot_trades(source, after, LIVE_PAGE_TRADES).await?;
    let all = view.trades.into_iter().map(|it| it.trade);
    let trades: Vec<Trade> = all.take_while(|it| it.id <= durable_to).collect();
    let next = trades.get(LIVE_PAGE_TRADES - 1).map(|it| it.id);
    let mut missing = promised.within(&IdSet::span(after + 1, next.unwrap_or(durable_to)));
    trades.iter().for_each(|it| _ = missing.remove(it.id));
    match missing.first() {
        Some(id) => Err(QueryError::MissingTrade { of: source.clone(), id }),
        None => Ok((trades, next)),
    }
}
