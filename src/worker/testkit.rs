//! Test harness that runs three workers in one process on paused time, with a fake control plane and a fake venue.

pub mod api;
pub mod fixtures;
pub mod imports;

use crate::app::assembly::{Environment, RunningWorker, Worker};
use crate::app::assignment::KnownAssignment;
use crate::app::run::WorkerError;
use crate::app::settings::read_worker_text;
use crate::ingest::feed::{Fact, FeedEvent, FeedReport, Latest, Via};
use crate::ingest::history::{HistoryError, ListedTrades, TradeHistory};
use crate::ingest::ids::IdSet;
use crate::ingest::model::{IdRange, Side, Source, Trade, VenueId};
use crate::ingest::region_updates::{RegionUpdate, Update};
use crate::ingest::sequence::ResumePoints;
use crate::ingest::session::Feed;
use crate::ingest::settings::VenueSettings;
use crate::query::minutes;
use crate::query::worker_state::WorkerState;
use crate::replication::server::DataService;
use crate::storage::fenced_log::sqlite::{SqliteStore, TierTables};
use crate::tiers::cold::transfer::FILES_STREAM_KIND;
use crate::tiers::handle::{ScopeData, ScopeHandle};
use crate::tiers::hot::message::COMPARE_STREAM_KIND;
use crate::tiers::store::StoreOptions;
use crate::tiers::venues::{OpenedVenue, Venues};
use crate::tiers::warm::candle::{Candle, CandleState};
use crate::tiers::warm::candles::CandleStoreHandle;
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_client::session::client::Reporter;
use cryptorun_client::session::control::{Call, CallFailed, Caller, Control};
use cryptorun_core::controller::directive::{Directive, DirectivePeer, Want};
use cryptorun_core::model::checks::{Check, CheckResult};
use cryptorun_core::model::command::{Extended, Outcome, Renewed};
use cryptorun_core::model::config::{ClusterId, Limits};
use cryptorun_core::model::data_act::DataAct;
use cryptorun_core::model::reconcile::Order;
use cryptorun_core::model::report::WorkerReport;
use cryptorun_core::model::roster::moves::MoveProof;
use cryptorun_core::model::scope::{Epoch, PartitionWrites, ScopeId, Tier};
use cryptorun_core::model::session::{SessionKey, WorkerAddresses};
use cryptorun_core::model::statement::SignedStatement;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::time::{LogTime, Profile, Timing, WallTime};
use cryptorun_core::types::token::Token;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_core::wire::{Accepted, OfferRosterRequest, OpenSessionRequest};
use cryptorun_platform::Platform;
use cryptorun_platform::clock::{BootTime, Clock};
use cryptorun_platform::dial::UrlError;
use cryptorun_platform::disk::SimDisk;
use cryptorun_platform::identity::{IdentityClass, SpiffeId};
use cryptorun_platform::metrics::Metrics;
use cryptorun_platform::net::{CallError, Duplex, Peer, PeerHandler, Peers};
use cryptorun_platform::random::SeededRandom;
use cryptorun_platform::segments::{Owner, WriterMode};
use cryptorun_platform::spawn::TokioSpawn;
use fixtures::epoch_of;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

pub const REGIONS: [&str; 3] = ["us-east-1", "us-west-2", "eu-west-1"];
pub const EAST: &str = REGIONS[0];
pub const WEST: &str = REGIONS[1];
pub const EU: &str = REGIONS[2];
/// Wall time at which tests start, aligned to an hour.
pub const START_MS: u64 = 1_766_001_600_000;

pub fn warm() -> ScopeId {
    ScopeId::new(Tier::Warm, "global")
}

pub fn cold() -> ScopeId {
    ScopeId::new(Tier::Cold, "global")
}

pub fn source(symbol: &str) -> Source {
    Source { venue: VenueId::Kraken, symbol: symbol.parse().unwrap() }
}

