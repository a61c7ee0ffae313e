//! Prometheus metrics for a worker's scopes, feeds and event log.

use crate::ingest::feed::SetAsideCause;
use crate::ingest::model::{Source, VenueId};
use crate::query::service_levels::missing_trades;
use crate::query::worker_state::WorkerState;
use crate::storage::findings::StoredPart;
use crate::tiers::handle::ScopeData;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::time::Millis;
use cryptorun_platform::metrics::Metrics;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Registers a callback that updates the worker's metrics on each scrape.
pub fn export(worker: &WorkerState) {
    let state = worker.clone();
    worker.metrics.on_render(move |page| {
        let own = state.region.as_str();
        // This metric is labelled with the primary's region, so clear it to remove the series of earlier primaries.
        page.replication_lag_seconds.clear();
        let (mut lags, mut missing_ratios) = (BTreeMap::new(), BTreeMap::new());
        let mut ages: BTreeMap<(&str, String), Millis> = BTreeMap::new();
        let mut record_missing = |tier: Tier, missing: u64, all: u64| {
            let part = ratio(missing, all).max(missing_ratios.get(&tier).copied().unwrap_or(0.0));
            missing_ratios.insert(tier, part);
        };
        for (scope, handle) in state.handles.iter() {
            let (tier, group) = (scope.tier.as_str(), scope.group.as_str());
            let (provenance, view) = (state.provenance(handle), handle.sink.view());
            if scope.tier != Tier::Hot {
                let worst = ages.entry((tier, state.primary_region(scope))).or_default();
                *worst = provenance.staleness.max(*worst);
            }
            page.fenced_writes_total.record([tier, own], view.rejected_writes);
            let misdated = handle.status.borrow().misdated_rows;
            page.quarantine_total.record([tier, own, "timestamp_skew"], misdated);
            #[expect(clippy::cast_precision_loss, reason = "an epoch is a small number")]
            page.authority_epoch.set([tier, group], provenance.token.epoch as f64);
            match state.session.holds(scope) {
                Some(held) => {
                    let left = held.deadline.saturating_sub(state.platform.clock.boot().0);
                    let left = Duration::from_nanos(left).as_secs_f64();
                    page.lease_remaining_seconds.set([tier, group], left);
                }
                None => page.lease_remaining_seconds.remove([tier, group]),
            }
            handle.refresh_checks(&state.session, state.platform.clock.boot());
            handle.check_results.refresh();
            for part in StoredPart::OF_SCOPE {
                let repairs = handle.sink.findings().repair_count(part);
                page.repairs_total.record([own, &scope.to_string(), part.as_str()], repairs);
            }
            match &handle.rows {
                ScopeData::Candles(candles) => {
                    let (reads, _) = candles.cache().read_stats();
                    page.cache_reads_total.record([tier, own, "hit"], reads.hits);
                    page.cache_reads_total.record([tier, own, "miss"], reads.lookups - reads.hits);
                }
                ScopeData::Tables(replica) => {
                    for table in replica.inventory().values() {
                        record_missing(
                            scope.tier,
                            table.missing.max(table.damaged_files),
                            table.files,
                        );
                    }
                    let totals = replica.damage.totals();
                    page.history_files_total.record([group, own, "damaged"], totals.damaged);
                    page.history_files_total.record([group, own, "repaired"], totals.repaired);
                }
                ScopeData::None => {}
            }
        }
        for ((tier, source), age) in ages {
            page.replication_lag_seconds.set([tier, own, &source], seconds(age));
        }
        export_roster(&state, page);
        export_feeds(&state, page);
        export_event_log(&state, page);
        export_service_levels(&state, page);
        let mut missing_in_region = 0;
        for view in state.hot.streams() {
            let venue = view.source.venue.as_str();
            let lag = state.hot.lag(&view.source);
            let longest = lags.entry(venue).or_insert(lag);
            *longest = lag.max(*longest);
            let (missing, all) = missing_trades(&view);
            record_missing(Tier::Hot, missing, all);
            missing_in_region = missing.saturating_add(missing_in_region);
        }
        page.missing_trades.set([own], missing_in_region as f64);
        for (venue, lag) in lags {
            page.replication_lag_seconds.set([Tier::Hot.as_str(), own, venue], lag.as_secs_f64());
        }
        for (tier, part) in missing_ratios {
            page.missing_ratio.set([tier.as_str(), own], part);
        }
        let traffic = state.hot.traffic();
        page.event_bytes_total.record([own], traffic.stored_bytes);
        for (to, bytes) in traffic.sent_bytes {
            page.hot_sent_bytes_total.record([own, to.as_str()], bytes);
        }
        let renewals = state.session.renewals();
        for (outcome, count) in [
            ("answered", &renewals.answered),
            ("retried", &renewals.retried),
            ("lost", &renewals.lost),
        ] {
            page.renewals_total.record([outcome], count.load(Ordering::Relaxed));
        }
        let cut_off = if state.session.is_cut_off() { 1.0 } else { 0.0 };
        page.partition_mode.set([own], cut_off);
    });
}

fn export_roster(worker: &WorkerState, page: &Metrics) {
    let roster = worker.roster.status();
    page.roster_entry.set([], ratio(roster.entry, 1));
    page.roster_refused.set([], f64::from(u8::from(roster.roster_refused.is_some())));
    for scope in worker.handles.keys() {
        let is_refused = roster.refused_moves.contains_key(scope);
        page.move_refused.set([&scope.to_string()], f64::from(u8::from(is_refused)));
    }
}

