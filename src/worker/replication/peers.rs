//! The directory of other workers: their `Peers` numbers, their scopes, their reachability, and when each region's data
//! last arrived.
//!
//! Addresses come from directives, unless the host's settings override them for a region or a single worker (for a
//! tunnel, or the lab's links). A worker is removed once other workers have replaced it in all its scopes.
//!
//! Cold-tier files use a separate connection, so that they never delay trades or leases.

use super::protocol::{ProtocolError, SinkHead, decode_response, encode_request};
use crate::storage::fenced_log::fence::SinkError;
use bytes::Bytes;
use cryptorun_core::controller::directive::{Directive, DirectivePeer};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::model::session::worker_name;
use cryptorun_core::types::link_stats::{Path, PathMonitor};
use cryptorun_core::types::position::Position;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Millis;
use cryptorun_platform::clock::{BootTime, Clock};
use cryptorun_platform::framed::PeerTarget;
use cryptorun_platform::lock;
use cryptorun_platform::net::{CallError, Duplex, Peers};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// Sets a worker's address in the network layer, or removes it if given `None`.
pub type SetAddress = Box<dyn Fn(u64, Option<PeerTarget>) + Send + Sync>;

/// Setting this bit in a worker's peer number selects the separate connection that is used for file transfers to that
/// worker.
const BULK_CONNECTION_BIT: u64 = 1 << 63;