/// Returns a log writer whose syncs take no time.
pub fn instant_writer() -> WriterMode {
    WriterMode::Task { spawn: Arc::new(TokioSpawn), sync_delay: Arc::new(|| Duration::ZERO) }
}

#[derive(Clone)]
pub struct TestWorkers {
    started_at: Instant,
    state: Arc<Mutex<TestWorkersState>>,
}

#[derive(Default)]
pub struct TestWorkersState {
    /// Every trade that the fake venue has issued.
    pub venue_trades: Vec<Trade>,
    pub is_history_down: bool,
    /// Replaces the fake venue's history in workers that start later.
    pub history: Option<Arc<dyn TradeHistory>>,
    /// Whether the control plane opens sessions, which audit entries need. It answers no renewal.
    pub opens_sessions: bool,
    /// The audit entries that workers have requested.
    pub audited: Vec<DataAct>,
    /// If set, the venue's streams stay connected but deliver no trades.
    pub is_stream_silent: bool,
    /// The price of new trades in tenths, instead of 10,000.
    pub price: Option<i64>,
    /// If set, no region can reach the venue.
    pub is_venue_down: bool,
    /// The trade ids that the fake venue skips.
    pub skipped_ids: IdSet,
    /// Regions that can reach neither the venue nor other regions.
    pub cut_off_regions: BTreeSet<&'static str>,
    /// Regions whose workers get no response from the control plane.
    pub without_control_plane: BTreeSet<&'static str>,
    pub sites: BTreeMap<&'static str, TestRegion>,
    pub running: BTreeMap<&'static str, RunningWorker>,
    /// Extra lines appended to `worker.yaml`.
    pub yaml: String,
    /// Folder for each region's SQLite files. If `None`, the stores are in memory.
    pub data_dir: Option<tempfile::TempDir>,
    /// The scopes' member regions; defaults to all three.
    pub members: Option<Vec<&'static str>>,
    /// The scopes whose directives keep them in `EU`.
    pub resident: BTreeSet<ScopeId>,
    /// Whether workers send each other live trades.
    pub shares_live_trades: bool,
    /// The `seal_every` setting, which is the interval between warm batches; defaults to two seconds.
    pub seal_every: Option<&'static str>,
    /// The `scrub_every` setting, which is the interval between scans for damaged data; defaults to ten seconds. These
    /// scans dominate the run time of long tests.
    pub scrub_every: Option<&'static str>,
    pub writes_csv: bool,
    pub merge_order: Option<(ScopeId, Order)>,
    pub merged_at: Option<WallTime>,
    pub partition_writes: PartitionWrites,
    pub retention: BTreeMap<ScopeId, cryptorun_core::types::time::Millis>,
    /// A scope with a reserved token. Its lease is not extended, and its sinks are told to seal.
    pub reserved: Option<(ScopeId, Token)>,
    /// The proof of the latest move.
    pub proof: Option<MoveProof>,
    /// The roster entries of each offer that the control plane has received.
    pub offers: Vec<Vec<SignedStatement>>,
    /// The HTTP statuses with which the next offers fail.
    pub offer_failures: VecDeque<u16>,
    /// Each scope's epochs. The region of the last epoch is the holder.
    epochs: BTreeMap<ScopeId, Vec<Epoch>>,
    services: BTreeMap<&'static str, Arc<DataService>>,
    /// The opened feeds, each with its region and venue.
    feeds: Vec<(&'static str, VenueId, Feed, mpsc::Sender<FeedEvent>)>,
    directive_rev: u64,
}

#[derive(Clone)]
pub struct TestRegion {
    pub shared: WorkerState,
    pub reporter: Arc<crate::app::report::ReportSources>,
    pub disk: SimDisk,
    /// Offset added to this worker's wall clock.
    pub clock_offset_ms: Arc<AtomicI64>,
}

impl TestRegion {
    pub fn handle(&self, scope: &ScopeId) -> &ScopeHandle {
        &self.shared.handles[scope]
    }

    pub async fn report(&self) -> WorkerReport {
        self.reporter.report().await
    }

