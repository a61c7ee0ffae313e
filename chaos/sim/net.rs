//! Simulated calls and streams between processes, which are delayed, get lost, and end when a process dies.
//!
//! Each message is its own task, so a caller's timeout does not cancel it. Link cuts are checked both on sending and on
//! arrival. A frozen process neither sends nor receives until it is thawed.

use crate::invariants::durable_at_send;
use crate::network::{APPLICATION, USER, WORKER, region_id_of};
use crate::spawn::SimSpawn;
use crate::world::World;
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_platform::identity::{IdentityClass, SpiffeId};
use cryptorun_platform::lock;
use cryptorun_platform::net::{CallError, Duplex, Peer, PeerHandler, Peers};
use cryptorun_platform::spawn::Spawn;
use cryptorun_raft::network::lane;
use cryptorun_raft::probe;
use cryptorun_raft::runtime::seeded;
use cryptorun_worker::replication::protocol;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// The number of messages that a stream buffers in each direction, on each side of the link.
const STREAM_BUFFER_MESSAGES: usize = 64;
/// The lowest stream kind that belongs to the hot tier. Streams of this kind compare event logs, and streams of higher
/// kinds carry the venues' trades.
const FIRST_HOT_STREAM: u8 = 14;

/// The transport through which one simulated process calls its peers, until that process ends.
pub(crate) struct SimPeers {
    pub address: u64,
    pub lifetime_id: u64,
    pub world: Arc<World>,
    /// Maps a worker's peer numbers to addresses. `None` for a node, whose peer numbers are addresses already.
    pub peer_addresses: Option<Arc<Mutex<BTreeMap<u64, u64>>>>,
}

/// Returns the certificate identity of the process or user at an address.
pub(crate) fn identity(address: u64, name: &str) -> SpiffeId {
    let class = match address {
        0..WORKER => IdentityClass::Node,
        WORKER..USER => IdentityClass::Worker,
        USER..APPLICATION => IdentityClass::Person,
        _ => IdentityClass::Service,
    };
    SpiffeId {
        trust_domain: "sim".to_owned(),
        cluster: crate::cluster::CLUSTER_NAME.to_owned(),
        class,
        region: crate::cluster::region(region_id_of(address)).to_owned(),
        id: name.to_owned(),
    }
}

fn peer(address: u64) -> Peer {
    let name = match address {
        0..WORKER => format!("node-{address}"),
        _ => crate::worker::certificate_name(address),
    };
    Peer::named(([127, 0, 0, 1], 1).into(), identity(address, &name))
}

/// Spawns a task with its own random generator, seeded from the world's.
pub(crate) fn spawn(
    world: &Arc<World>,
    task: impl Future<Output = ()> + Send + 'static,
) -> tokio::task::JoinHandle<()> {
    tokio::spawn(seeded(world.random_u64(), task))
}

/// Waits up to `max_wait` for a reply. A dropped sender is a lost message, so the wait continues until the timeout.
pub(crate) async fn await_reply<T>(reply: oneshot::Receiver<T>, max_wait: Duration) -> Option<T> {
    let reply = async {
        match reply.await {
            Ok(reply) => reply,
            Err(_) => std::future::pending().await,
        }
    };
    tokio::time::timeout(max_wait, reply).await.ok()
}

impl World {
    /// Waits until the process at this address is not frozen.
    pub async fn wait_until_thawed(&self, address: u64) {
        loop {
            let until = self.state().frozen_until.get(&address).copied();
            let now = self.now();
            match until {
                Some(until) if until > now => {
                    if address < WORKER {
                        self.tally("node_frozen");
                    }
                    tokio::time::sleep(until - now + Duration::from_micros(address)).await;
                }
                _ => return,
            }
        }
    }

    /// Simulates one message's transit over a link. Returns whether it arrives.
    pub async fn transmit(&self, from: u64, to: u64, answer: bool) -> bool {
        self.wait_until_thawed(from).await;
        let Some(delay) = self.send_delay(from, to, answer) else { return false };
        tokio::time::sleep(delay).await;
        self.wait_until_thawed(to).await;
        self.is_link_intact(from, to)
    }

    /// Returns the delay of a message that is sent at this moment, or `None` if it is lost.
    pub fn send_delay(&self, from: u64, to: u64, answer: bool) -> Option<Duration> {
        let now = self.now();
        let mut state = self.state();
        if let Some(label) = state.network.cut_label(from, to) {
            state.outcome.tally.add(label, 1);
            return None;
        }
        let mut network = std::mem::take(&mut state.network);
        let delivery =
            network.plan_delivery((from, to), answer, now, |bound| state.random_below(bound));
        state.network = network;
        for effect in delivery.effects {
            state.outcome.tally.add(effect, 1);
        }
        delivery.delay
    }

    /// Returns whether the link is intact. If it is cut, counts a dropped message for the fault that cut it.
    fn is_link_intact(&self, from: u64, to: u64) -> bool {
        let cut_by = self.state().network.cut_label(from, to);
        cut_by.inspect(|label| self.tally(label)).is_none()
    }

    /// Returns the peer call handler and the lifetime id of the running process at `address`.
    fn service(&self, address: u64) -> Option<(Arc<dyn PeerHandler>, u64)> {
        let state = self.state();
        state.services.get(&address).cloned().zip(state.lifetime_ids.get(&address).copied())
    }
}

impl SimPeers {
    fn address_of(&self, number: u64, kind: u8) -> Option<u64> {
        let address = match &self.peer_addresses {
            None => Some(number),
            Some(_) if carries_trades(kind) && self.world.state().venue.are_repairs_blocked => None,
            Some(ends) => lock(ends).get(&number).copied(),
        };
        address.filter(|to| !self.world.state().network.dropped_kinds.contains(&(*to, kind)))
    }
}