/// A failure to copy records or rows from other regions.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Protocol(#[from] ProtocolError),
    #[error(transparent)]
    Sink(#[from] SinkError),
    /// The files that the records refer to could not be copied.
    #[error(transparent)]
    Blobs(#[from] Box<dyn std::error::Error + Send + Sync>),
    /// No region supplied the data; the text says why.
    #[error("{0}")]
    NoSource(String),
    #[error("this sink ends at {end}, beyond {to}")]
    BeyondTail { end: Position, to: Position },
}

pub struct Regions {
    pub peers: Arc<dyn Peers>,
    clock: Arc<dyn Clock>,
    /// Overrides of data addresses, keyed by region or by region and worker, such as `us-west-2/w2`.
    overrides: BTreeMap<String, String>,
    set_address: SetAddress,
    address_book: Mutex<AddressBook>,
}

#[derive(Default)]
struct AddressBook {
    workers: BTreeMap<u64, Worker>,
    /// The peer number of the worker that serves each scope in each region.
    by_scope: BTreeMap<(ScopeId, RegionName), u64>,
    /// When data from each region's primary last arrived.
    last_arrival: BTreeMap<RegionName, BootTime>,
    last_peer_number: u64,
}

struct Worker {
    region: RegionName,
    /// The worker's id, as it appears in the worker's certificate.
    id: String,
    monitor: PathMonitor,
}

impl AddressBook {
    /// Registers the worker that serves a scope, and returns the worker's peer number, which is assigned on first use.
    /// If this leaves the scope's previous worker without any scope, that worker is removed and its number is returned
    /// too.
    fn register(&mut self, scope: &ScopeId, peer: &DirectivePeer) -> (u64, Option<u64>) {
        let mut known = self.workers.iter();
        let known = known.find(|(_, it)| it.region == peer.region && it.id == peer.worker);
        let number = known.map_or(self.last_peer_number + 1, |(number, _)| *number);
        self.last_peer_number = self.last_peer_number.max(number);
        self.workers.entry(number).or_insert_with(|| Worker {
            region: peer.region.clone(),
            id: peer.worker.clone(),
            monitor: PathMonitor::default(),
        });
        let before = self.by_scope.insert((scope.clone(), peer.region.clone()), number);
        let gone = before.filter(|before| !self.by_scope.values().any(|it| it == before));
        if let Some(gone) = gone {
            self.workers.remove(&gone);
        }
        (number, gone)
    }
}

impl Regions {
    pub fn new(
        peers: Arc<dyn Peers>,
        clock: Arc<dyn Clock>,
        overrides: BTreeMap<String, String>,
        set_address: SetAddress,
    ) -> Arc<Self> {
        Arc::new(Self { peers, clock, overrides, set_address, address_book: Mutex::default() })
    }

    pub fn now(&self) -> BootTime {
        self.clock.boot()
    }

    /// Registers the peers that a directive lists.
    pub fn register_peers(&self, directive: &Directive) {
        for peer in &directive.peers {
            self.register(&directive.scope, peer);
        }
    }

    /// Registers the worker that serves a scope in a region, and returns its number.
    pub fn register(&self, scope: &ScopeId, peer: &DirectivePeer) -> u64 {
        let (region, id) = (peer.region.as_str(), &peer.worker);
        let own = self.overrides.get(&worker_name(region, id));
        let at = own.or(self.overrides.get(region)).unwrap_or(&peer.addresses.data);
        let (number, gone) = self.address_book().register(scope, peer);
        let target = PeerTarget::named(at, region, id);
        if scope.tier == Tier::Cold {
            (self.set_address)(number | BULK_CONNECTION_BIT, Some(target.clone()));
        }
        (self.set_address)(number, Some(target));
        if let Some(gone) = gone {
            (self.set_address)(gone, None);
            (self.set_address)(gone | BULK_CONNECTION_BIT, None);
        }
        number
    }

    /// Calls the worker that serves a scope in a region.
    ///
    /// # Errors
    /// Those of [`Peers::call`], or `Unreachable` if no such worker is known.
    pub async fn call(
        &self,
        scope: &ScopeId,
        region: &RegionName,
        kind: u8,
        body: Bytes,
        call_timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let number = self.worker_for(scope, region).ok_or(CallError::Unreachable)?;
        self.peers.call(number, kind, body, call_timeout).await
    }

    /// Sends a request of the replication protocol, and decodes the response.
    pub async fn request(
        &self,
        scope: &ScopeId,
        region: &RegionName,
        kind: u8,
        request: impl Serialize,
        timeout: Duration,
    ) -> Result<(SinkHead, Vec<Bytes>), FetchError> {
        let response = self.call(scope, region, kind, encode_request(&request), timeout).await?;
        Ok(decode_response(&response)?)
    }

    /// Opens a file transfer stream to the worker that serves a cold scope in a region.
    ///
    /// # Errors
    /// Those of [`Peers::stream`], or `Unreachable` if no such worker is known.
    pub async fn open_bulk_stream(
        &self,
        scope: &ScopeId,
        region: &RegionName,
        kind: u8,
    ) -> Result<Duplex, CallError> {
        let number = self.worker_for(scope, region).ok_or(CallError::Unreachable)?;
        self.peers.stream(number | BULK_CONNECTION_BIT, kind).await
    }

    fn worker_for(&self, scope: &ScopeId, region: &RegionName) -> Option<u64> {
        self.address_book().by_scope.get(&(scope.clone(), region.clone())).copied()
    }

    /// Returns the regions with a known worker for a scope.
    pub fn regions_of(&self, scope: &ScopeId) -> Vec<RegionName> {
        let address_book = self.address_book();
        let all = address_book.by_scope.keys().filter(|(of, _)| of == scope);
        all.map(|(_, region)| region.clone()).collect()
    }

    /// Returns the regions with a known worker for a scope, by ascending round-trip time, with unreachable ones last.
    pub fn nearest_first(&self, scope: &ScopeId) -> Vec<RegionName> {
        let (links, mut regions) = (self.link_statuses(), self.regions_of(scope));
        regions.sort_by_key(|region| match links.get(region) {
            Some(link) => (link.down_for(), link.usual_us),
            None => (Millis::ZERO, u64::MAX),
        });
        regions
    }

    /// Returns the region and number of each worker that serves a scope matching the filter.
    pub fn workers(&self, of: impl Fn(&ScopeId) -> bool) -> BTreeSet<(RegionName, u64)> {
        let address_book = self.address_book();
        let all = address_book.by_scope.iter().filter(|((scope, _), _)| of(scope));
        all.map(|((_, region), number)| (region.clone(), *number)).collect()
    }

    /// Returns whether a worker still serves any scope.
    pub fn is_known(&self, number: u64) -> bool {
        self.address_book().workers.contains_key(&number)
    }

    /// Records that data written by `region`'s primary has arrived, directly or through another region.
    pub fn record_arrival(&self, region: &RegionName) {
        let now = self.clock.boot();
        self.address_book().last_arrival.insert(region.clone(), now);
    }

    /// Records the success or failure of a probe that was sent at `sent`.
    pub fn record_probe(&self, number: u64, sent: BootTime, answered: bool) {
        let now = self.clock.boot();
        if let Some(known) = self.address_book().workers.get_mut(&number) {
            match answered {
                true => known.monitor.record_success(now.millis(), micros(now - sent)),
                false => known.monitor.failed(sent.millis(), now.millis()),
            }
        }
    }

    /// Records that this process was paused for `span`, so that other workers are not considered unresponsive for that
    /// time.
    pub fn record_stall(&self, span: Duration) {
        let AddressBook { workers, last_arrival, .. } = &mut *self.address_book();
        workers.values_mut().for_each(|known| known.monitor.record_stall(span.into()));
        last_arrival.values_mut().for_each(|at| *at = *at + span);
    }

    /// Returns whether any worker in a region responds to probes. True if none is known.
    pub fn is_up(&self, region: &RegionName) -> bool {
        let address_book = self.address_book();
        let mut own =
            address_book.workers.values().filter(|known| known.region == *region).peekable();
        own.peek().is_none() || own.any(|known| known.monitor.is_up())
    }

    /// Returns whether the worker for a scope in a region responds to probes. True if none is known.
    pub fn is_reachable(&self, scope: &ScopeId, region: &RegionName) -> bool {
        let worker = self.worker_for(scope, region);
        let address_book = self.address_book();
        worker
            .and_then(|number| address_book.workers.get(&number))
            .is_none_or(|it| it.monitor.is_up())
    }

    pub fn time_since_arrival(&self) -> BTreeMap<RegionName, Millis> {
        let now = self.clock.boot();
        let address_book = self.address_book();
        address_book
            .last_arrival
            .iter()
            .map(|(region, at)| (region.clone(), (now - *at).into()))
            .collect()
    }

    /// Returns the link status of each region, based on its most responsive worker.
    pub fn link_statuses(&self) -> BTreeMap<RegionName, Path> {
        let now = self.clock.boot().millis();
        let mut links: BTreeMap<RegionName, Path> = BTreeMap::new();
        for known in self.address_book().workers.values() {
            let Some(link) = known.monitor.path(now) else { continue };
            let best = links.entry(known.region.clone());
            best.and_modify(|known| *known = known.merge(link)).or_insert(link);
        }
        links
    }

    fn address_book(&self) -> MutexGuard<'_, AddressBook> {
        lock(&self.address_book)
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use cryptorun_core::model::session::WorkerAddresses;
    use cryptorun_core::types::time::WallTime;
    use cryptorun_platform::clock::ManualClock;
    use cryptorun_platform::net::NoPeers;

    /// Returns a region's only worker.
    pub(crate) fn peer(region: &str) -> DirectivePeer {
        let addresses = WorkerAddresses::default();
        DirectivePeer { region: region.into(), worker: "w".to_owned(), addresses }
    }

    #[test]
    fn each_scope_is_routed_to_the_worker_that_serves_it() {
        let located = Arc::new(Mutex::new(BTreeMap::new()));
        let recorded = Arc::clone(&located);
        let locate = move |number, at: Option<PeerTarget>| {
            recorded.lock().unwrap().insert(number, at.map(|at| at.addrs.concat()));
        };
        let overrides = [("west/w2", "tunnel:2"), ("south", "tunnel:3")];
        let overrides = overrides.map(|(name, at)| (name.to_owned(), at.to_owned())).into();
        let clock = Arc::new(ManualClock::new(WallTime(1)));
        let regions = Regions::new(Arc::new(NoPeers), clock, overrides, Box::new(locate));
        let peer = |region: &str, worker: &str| {
            let addresses = WorkerAddresses { data: format!("{worker}:1"), ..Default::default() };
            DirectivePeer { region: region.into(), worker: worker.to_owned(), addresses }
        };
        let scope = |name: &str| name.parse::<ScopeId>().unwrap();
        let (majors, alts) = (scope("warm/majors"), scope("warm/alts"));
        let first = regions.register(&majors, &peer("west", "w1"));
        assert_eq!(regions.register(&alts, &peer("west", "w1")), first);
        let second = regions.register(&alts, &peer("west", "w2"));
        assert_ne!(first, second);
        assert_eq!(regions.worker_for(&alts, &"west".into()), Some(second));
        assert_eq!(regions.worker_for(&majors, &"west".into()), Some(first));
        let third = regions.register(&alts, &peer("south", "w1"));
        assert_eq!(regions.regions_of(&alts), ["south".into(), "west".into()]);

        regions.register(&majors, &peer("west", "w2"));
        assert!(!regions.is_known(first), "it keeps nothing any more");
        let at = |text: &str| Some(text.to_owned());
        let located = located.lock().unwrap();
        let expected = [
            (first, None),
            (first | BULK_CONNECTION_BIT, None),
            (second, at("tunnel:2")),
            (third, at("tunnel:3")),
        ];
        assert_eq!(*located, expected.into());
    }
}
