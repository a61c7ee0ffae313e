//! The status of a supervised process. `cryptorun lab -o json` prints it, so fields may be added but never renamed.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The addresses on which a process listens, by purpose.
pub type Addresses = BTreeMap<String, SocketAddr>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessStatus {
    pub name: String,
    pub role: String,
    pub region: Option<String>,
    pub state: ProcessState,
    pub pid: Option<i32>,
    /// The time since the process last started.
    pub up_ms: Option<u64>,
    pub starts: u64,
    /// How the process last ended: `exit 8`, `signal 9`, or the reason that it could not start.
    pub last_end: Option<String>,
    pub addresses: Addresses,
    pub log: std::path::PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProcessState {
    Running,
    /// Stopped by SIGSTOP. The process keeps its sockets and locks.
    Frozen,
    /// Exited, and about to be restarted.
    Restarting,
    /// Exited, and not restarted automatically.
    Down,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KillSignal {
    #[default]
    Kill,
    Term,
}
