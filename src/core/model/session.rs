//! Sessions: a worker's registration with the cluster. One renewal covers all leases of a session.

use crate::model::command::OpenSession;
use crate::model::report::WorkerReport;
use crate::model::scope::ScopeId;
use crate::types::name::Name;
use crate::types::parse::ParseError;
use crate::types::region::RegionName;
use crate::types::time::{LogTime, Stamp, Timing, WallTime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// Returns a worker's name in the Raft log, such as `us-east-1/w1`. The same id in another
/// region is a different worker.
pub fn worker_name(region: &str, id: &str) -> String {
    format!("{region}/{id}")
}

/// Splits a worker's name into its region and id. The name in a session's key has no region.
pub fn split_worker_name(name: &str) -> (Option<&str>, &str) {
    match name.split_once('/') {
        Some((region, id)) => (Some(region), id),
        None => (None, name),
    }
}

/// A session's id: the worker's identity and a boot id that the worker generates.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionKey {
    /// The worker's id from its certificate.
    pub worker: Name,
    /// The boot id, which differs for every session; see [`SessionKey::boot_id`].
    pub boot: u64,
}

impl SessionKey {
    /// Returns a boot id: the `instance` in its upper half, and `random` in the lower.
    pub fn boot_id(instance: u32, random: u64) -> u64 {
        u64::from(instance) << 32 | (random & u64::from(u32::MAX))
    }

    /// Returns the instance id, which stays the same when a worker restarts on the same host with the same data
    /// directory. Only one process can have it at a time, because the directory is locked.
    pub fn instance(&self) -> u64 {
        self.boot >> 32
    }
}

impl fmt::Display for SessionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Format the hex digits manually for speed: each renewal formats its session key about ten times.
        let digit = |at: usize| b"0123456789abcdef"[(self.boot >> (60 - 4 * at)) as usize & 0xF];
        let digits: [u8; 16] = std::array::from_fn(digit);
        let boot = str::from_utf8(&digits).unwrap_or_default();
        if f.width().is_some() {
            return f.pad(&[&self.worker, ".", boot].concat());
        }
        [&self.worker, ".", boot].into_iter().try_for_each(|part| f.write_str(part))
    }
}

impl FromStr for SessionKey {
    type Err = ParseError;
    fn from_str(text: &str) -> Result<Self, ParseError> {
        text.rsplit_once('.')
            .filter(|(worker, boot)| !worker.is_empty() && boot.len() == 16)
            .and_then(|(worker, boot)| {
                let boot = u64::from_str_radix(boot, 16).ok()?;
                Some(Self { worker: worker.into(), boot })
            })
            .ok_or_else(|| ParseError::malformed(text, "a session id"))
    }
}

crate::types::text::text_serde!(SessionKey);

/// The worker's addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WorkerAddresses {
    /// HTTP API, `host:port`.
    pub api: String,
    /// The address for replication between workers, `host:port`.
    pub data: String,
}

/// The state machine's record of a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    pub key: SessionKey,
    /// The worker's region, from its certificate.
    pub region: RegionName,
    pub addresses: WorkerAddresses,
    pub opened_at: LogTime,
    /// The sequence number of the last committed renewal. Opening the session counts as number 0.
    pub renew_seq: u64,
    /// The time of the last committed renewal.
    pub renewed_at: LogTime,
    #[serde(default)]
    pub rhythm: Rhythm,
    /// Whether the session may not renew, because a newer boot of the same worker has opened a session, or because this
    /// record is of a refused duplicate.
    pub barred: bool,
    /// The report sent with the last renewal.
    pub report: WorkerReport,
    /// The scopes that the session holds without making progress.
    pub stalled: BTreeMap<ScopeId, Stall>,
}

impl Session {
    pub(crate) fn opened(open: &OpenSession, Stamp { log: now, wall }: Stamp) -> Self {
        Self {
            key: open.session.clone(),
            region: open.region.clone(),
            addresses: open.addresses.clone(),
            opened_at: now,
            renew_seq: 0,
            renewed_at: now,
            rhythm: Rhythm { since: now, renewed: wall },
            barred: false,
            report: WorkerReport::default(),
            stalled: BTreeMap::new(),
        }
    }

    /// Returns the time since which no renewal has been late, or `None` if the next one is. A session renews only after
    /// the last response, so this shows that the cluster was responding.
    pub(crate) fn on_time_since(&self, now: Stamp, timing: &Timing) -> Option<LogTime> {
        // The log's time stands still without a leader.
        let gap = now.log.since(self.renewed_at).0.max(now.wall.0.abs_diff(self.rhythm.renewed.0));
        // A stall that costs another session its lease makes a gap of at least half a lease.
        (gap <= timing.ttl.0 * 2 / 5).then_some(self.rhythm.since)
    }
}

/// A session's current series of punctual renewals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rhythm {
    pub since: LogTime,
    pub renewed: WallTime,
}

/// A holder that renews without making progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Stall {
    /// The number of consecutive renewals without progress.
    pub renewals: u32,
    /// The time of the last renewal before the holder stopped making progress.
    pub since: LogTime,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_ids_round_trip() {
        let key = SessionKey { worker: "w.1".into(), boot: 0xab };
        assert_eq!(key.to_string(), "w.1.00000000000000ab");
        assert_eq!(key.to_string().parse(), Ok(key));
        assert!("w1".parse::<SessionKey>().is_err());
    }
}
