//! Cold tier tests with two regions that are connected in memory.

mod assembled;
mod datasets;
mod external;
mod full_disk;
mod imports;
mod survivors;

use super::closed::ClosedCandles;
use super::copier::Copier;
use super::copier::FileServer;
use super::errors::MissingFile;
use super::folder::Folder;
use super::lost_files::MarkLostError;
use super::replica::{ScanOptions, TableReplica};
use super::scope::ColdScope;
use super::storage::{DiskStorage, host_disk};
use super::transfer::{FILES_STREAM_KIND, FilePart};
use super::versions::{self, SharedVersionStore, VersionEntry};
use super::writer::TableWriter;
use super::*;
use crate::ingest::feed::{FeedEvent, Via};
use crate::ingest::model::{Side, Trade};
use crate::ingest::test_util::source;
use crate::replication::access::Access;
use crate::replication::access::tests::session;
use crate::replication::follower::{BlobCopier, FollowStep, Follower};
use crate::replication::peers::Regions;
use crate::replication::peers::tests::peer;
use crate::replication::server::DataService;
use crate::scope::tier::{EventReader as _, Maintenance as _, PendingWrite, TierWriter as _};
use crate::storage::event_log::{EventLog, EventLogSettings};
use crate::storage::fenced_log::fence::{Sink, SinkConfig};
use crate::storage::fenced_log::record::{BatchHeader, BatchKind, BatchRecord};
use crate::testkit::fixtures::{directive, epoch_of, token};
use crate::tiers::sources::ScopeSources;
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_archive::delta::version::{DataFile, TableSettings, Version};
use cryptorun_client::session::state::SessionState;
use cryptorun_core::controller::directive::{Directive, DirectivePeer};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::model::session::WorkerAddresses;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::{Hash, Position};
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::Platform;
use cryptorun_platform::clock::{Clock as _, ManualClock};
use cryptorun_platform::disk::SimDisk;
use cryptorun_platform::identity::{IdentityClass, SpiffeId};
use cryptorun_platform::net::{CallError, Duplex, Peer, PeerHandler, Peers};
use cryptorun_platform::random::SeededRandom;
use cryptorun_platform::segments::{Owner, WriterMode};
use cryptorun_platform::spawn::TokioSpawn;
use full_disk::FailingStorage;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tempfile::TempDir;

const RETENTION: Duration = Duration::from_secs(30 * 24 * 60 * 60);
const EAST: &str = "us-east-1";
const NO_PEER: &str = "absent";
const WEST: &str = "us-west-2";

/// A fake transport that calls the other region's data service directly, once the test has set `service`.
struct DirectPeer {
    from: &'static str,
    service: OnceLock<Arc<DataService>>,
    /// The number of file bytes received from the other region.
    file_bytes_received: Arc<AtomicUsize>,
    /// All bytes received from the other region.
    received_bytes: Arc<Mutex<Vec<u8>>>,
}

#[async_trait]
impl Peers for DirectPeer {
    async fn call(&self, _: u64, kind: u8, body: Bytes, _: Duration) -> Result<Bytes, CallError> {
        let service = self.service.get().ok_or(CallError::Unreachable)?;
        let answer = service.call(&self.peer(), kind, body).await;
        if let Ok(answer) = &answer {
            self.received_bytes.lock().unwrap().extend(answer);
        }
        answer.map_err(|error| CallError::Refused(error.0))
    }

    async fn stream(&self, _: u64, kind: u8) -> Result<Duplex, CallError> {
        let service = Arc::clone(self.service.get().ok_or(CallError::Unreachable)?);
        let ((own, mut near), (mut far, other)) = (Duplex::pair(4), Duplex::pair(4));
        let (from, sent, wire) =
            (self.peer(), Arc::clone(&self.file_bytes_received), Arc::clone(&self.received_bytes));
        tokio::spawn(async move { service.stream(&from, kind, other).await });
        tokio::spawn(async move {
            while let Some(request) = near.rx.recv().await {
                let _ = far.tx.send(request).await;
            }
        });
        tokio::spawn(async move {
            while let Some(part) = far.rx.recv().await {
                wire.lock().unwrap().extend(&part);
                if let Some(FilePart::More(bytes) | FilePart::Last(bytes)) = FilePart::decode(&part)
                {
                    sent.fetch_add(bytes.len(), Ordering::Relaxed);
                }
                let _ = near.tx.send(part).await;
            }
        });
        Ok(own)
    }
}

