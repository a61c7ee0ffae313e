//! `slo`: the service levels, each with what it is now and where that is worst.

use crate::Ended;
use crate::args::ClientArgs;
use crate::context::Context;
use crate::exit::Exit;
use crate::render::table::{Cell, Table, Tone};
use crate::render::text::NONE;
use crate::workers::workers;
use clap::Args;
use cryptorun_core::path::Reach;
use cryptorun_core::scope::Tier;
use cryptorun_core::time::Millis;
use cryptorun_core::wire::{ColdTable, HotStream, IdSpan, Level, RegionStatus, Status, WarmCache};
use serde::Serialize;
use std::cmp::Reverse;
use std::fmt;

/// In five minutes; fewer say nothing about a cache.
const READS_MIN: u64 = 100;

#[derive(Clone, Debug, Args)]
pub struct Slo {
    #[command(flatten)]
    pub client: ClientArgs,
    /// Exit 1 where one is past its warning
    #[arg(long)]
    check: bool,
}

/// A line of the agreed table.
#[derive(Clone, Copy)]
struct Line {
    tier: &'static str,
    what: &'static str,
    bounds: Bounds,
    recovery: &'static str,
}

/// The worst value, and where that is.
type Found<T> = Option<(T, String)>;

/// Target, warning, critical; and how it is now.
#[derive(Clone, Copy)]
enum Bounds {
    Spans(Millis, Millis, Millis, fn(&Observations) -> Found<Millis>),
    Shares(Share, Share, Share, fn(&Observations) -> Found<Share>),
    /// Past them is what is less. Of a handful there is no share.
    AtLeast(Share, Share, Share, fn(&Observations) -> Found<Option<Share>>),
}

use Bounds::{AtLeast, Shares, Spans};

/// Parts of a million.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Share(u64);

impl Share {
    const fn percent(percent: u64) -> Self {
        Self(percent * 10_000)
    }

    fn of(part: u64, all: u64) -> Self {
        Self(part.saturating_mul(1_000_000).checked_div(all).unwrap_or(0))
    }
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (whole, rest) = (self.0 / 10_000, format!("{:04}", self.0 % 10_000));
        match rest.trim_end_matches('0') {
            "" => write!(f, "{whole} %"),
            rest => write!(f, "{whole}.{rest} %"),
        }
    }
}

/// What is seen of all regions.
struct Observations {
    status: Status,
    regions: Vec<RegionStatus>,
    /// By the workers that answered.
    streams: Vec<HotStream>,
    tables: Vec<ColdTable>,
    caches: Vec<WarmCache>,
}

/// The eight lines.
fn lines() -> [Line; 8] {
    let line = |tier, what, bounds, recovery| Line { tier, what, bounds, recovery };
    let (secs, mins) = (Millis::secs, Millis::mins);
    let warm = |seen: &Observations| oldest(seen, Tier::Warm);
    let cold = |seen: &Observations| oldest(seen, Tier::Cold);
    [
        line("hot", "replication lag", Spans(Millis(500), secs(1), secs(5), slowest), "30 s"),
        line("hot", "gaps of a feed", Shares(Share(0), Share(1_000), Share(10_000), gaps), "60 s"),
        line("warm", "batch sync lag", Spans(secs(60), secs(90), secs(300), warm), "120 s"),
        line(
            "warm",
            "cache hits",
            AtLeast(Share::percent(90), Share::percent(85), Share::percent(70), hits),
            "300 s",
        ),
        line("cold", "file sync lag", Spans(mins(5), mins(10), mins(30), cold), "60 min"),
        line("cold", "integrity errors", Shares(Share(0), Share(100), Share(1_000), lost), "24 h"),
        line("all", "round trip", Spans(Millis(150), Millis(200), Millis(500), longest_way), NONE),
        line("all", "clock skew", Spans(Millis(100), Millis(500), secs(1), widest_clock), "60 s"),
    ]
}

/// Where one stands.
#[derive(Serialize)]
struct SloStatus {
    tier: &'static str,
    what: &'static str,
    now_ms: Option<u64>,
    /// Of a share, in millionths.
    now_ppm: Option<u64>,
    at: Option<String>,
    level: Option<Level>,
    target: String,
    warning: String,
    critical: String,
    recovery: &'static str,
}