fn export_event_log(worker: &WorkerState, page: &Metrics) {
    let (region, status, skipped) =
        (worker.region.as_str(), worker.log.status(), worker.log.skipped_bytes());
    page.event_log_fill_ratio.set([region], ratio(status.waiting_bytes, status.bytes_max));
    let scope = worker.coverage.hot_scope().to_string();
    for part in StoredPart::OF_WORKER {
        page.repairs_total
            .record([region, &scope, part.as_str()], worker.log.findings().repair_count(part));
    }
    for (consumer, bytes) in worker.log.backlog_bytes() {
        page.event_log_backlog_bytes.set([region, &consumer], ratio(bytes, 1));
        page.event_log_skipped_bytes_total
            .record([region, &consumer], skipped.get(&consumer).copied().unwrap_or(0));
    }
}

fn export_service_levels(worker: &WorkerState, page: &Metrics) {
    let region = worker.region.as_str();
    for sample in worker.service_levels.sample(worker) {
        let labels = [sample.objective.as_str(), region];
        page.slo_breach_seconds.set(labels, seconds(sample.breached_for.unwrap_or_default()));
        sample.last_recovery.inspect(|took| page.slo_recovery_seconds.set(labels, seconds(*took)));
    }
    page.link_lagging.clear();
    for ((tier, source), is_lagging) in worker.lagging_links() {
        page.link_lagging.set([tier.as_str(), region, &source], f64::from(u8::from(is_lagging)));
    }
}

fn export_feeds(worker: &WorkerState, page: &Metrics) {
    let region = worker.region.as_str();
    let (feeds, current) = (BTreeMap::from_iter(worker.hot.feeds()), worker.hot.current_sources());
    for venue in VenueId::ALL {
        let labels = [region, venue.as_str()];
        let Some(report) = feeds.get(&venue) else {
            page.venue_maintenance.remove(labels);
            page.venue_rest_paused_seconds.remove(labels);
            for cause in SetAsideCause::ALL {
                page.pairs_set_aside.remove([region, venue.as_str(), cause.as_str()]);
            }
            continue;
        };
        page.venue_maintenance.set(labels, f64::from(u8::from(report.maintenance.is_some())));
        let paused = report.rest_paused_until - worker.platform.clock.boot();
        page.venue_rest_paused_seconds.set(labels, paused.as_secs_f64());
        let pairs = || report.symbols.values();
        page.trades_lost_total.record(labels, worker.hot.lost(venue));
        // Wait until every pair's status is known: a count that rose from zero at each start would look like newly
        // halted pairs.
        if pairs().next().is_none() || !pairs().all(|pair| pair.is_listing_known) {
            continue;
        }
        // A pair that a rule selected needs no operator when its venue halts it, because the rule then drops it.
        let causes = report.symbols.iter().filter_map(|(symbol, pair)| {
            let (cause, source) =
                (pair.set_aside.as_ref()?.cause, Source { venue, symbol: symbol.clone() });
            let counts = current.contains(&source)
                && (!cause.is_venue_wide() || worker.hot.is_named(&source));
            counts.then_some(cause)
        });
        let causes: Vec<SetAsideCause> = causes.collect();
        for cause in SetAsideCause::ALL {
            let count = u32::try_from(causes.iter().filter(|it| **it == cause).count());
            let labels = [region, venue.as_str(), cause.as_str()];
            page.pairs_set_aside.set(labels, f64::from(count.unwrap_or(u32::MAX)));
        }
    }
}

#[expect(clippy::cast_precision_loss, reason = "milliseconds of any real age fit a double")]
fn seconds(millis: Millis) -> f64 {
    millis.0 as f64 / 1000.0
}

#[expect(clippy::cast_precision_loss, reason = "a part need not be exact")]
fn ratio(part: u64, all: u64) -> f64 {
    part as f64 / all.max(1) as f64
}

impl WorkerState {
    /// Returns, for each tier and data origin, whether data arrives with more delay than `lag_threshold_ms` allows. The
    /// origin is a venue for the hot tier, and the lease holder's region for the other tiers.
    pub fn lagging_links(&self) -> BTreeMap<(Tier, String), bool> {
        let (mut links, (active_active, active_passive)) = (BTreeMap::new(), self.lag_thresholds);
        for source in self.hot.current_sources().iter() {
            *links.entry((Tier::Hot, source.venue.to_string())).or_default() |=
                Millis::from(self.hot.lag(source)) > active_active;
        }
        for (scope, handle) in self.handles.iter().filter(|(scope, _)| scope.tier != Tier::Hot) {
            let (source, delivery) =
                (self.primary_region(scope), handle.status.borrow().delivery_latency);
            if source != self.region.as_str() {
                *links.entry((scope.tier, source)).or_default() |=
                    delivery.is_some_and(|delay| delay > active_passive);
            }
        }
        links
    }

    /// Returns the region of the scope's last known epoch, or this region if no epoch is known.
    pub(crate) fn primary_region(&self, scope: &ScopeId) -> String {
        let epoch = self.session.directive(scope).and_then(|mut it| it.epochs.pop());
        epoch.map_or_else(|| self.region.to_string(), |it| it.region.to_string())
    }
}