impl DirectPeer {
    fn peer(&self) -> Peer {
        let from =
            SpiffeId::new("test.example", "trial", IdentityClass::Worker, self.from, "w").unwrap();
        Peer::named(([127, 0, 0, 1], 1).into(), from)
    }
}

struct Site {
    folder: TempDir,
    clock: Arc<ManualClock>,
    sink: Sink,
    cold: Arc<ColdScope>,
    copier: Arc<Copier>,
    replica: Arc<TableReplica>,
    session: Arc<SessionState>,
    event_log: EventLog,
    peer_link: Arc<DirectPeer>,
    /// The number of writes that the table storage accepts before it reports a full disk.
    writes_left: Arc<AtomicUsize>,
}

fn cold_scope() -> ScopeId {
    ScopeId::new(Tier::Cold, "global")
}

fn directive_with_peer(by: &str) -> Directive {
    let addresses = WorkerAddresses::default();
    let peer = DirectivePeer { region: by.into(), worker: "w".to_owned(), addresses };
    let peers = if by == NO_PEER { Vec::new() } else { vec![peer] };
    let epochs = vec![epoch_of(1, EAST, Position::START)];
    Directive { scope: cold_scope(), peers, epochs, ..directive(None) }
}

fn site(region: &'static str, other: &'static str) -> Site {
    let folder = tempfile::tempdir().unwrap();
    let clock = Arc::new(ManualClock::new(WallTime(1_766_000_000_000)));
    let platform = Platform {
        clock: clock.clone(),
        random: Arc::new(SeededRandom::new(1)),
        spawn: Arc::new(TokioSpawn),
        disk: Arc::new(SimDisk::new()),
    };
    let driver = || WriterMode::Task {
        spawn: Arc::new(TokioSpawn),
        sync_delay: Arc::new(|| Duration::ZERO),
    };
    let versions = SharedVersionStore::open(&platform.spawn, None).unwrap();
    let place = SinkConfig {
        dir: Path::new("cold-global"),
        store: versions.store(),
        validate_record: versions::validate_record,
        owner: Owner([7; 16]),
        segment_bytes: 64 << 10,
    };
    let sink = Sink::open(&platform, place, &cold_scope(), &region.into(), driver()).unwrap();
    let session = session();
    session.direct(vec![directive_with_peer(other)]);
    let (service, file_bytes_received, received_bytes) = Default::default();
    let peer_link =
        Arc::new(DirectPeer { from: region, service, file_bytes_received, received_bytes });
    let regions =
        Regions::new(peer_link.clone(), clock.clone(), BTreeMap::new(), Box::new(|_, _| {}));
    regions.register(&cold_scope(), &peer(other));
    let writes_left = Arc::new(AtomicUsize::new(usize::MAX));
    let disk = DiskStorage::new(host_disk(), folder.path().to_owned());
    let disk = Box::new(FailingStorage { disk, left: writes_left.clone() });
    let tables = Arc::new(Folder::with_storage(folder.path(), disk).unwrap());
    let cold = Arc::new(ColdScope::new(cold_scope(), tables, versions, regions));
    let copier = Copier::new(Arc::clone(&cold), None);
    let replica = replica(&sink, &copier, &session, &clock);
    let usual = EventLogSettings::new("queue", Owner([7; 16]));
    let settings = EventLogSettings { segment_bytes: 64 << 10, ..usual };
    let event_log =
        EventLog::open(clock.clone(), platform.disk, settings, Arc::new(driver)).unwrap();
    Site { folder, clock, sink, cold, copier, replica, session, event_log, peer_link, writes_left }
}

fn replica(
    sink: &Sink,
    copier: &Arc<Copier>,
    session: &Arc<SessionState>,
    clock: &Arc<ManualClock>,
) -> Arc<TableReplica> {
    let every = Duration::from_secs(300);
    Arc::new(TableReplica::new(sink.clone(), copier.clone(), session.clone(), clock.clone(), every))
}

