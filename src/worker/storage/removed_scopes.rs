//! Removes the event log consumers of scopes that are no longer in `worker.yaml`, so that they do not block deletion.
//!
//! A scope that was removed while writing in isolation (`isolated_writer.rs`) keeps its consumer, with a warning,
//! because the data that it last served exists only in the event log.

use crate::storage::event_log::EventLog;
use crate::storage::fenced_log::fork::ForkStore;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::disk::Disk;
use std::io;
use std::path::{Path, PathBuf};

/// Returns the folder of a scope's sink, relative to the data folder.
pub fn scope_folder(scope: &ScopeId) -> PathBuf {
    PathBuf::from(format!("{}-{}", scope.tier, scope.group))
}

/// Removes the event log consumer of every scope that is not `configured`, unless that scope was being written without
/// a lease while the region was cut off.
pub fn remove_unconfigured_consumers(
    log: &EventLog,
    disk: &dyn Disk,
    region: &RegionName,
    configured: impl Fn(&str) -> bool,
) -> io::Result<()> {
    for (name, bytes) in log.backlog_bytes() {
        if configured(&name) {
            continue;
        }
        if let Ok(scope) = name.parse::<ScopeId>()
            && is_isolated(disk, region, &scope)?
        {
            tracing::warn!(
                %scope,
                bytes,
                "the event log holds isolated writes of a scope that is no longer served; serve it again \
                 until it has rejoined"
            );
            continue;
        }
        log.remove_consumer(&name);
        tracing::info!(name, bytes, "consumer removed from the event log: no longer configured");
    }
    Ok(())
}

fn is_isolated(disk: &dyn Disk, region: &RegionName, scope: &ScopeId) -> io::Result<bool> {
    let forks = scope_folder(scope).join("forks");
    Ok(disk.exists(Path::new(&forks))?
        && ForkStore::open(disk, &forks, scope, region, &Default::default())?.isolated_chain().1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::event_log::EventLogSettings;
    use crate::storage::fenced_log::record::BatchKind;
    use crate::testkit::instant_writer;
    use crate::tiers::warm::batch::tests::batch;
    use bytes::Bytes;
    use cryptorun_core::types::position::Position;
    use cryptorun_core::types::time::WallTime;
    use cryptorun_core::types::token::Token;
    use cryptorun_platform::clock::ManualClock;
    use cryptorun_platform::disk::SimDisk;
    use cryptorun_platform::segments::Owner;
    use std::sync::Arc;

    #[tokio::test(start_paused = true)]
    async fn removed_scope_keeps_its_consumer_only_if_writing_in_isolation() {
        let disk = SimDisk::new();
        let (clock, region) = (Arc::new(ManualClock::new(WallTime(0))), RegionName::from("eu"));
        let settings = EventLogSettings::new("queue", Owner([7; 16]));
        let log = EventLog::open(clock, Arc::new(disk.clone()), settings, Arc::new(instant_writer))
            .unwrap();
        for name in ["warm/apart", "warm/ended", "warm/global", "warm/old"] {
            log.consumer(name).unwrap();
        }
        for (name, kinds) in [
            ("warm/apart", &[BatchKind::EpochStart][..]),
            ("warm/ended", &[BatchKind::EpochStart, BatchKind::Barrier]),
        ] {
            let scope = name.parse().unwrap();
            let dir = scope_folder(&scope).join("forks");
            let mut forks =
                ForkStore::open(&disk, &dir, &scope, &region, &Default::default()).unwrap();
            let mut end = Position::START;
            for kind in kinds {
                let record = Bytes::from(batch(Token::NONE, end, *kind, vec![]).encode());
                forks.save(&disk, Token::NONE, &[record]).unwrap();
                end = forks.isolated_chain().0;
            }
        }
        remove_unconfigured_consumers(&log, &disk, &region, |name| name == "warm/global").unwrap();
        assert!(log.backlog_bytes().into_keys().eq(["warm/apart", "warm/global"]));
    }
}