    pub fn candles(&self) -> &CandleStoreHandle {
        let ScopeData::Candles(candles) = &self.handle(&warm()).rows else { unreachable!() };
        candles
    }

    pub fn tables(&self) -> &Arc<crate::tiers::cold::replica::TableReplica> {
        let ScopeData::Tables(replica) = &self.handle(&cold()).rows else { unreachable!() };
        replica
    }
}

impl Default for TestWorkers {
    fn default() -> Self {
        Self { started_at: Instant::now(), state: Arc::default() }
    }
}

impl TestWorkers {
    pub fn new() -> Self {
        Self::default()
    }

    /// Starts three workers with the given symbols, and grants the warm and cold scopes to `EAST`.
    pub fn start_three(symbols: [&str; 3]) -> Self {
        Self::new().with_three_workers(symbols)
    }

    /// Starts three workers as [`Self::start_three`] does, but scans for damaged data only once an hour, as in
    /// production.
    pub fn start_three_with_hourly_scrub(symbols: [&str; 3]) -> Self {
        let lab = Self::new();
        lab.state().scrub_every = Some("1h");
        lab.with_three_workers(symbols)
    }

    fn with_three_workers(self, symbols: [&str; 3]) -> Self {
        REGIONS.into_iter().zip(symbols).for_each(|(region, symbols)| self.start(region, symbols));
        [warm(), cold()].iter().for_each(|scope| self.grant(scope, EAST));
        self
    }

    pub fn state(&self) -> std::sync::MutexGuard<'_, TestWorkersState> {
        self.state.lock().unwrap()
    }

    pub fn site(&self, region: &str) -> TestRegion {
        self.state().sites[region].clone()
    }

    pub fn now(&self) -> WallTime {
        WallTime(START_MS + self.started_at.elapsed().as_millis() as u64)
    }

    /// Assembles a worker on an empty disk.
    pub fn open(&self, region: &'static str, symbols: &str) -> Worker {
        self.open_on(region, symbols, SimDisk::new())
    }

    fn open_on(&self, region: &'static str, symbols: &str, disk: SimDisk) -> Worker {
        self.try_open_on(region, symbols, disk).unwrap()
    }

    pub fn try_open_on(
        &self,
        region: &'static str,
        symbols: &str,
        disk: SimDisk,
    ) -> Result<Worker, WorkerError> {
        let seal_every = self.state().seal_every.unwrap_or("2s");
        let writes_csv = self.state().writes_csv;
        let scrub_every = self.state().scrub_every.unwrap_or("10s");
        let data_dir = self.state().data_dir.as_ref().map(|data_dir| data_dir.path().join(region));
        for folder in
            data_dir.iter().flat_map(|it| [it.join("warm-global"), it.join("cold-global")])
        {
            std::fs::create_dir_all(folder).unwrap();
        }
        let yaml = format!(
            "region: {region}\ndata: data\ntls: {{ cert: c, key: k, ca: a }}\ncontrol: ['127.0.0.1:1']\n\
             seal_every: {seal_every}\ncold: {{ commit_every: 5s, sync_every: 10s, csv: {writes_csv} }}\nscrub_every: {scrub_every}\n\
             scopes:\n  warm/global: {{ symbols: [{symbols}] }}\n  cold/global: {{ symbols: [{symbols}] }}\n{}",
            self.state().yaml
        );
        let settings = read_worker_text("worker.yaml", &yaml).unwrap();
        let settings = settings.assigned(KnownAssignment::load(&disk).as_ref());
        let clock_offset_ms = Arc::<AtomicI64>::default();
        let platform = Platform {
            clock: Arc::new(PausedClock(self.started_at, Arc::clone(&clock_offset_ms))),
            random: Arc::new(SeededRandom::new(1)),
            spawn: Arc::new(TokioSpawn),
            disk: Arc::new(disk.clone()),
        };
        // Without modification times, the cleaner would take a file that awaits its commit for an old stray one.
        disk.set_clock(Arc::clone(&platform.clock));
        let edge =
            Arc::new(FakeConnections { workers: self.clone(), region, peers: Mutex::default() });
        let located = Arc::clone(&edge);
        let environment = Environment {
            cores: 1,
            id: "w".to_owned(),
            instance: 0,
            tls: crate::scope::roster::identity::TlsIdentity::without_tls(region),
            stores: StoreOptions {
                owner: Owner([7; 16]),
                driver: Arc::new(instant_writer),
                segment_bytes: Some(64 << 10),
                data_dir,
                bucket: None,
                read_group: None,
            },
            peers: edge.clone(),
            set_peer_address: Box::new(move |number, at| {
                let region = at.and_then(|at| at.region).unwrap_or_default();
                located.peers.lock().unwrap().insert(number, region);
            }),
            control_plane: Caller::new(edge.clone()),
            venues: edge,
            metrics: Metrics::new(),
        };
        let worker = Worker::open(&settings, &platform, environment)?;
        let (shared, reporter) = (worker.shared.clone(), worker.reporter.clone());
        self.state().sites.insert(region, TestRegion { shared, reporter, disk, clock_offset_ms });
        Ok(worker)
    }