impl TableReplica {
    /// Marks a file as lost, as the API does, but without an audit entry.
    async fn mark_lost(&self, path: &str) -> Result<(String, DataFile), MarkLostError> {
        let (table, file) = self.confirm_lost(path).await?;
        self.cold.pending_losses.add(&table, file.clone());
        Ok((table, file))
    }
}

impl Site {
    async fn join_first_epoch(&self) {
        self.sink.apply_epochs(vec![epoch_of(1, EAST, Position::START)]).await.unwrap();
    }

    /// Seals the sink, and starts epoch `number` of `holder` at `start`.
    async fn join_epoch(&self, number: u64, holder: &str, start: Position) {
        self.sink.seal(token(number)).await.unwrap();
        self.sink.apply_epochs(vec![epoch_of(number, holder, start)]).await.unwrap();
    }

    async fn begin_writing(&self, closed: Option<ClosedCandles>) -> TableWriter {
        let consumer = self.event_log.consumer("cold/global").unwrap();
        let (copier, clock) = (self.copier.clone(), self.clock.clone());
        let mut writer = TableWriter::new(
            consumer,
            ScopeSources::fixed([source()].into()),
            copier,
            clock,
            closed,
            RETENTION,
        );
        writer.begin().await.unwrap();
        writer
    }

    fn follower(&self) -> Follower {
        let blobs = Some(self.copier.clone() as Arc<dyn BlobCopier>);
        Follower::new(self.sink.clone(), self.cold.regions.clone(), blobs)
    }

    /// Returns the data service that the region `other` connects to.
    fn service(&self, other: &str) -> Arc<DataService> {
        self.service_as(directive_with_peer(other))
    }

    fn service_as(&self, directive: Directive) -> Arc<DataService> {
        let known = session();
        known.direct(vec![directive]);
        let access = Access::new(known.clone(), self.sink.region().clone(), BTreeMap::new());
        let sinks = BTreeMap::from([(cold_scope(), self.sink.clone())]);
        let service = DataService::new(sinks, known, access, self.clock.clone());
        let files = FileServer(BTreeMap::from([(cold_scope(), self.copier.clone())]));
        Arc::new(service.with_streams([FILES_STREAM_KIND], Arc::new(files)))
    }

    async fn ingest_trades(&self, ids: std::ops::Range<u64>) {
        let (price_scale, qty_scale, taker) = (1, 8, Side::Buy);
        let trade = |id| Trade {
            source: source(),
            id,
            price: 452_811,
            qty: 5_100,
            price_scale,
            qty_scale,
            taker,
            at_us: Micros(1_766_015_990_000_000 + id.0 * 1_000_000),
        };
        let events: Vec<_> =
            ids.map(|id| FeedEvent::Trade(trade(TradeId(id)), Via::Feed)).collect();
        self.event_log.append(&events).await.unwrap();
    }

    /// Commits the ingested trades, and returns the number of versions written.
    async fn commit(&self, writer: &mut TableWriter) -> u32 {
        writer.drain_input().await.unwrap();
        let ready = writer.drain(WallTime(0), token(1)).await.unwrap();
        self.write(ready).await
    }

    async fn write(&self, ready: PendingWrite) -> u32 {
        self.write_as(token(1), ready).await
    }

    async fn write_as(&self, token: Token, ready: PendingWrite) -> u32 {
        let begun = self.sink.view().last_header.is_some_and(|last| last.token == token);
        let (count, kind) =
            (ready.row_count, if begun { BatchKind::Data } else { BatchKind::EpochStart });
        let sealed_at = self.clock.wall();
        let make = move |prev| {
            let opened_at = WallTime(1);
            let (watermark, rows) = (ready.watermark, ready.row_count);
            let header = BatchHeader { token, prev, kind, opened_at, sealed_at, watermark, rows };
            BatchRecord { header, proofs: Vec::new(), rows: ready.rows }
        };
        self.sink.write(token, make, Arc::new(|| true)).await.unwrap();
        count
    }

