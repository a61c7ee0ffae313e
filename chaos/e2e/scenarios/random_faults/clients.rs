//! Background clients that write and read one shared value (a register) through the API. The value is stored as the
//! reason text of a pause of the scope `warm/eu`.
//!
//! Each write is retried under one idempotency key until it gets a response. Acknowledged writes are later verified on
//! every node, and all operations are recorded for the linearizability check.

use crate::world::{World, warm_eu_scope};
use crate::writes::{self, AcknowledgedWrites, WriteOutcome};
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::Status;
use cryptorun_lab::demo::REGIONS;
use cryptorun_lab::demo::stages::scope_of;
use cryptorun_lab::probe::{ProbeError, now};
use cryptorun_linearizability::history::{Operation, OperationKind};
use cryptorun_platform::clock::BootTime;
use std::cell::{Cell, RefCell};
use std::time::Duration;
use tokio::time::sleep;

pub const CLIENTS: usize = 4;
const OPERATION_INTERVAL: Duration = Duration::from_millis(300);
/// How long a write is retried before its outcome is recorded as unknown.
const WRITE_TIMEOUT: Millis = Millis::secs(40);
/// How long each write pauses the scope. The written value is the pause's reason, so the pause must not expire during a
/// run.
const PAUSE_DURATION: Millis = Millis::mins(600);
const CONCURRENT_LOOKUPS: usize = 12;

/// The log that all clients share.
pub type ClientLog = RefCell<ClientResults>;

/// The operations of all clients, and their results.
#[derive(Default)]
pub struct ClientResults {
    /// Acknowledged writes that have not been verified yet.
    unverified: AcknowledgedWrites,
    /// All operations, including writes that got no response.
    pub history: Vec<Operation>,
    pub writes: usize,
    pub reads: usize,
    pub retries: usize,
    pub unknown_outcomes: usize,
    pub refused: Vec<ProbeError>,
    pub lost: Vec<String>,
    pub verified: usize,
}

impl ClientResults {
    /// Appends an operation to the history. `index` is `None` if the operation got no response.
    fn record(&mut self, client: usize, begun: BootTime, kind: OperationKind, index: Option<u64>) {
        let (client, at) = (client as u64, |moment: BootTime| moment - BootTime::default());
        let (called, returned) = (at(begun), index.map(|_| at(now())));
        self.history.push(Operation { client, register: 0, called, returned, kind, index });
    }
}

/// Alternates writes and reads until `finished` is set.
pub async fn run_client(world: &World, n: usize, log: &ClientLog, finished: &Cell<bool>) {
    for turn in 0_usize.. {
        sleep(OPERATION_INTERVAL).await;
        if finished.get() {
            return;
        }
        match (turn + n).is_multiple_of(2) {
            true => write(world, n, turn, log).await,
            false => read(world, n, turn, log).await,
        }
    }
}

async fn write(world: &World, n: usize, turn: usize, log: &ClientLog) {
    let (key, begun) = (format!("chaos-{n}-{turn}"), now());
    let outcome = writes::write(world, &key, n, PAUSE_DURATION, WRITE_TIMEOUT).await;
    let mut log = log.borrow_mut();
    let WriteOutcome { ack, retries } = match outcome {
        Ok(outcome) => outcome,
        Err(refusal) => return log.refused.push(refusal),
    };
    log.retries += retries;
    log.record(n, begun, OperationKind::Write { value: key.clone() }, ack.map(|ack| ack.index));
    match ack {
        Some(ack) => {
            log.writes += 1;
            log.unverified.insert(key, ack);
        }
        None => log.unknown_outcomes += 1,
    }
}

async fn read(world: &World, n: usize, turn: usize, log: &ClientLog) {
    let (begun, endpoint) = (now(), (n + turn) % REGIONS.len());
    let response = world.ana().get_from_node::<Status>(endpoint, "/v1/status").await;
    // A failed read is not recorded, because it says nothing about linearizability.
    let Ok(status) = response else { return };
    let Some(scope) = scope_of(&status, &warm_eu_scope()) else { return };
    let value = scope.pause.as_ref().map(|pause| pause.reason.raw().to_owned());
    let mut log = log.borrow_mut();
    log.reads += 1;
    log.record(n, begun, OperationKind::Read { value }, Some(status.at.index));
}

/// Verifies on every node the writes acknowledged since the last call. All nodes must be caught up.
pub async fn verify_writes(world: &World, log: &ClientLog) {
    let fresh = std::mem::take(&mut log.borrow_mut().unverified);
    let lost = writes::find_lost_writes(world, &fresh, CONCURRENT_LOOKUPS).await;
    let mut log = log.borrow_mut();
    log.lost.extend(lost);
    log.verified += fresh.len();
}
