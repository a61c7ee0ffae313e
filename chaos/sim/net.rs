//! Simulated calls and streams between processes, which are delayed, get lost, and end when a process dies.
//!
//! Each message is its own task, so a caller's timeout does not cancel it. Link cuts are checked both on sending and on
//! arrival. A frozen process neither sends nor receives until it is thawed.

use crate::invariants::durable_at_send;
use crate::network::{APPLICATION, PERSON, WORKER, place};
use crate::spawn::SimSpawn;
use crate::world::World;
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_platform::identity::{Class, SpiffeId};
use cryptorun_platform::net::{CallError, Duplex, Peer, Peers};
use cryptorun_platform::spawn::Spawn;
use cryptorun_raft::network::lane;
use cryptorun_raft::probe;
use cryptorun_raft::runtime::seeded;
use cryptorun_worker::replication::protocol;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// The number of messages that a stream buffers in each direction, on each side of the link.
const STREAM_BOUND: usize = 64;
/// The kind of the stream that compares event logs; each venue's stream has a higher one.
const FIRST_HOT_STREAM: u8 = 14;

/// The outgoing peer transport of one process lifetime.
pub(crate) struct SimPeers {
    pub me: u64,
    pub life: u64,
    pub world: Arc<World>,
    /// Maps a worker's peer numbers to addresses. `None` for a node, whose peer numbers are addresses already.
    pub ends: Option<Arc<Mutex<BTreeMap<u64, u64>>>>,
}

/// Returns the certificate identity of the process or user at an address.
pub(crate) fn identity(end: u64, name: &str) -> SpiffeId {
    let class = match end {
        0..WORKER => Class::Node,
        WORKER..PERSON => Class::Worker,
        PERSON..APPLICATION => Class::Person,
        _ => Class::Service,
    };
    SpiffeId {
        trust_domain: "sim".to_owned(),
        cluster: crate::cluster::NAME.to_owned(),
        class,
        region: crate::cluster::region(place(end)).to_owned(),
        id: name.to_owned(),
    }
}

fn peer(end: u64) -> Peer {
    let name = match end {
        0..WORKER => format!("node-{end}"),
        _ => crate::worker::name(end),
    };
    Peer::named(([127, 0, 0, 1], 1).into(), identity(end, &name))
}

/// Spawns a task with its own random generator, seeded from the world's.
pub(crate) fn spawn(
    world: &Arc<World>,
    task: impl Future<Output = ()> + Send + 'static,
) -> tokio::task::JoinHandle<()> {
    tokio::spawn(seeded(world.draw(), task))
}

impl World {
    /// Waits until the process at this address is not frozen.
    pub async fn moving(&self, end: u64) {
        loop {
            let until = self.state().frozen.get(&end).copied();
            let now = self.now();
            match until {
                Some(until) if until > now => {
                    if end < WORKER {
                        self.tally("node_frozen");
                    }
                    tokio::time::sleep(until - now + Duration::from_micros(end)).await;
                }
                _ => return,
            }
        }
    }

    /// Simulates one message's transit over a link. Returns whether it arrives.
    pub async fn hop(&self, from: u64, to: u64, answer: bool) -> bool {
        self.moving(from).await;
        let Some(delay) = self.sent(from, to, answer) else { return false };
        tokio::time::sleep(delay).await;
        self.moving(to).await;
        self.arrives(from, to)
    }

    /// Returns the delay of a message that is sent at this moment, or `None` if it is lost.
    pub fn sent(&self, from: u64, to: u64, answer: bool) -> Option<Duration> {
        let now = self.now();
        let mut state = self.state();
        if let Some(why) = state.network.cut_by(from, to) {
            state.outcome.tally.add(why, 1);
            return None;
        }
        let mut network = std::mem::take(&mut state.network);
        let way = network.way((from, to), answer, now, |bound| state.below(bound));
        state.network = network;
        for effect in way.effects {
            state.outcome.tally.add(effect, 1);
        }
        way.delay
    }

    fn arrives(&self, from: u64, to: u64) -> bool {
        let mut state = self.state();
        match state.network.cut_by(from, to) {
            Some(why) => {
                state.outcome.tally.add(why, 1);
                false
            }
            None => true,
        }
    }
}

impl SimPeers {
    fn end_of(&self, number: u64, kind: u8) -> Option<u64> {
        match &self.ends {
            None => Some(number),
            Some(_) if carries_trades(kind) && self.world.state().venue.are_repairs_blocked => None,
            Some(ends) => ends.lock().unwrap_or_else(PoisonError::into_inner).get(&number).copied(),
        }
    }
}

/// Returns whether a call or stream between workers belongs to the hot tier or to the coverage repair.
fn carries_trades(kind: u8) -> bool {
    matches!(kind, protocol::COVERAGE | protocol::TRADES) || kind >= FIRST_HOT_STREAM
}

/// One call in flight: delivers the request and carries the response back.
struct Errand {
    world: Arc<World>,
    from: (u64, u64),
    to: u64,
    kind: u8,
    body: Bytes,
}

