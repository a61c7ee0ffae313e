//! A Raft node's startup settings, and the openraft configuration derived from them.

use crate::error::RaftStartError;
use crate::log_store::APPEND_ENTRIES_MAX;
use crate::probe::RaftProbe;
use crate::state_machine::Blocking;
use crate::types::Member;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::Timing;
use cryptorun_platform::Platform;
use cryptorun_platform::segments::{Owner, WriterMode};
use openraft::{Config, SnapshotPolicy};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The settings of one Raft node.
#[derive(Clone)]
pub struct RaftSettings {
    /// The node id. It is tied to one disk, so a wiped node must rejoin under a new id.
    pub id: u64,
    /// The cluster name, as it appears in certificates.
    pub cluster: String,
    /// Directory of the log, snapshots and audit log, relative to the platform's disk.
    pub dir: PathBuf,
    /// Timings of elections and leases.
    pub timing: Timing,
    /// The nodes in the configuration, including this one. Their messages are accepted until this node is a member.
    pub configured_nodes: BTreeMap<u64, Member>,
    /// Number of entries between snapshots.
    pub snapshot_every: u64,
    /// Number of entries retained after a snapshot covers them, so that a briefly absent peer needs no snapshot.
    pub keep_entries: u64,
    /// Size of a segment of the Raft log and the audit log. `None` selects each log's default.
    pub segment_bytes: Option<u64>,
    pub io: IoMode,
    /// An observer through which the simulator checks invariants.
    pub probe: Option<Arc<dyn RaftProbe>>,
}

/// Selects where blocking file I/O runs.
#[derive(Clone)]
pub enum IoMode {
    /// On dedicated threads.
    Threads,
    /// On the async runtime, for simulations. The function returns the duration of each sync.
    Tasks(Arc<dyn Fn() -> Duration + Send + Sync>),
}

impl RaftSettings {
    /// Returns settings with the production defaults.
    pub fn new(
        id: u64,
        cluster: &str,
        dir: PathBuf,
        timing: Timing,
        configured_nodes: BTreeMap<u64, Member>,
    ) -> Self {
        Self {
            id,
            cluster: cluster.to_owned(),
            dir,
            timing,
            configured_nodes,
            snapshot_every: 10_000,
            keep_entries: 5_000,
            segment_bytes: None,
            io: IoMode::Threads,
            probe: None,
        }
    }

    pub(crate) fn writer_mode(&self, platform: &Platform) -> WriterMode {
        match &self.io {
            IoMode::Threads => WriterMode::Thread,
            IoMode::Tasks(sync_delay) => {
                WriterMode::Task { spawn: platform.spawn.clone(), sync_delay: sync_delay.clone() }
            }
        }
    }

    pub(crate) fn blocking(&self) -> Blocking {
        match self.io {
            IoMode::Threads => Blocking::Threads,
            IoMode::Tasks(_) => Blocking::Inline,
        }
    }

    /// Returns the owner tag that marks this node's log files. The tag is derived from the cluster's name, because a
    /// node with an empty disk does not know the cluster id.
    pub fn owner(&self) -> Owner {
        let hash = Hash::of(self.cluster.as_bytes()).0;
        let mut cluster = [0; 8];
        cluster.copy_from_slice(&hash[..8]);
        Owner::new(u64::from_be_bytes(cluster), self.id)
    }

    /// Returns the openraft configuration for these settings.
    pub(crate) fn openraft_config(&self) -> Result<Arc<Config>, RaftStartError> {
        let timing = &self.timing;
        let (heartbeat, max) = (timing.heartbeat.0, timing.election_max.0);
        Config {
            cluster_name: self.cluster.clone(),
            heartbeat_interval: heartbeat,
            election_timeout_min: timing.election_min.0,
            election_timeout_max: max,
            // A returning node must not depose a working leader.
            enable_pre_vote: Some(true),
            // A restarted leader must be elected again, because it needs a new starting point from which to count
            // `LogTime`.
            enable_leader_restore: Some(false),
            // Accept that a follower's log may shrink. This is safe only because the `recovery` module keeps a node
            // with a restored disk from voting.
            allow_log_reversion: Some(true),
            // Disabled at startup; `tasks::enable_elections` enables it after a delay.
            enable_elect: false,
            // A leader that can send but not receive has no quorum, and its heartbeats must not keep the voters
            // following it.
            quorum_loss_probe_interval: Some(2 * max),
            // With openraft's default of 200 ms, no snapshot would complete over a 150 ms round trip.
            install_snapshot_timeout: timing.snapshot_within().0,
            max_payload_entries: APPEND_ENTRIES_MAX,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_every),
            max_in_snapshot_log_to_keep: self.keep_entries,
            replication_lag_threshold: 2 * self.snapshot_every,
            purge_batch_size: (self.snapshot_every / 8).clamp(1, 256),
            backoff: Some(backoff(heartbeat)),
            ..Config::default()
        }
        .validate()
        .map(Arc::new)
        .map_err(|error| RaftStartError::Timing(error.to_string()))
    }
}

/// Returns the retry delays for replication to an unreachable peer: 200 ms to 2 s in the `wan` timing profile. The
/// delays scale with the heartbeat, so that a recovered link is used within about four heartbeats.
fn backoff(heartbeat_ms: u64) -> String {
    [4, 8, 16, 40].map(|tenths| format!("{}ms", (heartbeat_ms * tenths / 10).max(10))).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::types::time::Profile;

    #[test]
    fn every_profile_gives_a_valid_openraft_config() {
        for profile in [Profile::Wan, Profile::Near, Profile::Local] {
            let timing = Timing::of(profile);
            let settings = RaftSettings::new(1, "c", PathBuf::from("n"), timing, BTreeMap::new());
            let config = settings.openraft_config().expect("is valid");
            assert_eq!(config.heartbeat_interval, timing.heartbeat.0);
            assert!(config.install_snapshot_timeout >= 100 * timing.rtt_max.0);
            assert_eq!(config.enable_pre_vote, Some(true));
            assert_eq!(config.enable_leader_restore, Some(false));
        }
    }
}
