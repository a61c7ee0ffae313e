//! Measures each service level objective: its worst current value across all regions, and where that occurs.

use crate::client::CliClient;
use crate::failure::Failure;
use crate::render::status::{OFF_TARGET, tone};
use crate::render::table::{Cell, Tone};
use crate::render::text::{NONE, list};
use crate::workers::{RegionResponses, query_all_regions};
use cryptorun_core::model::scope::Tier;
use cryptorun_core::model::slo::{Level, Objective, SloUnit, parts_per_million};
use cryptorun_core::types::link_stats::Reach;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{
    ColdTable, HotStream, IdSpan, RegionStatus, SloSample, Status, WarmCache,
};
use serde::Serialize;
use std::collections::BTreeSet;

/// Minimum number of reads in five minutes for a cache's hit rate to be meaningful.
const MIN_CACHE_READS: u64 = 100;

/// The worst value, in milliseconds or parts per million, and its location.
type WorstValue = Option<(u64, String)>;

/// The data collected from all regions to evaluate the objectives.
struct Observations {
    status: Status,
    regions: Vec<RegionStatus>,
    /// Hot streams, from the workers that responded.
    streams: Vec<HotStream>,
    tables: Vec<ColdTable>,
    caches: Vec<WarmCache>,
    samples: Vec<SloSample>,
    /// Regions that have a copy of a scope, but whose workers did not respond.
    unavailable: Vec<RegionName>,
}

/// The state of one objective.
#[derive(Serialize)]
pub struct SloStatus {
    pub objective: Objective,
    pub tier: &'static str,
    /// The name of the measured quantity.
    pub what: &'static str,
    /// The current value in milliseconds, if the objective is a duration.
    pub now_ms: Option<u64>,
    /// The current value in parts per million, if the objective is a ratio.
    pub now_ppm: Option<u64>,
    /// The location of the worst value.
    pub at: Option<String>,
    /// How the value compares with the objective's thresholds. `None` if nothing is measured, or if the measured
    /// regions are healthy but other regions are unmeasured.
    pub level: Option<Level>,
    /// Whether the value meets the target. It may miss the target without reaching the warning level.
    pub within_target: Option<bool>,
    pub unmeasured: Vec<RegionName>,
    pub target: String,
    pub warning: String,
    pub critical: String,
    pub recovery: String,
    pub breached_for_ms: Option<u64>,
    pub last_recovery_ms: Option<u64>,
}

/// Measures every objective in all regions.
pub async fn measure(client: &CliClient) -> Result<[SloStatus; Objective::ALL.len()], Failure> {
    let (status, regions) = (client.get("/v1/status").await?, client.get("/v1/regions").await?);
    let (streams, caches, tables, samples) = tokio::join!(
        query_all_regions("/v1/hot/streams", None, client),
        query_all_regions("/v1/warm/cache", None, client),
        query_all_regions("/v1/cold/tables", None, client),
        query_all_regions("/v1/slo", None, client),
    );
    // A user who may read only one tier is refused access to the other tiers. Ignore those errors, and leave the
    // affected objectives unmeasured.
    let unavailable = streams.iter().flat_map(|it| it.unavailable.keys()).cloned().collect();
    let (streams, caches, tables, samples) = (
        rows_or_empty(streams),
        rows_or_empty(caches),
        rows_or_empty(tables),
        rows_or_empty(samples),
    );
    let observed = Observations { status, regions, streams, tables, caches, samples, unavailable };
    Ok(Objective::ALL.map(|objective| evaluate(objective, &observed)))
}

fn rows_or_empty<T>(responses: Result<RegionResponses<T>, Failure>) -> Vec<T> {
    responses.map(|responses| responses.rows).unwrap_or_default()
}

