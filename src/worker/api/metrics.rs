//! What the metrics page says of a worker's data.

use super::{Api, Rows};
use crate::ingest::feed::SetAsideCause;
use crate::ingest::model::IdRange;
use cryptorun_core::scope::{ScopeId, Tier};
use cryptorun_core::time::Millis;
use cryptorun_platform::metrics::Metrics;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Keeps the figures of the metrics page current.
pub fn export(api: &Api) {
    let known = api.clone();
    let metrics = api.metrics.clone();
    metrics.on_render(move |page| {
        let own = known.region.as_str();
        // The source of a series changes with the primary; the old series must not linger.
        page.replication_lag_seconds.clear();
        let (mut lags, mut lacks) = (BTreeMap::new(), BTreeMap::new());
        let mut ages: BTreeMap<(&str, String), Millis> = BTreeMap::new();
        let mut lacking = |tier: Tier, missing: u64, all: u64| {
            let part = ratio(missing, all).max(lacks.get(&tier).copied().unwrap_or(0.0));
            lacks.insert(tier, part);
        };
        for (scope, handle) in known.handles.iter() {
            let (tier, group) = (scope.tier.as_str(), scope.group.as_str());
            let (facts, view) = (known.facts(handle), handle.sink.view());
            if scope.tier != Tier::Hot {
                let worst = ages.entry((tier, known.primary_region(scope))).or_default();
                *worst = facts.staleness.max(*worst);
            }
            page.fenced_writes_total.record([tier, own], view.fenced);
            let misdated = handle.status.borrow().misdated;
            page.quarantine_total.record([tier, own, "timestamp_skew"], misdated);
            #[expect(clippy::cast_precision_loss, reason = "an epoch is a small number")]
            page.authority_epoch.set([tier, group], facts.token.epoch as f64);
            match known.session.holds(scope) {
                Some(held) => {
                    let left = held.deadline.saturating_sub(known.clock.boot().0);
                    let left = Duration::from_nanos(left).as_secs_f64();
                    page.lease_remaining_seconds.set([tier, group], left);
                }
                None => page.lease_remaining_seconds.remove([tier, group]),
            }
            if view.degraded.is_some() {
                page.data_consistency_errors_total.record(["chain"], 1);
            }
            match &handle.rows {
                Rows::Candles(candles) => {
                    let (reads, _) = candles.cache().reads();
                    page.cache_reads_total.record([tier, own, "hit"], reads.hits);
                    page.cache_reads_total.record([tier, own, "miss"], reads.all - reads.hits);
                }
                Rows::Tables(replica) => {
                    for table in replica.inventory().values() {
                        lacking(scope.tier, table.missing, table.files);
                    }
                }
                Rows::None => {}
            }
        }
        for ((tier, source), age) in ages {
            page.replication_lag_seconds.set([tier, own, &source], seconds(age));
        }
        feeds(&known, page);
        for view in known.hot.streams() {
            let venue = view.source.venue.as_str();
            let lag = known.hot.lag(&view.source);
            lags.entry(venue)
                .and_modify(|longest: &mut Duration| *longest = lag.max(*longest))
                .or_insert(lag);
            // Lost trades are counted separately: nothing can bring them, so this ratio would never recover.
            let count = |ranges: &[IdRange]| ranges.iter().map(IdRange::count).sum::<u64>();
            let missing = count(&view.missing).saturating_sub(count(&view.lost));
            lacking(Tier::Hot, missing, missing + view.count as u64);
        }
        for (venue, lag) in lags {
            page.replication_lag_seconds.set([Tier::Hot.as_str(), own, venue], lag.as_secs_f64());
        }
        for (tier, part) in lacks {
            page.missing_ratio.set([tier.as_str(), own], part);
        }
        let traffic = known.hot.traffic();
        page.event_bytes_total.record([own], traffic.stored);
        for (to, bytes) in traffic.sent {
            page.hot_sent_bytes_total.record([own, to.as_str()], bytes);
        }
        let renewals = known.session.renewals();
        for (outcome, count) in [
            ("answered", &renewals.answered),
            ("retried", &renewals.retried),
            ("lost", &renewals.lost),
        ] {
            page.renewals_total.record([outcome], count.load(Ordering::Relaxed));
        }
        let cut_off = if known.session.is_cut_off() { 1.0 } else { 0.0 };
        page.partition_mode.set([own], cut_off);
    });
}

fn feeds(api: &Api, page: &Metrics) {
    let region = api.region.as_str();
    for (venue, report) in api.hot.feeds() {
        let labels = [region, venue.as_str()];
        page.venue_maintenance.set(labels, f64::from(u8::from(report.maintenance.is_some())));
        let paused = report.rest_paused_until - api.clock.boot();
        page.venue_rest_paused_seconds.set(labels, paused.as_secs_f64());
        let pairs = || report.symbols.values();
        page.trades_lost_total.record(labels, pairs().map(|pair| pair.ids_lost).sum());
        // A count that rose from zero at every start would look like newly halted pairs.
        if pairs().next().is_none() || !pairs().all(|pair| pair.is_listing_known) {
            continue;
        }
        for cause in SetAsideCause::ALL {
            let causes = pairs().filter_map(|pair| pair.set_aside.as_ref());
            let count = u32::try_from(causes.filter(|it| it.cause == cause).count());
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

impl Api {
    /// The region whose epoch is the last known one.
    fn primary_region(&self, scope: &ScopeId) -> String {
        self.session
            .directive(scope)
            .and_then(|directive| Some(directive.epochs.last()?.region.to_string()))
            .unwrap_or_else(|| self.region.to_string())
    }
}