impl Errand {
    async fn run(self) -> Option<Result<Bytes, String>> {
        let Self { world, from: (me, life), to, kind, body } = self;
        if !world.is_alive(me, life) || !world.hop(me, to, false).await {
            return None;
        }
        let (service, target_life) = {
            let state = world.state();
            state.services.get(&to).cloned().zip(state.alive.get(&to).copied())?
        };
        world.event(format_args!("call {me}>{to} kind {kind} {} bytes", body.len()));
        let answer = service.call(&peer(me), kind, body).await;
        if !world.is_alive(to, target_life) {
            return None;
        }
        if let (0..WORKER, lane::VOTE, Ok(bytes)) = (to, kind, &answer)
            && let Some(promise) = probe::promised_by_vote(bytes)
            && world.below(3) == 0
        {
            durable_at_send::check(&world, to, promise).await;
        }
        let back = world.hop(to, me, true).await && world.is_alive(me, life);
        back.then(|| answer.map_err(|no| no.0))
    }
}

#[async_trait]
impl Peers for SimPeers {
    async fn call(
        &self,
        to: u64,
        kind: u8,
        body: Bytes,
        ttl: Duration,
    ) -> Result<Bytes, CallError> {
        let Some(to) = self.end_of(to, kind) else { return Err(CallError::Unreachable) };
        let (tell, told) = oneshot::channel();
        let errand =
            |body| Errand { world: self.world.clone(), from: (self.me, self.life), to, kind, body };
        // Duplicate only the calls that a connection-based transport may retry. Those must be idempotent.
        let doubles = kind == lane::VOTE || self.me > WORKER;
        let percent = self.world.state().network.double_percent;
        if doubles && self.world.below(100) < percent {
            self.world.tally("doubled");
            let twin = errand(body.clone());
            spawn(&self.world, async move { drop(twin.run().await) });
        }
        let errand = errand(body);
        spawn(&self.world, async move {
            if let Some(answer) = errand.run().await {
                drop(tell.send(answer));
            }
        });
        let answer = async {
            match told.await {
                Ok(answer) => answer,
                Err(_) => std::future::pending().await,
            }
        };
        match tokio::time::timeout(ttl, answer).await {
            Ok(answer) => answer.map_err(CallError::Refused),
            Err(_) => Err(CallError::TimedOut),
        }
    }

    async fn stream(&self, to: u64, kind: u8) -> Result<Duplex, CallError> {
        let Some(to) = self.end_of(to, kind) else { return Err(CallError::Unreachable) };
        let found = {
            let state = self.world.state();
            state.services.get(&to).cloned().zip(state.alive.get(&to).copied())
        };
        let Some((service, target_life)) = found else { return Err(CallError::Unreachable) };
        if !self.world.is_alive(self.me, self.life) {
            return Err(CallError::Unreachable);
        }
        let (near, near_far) = Duplex::pair(STREAM_BOUND);
        let (far_near, far) = Duplex::pair(STREAM_BOUND);
        let (me, mine) = (self.me, self.life);
        let there = Link { world: self.world.clone(), from: (me, mine), to: (to, target_life) };
        let back = Link { world: self.world.clone(), from: (to, target_life), to: (me, mine) };
        spawn(&self.world, there.carry(near_far.rx, far_near.tx, false));
        spawn(&self.world, back.carry(far_near.rx, near_far.tx, true));
        let serve = async move { service.stream(&peer(me), kind, far).await };
        // A worker's end of a stream freezes and dies with the worker.
        let tasks = self.world.state().workers.get(&to).map(|worker| worker.tasks.clone());
        match tasks {
            Some(tasks) => drop(SimSpawn(tasks).spawn("stream", Box::pin(serve))),
            None => drop(spawn(&self.world, serve)),
        }
        Ok(near)
    }
}

/// One direction of a stream. `from` and `to` are each an address and a lifetime id.
struct Link {
    world: Arc<World>,
    from: (u64, u64),
    to: (u64, u64),
}

impl Link {
    /// Forwards messages in order, with several in flight at a time. A lost message ends the stream.
    async fn carry(self, mut rx: mpsc::Receiver<Bytes>, tx: mpsc::Sender<Bytes>, answers: bool) {
        let (on_the_way, mut arriving) = mpsc::channel::<(tokio::time::Instant, Bytes)>(1024);
        let Self { world, from, to } = self;
        let sender = world.clone();
        spawn(&world, async move {
            let mut last = tokio::time::Instant::now();
            while let Some(bytes) = rx.recv().await {
                sender.moving(from.0).await;
                if !sender.is_alive(from.0, from.1) {
                    return;
                }
                if answers
                    && sender.below(150) == 0
                    && let Some(promise) = probe::promised_by_append(&bytes)
                {
                    durable_at_send::check(&sender, from.0, promise).await;
                }
                let Some(delay) = sender.sent(from.0, to.0, answers) else { return };
                last = last.max(tokio::time::Instant::now() + delay);
                if on_the_way.send((last, bytes)).await.is_err() {
                    return;
                }
            }
        });
        while let Some((at, bytes)) = arriving.recv().await {
            tokio::time::sleep_until(at).await;
            world.moving(to.0).await;
            if !world.arrives(from.0, to.0) || !world.is_alive(to.0, to.1) {
                return;
            }
            world.event(format_args!("stream {}>{} {} bytes", from.0, to.0, bytes.len()));
            if tx.send(bytes).await.is_err() {
                return;
            }
        }
    }
}
