//! A write workload. Each write is retried under its own idempotency key until it gets a response, and can later be
//! verified on every node.

use crate::verdict::check_empty;
use crate::world::{World, warm_eu_scope};
use cryptorun_core::model::record::Request as RecordedRequest;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{Accepted, PauseRequest};
use cryptorun_lab::demo::REGIONS;
use cryptorun_lab::probe::{OrFail, Result, fail, now, since};
use futures_util::future::join_all;
use futures_util::{FutureExt as _, StreamExt, stream};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;

/// The maximum number of writes. The Raft log retains at least this many idempotency keys per user, and writes with
/// older keys cannot be verified.
const KEYS_MAX: usize = 900;
const RETRY_DELAY: Duration = Duration::from_millis(50);
const WRITE_TIMEOUT: Millis = Millis::secs(30);
const PAUSE_DURATION: Millis = Millis::secs(60);

#[derive(Clone, Copy, Debug)]
pub enum WritePace {
    /// Eight concurrent clients that write without pausing.
    Flood,
    /// One client that pauses for this long between writes.
    Every(Duration),
}

impl WritePace {
    fn clients(self) -> usize {
        match self {
            Self::Flood => 8,
            Self::Every(_) => 1,
        }
    }
}

/// The acknowledged writes, by idempotency key.
pub type AcknowledgedWrites = BTreeMap<String, WriteAck>;

#[derive(Clone, Copy, Debug)]
pub struct WriteAck {
    pub index: u64,
    /// Whether the write was retried, in which case an earlier attempt may be the one that was applied.
    pub retried: bool,
}

pub struct WriteOutcome {
    /// The acknowledgement, or `None` if no node responded in time. In that case the write may or may not have been
    /// applied.
    pub ack: Option<WriteAck>,
    pub retries: usize,
}

/// Runs `act` while clients write in the background. The clients stop when `act` ends or when they reach `KEYS_MAX`
/// writes. Returns the result of `act` and the acknowledged writes.
pub async fn under_load<T>(
    world: &World,
    name: &str,
    pace: WritePace,
    act: impl Future<Output = Result<T>>,
) -> Result<(T, AcknowledgedWrites)> {
    let finished = Cell::new(false);
    let act = act.inspect(|_| finished.set(true));
    let clients = (0..pace.clients()).map(|n| run_client(world, name, n, pace, &finished));
    let (clients, result) = tokio::join!(join_all(clients), act);
    let (result, clients) = (result?, clients.into_iter().collect::<Result<Vec<_>>>()?);
    Ok((result, clients.into_iter().flatten().collect()))
}

/// Makes one test write: a request to pause the scope `warm/eu` for the duration `pause`. `key` is both the pause's
/// reason and the idempotency key. Tries the nodes in turn.
///
/// Fails if a node refuses the write.
pub async fn write(
    world: &World,
    key: &str,
    first_node: usize,
    pause: Millis,
    timeout: Millis,
) -> Result<WriteOutcome> {
    let (tier, group) = (warm_eu_scope().tier, warm_eu_scope().group.to_string());
    let request = PauseRequest { tier, group, reason: key.to_owned(), for_ms: pause.0 };
    let (body, begun, mut retries) = (serde_json::to_vec(&request)?, now(), 0);
    loop {
        let node = (first_node + retries) % REGIONS.len();
        match world.ana().post(node, "/v1/pauses", key, body.clone()).await {
            Ok((200, response)) => {
                let Accepted { index, .. } = serde_json::from_slice(&response)?;
                let ack = Some(WriteAck { index, retried: retries > 0 });
                return Ok(WriteOutcome { ack, retries });
            }
            Ok((status, response)) if (400..500).contains(&status) && status != 429 => {
                let error = String::from_utf8_lossy(&response);
                return fail(format!("{key} was refused: {status} {error}"));
            }
            _ if since(begun) > timeout => return Ok(WriteOutcome { ack: None, retries }),
            // The node is shutting down, in an election, or dead. Try the next node.
            _ => sleep(RETRY_DELAY).await,
        }
        retries += 1;
    }
}

/// Checks that at least one write was acknowledged, and that all three nodes have each write at its acknowledged index.
pub async fn check_writes_durable(world: &World, acknowledged: &AcknowledgedWrites) {
    let mut lost = find_lost_writes(world, acknowledged, 1).await;
    lost.extend(acknowledged.is_empty().then(|| "no write was acknowledged".to_owned()));
    let text = format!("{} writes, each on three nodes", acknowledged.len());
    check_empty("every acknowledged write is on all nodes", lost, text);
}

/// Returns a message for each write that a node lacks or has at the wrong index. Looks up `concurrency` writes at once.
pub async fn find_lost_writes(
    world: &World,
    acknowledged: &AcknowledgedWrites,
    concurrency: usize,
) -> Vec<String> {
    // Log indexes begin anew at an upgrade, so an earlier write's index can be higher than the present one.
    let present = world.status().await.map_or(u64::MAX, |it| it.at.index);
    let last = acknowledged.values().map(|ack| ack.index).max().unwrap_or(0).min(present);
    let lookups = stream::iter(acknowledged).map(|(key, ack)| look_up(world, key, *ack, last));
    let results: Vec<Result> = lookups.buffer_unordered(concurrency).collect().await;
    results.into_iter().filter_map(|result| Some(result.err()?.to_string())).collect()
}

async fn look_up(world: &World, key: &str, ack: WriteAck, wait_index: u64) -> Result {
    let path = format!("/v1/requests/{key}?consistency=stale&wait_index={wait_index}");
    for (node, region) in REGIONS.iter().enumerate() {
        let found =
            world.ana().get_from_node::<RecordedRequest>(node, &path).await.map(|it| it.index);
        if !found.as_ref().is_ok_and(|at| {
            *at == ack.index || ack.retried && !(ack.index..=wait_index).contains(at)
        }) {
            return fail(format!(
                "{key} was acknowledged at {}, {region} has {found:?}",
                ack.index
            ));
        }
    }
    Ok(())
}

async fn run_client(
    world: &World,
    name: &str,
    client: usize,
    pace: WritePace,
    finished: &Cell<bool>,
) -> Result<AcknowledgedWrites> {
    let mut acknowledged = AcknowledgedWrites::new();
    for n in (0..KEYS_MAX / pace.clients()).take_while(|_| !finished.get()) {
        let key = format!("{name}-c{client}-{n}");
        let ack = write(world, &key, client, PAUSE_DURATION, WRITE_TIMEOUT).await?.ack;
        let ack = ack.or_fail(format!("{key} got no response in {WRITE_TIMEOUT}"))?;
        acknowledged.insert(key, ack);
        if let WritePace::Every(pause) = pace {
            sleep(pause).await;
        }
    }
    Ok(acknowledged)
}
