//! A write workload. Each write is retried under its own idempotency key until it gets a response, and can later be
//! verified on every node.

use crate::verdict::Verdicts;
use crate::world::{ScenarioError, World, now, since, warm_eu};
use cryptorun_core::model::record::Request as Remembered;
use cryptorun_core::wire::{Accepted, PauseRequest};
use cryptorun_lab::demo::layout::REGIONS;
use cryptorun_lab::demo::operator::Operator;
use futures_util::future::join_all;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of writes. The log retains at least this many keys per user, and older keys cannot be looked up.
const KEYS_MAX: usize = 900;
const RETRY_DELAY: Duration = Duration::from_millis(50);
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
pub enum Pace {
    /// Eight concurrent clients that write without pausing.
    Flood,
    /// One client that pauses for this long between writes.
    Every(Duration),
}

impl Pace {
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

/// Writes until `finished` is set or the keys are used up. Returns the acknowledged writes.
pub async fn run_writers(
    ana: &Operator,
    name: &str,
    pace: Pace,
    finished: &Cell<bool>,
) -> Result<AcknowledgedWrites, ScenarioError> {
    let clients = pace.clients();
    let each = (0..clients).map(|n| run_client(ana, format!("{name}-c{n}"), n, pace, finished));
    let mut all = AcknowledgedWrites::new();
    for acknowledged in join_all(each).await {
        all.extend(acknowledged?);
    }
    Ok(all)
}

async fn run_client(
    ana: &Operator,
    name: String,
    first: usize,
    pace: Pace,
    finished: &Cell<bool>,
) -> Result<AcknowledgedWrites, ScenarioError> {
    let mut acknowledged = AcknowledgedWrites::new();
    for n in 0..KEYS_MAX / pace.clients() {
        if finished.get() {
            break;
        }
        let key = format!("{name}-{n}");
        let body = serde_json::to_vec(&PauseRequest {
            tier: warm_eu().tier,
            group: warm_eu().group.to_string(),
            reason: key.clone(),
            for_ms: 60_000,
        })?;
        let begun = now();
        for attempt in 0.. {
            let endpoint = (first + attempt) % REGIONS.len();
            match ana.post(endpoint, "/v1/pauses", &key, body.clone()).await {
                Ok((200, response)) => {
                    let Accepted { index, .. } = serde_json::from_slice(&response)?;
                    acknowledged.insert(key, WriteAck { index, retried: attempt > 0 });
                    break;
                }
                Ok((status, response)) if (400..500).contains(&status) && status != 429 => {
                    let error = String::from_utf8_lossy(&response).into_owned();
                    return Err(ScenarioError::new(format!("{key} was refused: {status} {error}")));
                }
                Ok(_) | Err(_) if now() - begun > WRITE_TIMEOUT => {
                    return Err(ScenarioError::new(format!(
                        "{key} got no response in {}",
                        since(begun)
                    )));
                }
                // The node is shutting down, in an election, or dead. Try the next node.
                Ok(_) | Err(_) => tokio::time::sleep(RETRY_DELAY).await,
            }
        }
        if let Pace::Every(pause) = pace {
            tokio::time::sleep(pause).await;
        }
    }
    Ok(acknowledged)
}

/// Checks that at least one write was acknowledged, and that all three nodes have each write at its acknowledged index.
pub async fn check_writes_durable(
    world: &World,
    acknowledged: &AcknowledgedWrites,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let lost = find_lost_writes(world, acknowledged).await?;
    let text = match lost.first() {
        None => format!("{} writes, each on three nodes", acknowledged.len()),
        Some(first) => format!("{} of {} are missing: {first}", lost.len(), acknowledged.len()),
    };
    verdicts.check(
        "every acknowledged write is on all nodes",
        lost.is_empty() && !acknowledged.is_empty(),
        text,
    );
    Ok(())
}

/// Returns a message for each write that a node lacks or has at the wrong index.
async fn find_lost_writes(
    world: &World,
    acknowledged: &AcknowledgedWrites,
) -> Result<Vec<String>, ScenarioError> {
    let last = acknowledged.values().map(|acknowledged| acknowledged.index).max().unwrap_or(0);
    let mut lost = Vec::new();
    for (key, acknowledged) in acknowledged {
        for (endpoint, region) in REGIONS.iter().enumerate() {
            let path = format!("/v1/requests/{key}?consistency=stale&wait_index={last}");
            let found: Result<Remembered, String> =
                world.ana().get_from_node(endpoint, &path).await;
            match found {
                Ok(found) if found.index == acknowledged.index => {}
                Ok(found) if acknowledged.retried && found.index < acknowledged.index => {}
                Ok(found) => lost.push(format!(
                    "{key} was acknowledged at index {}, {region} has it at {}",
                    acknowledged.index, found.index
                )),
                Err(error) => {
                    lost.push(format!("{key} of index {}: {region}: {error}", acknowledged.index))
                }
            }
        }
    }
    Ok(lost)
}
