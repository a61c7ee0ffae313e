//! Benchmarks copying cold table files between two regions: on loopback against a plain rsync daemon, and over a
//! simulated WAN link.

use crate::host::{elapsed_ms, load_average};
use crate::links::start_link;
use crate::report::{PerfThreshold, check_thresholds, median};
use crate::{BenchError, BoxError, ResultExt};
use clap::Args;
use cryptorun_archive::delta::version::DataFile;
use cryptorun_client::session::state::SessionState;
use cryptorun_core::controller::directive::{Directive, DirectivePeer, Want};
use cryptorun_core::model::config::CLUSTER_VERSION;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::model::session::WorkerAddresses;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::Platform;
use cryptorun_platform::clock::{Clock, SystemClock};
use cryptorun_platform::framed::{self, FramedPeers, serve_framed};
use cryptorun_platform::identity::{IdentityClass, SpiffeId};
use cryptorun_platform::listener::{ListenerLimits, MtlsListener};
use cryptorun_platform::pki::{Authority, Validity};
use cryptorun_platform::random::{Random, SeededRandom};
use cryptorun_platform::segments::Owner;
use cryptorun_platform::tls::{Expect, Protocol, TlsFiles, TlsStore};
use cryptorun_worker::replication::access::Access;
use cryptorun_worker::replication::peers::Regions;
use cryptorun_worker::replication::server::DataService;
use cryptorun_worker::tiers::cold::TRADES;
use cryptorun_worker::tiers::cold::copier::Copier;
use cryptorun_worker::tiers::cold::copier::FileServer;
use cryptorun_worker::tiers::cold::errors::MissingFile;
use cryptorun_worker::tiers::cold::scope::ColdScope;
use cryptorun_worker::tiers::cold::transfer::FILES_STREAM_KIND;
use cryptorun_worker::tiers::store::{self, TierStore};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const CLUSTER: &str = "bench";
const DOMAIN: &str = "bench.example";
const SOURCE_REGION: &str = "us-east-1";
const TARGET_REGION: &str = "eu-west-1";

const SMALL_FILES: usize = 2_000;
const SMALL_BYTES: usize = 30_000;
const LARGE_BYTES: usize = 1 << 30;
/// Number of files copied over the WAN link.
const WAN_FILES: usize = 10_000;
const WAN_FILE_BYTES: usize = 3_000;
const WAN_RTT: Duration = Duration::from_millis(150);
/// Number of files fetched one at a time. Their median time is extrapolated to the other files.
const SEQUENTIAL_FILES: usize = 20;

#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Number of rounds; each round runs every copy method
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Working directory; emptied first
    #[arg(long, default_value = "target/copying")]
    data: PathBuf,
}

/// Runs the benchmark and prints the results. Returns false if a threshold is missed.
pub async fn run(options: Options) -> Result<bool, BenchError> {
    // In production each region is its own process. Here both regions share one runtime, with one thread per core.
    let measured = std::thread::spawn(move || -> Result<bool, BoxError> {
        tokio::runtime::Runtime::new()?.block_on(measure(&options))
    });
    measured.join().unwrap_or_else(|_| Err("it panicked".into())).context("copying")
}