    /// Starts a worker on an empty disk, replacing the region's previous worker.
    pub fn start(&self, region: &'static str, symbols: &str) {
        self.kill(region);
        self.start_on(region, symbols, SimDisk::new());
    }

    /// Stops a worker, applies `change` to its disk, and starts the worker again. The scopes' epochs do not change.
    pub async fn restart(
        &self,
        region: &'static str,
        symbols: &str,
        change: impl FnOnce(&SimDisk),
    ) {
        let site = self.site(region);
        self.kill(region);
        sleep(Duration::from_millis(500)).await;
        site.shared.close().await;
        site.disk.crash(cryptorun_platform::disk::CrashSurvival::Everything);
        let disk = site.disk.restarted();
        // The old worker's tasks still hold its stores, so swap in empty ones to close the SQLite files.
        for handle in site.shared.handles.values() {
            match &handle.rows {
                ScopeData::Candles(it) => it.query_blocking(close),
                ScopeData::Tables(it) => it.cold.versions.run_query_blocking(close),
                ScopeData::None => {}
            }
        }
        change(&disk);
        self.start_on(region, symbols, disk);
    }

    fn start_on(&self, region: &'static str, symbols: &str, disk: SimDisk) {
        let mut worker = self.open_on(region, symbols, disk);
        let (opened, timing) = (renewed(0, Vec::new()), Timing::of(Profile::Wan));
        worker.shared.session.opened(&opened, timing, Limits::default());
        let mut state = self.state();
        state.services.insert(region, Arc::new(worker.data_service()));
        state.running.insert(region, worker.start());
    }

    pub fn kill(&self, region: &'static str) {
        let mut state = self.state();
        state.services.remove(region);
        state.feeds.retain(|(of, ..)| *of != region);
        state.sites.remove(region).inspect(|site| site.shared.session.closed());
        state.running.remove(region).map(|running| tokio::spawn(running.stop()));
    }

    /// Grants `scope` to `region` in a new epoch that starts at the end of the longest log.
    pub fn grant(&self, scope: &ScopeId, region: &str) {
        let mut state = self.state();
        let handles = state.sites.values().filter_map(|site| site.shared.handles.get(scope));
        let start = handles.map(|it| it.sink.view().end).max_by_key(|end| end.seq);
        let epochs = state.epochs.entry(scope.clone()).or_default();
        epochs.push(epoch_of(epochs.len() as u64 + 1, region, start.unwrap_or(Position::START)));
    }

    /// Advances time. Each second, the venue issues one trade per symbol and the cluster renews every lease.
    pub async fn run(&self, seconds: u64, symbols: &[&str]) {
        for _ in 0..seconds {
            self.send_directives();
            let at_us = self.now().micros();
            self.state().issue_and_send_trades(symbols, at_us);
            sleep(Duration::from_secs(1)).await;
        }
    }