fn evaluate(objective: Objective, observed: &Observations) -> SloStatus {
    let thresholds = objective.thresholds();
    let (value, mut at) = match objective {
        Objective::HotLag => worst_hot_lag(observed),
        Objective::HotGaps => worst_gap_share(observed),
        Objective::WarmLag => oldest_copy(observed, Tier::Warm),
        Objective::CacheHits => worst_hit_rate(observed),
        Objective::ColdLag => oldest_copy(observed, Tier::Cold),
        Objective::Integrity => worst_damage_share(observed),
        Objective::RoundTrip => worst_round_trip(observed),
        Objective::ClockSkew => worst_clock_skew(observed),
        Objective::FreshPairs => worst_fresh_share(observed),
    }
    .unzip();
    let mut level = value.map(|value| thresholds.level(value));
    if objective == Objective::CacheHits && value.is_none() && !observed.caches.is_empty() {
        (level, at) = (Some(Level::Ok), Some(format!("fewer than {MIN_CACHE_READS} reads")));
    }
    let unmeasured = match objective {
        Objective::WarmLag | Objective::FreshPairs => {
            regions_with_unreported_copy(observed, Tier::Warm)
        }
        Objective::ColdLag => regions_with_unreported_copy(observed, Tier::Cold),
        Objective::RoundTrip => Vec::new(),
        _ => observed.unavailable.clone(),
    };
    let samples = || observed.samples.iter().filter(|sample| sample.objective == objective);
    let is_time = thresholds.unit == SloUnit::Millis;
    let text = |value: u64| if is_time { Millis(value).to_string() } else { percent(value) };
    SloStatus {
        objective,
        tier: thresholds.tier.map_or("all", Tier::as_str),
        what: thresholds.name,
        now_ms: value.filter(|_| is_time),
        now_ppm: value.filter(|_| !is_time),
        at,
        level: level.filter(|level| *level > Level::Ok || unmeasured.is_empty()),
        within_target: value.map(|value| thresholds.is_within_target(value)),
        unmeasured,
        target: text(thresholds.target),
        warning: text(thresholds.warning),
        critical: text(thresholds.critical),
        recovery: thresholds.max_breach_duration.map_or(NONE.to_owned(), format_limit),
        breached_for_ms: samples().filter_map(|sample| sample.breached_for).max().map(|it| it.0),
        last_recovery_ms: samples().filter_map(|sample| sample.last_recovery).max().map(|it| it.0),
    }
}

/// Formats the time allowed for recovering from a breach of an objective, in seconds, minutes or hours.
fn format_limit(span: Millis) -> String {
    match span.0 / 1000 {
        seconds @ ..=300 => format!("{seconds} s"),
        seconds @ ..=3_600 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3_600),
    }
}

fn percent(ppm: u64) -> String {
    let (whole, rest) = (ppm / 10_000, format!("{:04}", ppm % 10_000));
    match rest.trim_end_matches('0') {
        "" => format!("{whole} %"),
        rest => format!("{whole}.{rest} %"),
    }
}

impl SloStatus {
    /// Returns the value with its unit.
    pub fn value(&self) -> Option<String> {
        self.now_ms.map(|now| Millis(now).to_string()).or(self.now_ppm.map(percent))
    }

    /// Returns a table cell that shows whether the objective is met, or names the regions where it is not measured.
    pub fn verdict_cell(&self) -> Cell {
        match self.level {
            None if self.unmeasured.is_empty() => Cell::from("not measured"),
            None => Cell::toned(format!("not measured in {}", list(&self.unmeasured)), Tone::Warn),
            Some(Level::Ok) if self.within_target == Some(false) => OFF_TARGET.into(),
            Some(level) => Cell::toned(level, tone(level)),
        }
    }

    /// Returns a cell that compares the duration of the current or last breach with the recovery limit.
    pub fn breach_cell(&self) -> Option<Cell> {
        let current = self.breached_for_ms.map(|ms| ("breached for", ms));
        let (label, ms) = current.or(self.last_recovery_ms.map(|ms| ("took", ms)))?;
        Some(match ms > self.objective.thresholds().max_breach_duration?.0 {
            true => {
                Cell::toned(format!("{label} {}, OVER {}", Millis(ms), self.recovery), Tone::Bad)
            }
            false => format!("{label} {} of {}", Millis(ms), self.recovery).into(),
        })
    }
}

/// Returns the largest hot lag as the workers measure it for their recovery timers. A stream's own `lag` is the peak of a
/// whole minute, twice the recovery limit, so it stands in only for a worker of the first release, which has no samples.
fn worst_hot_lag(observed: &Observations) -> WorstValue {
    let samples = || observed.samples.iter().filter(|it| it.objective == Objective::HotLag);
    let sampled =
        samples().filter_map(|it| Some((it.value?, format!("{} in {}", it.subject, it.region))));
    let others = observed.streams.iter().filter(|of| samples().all(|it| it.region != of.region));
    sampled.chain(others.map(|it| (it.lag.0, format!("{} in {}", it.symbol, it.region)))).max()
}