async fn measure(options: &Options) -> Result<bool, BoxError> {
    let before = load_average();
    Command::new("rsync").arg("--version").output().context("cannot run rsync, the baseline")?;
    drop(std::fs::remove_dir_all(&options.data));
    std::fs::create_dir_all(&options.data)?;
    let data = options.data.canonicalize()?;
    let authority = Authority::new(DOMAIN, CLUSTER)?;
    let start = async |name, other| Region::start(&data, &authority, name, other).await;
    let source = start(SOURCE_REGION, TARGET_REGION).await?;
    let sizes = std::iter::repeat_n(SMALL_BYTES, SMALL_FILES).chain([LARGE_BYTES]);
    let files = source.write_random_files("2026-01-10", sizes)?;
    let many =
        source.write_random_files("2026-01-11", std::iter::repeat_n(WAN_FILE_BYTES, WAN_FILES))?;

    let (mut ours, mut rsync, mut read) = (Vec::new(), Vec::new(), Vec::new());
    let daemon = Rsync::start(&data.join(SOURCE_REGION))?;
    for round in 0..options.rounds {
        let target = start(TARGET_REGION, SOURCE_REGION).await?;
        target.set_peer_address(&source, source.addr);
        ours.push(target.time_fetch(&files).await?);
        read.push(target.time_verify(&files)?);
        target.stop_and_delete()?;
        rsync.push(daemon.copy("2026-01-10", &data.join(format!("rsync-{round}")))?);
    }
    let target = start(TARGET_REGION, SOURCE_REGION).await?;
    target.set_peer_address(&source, start_link(source.addr, WAN_RTT).await?);
    target.time_fetch(&many[..1]).await?; // Fetch one file first, so that the connection is established before timing starts.
    let (singly, together) = many[1..].split_at(SEQUENTIAL_FILES);
    let mut one = Vec::new();
    for file in singly {
        one.push(target.time_fetch(std::slice::from_ref(file)).await?);
    }
    let (one, all) = (median(one), target.time_fetch(together).await?);
    let faster = one * together.len() as f64 / all;
    let (ours, rsync, read) = (median(ours), median(rsync), median(read));
    std::fs::remove_dir_all(&data)?;

    println!("| what | s |\n|---|---|");
    println!(
        "| {SMALL_FILES} files of 30 kB and one of 1 GiB, with TLS, hashes and syncs | {ours:.2} |"
    );
    println!("| the same by rsync from its daemon, without any of them | {rsync:.2} |");
    println!("| all of them read to their ends and compared with their hashes | {read:.2} |");
    println!("| {} files of 3 kB with round trips of 150 ms | {all:.2} |", together.len());
    println!("| one of them alone | {one:.3} |");
    let bounds = [
        // Reading the files a second time to hash them would exceed the limit.
        PerfThreshold::at_most("of rsync's time ≤ 2 ×", 2.0, ours / rsync).failing_beyond(2.3),
        PerfThreshold::at_least("faster than one by one ≥ 10 ×", 10.0, faster),
    ];
    Ok(check_thresholds(before, &bounds))
}

struct Region {
    name: &'static str,
    data: PathBuf,
    addr: SocketAddr,
    copier: Arc<Copier>,
    stop: CancellationToken,
}

fn scope() -> ScopeId {
    ScopeId::new(Tier::Cold, "global")
}

impl Region {
    /// Starts a region with empty tables that serves its files to the region `other`.
    async fn start(
        data: &Path,
        authority: &Authority,
        name: &'static str,
        other: &str,
    ) -> Result<Self, BoxError> {
        let data = data.join(name);
        std::fs::create_dir_all(&data)?;
        let id = SpiffeId::new(DOMAIN, CLUSTER, IdentityClass::Worker, name, "w")?;
        let validity = Validity::from_now(Duration::from_secs(3600));
        let leaf = authority.issue_with_hosts(&id, &["localhost"], validity)?;
        leaf.write(authority, &data.join("pki"))?;
        let tls = TlsStore::load(TlsFiles::in_folder(&data.join("pki")))?;
        let platform = Platform::real(data.clone());
        let own = RegionName::from(name);
        let (sink, kept) = store::open(&platform, &data, None, &scope(), &own, Owner([7; 16]))?;
        let TierStore::Tables(versions, folder) = kept else { return Err("no tables".into()) };
        let framed = FramedPeers::new(
            &tls,
            Expect::workers(CLUSTER),
            BTreeMap::new(),
            framed::FramedTiming::default(),
            Arc::clone(&platform.spawn),
            Arc::clone(&platform.random),
        );
        let locate = {
            let framed = Arc::clone(&framed);
            Box::new(move |number, at| framed.set_peer(number, at))
        };
        let regions = Regions::new(framed, Arc::clone(&platform.clock), BTreeMap::new(), locate);
        let copier =
            Copier::new(Arc::new(ColdScope::new(scope(), folder, versions, regions)), None);
        let session = SessionState::new(Arc::clone(&platform.clock));
        session.direct(vec![directive_with_peer(other, String::new())]);
        let access = Access::new(Arc::clone(&session), own, BTreeMap::new());
        let sinks = BTreeMap::from([(scope(), sink)]);
        let service = DataService::new(sinks, session, access, Arc::clone(&platform.clock))
            .with_streams(
                [FILES_STREAM_KIND],
                Arc::new(FileServer([(scope(), Arc::clone(&copier))].into())),
            );
        let server = tls.server(Expect::workers(CLUSTER), Protocol::Framed);
        let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let listener = MtlsListener::bind(any, server, ListenerLimits::default()).await?;
        let (addr, stop) = (listener.addr(), CancellationToken::new());
        tokio::spawn(serve_framed(listener, Arc::new(service), stop.clone()));
        Ok(Self { name, data, addr, copier, stop })
    }