    fn send_directives(&self) {
        let mut state = self.state();
        state.directive_rev += 1;
        for (region, site) in
            state.sites.iter().filter(|it| !state.without_control_plane.contains(it.0))
        {
            let (session, mut directives, mut extended) =
                (&site.shared.session, Vec::new(), Vec::new());
            for (scope, epochs) in &state.epochs {
                // As in a real cluster, an epoch begins only when its holder has every earlier record.
                let last = &epochs[epochs.len() - 1];
                let holder = state.sites.get(last.region.as_str());
                let sink = holder.and_then(|it| it.shared.handles.get(scope));
                let is_vacant = sink.is_some_and(|it| it.sink.view().end.seq < last.start.seq);
                let epochs = &epochs[..epochs.len() - usize::from(is_vacant)];
                let Epoch { token, start, region: holder, .. } = epochs[epochs.len() - 1].clone();
                let reserved = state.reserved.as_ref().filter(|it| it.0 == *scope);
                let holds = holder.as_str() == *region && !is_vacant && reserved.is_none();
                extended.extend(holds.then(|| Extended { scope: scope.clone(), token, start }));
                let want = match holds {
                    true => Want::Primary { token, start },
                    false if is_vacant => {
                        let other = state.sites.keys().find(|other| *other != region);
                        Want::Replica { upstream: other.map(|it| (*it).into()), token }
                    }
                    false => Want::Replica { upstream: Some(holder), token },
                };
                let want = reserved.map_or(want, |it| state.seal_or_fetch(scope, region, it.1));
                let peer = |other: &&str| DirectivePeer {
                    region: (*other).into(),
                    worker: "w".into(),
                    addresses: WorkerAddresses::default(),
                };
                let members = state.members.as_deref().unwrap_or(&REGIONS);
                let order = state.merge_order.as_ref().filter(|it| holds && it.0 == *scope);
                directives.push(Directive {
                    epochs: epochs.to_vec(),
                    peers: state.sites.keys().filter(|other| *other != region).map(peer).collect(),
                    members: members.iter().map(|it| (*it).into()).collect(),
                    reconcile: order.map(|it| it.1),
                    proof: state.proof.clone().filter(|it| it.scope == *scope),
                    merged_at: state.merged_at,
                    residency: state.resident.contains(scope).then(|| EU.into()),
                    partition_writes: state.partition_writes,
                    retention: state.retention.get(scope).copied(),
                    ..Directive::new(scope.clone(), state.directive_rev, want)
                });
            }
            let mut answer = renewed(session.attempt(), extended);
            answer.session = site.shared.client.session().unwrap_or(answer.session);
            session.answered(&answer);
            session.set_clock_offset(self.now(), Duration::ZERO);
            session.direct(directives);
        }
    }
}

impl TestWorkersState {
    /// Tells a region to seal, and then to fetch the records that other regions have beyond its own.
    fn seal_or_fetch(&self, scope: &ScopeId, region: &str, token: Token) -> Want {
        let end = |region: &str| self.sites[region].handle(scope).sink.view().end;
        match self.sites.keys().copied().find(|other| end(other).seq > end(region).seq) {
            Some(from) => Want::FetchTail { token, to: end(from), from: vec![from.into()] },
            None => Want::Seal { token },
        }
    }

    /// Issues one trade per symbol, and sends it and the venue's progress to each connected region.
    fn issue_and_send_trades(&mut self, symbols: &[&str], at_us: Micros) {
        let new: Vec<Trade> =
            symbols.iter().map(|it| self.issue_trade(source(it), at_us)).collect();
        for (region, venue, feed, events) in &self.feeds {
            if self.cut_off_regions.contains(region) || self.is_venue_down {
                continue;
            }
            let symbols: Vec<_> = feed.pairs.borrow().keys().cloned().collect();
            let sources =
                Vec::from_iter(symbols.into_iter().map(|symbol| Source { venue: *venue, symbol }));
            let send = |event| drop(events.try_send(event));
            for trade in
                new.iter().filter(|it| sources.contains(&it.source) && !self.is_stream_silent)
            {
                send(FeedEvent::Trade(trade.clone(), Via::Feed));
            }
            sources.iter().for_each(|it| send(FeedEvent::Watermark { source: it.clone(), at_us }));
            let answered = sources.iter().filter(|_| !self.is_history_down);
            answered.for_each(|it| send(self.latest_trade_event(it, at_us)));
        }
    }

