//! Background clients that write and read one register through the API. The register is the reason text of a pause.
//!
//! Each write is retried under one idempotency key until it gets a response. Acknowledged writes are later verified on
//! every node, and all operations are recorded for the linearizability check.

use crate::world::{ScenarioError, World, now, since, warm_eu};
use cryptorun_core::model::record::Request as Remembered;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{Accepted, PauseRequest, Status};
use cryptorun_lab::demo::layout::REGIONS;
use cryptorun_lab::demo::stages::scope_of;
use cryptorun_linearizability::history::{Operation, OperationKind};
use cryptorun_platform::clock::BootTime;
use futures_util::StreamExt;
use futures_util::stream;
use std::cell::{Cell, RefCell};
use std::time::Duration;

pub const CLIENTS: usize = 4;
const OPERATION_INTERVAL: Duration = Duration::from_millis(300);
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long a write is retried before its outcome is recorded as unknown.
const WRITE_TIMEOUT: Millis = Millis::secs(40);
/// The duration of each pause, long enough that the register's value does not expire during a run.
const PAUSE_DURATION: Millis = Millis::mins(600);
const CONCURRENT_LOOKUPS: usize = 12;

/// The operations of all clients, and their results.
#[derive(Default)]
pub struct ClientLog {
    /// Acknowledged writes that have not been verified yet.
    unverified: RefCell<Vec<AcknowledgedWrite>>,
    history: RefCell<Vec<Operation>>,
    pub writes: Cell<u64>,
    pub reads: Cell<u64>,
    pub retries: Cell<u64>,
    pub unknown_outcomes: Cell<u64>,
    refused: RefCell<Vec<String>>,
    lost: RefCell<Vec<String>>,
    verified: Cell<u64>,
}

#[derive(Clone, Debug)]
struct AcknowledgedWrite {
    key: String,
    index: u64,
    /// Whether the write was retried, in which case an earlier attempt may be the one that was applied.
    retried: bool,
}

impl ClientLog {
    pub fn lost(&self) -> Vec<String> {
        self.lost.borrow().clone()
    }

    pub fn refused(&self) -> Vec<String> {
        self.refused.borrow().clone()
    }

    pub fn verified(&self) -> u64 {
        self.verified.get()
    }

    /// Returns all operations, including writes that got no response.
    pub fn history(&self) -> Vec<Operation> {
        self.history.borrow().clone()
    }

    fn record(&self, client: usize, begun: BootTime, kind: OperationKind, index: Option<u64>) {
        let at = |moment: BootTime| moment - BootTime::default();
        self.history.borrow_mut().push(Operation {
            client: client as u64,
            register: 0,
            called: at(begun),
            returned: index.map(|_| at(now())),
            kind,
            index,
        });
    }
}

fn increment(what: &Cell<u64>) {
    what.set(what.get() + 1);
}

/// Alternates writes and reads until `finished` is set.
pub async fn run_client(world: &World, n: usize, recorded: &ClientLog, finished: &Cell<bool>) {
    for turn in 0_usize.. {
        tokio::time::sleep(OPERATION_INTERVAL).await;
        if finished.get() {
            return;
        }
        match (turn + n).is_multiple_of(2) {
            true => write(world, n, turn, recorded).await,
            false => read(world, n, turn, recorded).await,
        }
    }
}

async fn write(world: &World, n: usize, turn: usize, recorded: &ClientLog) {
    let key = format!("chaos-{n}-{turn}");
    let request = PauseRequest {
        tier: warm_eu().tier,
        group: warm_eu().group.to_string(),
        reason: key.clone(),
        for_ms: PAUSE_DURATION.0,
    };
    let Ok(body) = serde_json::to_vec(&request) else { return };
    let begun = now();
    for attempt in 0.. {
        let endpoint = (n + attempt) % REGIONS.len();
        match world.ana().post(endpoint, "/v1/pauses", &key, body.clone()).await {
            Ok((200, response)) => {
                let Ok(Accepted { index, .. }) = serde_json::from_slice(&response) else {
                    recorded.refused.borrow_mut().push(format!("{key}: the response has no index"));
                    return;
                };
                increment(&recorded.writes);
                recorded.record(n, begun, OperationKind::Write { value: key.clone() }, Some(index));
                let retried = attempt > 0;
                recorded.unverified.borrow_mut().push(AcknowledgedWrite { key, index, retried });
                return;
            }
            Ok((status, response)) if (400..500).contains(&status) && status != 429 => {
                let error = String::from_utf8_lossy(&response).into_owned();
                recorded.refused.borrow_mut().push(format!("{key}: {status} {error}"));
                return;
            }
            Ok(_) | Err(_) if since(begun) > WRITE_TIMEOUT => {
                increment(&recorded.unknown_outcomes);
                recorded.record(n, begun, OperationKind::Write { value: key }, None);
                return;
            }
            // The node is shutting down, in an election, or dead. Try the next node.
            Ok(_) | Err(_) => {
                increment(&recorded.retries);
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

async fn read(world: &World, n: usize, turn: usize, recorded: &ClientLog) {
    let (begun, endpoint) = (now(), (n + turn) % REGIONS.len());
    let response: Result<Status, String> = world.ana().get_from_node(endpoint, "/v1/status").await;
    // A failed read does not constrain the history.
    let Ok(status) = response else { return };
    let Some(scope) = scope_of(&status, &warm_eu()) else { return };
    let value = scope.pause.as_ref().map(|pause| pause.reason.clone());
    increment(&recorded.reads);
    recorded.record(n, begun, OperationKind::Read { value }, Some(status.at.index));
}

/// Verifies on every node the writes acknowledged since the last call. All nodes must be caught up.
pub async fn verify_writes(world: &World, recorded: &ClientLog) -> Result<(), ScenarioError> {
    let fresh: Vec<AcknowledgedWrite> = recorded.unverified.borrow_mut().drain(..).collect();
    let last = fresh.iter().map(|recorded| recorded.index).max().unwrap_or(0);
    let found = stream::iter(&fresh).map(|one| verify_write(world, one, last));
    let lost: Vec<Option<String>> = found.buffer_unordered(CONCURRENT_LOOKUPS).collect().await;
    recorded.lost.borrow_mut().extend(lost.into_iter().flatten());
    recorded.verified.set(recorded.verified.get() + fresh.len() as u64);
    Ok(())
}

/// Returns an error message if some node lacks the write or has it at the wrong index.
async fn verify_write(world: &World, recorded: &AcknowledgedWrite, last: u64) -> Option<String> {
    for (endpoint, region) in REGIONS.iter().enumerate() {
        let path = format!("/v1/requests/{}?consistency=stale&wait_index={last}", recorded.key);
        let found: Result<Remembered, String> = world.ana().get_from_node(endpoint, &path).await;
        match found {
            Ok(found) if found.index == recorded.index => {}
            Ok(found) if recorded.retried && found.index < recorded.index => {}
            Ok(found) => {
                let (key, index, at) = (&recorded.key, recorded.index, found.index);
                return Some(format!(
                    "{key} was acknowledged at index {index}, {region} has it at {at}"
                ));
            }
            Err(error) => {
                return Some(format!(
                    "{} of index {}: {region}: {error}",
                    recorded.key, recorded.index
                ));
            }
        }
    }
    None
}
