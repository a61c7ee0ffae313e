//! Client side of the framed protocol: keeps one connection to each peer and reconnects when it is lost.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::backoff::Backoff;
use crate::lock;
use crate::net::{CallError, Duplex, Peer, Peers};
use crate::random::Random;
use crate::spawn::Spawn;
use crate::tls::{
    ClientTls, DialError, Expect, Protocol, TlsIo, TlsStore, error_chain, refused_by_peer,
    server_key,
};
use cryptorun_core::types::position::Hash;

use super::FramedTiming;
use super::mux::{ConnectionRole, Mux};
use super::wire::{FrameReader, FrameType};

/// How long in-flight calls may take to finish on a connection that is being replaced.
const RETIRE_TIMEOUT: Duration = Duration::from_secs(5);

/// The least time between two connections that only look for a peer's key.
const CALLBACK_INTERVAL: Duration = Duration::from_millis(500);

/// A peer's addresses and the identity that it must present.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerTarget {
    /// `host:port` addresses, tried in turn. A peer may be reachable at an address other than its advertised one.
    pub addrs: Vec<String>,
    pub region: Option<String>,
    pub id: Option<String>,
}

impl PeerTarget {
    /// Targets any peer at `addr` that meets the identity requirements common to all peers.
    pub fn at(addr: impl Into<String>) -> Self {
        Self { addrs: vec![addr.into()], region: None, id: None }
    }

    /// Targets the peer with exactly this region and id.
    pub fn named(addr: impl Into<String>, region: &str, id: &str) -> Self {
        Self { region: Some(region.into()), id: Some(id.into()), ..Self::at(addr) }
    }

    /// Targets any acceptable peer in `region`.
    pub fn in_region(addr: impl Into<String>, region: &str) -> Self {
        Self { region: Some(region.into()), ..Self::at(addr) }
    }

    /// Adds a fallback address, unless it is already listed.
    pub fn with_fallback(mut self, addr: impl Into<String>) -> Self {
        let addr = addr.into();
        if !self.addrs.contains(&addr) {
            self.addrs.push(addr);
        }
        self
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    pub addr: String,
    pub connected: bool,
    /// Round-trip time of the last ping, or `None` while disconnected.
    pub rtt: Option<Duration>,
    pub disconnect_reason: Option<String>,
}

/// Outgoing connections to a set of peers. Dropping this value closes them.
pub struct FramedPeers {
    tls: Arc<TlsStore>,
    expect: Expect,
    timing: FramedTiming,
    spawn: Arc<dyn Spawn>,
    random: Arc<dyn Random>,
    slots: Mutex<BTreeMap<u64, PeerConnectionSlot>>,
}

struct PeerConnectionSlot {
    target: PeerTarget,
    state: watch::Receiver<State>,
    stop: CancellationToken,
    dialer: Arc<Dialer>,
}

/// Connects to one peer's addresses, and remembers the key that has answered there.
struct Dialer {
    tls: ClientTls,
    addrs: Vec<String>,
    key: Mutex<Option<Hash>>,
    /// When the peer may next be called back.
    next_callback: tokio::sync::Mutex<Instant>,
}

impl Dialer {
    async fn dial(&self, addr: &str, within: Duration) -> Result<TlsIo, DialError> {
        self.tls.dial(addr, within).await.inspect(|io| *lock(&self.key) = server_key(io))
    }

    async fn finds(&self, peer: &Peer, within: Duration) -> bool {
        let is_known = || *lock(&self.key) == Some(peer.tls_key);
        if is_known() {
            return true;
        }
        let mut next = self.next_callback.lock().await;
        if !is_known() && Instant::now() >= *next {
            *next = Instant::now() + CALLBACK_INTERVAL;
            for addr in &self.addrs {
                if self.dial(addr, within).await.is_ok() {
                    break;
                }
            }
            if !is_known() {
                warn!(peer = %peer.id, from = %peer.addr, "ignoring a peer whose key does not answer at its address");
            }
        }
        is_known()
    }
}

impl Drop for PeerConnectionSlot {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

#[derive(Clone)]
enum State {
    /// Connecting for the first time or after losing an established connection. Calls wait for the outcome.
    Connecting,
    Connected(Arc<Mux>),
    /// The last connection attempt failed. Calls fail immediately until a retry succeeds.
    Down(String),
}

impl FramedPeers {
    pub fn new(
        tls: &Arc<TlsStore>,
        expect: Expect,
        peers: BTreeMap<u64, PeerTarget>,
        timing: FramedTiming,
        spawn: Arc<dyn Spawn>,
        random: Arc<dyn Random>,
    ) -> Arc<Self> {
        let (tls, slots) = (Arc::clone(tls), Mutex::default());
        let connections = Arc::new(Self { tls, expect, timing, spawn, random, slots });
        for (number, target) in peers {
            connections.set_peer(number, Some(target));
        }
        connections
    }

