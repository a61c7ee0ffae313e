//! Records state machine changes in [`crate::history`].
//!
//! Changes to a scope's phase or lease, to a promotion, or to a region's connection state are written immediately.
//! Replication positions and status reports change with every session renewal, so they are written every five seconds.
//! Applying log entries is blocked only while the changed records are copied, so the cost does not grow with the
//! cluster's age.

use crate::history::{HistoryLine, LineBody, Records, ReportHistory};
use crate::log::{ChangeFeed, ReplicatedLog, read_machine};
use cryptorun_core::machine::Machine;
use cryptorun_core::model::promotion::PromotionId;
use cryptorun_core::model::record::RecordKey;
use cryptorun_core::model::scope::{Lease, Pause, Phase, Scope, ScopeId};
use cryptorun_core::types::region::{Link, RegionName};
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::Platform;
use cryptorun_platform::clock::Clock;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// How often non-urgent changes, such as replication positions and status reports, are written to the history.
const FLUSH_INTERVAL: Duration = Duration::from_secs(5);

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Writes state machine changes to the on-disk history until the log stops.
pub async fn record(log: Arc<dyn ReplicatedLog>, platform: Platform, history: Arc<ReportHistory>) {
    let mut last_change = log.last_change();
    let mut unwritten = PendingChanges::of(log.changes(affects_decisions));
    let mut next = platform.clock.boot();
    let mut full = false;
    loop {
        let (now, wall) = (platform.clock.boot(), log.clock().wall());
        let options = FlushOptions {
            is_flush_due: now >= next,
            needs_snapshot: history.needs_full_records(wall),
        };
        let records = read_machine(&*log, |machine, index| unwritten.take(machine, index, options));
        if let Some(records) = records {
            let whole = records.whole;
            next = now + FLUSH_INTERVAL;
            let line = HistoryLine { at: wall, what: LineBody::Records(Box::new(records)) };
            let written = match whole {
                true => append_on_blocking_thread(&platform, &history, line).await,
                false => history.append(&line),
            };
            match written {
                Ok(()) => {
                    full = false;
                    if whole {
                        spawn_compression(&platform, &history, wall);
                    }
                }
                Err(error) => {
                    unwritten.needs_snapshot = true;
                    if !full {
                        full = true;
                        tracing::warn!(%error, "cannot record report history");
                    }
                }
            }
        }
        // Limit the polling rate, because the state changes constantly under load.
        tokio::time::sleep(MIN_POLL_INTERVAL).await;
        tokio::select! {
            changed = last_change.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(FLUSH_INTERVAL) => {}
        }
    }
}

/// Appends a line on a blocking thread, because writing a full snapshot is slow.
async fn append_on_blocking_thread(
    platform: &Platform,
    history: &Arc<ReportHistory>,
    line: HistoryLine,
) -> io::Result<()> {
    let (sender, receiver) = mpsc::channel();
    let history = Arc::clone(history);
    let work = move || drop(sender.send(history.append(&line)));
    platform.spawn.blocking(Box::new(work)).await;
    receiver.try_recv().unwrap_or_else(|_| Err(io::Error::other("the history writer stopped")))
}

/// Compresses past days in the background, in case a day has just ended.
fn spawn_compression(platform: &Platform, history: &Arc<ReportHistory>, now: WallTime) {
    let history = Arc::clone(history);
    let work = move || {
        if let Err(error) = history.compress_past_days(now) {
            tracing::warn!(%error, "cannot compress past days of report history");
        }
    };
    drop(platform.spawn.blocking(Box::new(work)));
}

fn affects_decisions(key: &RecordKey) -> bool {
    use RecordKey::{Cluster, Promotion, Region, Scope, Session};
    matches!(key, Cluster | Region(_) | Session(_) | Scope(_) | Promotion(_))
}

/// Options that decide which state machine records go into the next line of the history file.
#[derive(Clone, Copy)]
struct FlushOptions {
    /// Non-urgent changes are due to be written.
    is_flush_due: bool,
    /// A full snapshot is needed, as at the start of a file.
    needs_snapshot: bool,
}

/// Tracks the state machine records that have changed since the last line was written to the history.
struct PendingChanges {
    changes: ChangeFeed,
    /// Any record may have changed, so the next line must be a full snapshot.
    needs_snapshot: bool,
    keys: BTreeSet<RecordKey>,
    scopes: BTreeMap<ScopeId, ScopeOwnership>,
    links: BTreeMap<RegionName, Link>,
}

/// The fields of a scope whose change is recorded immediately.
type ScopeOwnership = (Phase, Option<Lease>, Option<PromotionId>, Option<Pause>);

fn ownership(scope: &Scope) -> ScopeOwnership {
    (scope.phase.clone(), scope.lease.clone(), scope.moving, scope.pause.clone())
}

impl PendingChanges {
    fn of(changes: ChangeFeed) -> Self {
        let (scopes, links) = (BTreeMap::new(), BTreeMap::new());
        Self { changes, needs_snapshot: true, keys: BTreeSet::new(), scopes, links }
    }