/// Returns the largest share of missing trades in a hot stream.
fn worst_gap_share(observed: &Observations) -> WorstValue {
    let of = |it: &HotStream| {
        let count = |spans: &[IdSpan]| -> u64 {
            spans.iter().map(|ids| (ids.last - ids.first).saturating_add(1)).sum()
        };
        // Exclude permanently lost trades: they have their own alert, and counting them would leave this objective
        // breached with no way to fix it.
        let missing = count(&it.missing).saturating_sub(count(&it.lost));
        let location = format!("{} in {}", it.symbol, it.region);
        (parts_per_million(missing, it.trades.saturating_add(missing)), location)
    };
    observed.streams.iter().map(of).max()
}

/// Returns the largest share of missing or recently damaged files in a table.
fn worst_damage_share(observed: &Observations) -> WorstValue {
    let of = |it: &ColdTable| {
        let location = format!("{} {} in {}", it.scope, it.table, it.region);
        (parts_per_million(it.missing.max(it.damaged), it.files), location)
    };
    observed.tables.iter().map(of).max()
}

/// Returns the lowest hit rate among the caches with enough reads.
fn worst_hit_rate(observed: &Observations) -> WorstValue {
    let active = observed.caches.iter().filter(|it| it.reads >= MIN_CACHE_READS);
    active
        .map(|it| (parts_per_million(it.hits, it.reads), format!("{} in {}", it.scope, it.region)))
        .min()
}

/// Returns the smallest share of a venue's fresh pairs in any copy.
fn worst_fresh_share(observed: &Observations) -> WorstValue {
    let copies = observed.status.scopes.iter().flat_map(|scope| &scope.regions);
    let shares = copies.flat_map(|(region, sink)| {
        sink.pairs.iter().map(move |it| (it.share(), format!("{} in {region}", it.venue)))
    });
    shares.min()
}

/// Returns the age of the oldest copy of a tier's data.
fn oldest_copy(observed: &Observations, tier: Tier) -> WorstValue {
    let scopes = observed.status.scopes.iter().filter(|scope| scope.scope.tier == tier);
    let copies = scopes.flat_map(|scope| {
        let copy = |(region, sink): (&_, &cryptorun_core::wire::SinkStatus)| {
            Some((sink.age?.0, format!("{} in {region}", scope.scope)))
        };
        scope.regions.iter().filter_map(copy).collect::<Vec<_>>()
    });
    copies.max()
}

/// Returns the regions with a copy whose age the nodes do not know, because no live worker reports it.
fn regions_with_unreported_copy(observed: &Observations, tier: Tier) -> Vec<RegionName> {
    let scopes = observed.status.scopes.iter().filter(|scope| scope.scope.tier == tier);
    let copies =
        scopes.flat_map(|scope| &scope.regions).filter(|(_, sink)| sink.reported.is_none());
    let regions: BTreeSet<&RegionName> = copies.map(|(region, _)| region).collect();
    regions.into_iter().cloned().collect()
}

/// Returns the longest round-trip time between two nodes.
fn worst_round_trip(observed: &Observations) -> WorstValue {
    let links = observed.regions.iter().flat_map(|region| {
        let reports = region.report.iter().flat_map(|report| &report.control);
        reports.filter_map(|(to, path)| match path.reach {
            Reach::Up { rtt_us } => {
                Some((rtt_us.div_ceil(1000), format!("{} to {to}", region.region)))
            }
            _ => None,
        })
    });
    links.max()
}