    /// Adds, updates or (with `None`) removes a peer. A peer whose target is unchanged keeps its connection.
    pub fn set_peer(&self, peer_id: u64, target: Option<PeerTarget>) {
        let mut slots = lock(&self.slots);
        let Some(target) = target else {
            slots.remove(&peer_id);
            return;
        };
        if slots.get(&peer_id).is_some_and(|slot| slot.target == target) {
            return;
        }
        let mut expect = self.expect.clone();
        expect.region = target.region.clone().or(expect.region);
        expect.id = target.id.clone().or(expect.id);
        let (state_tx, state) = watch::channel(State::Connecting);
        let stop = CancellationToken::new();
        let dialer = Arc::new(Dialer {
            tls: self.tls.client(expect, Protocol::Framed),
            addrs: target.addrs.clone(),
            key: Mutex::default(),
            next_callback: Instant::now().into(),
        });
        let connector = Connector {
            peer_id,
            dialer: Arc::clone(&dialer),
            timing: self.timing,
            spawn: Arc::clone(&self.spawn),
            state: state_tx,
            stop: stop.clone(),
        };
        let (first, max) = self.timing.retry;
        let backoff = Backoff::new(first, max, Arc::clone(&self.random));
        self.spawn.spawn("framed-connect", Box::pin(connector.run(backoff)));
        slots.insert(peer_id, PeerConnectionSlot { target, state, stop, dialer });
    }

    /// Returns whether a caller's key is the one that answers at its address, or `None` if it is no known peer.
    pub(super) async fn is_at_its_address(&self, peer: &Peer) -> Option<bool> {
        let is_named =
            |it: &&Arc<Dialer>| it.tls.expect().check(&peer.id.trust_domain, &peer.id).is_ok();
        let dialer = lock(&self.slots).values().map(|it| &it.dialer).find(is_named).cloned()?;
        Some(dialer.finds(peer, self.timing.dial).await)
    }

    pub fn status(&self) -> BTreeMap<u64, PeerStatus> {
        let status = |slot: &PeerConnectionSlot| {
            let (connected, rtt, disconnect_reason) = match &*slot.state.borrow() {
                State::Connected(mux) => (true, mux.rtt(), None),
                State::Connecting => (false, None, Some("connecting".to_owned())),
                State::Down(reason) => (false, None, Some(reason.clone())),
            };
            PeerStatus { addr: slot.target.addrs.join(" or "), connected, rtt, disconnect_reason }
        };
        lock(&self.slots).iter().map(|(number, slot)| (*number, status(slot))).collect()
    }

    async fn connected(&self, to: u64, deadline: Instant) -> Result<Arc<Mux>, CallError> {
        let state = lock(&self.slots).get(&to).map(|slot| slot.state.clone());
        let mut state = state.ok_or(CallError::Unreachable)?;
        let settled = state.wait_for(|state| !matches!(state, State::Connecting));
        match timeout_at(deadline, settled).await {
            Ok(Ok(state)) => match &*state {
                State::Connected(mux) => Ok(Arc::clone(mux)),
                State::Connecting | State::Down(_) => Err(CallError::Unreachable),
            },
            // The deadline passed, or the peer was removed while we waited.
            Ok(Err(_)) | Err(_) => Err(CallError::Unreachable),
        }
    }
}

#[async_trait]
impl Peers for FramedPeers {
    async fn call(
        &self,
        to: u64,
        kind: u8,
        body: Bytes,
        ttl: Duration,
    ) -> Result<Bytes, CallError> {
        let deadline = Instant::now() + ttl;
        let mux = self.connected(to, deadline).await?;
        match mux.call(kind, body.clone(), deadline).await {
            // The connection closed before the call was sent, so retrying on its replacement is safe.
            Err(CallError::Unreachable) if mux.closed.is_cancelled() => {
                self.connected(to, deadline).await?.call(kind, body, deadline).await
            }
            done => done,
        }
    }