    /// Returns the records for the next line of the history, or `None` if no change has to be written yet.
    fn take(&mut self, machine: &Machine, index: u64, options: FlushOptions) -> Option<Records> {
        let changed = self.changes.take();
        self.needs_snapshot |= changed.is_full_replacement;
        let mut urgent = changed.is_full_replacement;
        for key in changed.keys {
            urgent |= self.is_urgent(machine, &key);
            self.keys.insert(key);
        }
        machine.cluster()?;
        if !urgent && !options.is_flush_due {
            return None;
        }
        let whole = std::mem::take(&mut self.needs_snapshot) || options.needs_snapshot;
        let keys = std::mem::take(&mut self.keys);
        Some(if whole { Records::all(machine, index) } else { records(machine, index, keys) })
    }

    /// Returns whether a record's change must be written immediately. This applies to a scope's phase, lease or pause,
    /// to a promotion, and to a region's connection state.
    fn is_urgent(&mut self, machine: &Machine, key: &RecordKey) -> bool {
        match key {
            RecordKey::Promotion(_) => true,
            RecordKey::Scope(id) => machine.scopes().get(id).is_some_and(|scope| {
                let now = ownership(scope);
                self.scopes.insert(id.clone(), now.clone()) != Some(now)
            }),
            RecordKey::Region(name) => machine.regions().get(name).is_some_and(|region| {
                self.links.insert(name.clone(), region.link) != Some(region.link)
            }),
            _ => false,
        }
    }
}

/// Copies the records with these keys. Deleted sessions are listed as ended, and other deleted records are skipped
/// because they no longer affect decisions.
fn records(machine: &Machine, index: u64, keys: BTreeSet<RecordKey>) -> Records {
    let mut found = Records { index, clock: machine.clock(), ..Records::default() };
    for key in keys {
        match key {
            RecordKey::Cluster => found.cluster = machine.cluster().cloned(),
            RecordKey::Region(name) => found.regions.extend(machine.regions().get(&name).cloned()),
            RecordKey::Session(key) => match machine.sessions().get(&key) {
                Some(session) => found.sessions.push(session.clone()),
                None => found.ended.push(key),
            },
            RecordKey::Scope(id) => found.scopes.extend(machine.scopes().get(&id).cloned()),
            RecordKey::Promotion(id) => {
                found.promotions.extend(machine.promotions().get(&id).cloned());
            }
            _ => {}
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::read_cluster_text;
    use cryptorun_core::model::config::{Cluster, ClusterId};
    use cryptorun_core::model::record::Record;
    use cryptorun_raft::state_machine::changes::Subscribers;

    const EAST: &str = "us-east-1";
    const WEST: &str = "us-west-2";
    const FLUSH_NOT_DUE: FlushOptions = FlushOptions { is_flush_due: false, needs_snapshot: false };
    const FLUSH_DUE: FlushOptions = FlushOptions { is_flush_due: true, needs_snapshot: false };

    fn region(name: &str, at: u64) -> Record {
        Record::Region(crate::tests::world::region_record(name, at))
    }

    fn region_names(records: Option<Records>) -> Option<Vec<String>> {
        records.map(|it| it.regions.into_iter().map(|region| region.name.to_string()).collect())
    }

    #[test]
    fn only_changed_records_are_written() {
        let followers = Subscribers::default();
        let mut unwritten = PendingChanges::of(followers.add(affects_decisions));
        let mut machine = Machine::default();
        let text = include_str!("../../../config/cluster.yaml");
        let config = read_cluster_text("cluster.yaml", text, None).unwrap();
        let cluster = Cluster {
            id: ClusterId(7),
            version: 1,
            incarnation: 0,
            awaits_roster: false,
            awaits_new_keys: false,
            config,
        };
        machine.load(Record::Cluster(cluster));
        machine.load(region(EAST, 1));
        machine.load(region(WEST, 1));
        let first = unwritten.take(&machine, 1, FLUSH_DUE).unwrap();
        assert!(first.whole, "nothing was written before");
        assert_eq!(region_names(Some(first)).unwrap(), [EAST, WEST]);

        machine.load(region(EAST, 2));
        machine.load(region(WEST, 2));
        let east = BTreeSet::from([RecordKey::Clock, RecordKey::Region(EAST.into())]);
        followers.record(&east);
        assert!(
            unwritten.take(&machine, 2, FLUSH_NOT_DUE).is_some(),
            "the first link state is urgent"
        );
        followers.record(&east);
        assert_eq!(
            unwritten.take(&machine, 3, FLUSH_NOT_DUE),
            None,
            "a non-urgent change is deferred"
        );
        assert_eq!(region_names(unwritten.take(&machine, 3, FLUSH_DUE)).unwrap(), [EAST]);
        assert_eq!(region_names(unwritten.take(&machine, 3, FLUSH_DUE)).unwrap(), [""; 0]);
        followers.record_full_replacement();
        assert_eq!(region_names(unwritten.take(&machine, 4, FLUSH_NOT_DUE)).unwrap(), [EAST, WEST]);
    }
}