/// Returns whether a call or stream between workers belongs to the hot tier or to the repair of missing trades.
fn carries_trades(kind: u8) -> bool {
    matches!(kind, protocol::COVERAGE | protocol::TRADES) || kind >= FIRST_HOT_STREAM
}

/// One call in flight: delivers the request and carries the response back.
struct InFlightCall {
    world: Arc<World>,
    from: (u64, u64),
    to: u64,
    kind: u8,
    body: Bytes,
}

impl InFlightCall {
    async fn run(self) -> Option<Result<Bytes, CallError>> {
        let Self { world, from: (me, lifetime_id), to, kind, body } = self;
        if !world.is_alive(me, lifetime_id) || !world.transmit(me, to, false).await {
            return None;
        }
        let (service, target_lifetime) = world.service(to)?;
        world.trace(format_args!("call {me}>{to} kind {kind} {} bytes", body.len()));
        let answer = service.call(&peer(me), kind, body).await;
        if !world.is_alive(to, target_lifetime) {
            return None;
        }
        if let (0..WORKER, lane::VOTE, Ok(bytes)) = (to, kind, &answer)
            && let Some(promise) = probe::claim_of_vote_reply(bytes)
            && world.random_below(3) == 0
        {
            durable_at_send::check(&world, to, promise).await;
        }
        let back = world.transmit(to, me, true).await && world.is_alive(me, lifetime_id);
        if back && kind == lane::PROGRESS && to < WORKER {
            world.emit(&crate::invariants::Event::NodesMet([me, to]));
        }
        back.then(|| answer.map_err(|refusal| CallError::Refused(refusal.0)))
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
        let Some(to) = self.address_of(to, kind) else { return Err(CallError::Unreachable) };
        let (response_tx, response_rx) = oneshot::channel();
        let in_flight = |body| InFlightCall {
            world: self.world.clone(),
            from: (self.address, self.lifetime_id),
            to,
            kind,
            body,
        };
        // Duplicate only the calls that a connection-based transport may retry. Those must be idempotent.
        let doubles = kind == lane::VOTE || self.address > WORKER;
        let percent = self.world.state().network.duplicate_percent;
        if doubles && self.world.random_below(100) < percent {
            self.world.tally("doubled");
            let twin = in_flight(body.clone());
            spawn(&self.world, async move { drop(twin.run().await) });
        }
        let in_flight = in_flight(body);
        spawn(&self.world, async move {
            if let Some(answer) = in_flight.run().await {
                drop(response_tx.send(answer));
            }
        });
        await_reply(response_rx, ttl).await.unwrap_or(Err(CallError::TimedOut))
    }

    async fn stream(&self, to: u64, kind: u8) -> Result<Duplex, CallError> {
        let Some(to) = self.address_of(to, kind) else { return Err(CallError::Unreachable) };
        let (service, target_lifetime) = self.world.service(to).ok_or(CallError::Unreachable)?;
        if !self.world.is_alive(self.address, self.lifetime_id) {
            return Err(CallError::Unreachable);
        }
        let (near, near_far) = Duplex::pair(STREAM_BUFFER_MESSAGES);
        let (far_near, far) = Duplex::pair(STREAM_BUFFER_MESSAGES);
        let (me, mine) = (self.address, self.lifetime_id);
        let there = StreamDirection {
            world: self.world.clone(),
            from: (me, mine),
            to: (to, target_lifetime),
        };
        let back = StreamDirection {
            world: self.world.clone(),
            from: (to, target_lifetime),
            to: (me, mine),
        };
        spawn(&self.world, there.forward(near_far.rx, far_near.tx, false));
        spawn(&self.world, back.forward(far_near.rx, near_far.tx, true));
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
struct StreamDirection {
    world: Arc<World>,
    from: (u64, u64),
    to: (u64, u64),
}

impl StreamDirection {
    /// Forwards messages in order, with several in flight at a time. A lost message ends the stream.
    async fn forward(self, mut rx: mpsc::Receiver<Bytes>, tx: mpsc::Sender<Bytes>, answers: bool) {
        let (on_the_way, mut arriving) = mpsc::channel::<(tokio::time::Instant, Bytes)>(1024);
        let Self { world, from, to } = self;
        let sender = world.clone();
        spawn(&world, async move {
            let mut last = tokio::time::Instant::now();
            while let Some(bytes) = rx.recv().await {
                sender.wait_until_thawed(from.0).await;
                if !sender.is_alive(from.0, from.1) {
                    return;
                }
                if answers
                    && sender.random_below(150) == 0
                    && let Some(promise) = probe::claim_of_append_reply(&bytes)
                {
                    durable_at_send::check(&sender, from.0, promise).await;
                }
                let Some(delay) = sender.send_delay(from.0, to.0, answers) else { return };
                last = last.max(tokio::time::Instant::now() + delay);
                if on_the_way.send((last, bytes)).await.is_err() {
                    return;
                }
            }
        });
        while let Some((at, bytes)) = arriving.recv().await {
            tokio::time::sleep_until(at).await;
            world.wait_until_thawed(to.0).await;
            if !world.is_link_intact(from.0, to.0) || !world.is_alive(to.0, to.1) {
                return;
            }
            world.trace(format_args!("stream {}>{} {} bytes", from.0, to.0, bytes.len()));
            if tx.send(bytes).await.is_err() {
                return;
            }
        }
    }
}