    fn latest_trade_event(&self, source: &Source, to_us: Micros) -> FeedEvent {
        let last_id = self.venue_trades.iter().rfind(|it| it.source == *source).map(|it| it.id);
        let fact = Fact::Latest(Latest { last_id, to_us, is_halted: false });
        FeedEvent::Evidence { source: source.clone(), fact }
    }

    pub fn issue_trade(&mut self, source: Source, at_us: Micros) -> Trade {
        let last = self.venue_trades.iter().rfind(|it| it.source == source);
        let id = last.map_or(TradeId(101), |last| last.id + 1);
        let id = self.skipped_ids.range_containing(id).map_or(id, |skipped| skipped.last + 1);
        let price = self.price.unwrap_or(10_000) + (id.0 % 17).cast_signed();
        let (price_scale, qty_scale, taker) = (1, 2, Side::Buy);
        let trade = Trade { source, id, at_us, price, qty: 5, price_scale, qty_scale, taker };
        self.venue_trades.push(trade.clone());
        trade
    }

    /// Delivers trades to one region only.
    pub fn deliver(&self, region: &str, trades: &[Trade]) {
        trades.iter().for_each(|it| self.send(region, FeedEvent::Trade(it.clone(), Via::History)));
    }

    /// Sends an event as if from one region's feed.
    pub fn send(&self, region: &str, event: FeedEvent) {
        let (.., events) = self.feeds.iter().find(|(own, ..)| *own == region).unwrap();
        events.try_send(event).unwrap();
    }
}

/// Replaces a store with an empty one, which closes its file.
fn close<T: TierTables>(store: &mut SqliteStore<T>) {
    *store = SqliteStore::in_memory().unwrap();
}

fn renewed(seq: u64, extended: Vec<Extended>) -> Renewed {
    let session = SessionKey { worker: "w".into(), boot: 1 };
    Renewed { cluster: ClusterId(1), session, seq, now: LogTime(0), extended, withheld: Vec::new() }
}

struct PausedClock(Instant, Arc<AtomicI64>);

impl Clock for PausedClock {
    fn boot(&self) -> BootTime {
        BootTime(1) + self.raw()
    }

    fn raw(&self) -> Duration {
        self.0.elapsed()
    }

    fn wall(&self) -> WallTime {
        let now_ms = START_MS + self.raw().as_millis() as u64;
        WallTime(now_ms.saturating_add_signed(self.1.load(Ordering::Relaxed)))
    }
}

/// One worker's fake connections to its peers, the control plane and the venue.
struct FakeConnections {
    workers: TestWorkers,
    region: &'static str,
    peers: Mutex<BTreeMap<u64, String>>,
}

impl FakeConnections {
    fn connect(&self, number: u64) -> Result<(Arc<DataService>, Peer), CallError> {
        let to = self.peers.lock().unwrap().get(&number).cloned().unwrap_or_default();
        let state = self.workers.state();
        let is_open = !state.cut_off_regions.contains(self.region)
            && !state.cut_off_regions.contains(to.as_str());
        let service =
            state.services.get(to.as_str()).filter(|_| is_open).ok_or(CallError::Unreachable)?;
        let from = SpiffeId::new("test.example", "trial", IdentityClass::Worker, self.region, "w")
            .unwrap();
        Ok((Arc::clone(service), Peer::named(([127, 0, 0, 1], 1).into(), from)))
    }
}