    /// Waits for the next compaction and commits its version.
    async fn commit_next_compaction(&self, writer: &mut TableWriter) {
        loop {
            let ready = writer.next_maintenance_write(token(1)).await.unwrap();
            if ready.row_count > 0 {
                self.write(ready).await;
                return;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Returns the files in the latest version of `trades`.
    async fn live_files(&self) -> Vec<DataFile> {
        self.cold.live_files(TRADES).await.unwrap()
    }

    /// Returns the ids of all trades in the latest version.
    async fn trade_ids(&self) -> Vec<u64> {
        let mut ids = Vec::new();
        for file in self.live_files().await {
            let trades = self.cold.read_trades(TRADES, &file).await.unwrap();
            ids.extend(trades.iter().map(|trade| trade.id));
        }
        ids.into_iter().map(u64::from).collect()
    }

    fn files(&self) -> Vec<PathBuf> {
        let mut files = Vec::new();
        let folders = self.folder.path().join(TRADES).read_dir().unwrap().map(Result::unwrap);
        for day in folders.filter(|it| it.file_name() != "_delta_log") {
            let files_of = day.path().read_dir().unwrap().map(|file| file.unwrap().path());
            files
                .extend(files_of.filter(|file| file.extension().is_some_and(|it| it == "parquet")));
        }
        files.sort();
        files
    }

    /// Scans `trades`, and returns the numbers of published versions, fetched files and missing files.
    async fn scan_counts(&self, verify_contents: bool) -> (u64, u64, u64) {
        let options = ScanOptions { verify_contents, ..ScanOptions::default() };
        let found = self.replica.scan(options).await.unwrap().remove(TRADES).unwrap_or_default();
        assert_eq!(found.chain_breaks_at, None);
        (found.versions, found.fetched_files, found.missing)
    }
}

/// Returns the metadata of a data file that has this content and one row.
pub(crate) fn data_file(content: &[u8]) -> DataFile {
    let (date, hash, bytes) = ("2026-01-10".to_owned(), Hash::of(content), content.len() as u64);
    DataFile {
        date,
        hash,
        bytes,
        rows: 1,
        first_us: Micros(1),
        last_us: Micros(2),
        ..DataFile::default()
    }
}

/// Returns a version of the first epoch that changes nothing.
pub(crate) fn empty_version(number: u64, at: WallTime, previous_hash: Hash) -> Version {
    let (settings, files, replaced, ids, note, disowned, clock_offset_ms) = Default::default();
    Version {
        number,
        at,
        token: token(1),
        previous_hash,
        settings,
        files,
        replaced,
        ids,
        note,
        disowned,
        clock_offset_ms,
    }
}

/// Returns a region without peers, in its first epoch.
async fn lone_site() -> Site {
    let site = site(EAST, NO_PEER);
    site.join_first_epoch().await;
    site
}

/// Starts an empty region that replicates everything from `east`.
async fn new_replica_of(east: &Site) -> Site {
    let new = site(WEST, EAST);
    new.peer_link.service.set(east.service(WEST)).ok().unwrap();
    new.join_first_epoch().await;
    catch_up(&mut new.follower()).await;
    new
}

/// Returns two regions, a writer for the first and a follower for the second.
async fn two_regions() -> (Site, Site, TableWriter, Follower) {
    two_regions_with_residency(None).await
}

/// Returns the same as [`two_regions`], with the first region's tables restricted to the region `home`.
async fn two_regions_with_residency(home: Option<&str>) -> (Site, Site, TableWriter, Follower) {
    let (east, west) = (site(EAST, WEST), site(WEST, EAST));
    east.peer_link.service.set(west.service(EAST)).ok().unwrap();
    let directive = Directive { residency: home.map(Into::into), ..directive_with_peer(WEST) };
    west.peer_link.service.set(east.service_as(directive)).ok().unwrap();
    east.join_first_epoch().await;
    west.join_first_epoch().await;
    let (writer, follower) = (east.begin_writing(None).await, west.follower());
    (east, west, writer, follower)
}

/// Replicates until both regions have all records and the holder has the acknowledgement.
async fn catch_up(follower: &mut Follower) {
    while step(follower).await != FollowStep::CaughtUp {}
}

async fn step(follower: &mut Follower) -> FollowStep {
    follower.step(&directive_with_peer(EAST), Some(&EAST.into())).await
}

#[tokio::test]
async fn replicated_version_is_published_and_lost_files_are_refetched() {
    let (east, west, mut writer, mut follower) = two_regions().await;
    east.ingest_trades(1..20).await; // The trades span midnight, so they fill two files.
    assert_eq!(east.commit(&mut writer).await, 1);
    assert_eq!(east.scan_counts(false).await, (0, 0, 0), "no second region has the version");

    assert_eq!(step(&mut follower).await, FollowStep::Applied { count: 1, crosses_epoch: true });
    assert_eq!(west.scan_counts(false).await, (1, 0, 0));
    assert_eq!(east.scan_counts(false).await, (0, 0, 0), "west has not acknowledged it yet");
    step(&mut follower).await;
    assert_eq!(east.scan_counts(false).await, (1, 0, 0));

    // Restart the writer so that it rereads the event log, as after a takeover. No trade may be written twice.
    writer.end();
    writer.begin().await.unwrap();
    assert_eq!(east.commit(&mut writer).await, 0);
    east.ingest_trades(15..25).await;
    assert_eq!(east.commit(&mut writer).await, 1);
    step(&mut follower).await;
    step(&mut follower).await;
    assert_eq!(west.trade_ids().await, (1..25).collect::<Vec<_>>());

    assert_eq!(west.scan_counts(false).await, (2, 0, 0));
    let files = west.files();
    assert_eq!(files.len(), 3);
    std::fs::remove_file(&files[0]).unwrap();
    std::fs::write(&files[1], b"cut short").unwrap();
    assert_eq!(west.scan_counts(false).await, (2, 2, 0));
    let mut corrupted = std::fs::read(&files[2]).unwrap();
    corrupted[9] ^= 1;
    std::fs::write(&files[2], corrupted).unwrap();
    assert_eq!(west.scan_counts(false).await, (2, 0, 0), "its length is right");
    assert_eq!(west.scan_counts(true).await, (2, 1, 0));
    files.iter().for_each(|file| std::fs::remove_file(file).unwrap());
    let from = Some((TRADES.to_owned(), "2025-12-18".to_owned()));
    let part = west.replica.scan(ScanOptions { from, ..ScanOptions::default() }).await.unwrap();
    assert_eq!(part[TRADES].fetched_files, 2, "from midnight on");
    assert_eq!(west.scan_counts(false).await, (2, 1, 0));
    for site in [&east, &west] {
        std::fs::remove_file(&site.files()[0]).unwrap();
    }
    assert_eq!(west.scan_counts(false).await, (2, 0, 1), "no region has the file");
    assert_eq!(west.replica.inventory()[TRADES].missing_paths.len(), 1);
}

#[tokio::test]
async fn a_file_that_two_tasks_want_is_fetched_once() {
    let (east, west, mut writer, _) = two_regions().await;
    east.ingest_trades(1..20).await;
    east.commit(&mut writer).await;
    let files = east.live_files().await;
    let bytes: u64 = files.iter().map(|file| file.bytes).sum();
    let files: Vec<_> = files.into_iter().map(|file| MissingFile::new(TRADES, file)).collect();
    let fetch = || west.copier.fetch_missing(files.clone(), None);
    let (first, second) = tokio::join!(fetch(), fetch());
    first.unwrap();
    second.unwrap();
    assert_eq!(west.files().len(), 2);
    assert_eq!(west.peer_link.file_bytes_received.load(Ordering::Relaxed) as u64, bytes);
}

#[tokio::test]
async fn history_restricted_to_one_region_is_never_sent_to_another() {
    for home in [None, Some(EAST)] {
        let (east, west, mut writer, mut follower) = two_regions_with_residency(home).await;
        east.ingest_trades(1..20).await;
        east.commit(&mut writer).await;
        let files = east.live_files().await.into_iter();
        let files = files.map(|file| MissingFile::new(TRADES, file)).collect();
        assert_eq!(west.copier.fetch_missing(files, None).await.is_ok(), home.is_none());
        let step = step(&mut follower).await;
        assert_eq!(matches!(step, FollowStep::Applied { .. }), home.is_none(), "{step:?}");
        let wire = west.peer_link.received_bytes.lock().unwrap();
        let has_rows = wire.windows(7).any(|part| part == b"BTC/USD");
        assert_eq!(has_rows, home.is_none(), "{} bytes came", wire.len());
    }
}

#[tokio::test]
async fn file_marked_lost_is_omitted_from_later_versions() {
    let (east, west, mut writer, mut follower) = two_regions().await;
    east.ingest_trades(1..20).await; // The trades span midnight, so they fill two files.
    east.commit(&mut writer).await;
    catch_up(&mut follower).await;
    assert_eq!(east.scan_counts(false).await, (1, 0, 0));
    let [first, _] = &east.files()[..] else { panic!("{:?}", east.files()) };
    let path = first.strip_prefix(east.folder.path().join(TRADES)).unwrap().display().to_string();
    let file_in = |site: &Site| site.folder.path().join(TRADES).join(&path);
    assert!(matches!(east.replica.mark_lost("x").await, Err(MarkLostError::Unknown(_))));
    assert!(matches!(east.replica.mark_lost(&path).await, Err(MarkLostError::PresentLocally)));
    std::fs::remove_file(file_in(&east)).unwrap();
    assert!(matches!(east.replica.mark_lost(&path).await, Err(MarkLostError::PresentInRegion(_))));
    std::fs::remove_file(file_in(&west)).unwrap();
    assert_eq!(east.scan_counts(false).await, (1, 0, 1));
    assert_eq!(west.scan_counts(false).await, (0, 0, 1), "the version is unpublished there");

    let (table, file) = east.replica.mark_lost(&path).await.unwrap();
    assert_eq!((table.as_str(), file.path()), (TRADES, path));
    // Scanning a time before the first version must not change the saved inventory.
    let before = ScanOptions { until: Some(WallTime(1)), ..ScanOptions::default() };
    assert_eq!(east.replica.scan(before).await.unwrap()[TRADES].versions, 0);
    let known = east.replica.inventory()[TRADES].clone();
    assert_eq!((known.versions, known.missing), (1, 1));
    let ready = writer.next_maintenance_write(token(1)).await.unwrap();
    assert_eq!(east.write(ready).await, 1);
    catch_up(&mut follower).await;
    let rest = 20 - 1 - file.rows;
    for site in [&east, &west] {
        assert_eq!(site.scan_counts(false).await, (2, 0, 0));
        assert_eq!(site.trade_ids().await.len() as u64, rest);
    }
    // A new replica catches up on the earlier versions without the lost file.
    let new = new_replica_of(&east).await;
    assert_eq!(
        (new.scan_counts(true).await, new.trade_ids().await.len() as u64),
        ((2, 0, 0), rest)
    );
    // The next version also omits the lost file, and no file is left waiting for removal.
    east.ingest_trades(20..22).await;
    east.commit(&mut writer).await;
    assert_eq!(writer.next_maintenance_write(token(1)).await.unwrap().row_count, 0);
    assert_eq!(east.trade_ids().await.len() as u64, rest + 2);
}

#[tokio::test(start_paused = true)]
async fn compacted_inputs_are_deleted_after_retention_and_replication() {
    let (east, west, mut writer, mut follower) = two_regions().await;
    let sites = [&east, &west];
    let versions = super::CHECKPOINT_INTERVAL;
    for id in 0..versions {
        east.ingest_trades(100 + id..101 + id).await; // All trades are after midnight.
        assert_eq!(east.commit(&mut writer).await, 1);
        east.clock.advance(Duration::from_secs(180));
    }
    // A cancelled compaction replaces nothing, and the next writer repeats it.
    assert_eq!(writer.next_maintenance_write(token(1)).await.unwrap().row_count, 0);
    writer.end();
    writer.begin().await.unwrap();
    east.commit_next_compaction(&mut writer).await;
    catch_up(&mut follower).await;
    for site in sites {
        assert_eq!(site.trade_ids().await, (100..100 + versions).collect::<Vec<_>>());
        assert_eq!(site.scan_counts(false).await, (versions + 1, 0, 0));
        let found = site.replica.inventory()[TRADES].clone();
        assert_eq!((found.files, found.rows), (1, versions));
        assert_eq!(site.files().len() as u64, versions + 1, "replaced files stay readable");
        assert!(site.cold.folder.has_checkpoint(TRADES, versions));
    }

    // A damaged or lost checkpoint is regenerated, identically in each region.
    let checkpoint = |site: &Site| {
        let name = format!("_delta_log/{versions:020}.checkpoint.parquet");
        site.folder.path().join(TRADES).join(name)
    };
    let whole = std::fs::read(checkpoint(&east)).unwrap();
    assert_eq!(whole, std::fs::read(checkpoint(&west)).unwrap());
    std::fs::write(checkpoint(&east), b"PAR1").unwrap();
    std::fs::remove_file(checkpoint(&west)).unwrap();
    for site in sites {
        site.scan_counts(false).await;
        assert_eq!(std::fs::read(checkpoint(site)).unwrap(), whole);
    }

    // Simulate an unreferenced file left by a crash, then let the retention period pass.
    let replaced = east.files();
    std::fs::copy(&replaced[0], replaced[0].with_file_name(format!("{}.parquet", "a".repeat(64))))
        .unwrap();
    for site in sites {
        for file in site.files() {
            std::fs::File::open(file).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        }
        site.replica.clean().await.unwrap();
    }
    assert_eq!(
        east.files().len(),
        replaced.len() + 1,
        "if every file is old, the storage's clock may be behind"
    );
    let live = east.cold.live_files(TRADES).await.unwrap().remove(0).path();
    let live = std::fs::File::open(east.folder.path().join(TRADES).join(live)).unwrap();
    live.set_modified(std::time::UNIX_EPOCH + Duration::from_millis(east.clock.wall().0)).unwrap();
    east.replica.clean().await.unwrap();
    assert_eq!((east.files().len(), west.files().len()), (replaced.len(), replaced.len()));
    east.clock.advance(RETENTION);
    east.ingest_trades(300..301).await;
    east.commit(&mut writer).await;
    east.scan_counts(false).await;
    east.replica.clean().await.unwrap();
    assert_eq!(east.files().len(), replaced.len() + 1, "the other region lacks that version");
    catch_up(&mut follower).await;
    west.scan_counts(false).await;
    west.replica.clean().await.unwrap();
    assert_eq!(west.files().len(), replaced.len() + 1, "its own clock says that it is too early");
    west.clock.set_wall(east.clock.wall());
    for site in sites {
        site.scan_counts(false).await;
        site.replica.clean().await.unwrap();
        assert_eq!(site.files().len(), 2);
        assert_eq!(site.scan_counts(true).await, (versions + 2, 0, 0));
        assert_eq!(site.trade_ids().await.len() as u64, versions + 1);
    }
    let entries =
        east.cold.versions.run_query(|store| store.versions(TRADES, 0, u64::MAX, 99)).await;
    let declared = entries.unwrap().into_iter().filter(|entry| entry.version.settings.is_some());
    assert_eq!(declared.count(), 1, "the table is described once");
    let [a, b] = sites.map(|site| site.replica.inventory()[TRADES].clone());
    assert_eq!(a, b);
    // When a version from before the compaction is scanned, cleaned-up files are neither missing nor fetched.
    let before = WallTime(1_766_000_000_000 + (versions - 1) * 180_000);
    let options = ScanOptions { until: Some(before), ..ScanOptions::default() };
    let then = west.replica.scan(options).await.unwrap().remove(TRADES).unwrap();
    assert_eq!((then.versions, then.cleaned_up_files, then.missing), (versions, versions, 0));

    // An empty replica applies every record, including those whose files were cleaned up.
    let new = new_replica_of(&east).await;
    assert_eq!(new.scan_counts(true).await, (versions + 2, 0, 0));
    assert_eq!((new.files().len(), new.trade_ids().await), (2, east.trade_ids().await));
}

#[tokio::test(start_paused = true)]
async fn rolled_back_version_is_unpublished_although_its_number_is_reused() {
    let (east, west, mut writer, mut follower) = two_regions().await;
    let mut ends = Vec::new();
    for ids in [100..110, 110..120] {
        east.ingest_trades(ids).await;
        east.commit(&mut writer).await;
        catch_up(&mut follower).await;
        ends.push(east.sink.view().end);
    }
    let entry = |site: &Site| {
        std::fs::read(site.folder.path().join(TRADES).join("_delta_log/00000000000000000001.json"))
    };
    assert_eq!(east.scan_counts(false).await.0, 2);
    let rolled_back = entry(&east).unwrap();

    // An emergency promotion gives up the second version, and the next one arrives before `east` scans again.
    for site in [&east, &west] {
        site.join_epoch(2, WEST, ends[0]).await;
    }
    let (mut writer, mut follower) = (west.begin_writing(None).await, east.follower());
    west.ingest_trades(110..115).await;
    writer.drain_input().await.unwrap();
    west.write_as(token(2), writer.drain(WallTime(0), token(2)).await.unwrap()).await;
    let epochs = vec![epoch_of(1, EAST, Position::START), epoch_of(2, WEST, ends[0])];
    let directive = Directive { epochs, ..directive_with_peer(WEST) };
    let source = WEST.into();
    let applied = FollowStep::Applied { count: 1, crosses_epoch: true };
    assert_eq!(follower.step(&directive, Some(&source)).await, applied);
    assert_eq!(follower.step(&directive, Some(&source)).await, FollowStep::CaughtUp);
    assert_eq!(entry(&east).unwrap(), rolled_back);
    for site in [&east, &west] {
        assert_eq!(site.scan_counts(false).await.0, 2);
    }
    assert!(entry(&east).unwrap() != rolled_back && entry(&east).unwrap() == entry(&west).unwrap());
}

#[tokio::test(start_paused = true)]
async fn compaction_rolled_back_by_promotion_replaces_no_files() {
    let (east, west, mut writer, mut follower) = two_regions().await;
    for id in 100..132 {
        east.ingest_trades(id..id + 1).await;
        east.commit(&mut writer).await;
    }
    catch_up(&mut follower).await;
    let known = east.sink.view().end;
    east.commit_next_compaction(&mut writer).await;
    assert_eq!(east.live_files().await.len(), 1);
    // The other region takes over without having received the log record of the compaction.
    for site in [&east, &west] {
        site.join_epoch(2, WEST, known).await;
        assert_eq!(site.trade_ids().await, (100..132).collect::<Vec<_>>());
    }
    // The compacted file belongs to a fork, and is kept as long as the fork exists.
    let merged = east.files().len();
    east.files().iter().for_each(|file| {
        std::fs::File::open(file).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    });
    east.replica.clean().await.unwrap();
    assert_eq!((merged, east.files().len()), (33, 33));
}

#[tokio::test(start_paused = true)]
async fn scan_publishes_whole_log_and_cleanup_prunes_expired_entries() {
    let site = lone_site().await;
    let mut previous = Hash::ZERO;
    let mut entry = |number: u64, at: WallTime| {
        let settings = TableSettings { created: at, retention_s: RETENTION.as_secs() };
        let settings = (number == 0).then_some(settings);
        let version = Version { settings, ..empty_version(number, at, previous) };
        let entry = VersionEntry::new(TRADES, version);
        previous = entry.head();
        entry
    };
    let row_count = super::RETAINED_CHECKPOINT_INTERVAL + 40;
    let begun = site.clock.wall();
    for first in (0..row_count).step_by(40) {
        let numbers = first..row_count.min(first + 40);
        let rows = numbers.clone().map(|number| entry(number, WallTime(begun.0 + number)).encode());
        let (rows, row_count) = (rows.flatten().collect(), numbers.count() as u32);
        site.write(PendingWrite { rows, row_count, ..PendingWrite::default() }).await;
    }
    let log = || site.cold.folder.entry_lengths(TRADES).unwrap();
    assert_eq!(site.scan_counts(false).await, (row_count, 0, 0));
    assert!(log().into_keys().eq(0..row_count));

    site.clock.advance(RETENTION + RETENTION);
    let rows = entry(row_count, site.clock.wall()).encode();
    site.write(PendingWrite { rows, row_count: 1, ..PendingWrite::default() }).await;
    for read in [false, true] {
        assert_eq!(site.scan_counts(read).await, (row_count + 1, 0, 0));
        site.replica.clean().await.unwrap();
        assert!(log().into_keys().eq(super::RETAINED_CHECKPOINT_INTERVAL..=row_count));
    }
    std::fs::remove_file(site.cold.folder.entry_path(TRADES, row_count)).unwrap();
    assert_eq!(site.scan_counts(false).await, (row_count + 1, 0, 0));
    assert!(log().contains_key(&row_count), "an entry that was lost is back");
}