    /// Writes incompressible pseudo-random files of the given sizes.
    fn write_random_files(
        &self,
        date: &str,
        sizes: impl Iterator<Item = usize>,
    ) -> Result<Vec<DataFile>, BoxError> {
        let random = SeededRandom::new(1);
        let (mut files, mut written) = (Vec::new(), Vec::new());
        for size in sizes {
            let mut bytes = Vec::with_capacity(size + 8);
            while bytes.len() < size {
                bytes.extend(random.next_u64().to_le_bytes());
            }
            bytes.truncate(size);
            let file = DataFile {
                date: date.to_owned(),
                hash: Hash::of(&bytes),
                bytes: size as u64,
                rows: 1,
                first_us: Micros(1),
                last_us: Micros(1),
                ..DataFile::default()
            };
            written.push((TRADES.to_owned(), file.clone(), bytes.into()));
            files.push(file);
        }
        self.copier.cold.folder.put_all(&written)?;
        Ok(files)
    }

    fn set_peer_address(&self, other: &Region, at: SocketAddr) {
        self.copier.cold.regions.register_peers(&directive_with_peer(other.name, at.to_string()));
    }

    /// Fetches `files` from the peer and returns the elapsed seconds.
    async fn time_fetch(&self, files: &[DataFile]) -> Result<f64, BoxError> {
        let files = files.iter().map(|file| MissingFile::new(TRADES, file.clone())).collect();
        let begun = SystemClock.boot();
        self.copier.fetch_missing(files, None).await?;
        Ok(elapsed_ms(begun) / 1e3)
    }

    /// Checks `files` against their hashes and returns the elapsed seconds.
    fn time_verify(&self, files: &[DataFile]) -> Result<f64, BoxError> {
        let begun = SystemClock.boot();
        let damaged = self.copier.cold.folder.find_damaged_files(TRADES, files.to_vec())?;
        if damaged.is_empty() {
            Ok(elapsed_ms(begun) / 1e3)
        } else {
            Err("a file is damaged".into())
        }
    }

    fn stop_and_delete(self) -> Result<(), BoxError> {
        self.stop.cancel();
        Ok(std::fs::remove_dir_all(&self.data)?)
    }
}

fn directive_with_peer(other: &str, data: String) -> Directive {
    let addresses = WorkerAddresses { data, ..WorkerAddresses::default() };
    Directive {
        peers: vec![DirectivePeer { region: other.into(), worker: "w".to_owned(), addresses }],
        cluster_version: CLUSTER_VERSION,
        ..Directive::new(scope(), 1, Want::Idle)
    }
}

/// An rsync daemon that serves a region's trade files.
struct Rsync {
    child: Child,
    port: u16,
}

impl Rsync {
    fn start(region: &Path) -> Result<Self, BoxError> {
        let port = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port();
        let settings = region.join("rsyncd.conf");
        let tables = region.join("cold-global").join(TRADES);
        // When started by root, rsync switches to an unprivileged user that may be unable to read a worker's files.
        let own = std::fs::metadata(region)?.uid();
        let as_root = if own == 0 { "uid = 0\ngid = 0\n" } else { "" };
        let text = format!("use chroot = no\n{as_root}[trades]\npath = {}\n", tables.display());
        std::fs::write(&settings, text)?;
        let config = format!("--config={}", settings.display());
        let port_is = format!("--port={port}");
        let listens = ["--daemon", "--no-detach", "--address=127.0.0.1", &port_is, &config];
        let child = Command::new("rsync").args(listens).spawn()?;
        std::thread::sleep(Duration::from_millis(500)); // rsync does not signal when it is listening.
        Ok(Self { child, port })
    }

    /// Copies one day's files and returns the elapsed seconds.
    fn copy(&self, day: &str, to: &Path) -> Result<f64, BoxError> {
        let from = format!("rsync://127.0.0.1:{}/trades/date={day}/", self.port);
        let begun = SystemClock.boot();
        let copied = Command::new("rsync").arg("-a").arg(from).arg(to).status()?;
        let took = elapsed_ms(begun) / 1e3;
        if !copied.success() {
            return Err(format!("rsync ended with {copied}").into());
        }
        std::fs::remove_dir_all(to)?;
        Ok(took)
    }
}

impl Drop for Rsync {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
