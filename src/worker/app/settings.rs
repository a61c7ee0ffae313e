//! Parses `worker.yaml`: a worker's identity, paths, listeners and peers.
//!
//! Scopes, symbols and users are replicated and arrive with the session; `scopes.rs` combines them with the file.

mod replication;
mod scopes;
mod services;

pub use replication::ReplicationSettings;
pub use scopes::{DeclaredScope, ScopeSettings};

use crate::app::backup::BackupSettings;
use crate::ingest::funding::FundingVenue;
use crate::ingest::model::VenueId;
use crate::ingest::settings::{FundingSettings, VenueSettings};
use crate::storage::event_log;
use crate::tiers::cold::bucket::BucketSettings;
use crate::tiers::fanout::Fanout;
use crate::tiers::hot::COMPARE_EVERY;
use crate::tiers::residents::Residents;
use crate::tiers::symbol_map::SymbolMap;
use cryptorun_core::model::config::market::SymbolMaps;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::model::session::WorkerAddresses;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::dial::Endpoint;
use cryptorun_platform::settings::{Reader, SettingsError, SettingsProblems, read_symbol_maps};
use cryptorun_platform::tls::TlsFiles;
use services::{HostPort, backup, bucket, fanout};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Default warm batch interval. Three batches fit within the warm tier's one-minute lag target.
const SEAL_EVERY: Duration = Duration::from_secs(20);
/// The longest allowed batch interval: a longer one would always miss the warm tier's one-minute lag target.
const SEAL_EVERY_MAX: Duration = Duration::from_secs(60);
/// Default cold commit interval. Leaves time for copying within the cold tier's five-minute lag target.
const COMMIT_EVERY: Duration = Duration::from_secs(180);
const COMMIT_EVERY_MAX: Duration = Duration::from_secs(240);
/// Default retention of replaced files, for time-travel reads and for regions that catch up after an outage.
const REPLACED_FILE_RETENTION: Duration = Duration::from_secs(30 * 24 * 60 * 60);
const REPLACED_FILE_RETENTION_MIN: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// The default interval between scans for missing table files. New files are copied together with the table version
/// that adds them, so the scan only finds files that were lost later.
const SYNC_EVERY: Duration = Duration::from_secs(300);
/// The default interval between scans for missing table files in an S3 bucket. It is longer than for a disk, because
/// buckets store files redundantly and charge for requests.
const SYNC_EVERY_BUCKET: Duration = Duration::from_secs(60 * 60);
/// The default interval between scrubs, which check all stored data for damage. A scrub uses at most 0.5% of a core, so
/// scrubbing a large store takes longer than this.
const SCRUB_EVERY: Duration = Duration::from_secs(60 * 60);
const SCRUB_EVERY_BUCKET: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// The shortest allowed interval between batches, commits or scans. A shorter one would only flood the disk with syncs.
const INTERVAL_MIN: Duration = Duration::from_millis(50);
const COPY_RATE_MIN: u64 = 64 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerSettings {
    /// The worker's region, which must match the one in its certificate.
    pub region: RegionName,
    /// Log filter, such as `info` or `info,cryptorun_worker=debug`.
    pub log_filter: String,
    pub log_json: bool,
    pub tls: TlsFiles,
    pub data: PathBuf,
    pub listen: WorkerListeners,
    /// The addresses that this worker advertises to the cluster.
    pub advertise: Advertise,
    /// Addresses of the control nodes' admin APIs, starting with this region's.
    pub control_addresses: Vec<String>,
    /// The hash of a roster entry. The worker writes only under a roster that contains this entry.
    pub roster_anchor: Option<Hash>,
    /// Overrides for peers' advertised addresses, keyed by region or by region and worker, such as `us-west-2/w2`.
    pub peers: BTreeMap<String, PeerAddresses>,
    /// The `scopes` section of `worker.yaml`. If absent, the worker serves every scope of its region.
    pub declared_scopes: Option<BTreeMap<ScopeId, DeclaredScope>>,
    /// The mappings between canonical symbols and each venue's own symbols, as given in `worker.yaml`.
    declared_symbol_maps: SymbolMaps,
    /// Every venue's settings from `worker.yaml`, without symbols.
    pub(crate) all_venues: Vec<VenueSettings>,
    pub(crate) funding_venues: Vec<FundingSettings>,
    /// The scopes to serve; see [`WorkerSettings::assigned`].
    pub scopes: BTreeMap<ScopeId, ScopeSettings>,
    /// The venues that `scopes` list, each with its current symbols.
    pub venues: Vec<VenueSettings>,
    pub symbol_map: Arc<SymbolMap>,
    pub residents: Arc<Residents>,
    /// Interval between warm tier batches.
    pub seal_every: Duration,
    /// Interval between versions of a cold table.
    pub commit_every: Duration,
    /// How long replaced files of a cold table are retained.
    pub replaced_file_retention: Duration,
    /// The bucket that stores the cold tables. If `None`, they are in the data folder.
    pub bucket: Option<BucketSettings>,
    pub backup: BackupSettings,
    /// Interval between scans for missing cold tier files.
    pub sync_every: Duration,
    /// Interval between the starts of consecutive scrubs of stored candles and history files.
    pub scrub_every: Duration,
    pub replication: ReplicationSettings,
    /// Rate limit for copying cold tier files from other regions, in bytes per second.
    pub copy_rate: Option<u64>,
    /// The Unix group that may read the history tables.
    pub read_group: Option<String>,
    /// Whether a cold scope's holder also writes CSV copies of its trades.
    pub writes_csv: bool,
    /// Interval between comparisons of trades with another region.
    pub compare_every: Duration,
    pub event_log_bytes_max: u64,
    pub event_log_retention: Duration,
    /// Message brokers to which trades are also published.
    pub fanout: Vec<Fanout>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerListeners {
    pub api: SocketAddr,
    pub data: SocketAddr,
    pub health: SocketAddr,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advertise {
    pub api: String,
    pub data: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddresses {
    pub api: Option<String>,
    pub data: String,
}

/// Reads and validates a settings file, reporting all problems together.
pub fn read_worker(path: &Path) -> Result<WorkerSettings, SettingsError> {
    Ok(read_worker_from(Reader::open(path)?, path)?)
}

/// Validates an already opened settings file. Relative paths are resolved against the folder of `path`.
pub fn read_worker_from(file: Reader, path: &Path) -> Result<WorkerSettings, SettingsProblems> {
    let base = path.parent().unwrap_or(Path::new("")).to_owned();
    file.build(|r| parse_settings(r, &base))
}

/// Parses settings from text. Unlike [`read_worker`], leaves relative paths unresolved.
pub fn read_worker_text(file: &str, text: &str) -> Result<WorkerSettings, SettingsProblems> {
    Reader::parse(file, text)?.build(|r| parse_settings(r, Path::new("")))
}

/// Builds the settings, recording problems in `r`. Relative paths are resolved against `base`.
fn parse_settings(r: &Reader, base: &Path) -> Option<WorkerSettings> {
    let from_base = |path: Option<PathBuf>| path.map(|path| base.join(path));
    let region = r.string("region").example("us-east-1").required().map(RegionName::from);
    let tls = r.map("tls");
    let cert = from_base(tls.path("cert").example("worker.pem").required());
    let key = from_base(tls.path("key").example("worker-key.pem").required());
    let ca = from_base(tls.path("ca").example("ca.pem").required());
    tls.reject_empty("crl", "revoked certificates would be accepted");
    let crl = from_base(tls.path("crl").example("revoked.pem").optional());
    let data = from_base(r.path("data").example("/var/lib/cryptorun/worker").required());
    let (log_filter, log_json) = r.log_settings();

    let listen = r.map("listen");
    let address = |key: &str, port: u16| {
        let default = SocketAddr::from(([127, 0, 0, 1], port));
        listen.listen(key).example(&default.to_string()).default(default)
    };
    let listen_at = WorkerListeners {
        api: address("api", 7410),
        data: address("data", 7411),
        health: address("health", 7412),
    };
    let advertise = r.map("advertise");
    let advertised_address = |key: &str, listens: SocketAddr| {
        let example = format!("worker.us-east-1.example:{}", listens.port());
        if listens.ip().is_unspecified() && !advertise.has(key) {
            let reason = format!(
                "is missing, and listen.{key} is a wildcard address: set the address at which other hosts \
                 reach this worker"
            );
            advertise.problem(key, reason, &example);
        }
        advertise.address(key).example(&example).default(listens.to_string())
    };
    let advertised = Advertise {
        api: advertised_address("api", listen_at.api),
        data: advertised_address("data", listen_at.data),
    };

    let control_addresses: Vec<String> =
        r.parsed_list::<HostPort>("control").into_iter().map(|reached| reached.0).collect();
    if control_addresses.is_empty() {
        r.problem("control", "names no control node", "[127.0.0.1:7400]");
    }
    r.reject_empty("roster", "the first roster that arrives would be trusted");
    let roster_anchor = r.parsed::<Hash>("roster").optional();
    let peers = r.entries("peers").into_iter().filter_map(|(name, peer)| {
        let data = peer.address("data").example("127.0.0.1:7511").required();
        let api = peer.address("api").example("127.0.0.1:7510").optional();
        Some((name, PeerAddresses { api, data: data? }))
    });
    let peers = peers.collect();

    let declared_scopes = scopes::read(r);
    let declared_symbol_maps = read_symbol_maps(&r.map("venues"));
    let (all_venues, funding_venues) = (venues(r), funding_venues(r));
    let interval = |of: &Reader, key: &str, example: &str, max: Duration, problem: &'static str| {
        let fits = move |every: &Duration| (INTERVAL_MIN..=max).contains(every);
        let field = of.duration(key).example(example);
        field.check(move |every| (!fits(every)).then(|| problem.to_owned())).optional()
    };
    let seal_every =
        interval(r, "seal_every", "20s", SEAL_EVERY_MAX, "must be between 50ms and 60s")
            .unwrap_or(SEAL_EVERY);
    let cold = r.map("cold");
    let commit_every =
        interval(&cold, "commit_every", "3m", COMMIT_EVERY_MAX, "must be between 50ms and 4m")
            .unwrap_or(COMMIT_EVERY);
    // A commit interval under a minute indicates a test or demo setup, which is allowed to keep replaced files for less
    // than a week.
    let is_trial = commit_every < Duration::from_secs(60);
    let replaced_file_retention =
        cold.duration("keep").example("30d").check(move |replaced_file_retention| {
            (*replaced_file_retention < REPLACED_FILE_RETENTION_MIN && !is_trial)
                .then(|| "must be at least 7d".to_owned())
        });
    let replaced_file_retention = replaced_file_retention.default(REPLACED_FILE_RETENTION);
    let sync_key = cold.key_or_alias("sync_every", "look_every");
    let sync_every = interval(&cold, sync_key, "5m", Duration::MAX, "must be at least 50ms")
        .unwrap_or(if cold.has("s3") { SYNC_EVERY_BUCKET } else { SYNC_EVERY });
    let scrub_every = interval(r, "scrub_every", "1h", Duration::MAX, "must be at least 50ms")
        .unwrap_or(if cold.has("s3") { SCRUB_EVERY_BUCKET } else { SCRUB_EVERY });
    let replication = replication::read(r, base);
    let read_group =
        match cold.raw().and_then(|it| it.get("read_group")).is_some_and(|it| it.is_number()) {
            true => cold.count("read_group").optional().map(|gid| gid.to_string()),
            false => cold.string("read_group").example("analysts").optional(),
        };
    if read_group.is_some() && cold.has("s3") {
        cold.problem("read_group", "has no effect on a bucket; use the bucket's policy", "");
    }
    let writes_csv = cold.bool("csv").default(false);
    let copy_rate = cold
        .size("copy_rate")
        .example("50MiB")
        .check(|rate| (*rate < COPY_RATE_MIN).then(|| "must be at least 64KiB".to_owned()))
        .optional();
    let bucket = cold.optional_map("s3").and_then(|s3| bucket(&cold, &s3, base, region.as_ref()));
    for (id, scope) in declared_scopes.iter().flatten().filter(|(id, _)| id.tier == Tier::Cold) {
        if let Some((home, bucket)) = scope.residency.as_ref().zip(bucket.as_ref())
            && home.as_str() != bucket.location()
        {
            let reason =
                format!("is a bucket in {}, and {id} must stay in {home}", bucket.location());
            cold.problem("s3", reason, "");
        }
    }
    let backup = backup(&r.map("backup"), base, region.as_ref());
    let compare_every = r.map("hot").duration("compare_every").example("4h").default(COMPARE_EVERY);
    let queue = r.map("queue");
    let event_log_bytes_max = queue.size("bytes").example("8GiB").default(event_log::BYTES_MAX);
    let event_log_retention =
        queue.duration("keep").optional().unwrap_or(event_log::DEFAULT_RETENTION);
    let fanout = fanout(r, base);

    let settings = WorkerSettings {
        region: region?,
        log_filter,
        log_json,
        tls: TlsFiles { cert: cert?, key: key?, ca: ca?, crl },
        data: data?,
        listen: listen_at,
        advertise: advertised,
        control_addresses,
        roster_anchor,
        peers,
        declared_scopes,
        declared_symbol_maps,
        all_venues,
        funding_venues,
        scopes: BTreeMap::new(),
        venues: Vec::new(),
        symbol_map: Arc::default(),
        residents: Arc::default(),
        seal_every,
        commit_every,
        replaced_file_retention,
        bucket,
        backup,
        sync_every,
        scrub_every,
        replication,
        copy_rate,
        read_group,
        writes_csv,
        compare_every,
        event_log_bytes_max,
        event_log_retention,
        fanout,
    };
    Some(settings.assigned(None))
}

fn venues(r: &Reader) -> Vec<VenueSettings> {
    let (all, samples_books) =
        (r.map("venues"), r.bool("sample_books").example("true").default(false));
    let of = |venue: VenueId| {
        let (asked, mut settings) = (all.map(venue.as_str()), VenueSettings::of(venue));
        settings.ws_url = parse_url(&asked, "ws", &settings.ws_url);
        settings.rest_url = parse_url(&asked, "rest", &settings.rest_url);
        settings.samples_books = samples_books;
        settings.connects = asked.bool("enabled").example("true").default(true);
        settings.processes_sharing_ip = parse_client_count(&asked);
        if !venue.spec().book_depths.is_empty() {
            settings.depth = parse_book_depth(&asked, venue.spec().title, venue.spec().book_depths);
        }
        settings
    };
    VenueId::ALL.into_iter().map(of).collect()
}

/// Returns the funding venues that are enabled.
fn funding_venues(r: &Reader) -> Vec<FundingSettings> {
    let of = |venue: FundingVenue| {
        let asked = r.map("venues").map(venue.spec().name);
        let (rest_url, processes_sharing_ip) =
            (parse_url(&asked, "rest", venue.spec().rest_url), parse_client_count(&asked));
        let is_enabled = asked.bool("enabled").example("true").default(true);
        is_enabled.then_some(FundingSettings { venue, rest_url, processes_sharing_ip })
    };
    FundingVenue::ALL.into_iter().filter_map(of).collect()
}

fn parse_url(venue: &Reader, key: &str, default: &str) -> String {
    let field = venue.string(key).example(default);
    field
        .check(|url| Endpoint::of(url).err().map(|error| error.to_string()))
        .default(default.to_owned())
}

/// The maximum number of clients that may share a venue's rate limit. Each client gets only its share of the allowed
/// connection rate, and with a hundred clients that share would be too small to ever fetch missing trades.
const CLIENTS_MAX: u32 = 20;

fn parse_client_count(venue: &Reader) -> u32 {
    let clients = venue.count("clients").example("1").check(|clients| {
        let fits = (1..=CLIENTS_MAX).contains(clients);
        (!fits).then(|| format!("must be between 1 and {CLIENTS_MAX}"))
    });
    clients.default(1)
}

fn parse_book_depth(venue: &Reader, name: &'static str, offered: &'static [u16]) -> Option<u16> {
    let depth = venue.integer("depth").example("100").map(move |asked| {
        let known = offered.iter().copied().find(|depth| u64::from(*depth) == asked);
        known.ok_or_else(|| {
            let depths: Vec<String> = offered.iter().map(ToString::to_string).collect();
            format!("must be a depth that {name} has: {}", depths.join(", "))
        })
    });
    depth.optional()
}

impl WorkerSettings {
    /// Returns the addresses that this worker advertises to the cluster.
    pub fn addresses(&self) -> WorkerAddresses {
        WorkerAddresses { api: self.advertise.api.clone(), data: self.advertise.data.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tiers::cold::bucket::{BucketCredentials, HAS_S3};
    use cryptorun_fanout::HAS_NATS;

    const VALID_YAML: &str = "
region: us-east-1
tls: {cert: cert.pem, key: key.pem, ca: ca.pem}
data: /data
listen: {api: 127.0.0.1:9410}
control: [127.0.0.1:7400, 127.0.0.1:7500]
peers:
  us-west-2: {data: 127.0.0.1:7521, api: 127.0.0.1:7520}
venues:
  kraken: {ws: ws://127.0.0.1:9000/v2, rest: http://127.0.0.1:9000, clients: 2}
scopes:
  warm/global: {symbols: [BTC/USD, ETH/USD]}
  warm/eu: {symbols: [BTC/EUR], residency: eu-west-1, venues: [Kraken, coinbase]}
seal_every: 500ms
";

    #[test]
    fn omitted_settings_get_defaults() {
        let read = read_worker_text("worker.yaml", VALID_YAML).unwrap();
        assert_eq!(read.listen.api.port(), 9410);
        assert_eq!(read.listen.data.port(), 7411);
        assert_eq!(read.advertise.api, "127.0.0.1:9410");
        let venues: Vec<_> = read.venues.iter().map(|it| (it.venue, it.symbols.len())).collect();
        assert_eq!(venues, [(VenueId::Kraken, 3), (VenueId::Coinbase, 1)]);
        assert_eq!(read.venues[0].rest_url, "http://127.0.0.1:9000");
        assert_eq!(
            (read.venues[0].processes_sharing_ip, read.venues[1].processes_sharing_ip),
            (2, 1)
        );
        assert_eq!(read.seal_every, Duration::from_millis(500));
        assert_eq!(read.scopes.len(), 2);
    }

    #[test]
    fn roster_is_absent_or_a_whole_hash() {
        let with = |line: &str| read_worker_text("worker.yaml", &format!("{VALID_YAML}{line}"));
        let hash = Hash::of(b"entry");
        assert_eq!(with("").unwrap().roster_anchor, None);
        assert_eq!(with(&format!("roster: {hash}")).unwrap().roster_anchor, Some(hash));
        assert!(with("roster: 3f9a1c").unwrap_err().to_string().contains("64 hex digits"));
        assert!(with("roster:").unwrap_err().to_string().contains("would be trusted"));
    }

    #[test]
    fn file_retention_is_at_least_a_week_except_in_trials() {
        let with =
            |cold: &str| read_worker_text("worker.yaml", &format!("{VALID_YAML}cold: {{{cold}}}"));
        assert_eq!(with("keep: 7d").unwrap().replaced_file_retention, REPLACED_FILE_RETENTION_MIN);
        assert!(with("keep: 6d").unwrap_err().to_string().contains("at least 7d"));
        assert_eq!(
            with("keep: 20s, commit_every: 1s").unwrap().replaced_file_retention,
            Duration::from_secs(20)
        );
    }

    #[test]
    fn mapped_pair_is_subscribed_under_the_venue_symbol() {
        let file = |map: &str| {
            let head = VALID_YAML.split("venues:").next().unwrap();
            let scope = "warm/global: {symbols: [BTC/USD, USDT/USD], venues: [kraken, okx]}";
            format!("{head}venues:\n  okx: {{map: {map}}}\nscopes:\n  {scope}\n")
        };
        let read =
            read_worker_text("worker.yaml", &file("{usd: usdc, USDT/USD: USDT/USD}")).unwrap();
        let sources = &read.scopes.values().next().unwrap().sources;
        let names: Vec<String> = sources.iter().map(ToString::to_string).collect();
        assert_eq!(names, ["kraken:BTC/USD", "kraken:USDT/USD", "okx:BTC/USDC", "okx:USDT/USD"]);
        let configured = sources.iter().map(|it| read.symbol_map.configured(it).as_str());
        assert_eq!(configured.collect::<Vec<_>>(), ["BTC/USD", "USDT/USD", "BTC/USD", "USDT/USD"]);
        let mixed = read_worker_text("worker.yaml", &file("{USD: BTC/USDC}")).unwrap_err();
        assert!(mixed.to_string().contains("a currency to a currency"), "{mixed}");
    }

    #[test]
    fn only_cold_scopes_can_enable_quotes() {
        let with = |scopes: &str| {
            let head = VALID_YAML.split_once("scopes:").unwrap().0;
            let scopes = format!("scopes:\n  warm/global: {{symbols: [BTC/USD]}}\n  {scopes}\n");
            read_worker_text("worker.yaml", &format!("{head}{scopes}"))
        };
        let kept = |scopes: &str| {
            with(scopes).unwrap().scopes.values().flat_map(|it| &it.listing).any(|it| it.quotes)
        };
        assert!(kept("cold/global: {symbols: [BTC/USD], quotes: true}"));
        assert!(!kept("cold/global: {symbols: [BTC/USD]}"));
        let refused = with("warm/eu: {symbols: [BTC/EUR], quotes: true}").unwrap_err().to_string();
        assert!(refused.contains("only a cold scope"), "{refused}");
    }

    #[test]
    fn nats_url_and_subject_are_validated() {
        let with = |nats: &str| {
            read_worker_text("worker.yaml", &format!("{VALID_YAML}nats: {{{nats}}}\n"))
        };
        let problem = |nats: &str| with(nats).unwrap_err().to_string();
        assert!(problem("url: nats.example:4222").contains("must begin with nats://"));
        assert!(problem("url: 'nats://me:secret@nats.example'").contains("`credentials`"));
        assert!(problem("url: nats://n, subject: 'a.>'").contains("letters"));
        let read = with("url: nats://nats.example:4222");
        match HAS_NATS {
            true => assert_eq!(read.unwrap().fanout[0].broker.name(), "nats"),
            false => assert!(read.unwrap_err().to_string().contains("--features nats")),
        }
    }

    #[test]
    fn a_resident_scope_cannot_use_a_bucket_in_another_region() {
        let scope = "scopes:\n  cold/eu: {symbols: [BTC/EUR], residency: eu-west-1}\n";
        let is_refused = |region: &str| {
            let bucket = format!("cold: {{s3: {{bucket: history, region: {region}}}}}\n");
            let read = read_worker_text(
                "worker.yaml",
                &(VALID_YAML.replace("scopes:\n", scope) + &bucket),
            );
            read.is_err_and(|error| error.to_string().contains("cold/eu must stay in eu-west-1"))
        };
        assert!(is_refused("us-east-1") && !is_refused("eu-west-1"));
    }

    #[test]
    fn bucket_settings_are_validated_and_get_defaults() {
        let with = |s3: &str| {
            read_worker_text("worker.yaml", &format!("{VALID_YAML}cold: {{s3: {{{s3}}}}}\n"))
        };
        let problem = |s3: &str| with(s3).unwrap_err().to_string();
        assert!(problem("prefix: a").contains("cold.s3.bucket"));
        assert!(problem("bucket: History").contains("lowercase letters"));
        assert!(problem("bucket: history, prefix: /a").contains("letters, digits"));
        assert!(problem("bucket: history, endpoint: s3.example").contains("http://"));
        let read = with("bucket: history, credentials: keys");
        if !HAS_S3 {
            return assert!(read.unwrap_err().to_string().contains("--features s3"));
        }
        let read = read.unwrap();
        assert_eq!((read.sync_every, SYNC_EVERY), (SYNC_EVERY_BUCKET, Duration::from_secs(300)));
        let bucket = read.bucket.unwrap();
        assert_eq!((bucket.region.as_str(), bucket.endpoint), ("us-east-1", None));
        assert_eq!(bucket.credentials, BucketCredentials::File("keys".into()));
        let of = |s3| with(s3).unwrap().bucket.unwrap().credentials;
        assert_eq!(of("bucket: history"), BucketCredentials::Environment);
        assert_eq!(of("bucket: history, credentials: instance"), BucketCredentials::Instance);
    }

    #[test]
    fn all_problems_are_reported_together() {
        let text = "data: /d\ntls: {cert: c}\nscopes:\n  hot/global: {symbols: [BTC]}\n\
                    seal_every: 2m\nseel: 1\n";
        let problems = read_worker_text("worker.yaml", text).unwrap_err().to_string();
        for part in
            ["region", "tls.key", "tls.ca", "control", "hot/global", "BTC", "seal_every", "seel"]
        {
            assert!(problems.contains(part), "{part} is not in {problems}");
        }
    }
}