/// Returns the largest clock offset between two nodes, minus the measurement uncertainty. If one node's clock disagrees
/// with all others, only that node is given as the location.
fn worst_clock_skew(observed: &Observations) -> WorstValue {
    let reports = || {
        observed.regions.iter().filter_map(|it| Some((&it.region, &it.report.as_ref()?.offsets)))
    };
    let target = Objective::ClockSkew.thresholds().target;
    let is_outlier = |region: &RegionName| {
        let measured: Vec<_> = reports().filter_map(|(_, offsets)| offsets.get(region)).collect();
        let agree =
            |sign| measured.iter().all(|it| it.lower_bound_ms() > target && it.ms.signum() == sign);
        measured.len() > 1 && (agree(1) || agree(-1))
    };
    let pairs = reports().flat_map(|(region, offsets)| {
        offsets.iter().map(move |(other, offset)| {
            let at = match (is_outlier(region), is_outlier(other)) {
                (true, false) => format!("the node in {region}"),
                (false, true) => format!("the node in {other}"),
                _ => format!("{region} and {other}"),
            };
            (offset.lower_bound_ms(), at)
        })
    });
    let workers = observed.samples.iter().filter(|sample| sample.objective == Objective::ClockSkew);
    pairs
        .chain(workers.filter_map(|it| Some((it.value?, format!("a worker in {}", it.region)))))
        .max()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;
    use cryptorun_core::model::fresh_pairs::FreshPairs;
    use cryptorun_core::model::scope::ScopeId;
    use cryptorun_core::types::time::WallTime;

    fn observations() -> Observations {
        let (regions, streams, tables, caches, samples, unavailable) = Default::default();
        let status = fixtures::status();
        Observations { status, regions, streams, tables, caches, samples, unavailable }
    }

    #[test]
    fn lag_is_not_ok_while_a_copy_is_unreported() {
        let mut observed = observations();
        assert_eq!(evaluate(Objective::WarmLag, &observed).level, Some(Level::Ok));

        let warm =
            observed.status.scopes.iter_mut().find(|it| it.scope.tier == Tier::Warm).unwrap();
        let (region, sink) = warm.regions.iter_mut().next().unwrap();
        (sink.age, sink.reported) = (None, None);
        let region = region.clone();
        let slo = evaluate(Objective::WarmLag, &observed);
        assert_eq!((slo.level, slo.unmeasured), (None, vec![region]));
    }

    #[test]
    fn hot_lag_is_ok_as_soon_as_the_worker_has_recovered() {
        let mut observed = observations();
        let stream = serde_json::json!({
            "region": "us-west-2", "venue": "okx", "symbol": "BTC/USD", "watermark": WallTime(0),
            "staleness": Millis(0), "lag": Millis(1_400), "trades": 1, "missing": [], "rows": [],
        });
        observed.streams.push(serde_json::from_value(stream).unwrap());
        let level = |observed: &Observations| evaluate(Objective::HotLag, observed).level;
        assert_eq!(level(&observed), Some(Level::Warn), "a worker without samples");

        for (value, expected) in [(1_400, Level::Warn), (90, Level::Ok)] {
            observed.samples = vec![SloSample {
                region: fixtures::region("us-west-2"),
                objective: Objective::HotLag,
                value: Some(value),
                subject: "okx".to_owned(),
                breached_for: None,
                last_recovery: None,
            }];
            assert_eq!(level(&observed), Some(expected));
        }
    }

    #[test]
    fn ok_is_shown_only_within_the_target() {
        for (fresh, verdict, summary) in [
            (190, "ok", "all within target"),
            (185, "off target", "no warning, but off target: warm/global"),
            (130, "CRIT", "70 of 200 kraken pairs are stale"),
        ] {
            let mut observed = observations();
            let warm =
                observed.status.scopes.iter_mut().find(|it| it.scope.to_string() == "warm/global");
            let sink = warm.unwrap().regions.values_mut().next().unwrap();
            let pairs =
                FreshPairs { venue: "kraken".to_owned(), fresh, all: 200, stale_since: None };
            (sink.level, sink.pairs) = (pairs.level(), vec![pairs]);
            assert_eq!(evaluate(Objective::FreshPairs, &observed).verdict_cell().text, verdict);
            let shown = crate::render::status::status(&observed.status, None, &Default::default());
            assert!(shown.contains(summary), "{shown}");
        }
    }

    #[test]
    fn lowest_hit_rate_counts_and_rarely_read_caches_are_ignored() {
        let judged = |reads: &[(u64, u64)]| {
            let cache = |(reads, hits): &(u64, u64)| WarmCache {
                scope: ScopeId::new(Tier::Warm, "global"),
                region: "us-east-1".into(),
                reads: *reads,
                hits: *hits,
            };
            let caches = reads.iter().map(cache).collect();
            let observed = Observations { caches, ..observations() };
            let slo = evaluate(Objective::CacheHits, &observed);
            (slo.now_ppm, slo.level)
        };
        assert_eq!(judged(&[]), (None, None));
        assert_eq!(judged(&[(2, 1), (0, 0)]), (None, Some(Level::Ok)));
        assert_eq!(judged(&[(2, 1), (1000, 900)]), (Some(900_000), Some(Level::Ok)));
        assert_eq!(judged(&[(1000, 990), (1000, 800)]), (Some(800_000), Some(Level::Warn)));
        assert_eq!(judged(&[(1000, 690)]), (Some(690_000), Some(Level::Crit)));
    }
}