pub async fn run(args: Slo, context: &mut Context) -> Ended {
    let mut seen = Observations {
        status: context.client.get("/v1/status").await?,
        regions: context.client.get("/v1/regions").await?,
        streams: Vec::new(),
        tables: Vec::new(),
        caches: Vec::new(),
    };
    // What a worker that does not answer knows is not measured; that it does not shows above.
    let all = workers(None, context).await.unwrap_or_default();
    for worker in all.iter().flat_map(|workers| &workers.all) {
        seen.streams.extend(worker.get::<Vec<_>>("/v1/hot/streams").await.unwrap_or_default());
        seen.caches.extend(worker.get::<Vec<_>>("/v1/warm/cache").await.unwrap_or_default());
        seen.tables.extend(worker.get::<Vec<_>>("/v1/cold/tables").await.unwrap_or_default());
    }
    let standings: Vec<SloStatus> = lines().iter().map(|line| evaluate(line, &seen)).collect();
    let past = standings.iter().any(|it| it.level.is_some_and(|level| level > Level::Ok));
    context.show(&standings, |standings, screen| {
        let mut table = Table::default();
        for title in
            ["TIER", "WHAT", "NOW", "LEVEL", "TARGET", "WARNING", "CRITICAL", "BACK WITHIN"]
        {
            table = table.column(title);
        }
        standings.iter().for_each(|it| table.row(row(it)));
        table.draw(&screen.facts)
    })?;
    Ok(if args.check && past { Exit::CheckFailed } else { Exit::Done })
}

fn evaluate(line: &Line, seen: &Observations) -> SloStatus {
    let Line { tier, what, recovery, .. } = *line;
    let none = || SloStatus {
        tier,
        what,
        now_ms: None,
        now_ppm: None,
        at: None,
        level: None,
        target: String::new(),
        warning: String::new(),
        critical: String::new(),
        recovery,
    };
    match line.bounds {
        Spans(target, warn, crit, now) => {
            let (now, at) = now(seen).unzip();
            let level = now.map(|now| level(now, warn, crit));
            let standing = SloStatus { now_ms: now.map(|now| now.0), at, level, ..none() };
            bounds(standing, [target, warn, crit])
        }
        Shares(target, warn, crit, now) => {
            let (now, at) = now(seen).unzip();
            let level = now.map(|now| level(now, warn, crit));
            let standing = SloStatus { now_ppm: now.map(|now| now.0), at, level, ..none() };
            bounds(standing, [target, warn, crit])
        }
        AtLeast(target, warn, crit, now) => {
            let (now, at) = now(seen).unzip();
            let judged = |now| level(Reverse(now), Reverse(warn), Reverse(crit));
            let level = now.map(|now| now.map_or(Level::Ok, judged));
            let now_ppm = now.flatten().map(|now| now.0);
            let standing = SloStatus { now_ppm, at, level, ..none() };
            bounds(standing, [target, warn, crit])
        }
    }
}

fn level<T: Ord>(now: T, warn: T, crit: T) -> Level {
    match now {
        now if now > crit => Level::Crit,
        now if now > warn => Level::Warn,
        _ => Level::Ok,
    }
}

fn bounds(standing: SloStatus, [target, warning, critical]: [impl ToString; 3]) -> SloStatus {
    let [target, warning, critical] =
        [target.to_string(), warning.to_string(), critical.to_string()];
    SloStatus { target, warning, critical, ..standing }
}

fn row(it: &SloStatus) -> Vec<Cell> {
    let now = it.now_ms.map(|now| Millis(now).to_string());
    let now = now.or(it.now_ppm.map(|now| Share(now).to_string()));
    let now: Vec<String> = now.into_iter().chain(it.at.clone()).collect();
    let level = match it.level {
        None => Cell::from("not measured"),
        Some(Level::Ok) => Cell::from(Level::Ok),
        Some(Level::Warn) => Cell::toned(Level::Warn, Tone::Warn),
        Some(Level::Crit) => Cell::toned(Level::Crit, Tone::Bad),
    };
    vec![
        it.tier.into(),
        it.what.into(),
        if now.is_empty() { NONE.into() } else { now.join(" ").into() },
        level,
        (&it.target).into(),
        (&it.warning).into(),
        (&it.critical).into(),
        it.recovery.into(),
    ]
}

/// The region that waits longest for trades that another one has.
fn slowest(seen: &Observations) -> Found<Millis> {
    seen.streams.iter().map(|it| (it.lag, format!("{} in {}", it.symbol, it.region))).max()
}

