//! Merges the reports of this region's workers about other regions, venue feeds and disks.

use cryptorun_core::model::report::{DiskState, FeedState};
use cryptorun_core::model::session::Session;
use cryptorun_core::types::link_stats::{Path, Reach};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Millis;
use std::collections::BTreeMap;

/// Merges the workers' reports about their connections to other regions. A region is reachable if any worker reaches
/// it. A connection that was reported as down is assumed to have stayed down since the report.
pub(super) fn best_paths(workers: &[(&Session, Millis)]) -> BTreeMap<RegionName, Path> {
    let mut best: BTreeMap<RegionName, Path> = BTreeMap::new();
    for (session, age) in workers {
        for (region, path) in &session.report.reach {
            let mut path = *path;
            if let Reach::Down { for_ms } = &mut path.reach {
                *for_ms = Millis(for_ms.0.saturating_add(age.0));
            }
            path.heard_ago = path.heard_ago.map(|ago| Millis(ago.0.saturating_add(age.0)));
            best.entry(region.clone())
                .and_modify(|known| *known = known.merge(path))
                .or_insert(path);
        }
    }
    best
}

/// Returns, for each region, the time since any worker last received data from it. The age of the worker's report is
/// added to that time.
pub(super) fn last_arrivals(workers: &[(&Session, Millis)]) -> BTreeMap<RegionName, Millis> {
    let mut last: BTreeMap<RegionName, Millis> = BTreeMap::new();
    for (session, age) in workers {
        for (region, ago) in &session.report.arrived_ago {
            let ago = Millis(ago.0.saturating_add(age.0));
            let known = last.entry(region.clone()).or_insert(ago);
            *known = (*known).min(ago);
        }
    }
    last
}

pub(super) fn best_feeds(workers: &[(&Session, Millis)]) -> BTreeMap<String, FeedState> {
    let mut best: BTreeMap<String, FeedState> = BTreeMap::new();
    for (session, _) in workers {
        for (venue, feed) in &session.report.feeds {
            let known = best.entry(venue.clone()).or_insert(*feed);
            if (feed.live, feed.frames) > (known.live, known.frames) {
                *known = *feed;
            }
        }
    }
    best
}

pub(super) fn worst_disk(workers: &[(&Session, Millis)]) -> DiskState {
    workers.iter().map(|(session, _)| session.report.disk).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::model::report::WorkerReport;
    use cryptorun_core::model::session::{SessionKey, WorkerAddresses};
    use cryptorun_core::types::time::LogTime;

    fn session(path: Path) -> Session {
        let mut session = Session {
            key: SessionKey { worker: "w".into(), boot: 1 },
            region: RegionName("a".into()),
            addresses: WorkerAddresses::default(),
            opened_at: LogTime(0),
            renew_seq: 0,
            renewed_at: LogTime(0),
            rhythm: Default::default(),
            barred: false,
            report: WorkerReport::default(),
            stalled: BTreeMap::new(),
        };
        session.report.reach.insert(RegionName("b".into()), path);
        session
    }

    #[test]
    fn down_time_includes_the_age_of_the_report() {
        let down = session(Path::down(Millis(58_000)));
        let seen = |workers: &[(&Session, Millis)]| {
            best_paths(workers).get(&RegionName("b".into())).copied()
        };
        let late = Path::down(Millis(60_500));
        assert_eq!(seen(&[(&down, Millis(2_500))]), Some(late));
        let up = session(Path::up(70_000));
        // The merged connection is up, but counts as unstable because one of the two workers reports it as down.
        let both = Path { changes: 1, ..Path::up(70_000) };
        assert_eq!(seen(&[(&down, Millis(2_500)), (&up, Millis(900))]), Some(both));
    }
}