#[async_trait]
impl Peers for FakeConnections {
    async fn call(&self, to: u64, kind: u8, body: Bytes, _: Duration) -> Result<Bytes, CallError> {
        sleep(Duration::from_millis(5)).await;
        let (service, from) = self.connect(to)?;
        service.call(&from, kind, body).await.map_err(|error| CallError::Refused(error.0))
    }

    /// By default, opens a stream only for file transfers and trade comparisons. A region then gets another region's
    /// trades only by repairing a gap.
    async fn stream(&self, to: u64, kind: u8) -> Result<Duplex, CallError> {
        let ((service, from), (own, other)) = (self.connect(to)?, Duplex::pair(4));
        let is_live = ![FILES_STREAM_KIND, COMPARE_STREAM_KIND].contains(&kind);
        if is_live && !self.workers.state().shares_live_trades {
            return Err(CallError::Unreachable);
        }
        tokio::spawn(async move { service.stream(&from, kind, other).await });
        Ok(own)
    }
}

#[async_trait]
impl Control for FakeConnections {
    fn endpoints(&self) -> usize {
        1
    }

    async fn send(&self, _: usize, call: Call, _: Duration) -> Result<(u16, Bytes), CallFailed> {
        let accepted = serde_json::to_vec(&Accepted { index: 1, outcome: Outcome::Done }).unwrap();
        if call.path == "/v1/sessions" && self.workers.state().opens_sessions {
            let request: OpenSessionRequest = serde_json::from_slice(&call.body).unwrap();
            let mut renewed = renewed(0, Vec::new());
            renewed.session.boot = u64::from_str_radix(&request.boot, 16).unwrap();
            let (timing, limits) = (Timing::of(Profile::Wan), Limits::default());
            let opened = serde_json::json!({
                "renewed": renewed, "timing": timing, "limits": limits, "directives": [],
            });
            return Ok((200, opened.to_string().into()));
        }
        if call.path.ends_with("/acts") {
            self.workers.state().audited.push(serde_json::from_slice(&call.body).unwrap());
            return Ok((200, accepted.into()));
        }
        if call.path != "/v1/roster/entries" {
            return std::future::pending().await;
        }
        let mut state = self.workers.state();
        state
            .offers
            .push(serde_json::from_slice::<OfferRosterRequest>(&call.body).unwrap().entries);
        Ok((state.offer_failures.pop_front().unwrap_or(200), accepted.into()))
    }

    async fn directives(&self, _: usize, _: &str) -> Option<cryptorun_platform::https::SseStream> {
        None
    }
}

impl Venues for FakeConnections {
    fn open(
        &self,
        settings: &VenueSettings,
        _: &ResumePoints,
        events: mpsc::Sender<FeedEvent>,
    ) -> Result<OpenedVenue, UrlError> {
        let (updates, mut pending_updates) = mpsc::channel(4);
        let report = watch::channel(Arc::new(FeedReport::default())).1;
        let feed = Feed { report, updates, pairs: watch::Sender::default() };
        self.workers.state().feeds.push((
            self.region,
            settings.venue,
            feed.clone(),
            events.clone(),
        ));
        let repairs = async move {
            while let Some(RegionUpdate { via, update }) = pending_updates.recv().await {
                let (Update::Corrected(trades) | Update::Trades(trades)) = update else { continue };
                for trade in trades {
                    drop(events.send(FeedEvent::Trade(trade, via.clone())).await);
                }
            }
        };
        let history = self.workers.state().history.clone();
        let history = history.unwrap_or_else(|| Arc::new(self.workers.clone()));
        Ok(OpenedVenue { feed, history, run: Box::new(|_| Box::pin(repairs)) })
    }
}

#[async_trait]
impl TradeHistory for TestWorkers {
    async fn trades(&self, _: &Source, _: Micros, _: Micros) -> Result<Vec<Trade>, HistoryError> {
        Err(HistoryError::Unavailable("not listed by time"))
    }