/// The feed that lacks the largest part of its trades.
fn gaps(seen: &Observations) -> Found<Share> {
    let share = |it: &HotStream| {
        let count = |spans: &[IdSpan]| -> u64 {
            spans.iter().map(|ids| (ids.last - ids.first).saturating_add(1)).sum()
        };
        // Lost trades have an alert of their own; no action could bring this level back.
        let missing = count(&it.missing).saturating_sub(count(&it.lost));
        (
            Share::of(missing, it.trades.saturating_add(missing)),
            format!("{} in {}", it.symbol, it.region),
        )
    };
    seen.streams.iter().map(share).max()
}

/// The table that lacks the largest part of its files.
fn lost(seen: &Observations) -> Found<Share> {
    let share = |it: &ColdTable| {
        (Share::of(it.missing, it.files), format!("{} {} in {}", it.scope, it.table, it.region))
    };
    seen.tables.iter().map(share).max()
}

/// The region whose readers wait for its disk most often.
fn hits(seen: &Observations) -> Found<Option<Share>> {
    let asked = seen.caches.iter().filter(|it| it.reads >= READS_MIN);
    let share = |it: &WarmCache| {
        (Some(Share::of(it.hits, it.reads)), format!("{} in {}", it.scope, it.region))
    };
    let few = || (None, format!("fewer than {READS_MIN} reads"));
    (!seen.caches.is_empty()).then(|| asked.map(share).min().unwrap_or_else(few))
}

/// The oldest copy of a tier's data.
fn oldest(seen: &Observations, tier: Tier) -> Found<Millis> {
    let scopes = seen.status.scopes.iter().filter(|scope| scope.scope.tier == tier);
    let copies = scopes.flat_map(|scope| {
        let copy = |(region, sink): (&_, &cryptorun_core::wire::SinkStatus)| {
            Some((sink.age?, format!("{} in {region}", scope.scope)))
        };
        scope.regions.iter().filter_map(copy).collect::<Vec<_>>()
    });
    copies.max()
}

/// The slowest link between two nodes.
fn longest_way(seen: &Observations) -> Found<Millis> {
    let ways = seen.regions.iter().flat_map(|region| {
        let reports = region.report.iter().flat_map(|report| &report.control);
        reports.filter_map(|(to, path)| match path.reach {
            Reach::Up { rtt_us } => {
                Some((Millis(rtt_us.div_ceil(1000)), format!("{} to {to}", region.region)))
            }
            _ => None,
        })
    });
    ways.max()
}

/// The two clocks that are certainly furthest apart.
fn widest_clock(seen: &Observations) -> Found<Millis> {
    let pairs = seen.regions.iter().flat_map(|region| {
        let offsets = region.report.iter().flat_map(|report| &report.offsets);
        offsets.map(|(other, offset)| {
            (Millis(offset.certain_ms()), format!("{} and {other}", region.region))
        })
    });
    pairs.max()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures;
    use cryptorun_core::scope::ScopeId;

    #[test]
    fn of_cache_hits_fewer_are_worse_and_a_handful_of_reads_is_none() {
        let judged = |reads: &[(u64, u64)]| {
            let cache = |(reads, hits): &(u64, u64)| WarmCache {
                scope: ScopeId::new(Tier::Warm, "global"),
                region: "us-east-1".into(),
                reads: *reads,
                hits: *hits,
            };
            let caches = reads.iter().map(cache).collect();
            let (status, regions) = (fixtures::status(), Vec::new());
            let seen = Observations { status, regions, streams: vec![], tables: vec![], caches };
            let lines = lines();
            let standing =
                evaluate(lines.iter().find(|it| it.what == "cache hits").unwrap(), &seen);
            (standing.now_ppm, standing.level)
        };
        assert_eq!(judged(&[]), (None, None));
        assert_eq!(judged(&[(2, 1), (0, 0)]), (None, Some(Level::Ok)));
        assert_eq!(judged(&[(2, 1), (1000, 900)]), (Some(900_000), Some(Level::Ok)));
        assert_eq!(judged(&[(1000, 990), (1000, 800)]), (Some(800_000), Some(Level::Warn)));
        assert_eq!(judged(&[(1000, 690)]), (Some(690_000), Some(Level::Crit)));
    }
}
