//! A write workload. Each write is retried under its own idempotency key until it gets a response, and can later be
//! verified on every node.

use crate::verdict::Verdicts;
use crate::world::{Trouble, World, now, since, warm_eu};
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
const ASK_AGAIN: Duration = Duration::from_millis(50);
const ANSWERS_WITHIN: Duration = Duration::from_secs(30);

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
pub type Acknowledged = BTreeMap<String, Told>;

#[derive(Clone, Copy, Debug)]
pub struct Told {
    pub index: u64,
    /// Whether the write was retried, in which case an earlier attempt may be the one that was applied.
    pub repeated: bool,
}

/// Writes until `finished` is set or the keys are used up. Returns the acknowledged writes.
pub async fn write(
    ana: &Operator,
    name: &str,
    pace: Pace,
    over: &Cell<bool>,
) -> Result<Acknowledged, Trouble> {
    let clients = pace.clients();
    let each = (0..clients).map(|n| client(ana, format!("{name}-c{n}"), n, pace, over));
    let mut all = Acknowledged::new();
    for told in join_all(each).await {
        all.extend(told?);
    }
    Ok(all)
}

async fn client(
    ana: &Operator,
    name: String,
    first: usize,
    pace: Pace,
    over: &Cell<bool>,
) -> Result<Acknowledged, Trouble> {
    let mut told = Acknowledged::new();
    for n in 0..KEYS_MAX / pace.clients() {
        if over.get() {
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
                Ok((200, answer)) => {
                    let Accepted { index, .. } = serde_json::from_slice(&answer)?;
                    told.insert(key, Told { index, repeated: attempt > 0 });
                    break;
                }
                Ok((status, answer)) if (400..500).contains(&status) && status != 429 => {
                    let why = String::from_utf8_lossy(&answer).into_owned();
                    return Err(Trouble::new(format!("{key} was refused: {status} {why}")));
                }
                Ok(_) | Err(_) if now() - begun > ANSWERS_WITHIN => {
                    return Err(Trouble::new(format!("{key} got no response in {}", since(begun))));
                }
                // The node is shutting down, in an election, or dead. Try the next node.
                Ok(_) | Err(_) => tokio::time::sleep(ASK_AGAIN).await,
            }
        }
        if let Pace::Every(rest) = pace {
            tokio::time::sleep(rest).await;
        }
    }
    Ok(told)
}

/// Checks that at least one write was acknowledged, and that all three nodes have each write at its acknowledged index.
pub async fn all_there(
    world: &World,
    told: &Acknowledged,
    verdicts: &mut Verdicts,
) -> Result<(), Trouble> {
    let lost = look_up(world, told).await?;
    let text = match lost.first() {
        None => format!("{} writes, each on three nodes", told.len()),
        Some(first) => format!("{} of {} are missing: {first}", lost.len(), told.len()),
    };
    verdicts.check(
        "every acknowledged write is on all nodes",
        lost.is_empty() && !told.is_empty(),
        text,
    );
    Ok(())
}

/// Returns a message for each write that a node lacks or has at the wrong index.
async fn look_up(world: &World, told: &Acknowledged) -> Result<Vec<String>, Trouble> {
    let last = told.values().map(|told| told.index).max().unwrap_or(0);
    let mut lost = Vec::new();
    for (key, told) in told {
        for (endpoint, region) in REGIONS.iter().enumerate() {
            let path = format!("/v1/requests/{key}?consistency=stale&wait_index={last}");
            let found: Result<Remembered, String> = world.ana().get_at(endpoint, &path).await;
            match found {
                Ok(found) if found.index == told.index => {}
                Ok(found) if told.repeated && found.index < told.index => {}
                Ok(found) => lost.push(format!(
                    "{key} was acknowledged at index {}, {region} has it at {}",
                    told.index, found.index
                )),
                Err(why) => lost.push(format!("{key} of index {}: {region}: {why}", told.index)),
            }
        }
    }
    Ok(lost)
}