    async fn trades_by_id(
        &self,
        source: &Source,
        ids: IdRange,
        _: RangeInclusive<Micros>,
    ) -> Result<ListedTrades, HistoryError> {
        let state = self.state();
        if state.is_history_down {
            return Err(HistoryError::Unavailable("down"));
        }
        let trades =
            state.venue_trades.iter().filter(|it| it.source == *source && ids.contains(it.id));
        let covered_ids = IdSet::span(ids.first, ids.last);
        let skipped_ids = covered_ids.within(&state.skipped_ids);
        Ok(ListedTrades { trades: trades.cloned().collect(), covered_ids, skipped_ids })
    }
}

impl TestWorkers {
    /// Returns a symbol's closed candles as a region serves them, and the open times of the candles that the region
    /// refuses to serve.
    pub async fn read_candles(&self, region: &str, symbol: &str) -> (Vec<Candle>, Vec<Micros>) {
        let (site, source) = (self.site(region), source(symbol));
        let served = minutes::latest(
            &site.shared,
            site.candles(),
            &source,
            Micros::ZERO..Micros::MAX,
            1000,
            false,
        );
        let served = served.await.unwrap();
        let rows = served.rows.into_iter().map(|(row, _)| row);
        (rows.filter(|row| row.state != CandleState::Open).collect(), served.withheld_us)
    }

    /// Asserts that candles marked complete match the venue's trades. Returns the number of incomplete closed candles.
    pub async fn incomplete_candles(&self, region: &str, symbol: &str) -> usize {
        let (rows, _) = self.read_candles(region, symbol).await;
        assert!(!rows.is_empty(), "{region} has no closed candle of {symbol}");
        for row in rows.iter().filter(|row| row.complete) {
            let mut trades = self.state().venue_trades.clone();
            trades.retain(|it| {
                it.source == row.source
                    && (row.open_us..row.open_us + row.interval_us).contains(&it.at_us)
            });
            let listed = Candle::with_trades(None, &trades, row.interval_us).unwrap().unwrap();
            assert!(listed.has_same_numbers(row), "{region}: {row:?} is not {listed:?}");
        }
        // Skip the first candle, which cannot be known to be complete because no trade precedes it.
        rows.iter().skip(1).filter(|row| !row.complete).count()
    }

    /// Asserts that every region's candles and trades table match the venue's trade list exactly.
    pub async fn assert_matches_venue(&self, symbol: &str) {
        let mut listed = self.state().venue_trades.clone();
        listed.retain(|trade| trade.source == source(symbol));
        let listed: Vec<_> =
            listed.iter().map(|it| (it.id, i128::from(it.price) * 10_i128.pow(17))).collect();
        let sites = self.state().sites.clone();
        for (region, site) in sites {
            assert_eq!(self.incomplete_candles(region, symbol).await, 0, "{region}");
            let (tables, mut stored) = (&site.tables().cold, Vec::new());
            for kept in tables.versions.run_query(|store| store.live_files("trades")).await.unwrap()
            {
                let rows = tables.read_trades("trades", &kept.file).await.unwrap().into_iter();
                stored.extend(
                    rows.filter(|it| it.symbol.as_str() == symbol).map(|it| (it.id, it.price)),
                );
            }
            stored.sort_unstable();
            let state = |scope| {
                (
                    site.handle(&scope).status.borrow().clone(),
                    site.handle(&scope).check_results.latest(),
                )
            };
            assert_eq!(stored.len(), listed.len(), "{region}: {:?}", state(cold()));
            assert_eq!(stored, listed, "{region}");
        }
    }

    pub fn check(&self, region: &str, scope: &ScopeId, check: Check) -> CheckResult {
        self.site(region).handle(scope).check_results.latest()[&check].clone()
    }

    /// Returns a region's count of data consistency errors with the given `check` label.
    pub fn consistency_error_count(&self, region: &str, label: &str) -> u64 {
        self.site(region).shared.metrics.data_consistency_errors_total.get([label])
    }
}