    async fn stream(&self, to: u64, kind: u8) -> Result<Duplex, CallError> {
        let deadline = Instant::now() + self.timing.dial;
        self.connected(to, deadline).await?.open(kind).await
    }
}

/// Background task that keeps one peer connected.
struct Connector {
    peer_id: u64,
    dialer: Arc<Dialer>,
    timing: FramedTiming,
    spawn: Arc<dyn Spawn>,
    state: watch::Sender<State>,
    stop: CancellationToken,
}

impl Connector {
    async fn run(self, mut backoff: Backoff) {
        let stop = self.stop.clone();
        tokio::select! {
            () = self.keep_connected(&mut backoff) => {}
            () = stop.cancelled() => {
                if let State::Connected(mux) = &*self.state.borrow() {
                    mux.close("no longer a peer".to_owned());
                }
            }
        }
    }

    async fn keep_connected(&self, backoff: &mut Backoff) {
        let number = self.peer_id;
        let (addrs, mut reloads) = (&self.dialer.addrs, self.dialer.tls.store().changes());
        let mut at = 0;
        loop {
            reloads.mark_unchanged();
            let Some(addr) = addrs.get(at % addrs.len().max(1)) else { return };
            match self.connect(addr).await.map_err(|error| error.to_string()) {
                Ok(mux) => {
                    let since = Instant::now();
                    self.replace_connection(addr, Arc::clone(&mux));
                    tokio::select! {
                        () = mux.closed.cancelled() => {
                            warn!(peer = number, addr, why = mux.close_reason(), "peer lost");
                            self.state.send_replace(State::Connecting);
                        }
                        // The server still responds to in-flight calls on the old connection.
                        () = mux.retired.cancelled() => {
                            info!(peer = number, addr, "peer drains");
                            self.state.send_replace(State::Connecting);
                        }
                        // Reconnect to present the new certificate and verify the peer against the new roots. The old
                        // connection stays in use until then.
                        Ok(()) = reloads.changed() => continue,
                    }
                    // Reset the backoff only after a long-lived connection. Otherwise a peer that keeps dropping
                    // connections would cause a tight reconnect loop.
                    if since.elapsed() > self.timing.retry.1 {
                        backoff.reset();
                    } else {
                        tokio::time::sleep(backoff.next_wait()).await;
                    }
                }
                Err(cause) => {
                    at += 1;
                    let old = self.state.send_replace(State::Down(cause.clone()));
                    match old {
                        State::Down(known) if known == cause => {}
                        State::Connected(mux) => mux.close(cause),
                        _ => warn!(peer = number, addr, cause, "peer unreachable"),
                    }
                    tokio::time::sleep(backoff.next_wait()).await;
                }
            }
        }
    }

    fn replace_connection(&self, addr: &str, mux: Arc<Mux>) {
        info!(peer = self.peer_id, addr, "peer connected");
        if let State::Connected(old) = self.state.send_replace(State::Connected(mux)) {
            let retire = async move { old.close_when_idle(RETIRE_TIMEOUT).await };
            self.spawn.spawn("framed-retire", Box::pin(retire));
        }
    }

    async fn connect(&self, addr: &str) -> io::Result<Arc<Mux>> {
        let within = self.timing.dial;
        let deadline = Instant::now() + within;
        let io =
            self.dialer.dial(addr, within).await.map_err(|e| io::Error::other(error_chain(&e)))?;
        let (read, write) = tokio::io::split(io);
        let mut reader = FrameReader::new(read);
        let cause = match timeout_at(deadline, reader.next()).await {
            Ok(Ok(Some(frame))) if frame.typ == FrameType::Hello => {
                let mux =
                    Mux::start(reader, write, ConnectionRole::Client, self.timing, &self.spawn);
                mux.compress();
                return Ok(mux);
            }
            Ok(Ok(Some(_))) => format!("{addr} sent an invalid hello"),
            Ok(Ok(None)) => format!("{addr} closed the connection before its hello"),
            Ok(Err(error)) => refused_by_peer(&error).ok_or(error)?,
            Err(_) => format!("no hello from {addr} within {} ms", within.as_millis()),
        };
        Err(io::Error::other(cause))
    }
}
