//! Writes the options of `start` into the data folder's `deploy.yaml`, and renders it.
//!
//! Keys that no option sets are kept, so users may add their own.

use super::folder::DataFolder;
use super::ports::{VENUE_PORT_OFFSET, loopback};
use super::{StartArgs, failed};
use crate::deploy::file::{BASE_PORTS, Deployment, WORKER_PORT_OFFSET};
use crate::deploy::{self, DEFAULT_FILE_NAME, Location};
use cryptorun_control::settings::is_name;
use cryptorun_core::model::config::market::Listing;
use cryptorun_platform::pki;
use cryptorun_platform::settings::Reader;
use cryptorun_view::args::ClientArgs;
use cryptorun_view::client::{CliClient, connect};
use cryptorun_view::failure::{Failure, settings_failure};
use cryptorun_worker::ingest::funding::FundingVenue;
use cryptorun_worker::ingest::model::VenueId;
use cryptorun_worker::ingest::settings::VenueSettings;
use serde::Serialize;
use serde_json::json;
use serde_yaml_ng::{Mapping, Value};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

const REGION: &str = "home";
const DEFAULT_TOP: u32 = 200;
/// Stablecoins and national currencies, which trade a lot and do not move.
const EXCLUDED_BASES: [&str; 9] =
    ["USD*", "*USD", "EUR*", "DAI", "AUD", "CAD", "CHF", "GBP", "JPY"];
/// With one region there is nowhere to fail over to, so a worker that keeps crashing still gets its scopes back.
const REGRANT_MAX: u32 = 100;
/// Older minutes are read from the tables, where they take a fraction of the space.
const WARM_RETENTION: &str = "30d";
const HEADER: &str =
    "# Written by `cryptorun start`, which keeps keys that you add, but not comments.\n";

/// Returns the name of the cluster and of its default folder. It is in every certificate, so real and simulated
/// processes cannot connect to each other.
pub fn cluster_name(is_simulated: bool) -> &'static str {
    if is_simulated { "simulated" } else { "main" }
}

/// The content of `deploy.yaml` while the options are applied to it.
pub struct DeploymentFile {
    folder: PathBuf,
    stored: Option<Value>,
    keys: Value,
}

/// A stored and valid deployment with one loopback host.
pub struct LocalDeployment {
    location: Location,
    user: String,
    pub base_port: u16,
    pub top: Option<u32>,
}

impl DeploymentFile {
    /// Reads the folder's deployment, or describes a new one.
    pub fn load(folder: &DataFolder, is_simulated: bool) -> Result<Self, Failure> {
        let (path, name) = (folder.path().join(DEFAULT_FILE_NAME), folder.path().display());
        let stored = match path.exists() {
            true => Some(read_local(&path)?),
            false if folder.has_data() => {
                return Err(Failure::usage_hint(
                    format!(
                        "{name} has data but no {DEFAULT_FILE_NAME}, as after growing to three regions"
                    ),
                    "to begin again, name a new folder with --data; otherwise put deploy.yaml and deploy/ back",
                ));
            }
            false => None,
        };
        let keys = stored.clone().unwrap_or_else(|| new_deployment(is_simulated));
        if (keys["cluster"] == cluster_name(true)) != is_simulated {
            let (kind, option) = if is_simulated { ("real", "omit") } else { ("simulated", "add") };
            return Err(Failure::usage_hint(
                format!("{name} holds {kind} data; real and simulated data are never mixed"),
                format!("{option} --simulated, or name another folder with --data"),
            ));
        }
        Ok(Self { folder: folder.path().to_owned(), stored, keys })
    }

    pub fn base_port(&self) -> Option<u16> {
        let port = self.keys["hosts"][REGION]["base_port"].as_u64()?;
        u16::try_from(port).ok().filter(|port| BASE_PORTS.contains(port))
    }

    /// Applies the options, and checks the result.
    pub fn update(&mut self, args: &StartArgs, base_port: u16) -> Result<(), Failure> {
        self.update_listing(args)?;
        self.set(&["hosts", REGION, "base_port"], base_port);
        for role in ["node", "worker"] {
            self.set(&["hosts", REGION, role, "data"], self.folder.join(role));
        }
        if args.simulated {
            let [ws, rest] = [0, 1].map(|next| loopback(base_port + VENUE_PORT_OFFSET + next));
            // The simulator enforces its limits only on named clients.
            let client = format!("client={REGION}");
            for venue in VenueId::ALL.map(VenueId::as_str) {
                let urls = (
                    format!("ws://{ws}/{venue}?{client}"),
                    format!("http://{rest}?{client}&venue={venue}"),
                );
                self.set_addresses(venue, &urls.0, &urls.1);
            }
            for venue in FundingVenue::ALL {
                let path = ["hosts", REGION, "worker", "venues", venue.spec().name, "rest"];
                self.set(&path, format!("http://{rest}?{client}"));
            }
        }
        if let Some((ws, rest)) = args.venue_ws.as_ref().zip(args.venue_rest.as_ref()) {
            let [venue] = self.venues()?[..] else {
                return Err(Failure::usage("--venue-ws and --venue-rest need exactly one venue"));
            };
            self.set_addresses(venue.as_str(), ws, rest);
            // A user who names the venue's address expects no request to a public one.
            if self.stored.is_none() {
                self.set(&["funding"], false);
            }
        }
        deploy::check(self.reader(), &self.path()).map_err(settings_failure)
    }

    /// Returns the addresses at which the worker will reach the venues.
    pub fn venue_settings(&self) -> Result<Vec<VenueSettings>, Failure> {
        let settings = |venue: VenueId| {
            let mut settings = VenueSettings::of(venue);
            for keys in [&self.keys, &self.keys["hosts"][REGION]] {
                let own = &keys["worker"]["venues"][venue.as_str()];
                for (key, url) in [("ws", &mut settings.ws_url), ("rest", &mut settings.rest_url)] {
                    own[key].as_str().inspect(|given| *url = (*given).to_owned());
                }
            }
            settings
        };
        Ok(self.venues()?.into_iter().map(settings).collect())
    }

    pub fn listing(&self) -> Result<Option<Listing>, Failure> {
        Ok(self.parse()?.listing)
    }

    pub fn symbol_map(&self, venue: VenueId) -> BTreeMap<String, String> {
        serde_yaml_ng::from_value(self.keys["symbol_maps"][venue.as_str()].clone())
            .unwrap_or_default()
    }

    /// Lets `USD` stand for the currency in which a venue quotes its dollar pairs, unless the venue has a map.
    pub fn map_dollars(&mut self, venue: VenueId, quote: &str) {
        if quote != "USD" && self.keys["symbol_maps"][venue.as_str()].is_null() {
            self.set(&["symbol_maps", venue.as_str(), "USD"], quote);
        }
    }

    pub fn save(self) -> Result<LocalDeployment, Failure> {
        let (path, deployment) = (self.path(), self.parse()?);
        let admin = deployment.read_users.iter().find(|user| user.role == "admin");
        let user =
            admin.ok_or_else(|| Failure::usage(format!("{} has no admin", path.display())))?;
        if self.stored.as_ref() != Some(&self.keys) {
            let text = serde_yaml_ng::to_string(&self.keys).map_err(failed)?;
            pki::replace(&path, &format!("{HEADER}{text}"), 0o600).map_err(failed)?;
        }
        Ok(LocalDeployment {
            location: Location { file: path, out: None },
            user: user.name.clone(),
            base_port: deployment.read_hosts.first().map_or(0, |host| host.base_port),
            top: deployment.listing.and_then(|listing| listing.rule?.top),
        })
    }

    fn update_listing(&mut self, args: &StartArgs) -> Result<(), Failure> {
        if let Some(symbols) = &args.symbols {
            self.set(&["symbols"], entries(symbols));
            let has_pattern = symbols.iter().any(|it| it.contains('*'));
            if !has_pattern && let Some(keys) = self.keys.as_mapping_mut() {
                keys.retain(|key, _| key != "top" && key != "exclude" && key != "min_turnover");
            } else if self.keys["top"].is_null() {
                self.set(&["top"], DEFAULT_TOP);
                self.set(&["exclude"], default_exclusions());
            }
        }
        let has_rule = self.parse()?.listing.is_some_and(|listing| listing.rule.is_some());
        if !has_rule && (args.top.is_some() || args.exclude.is_some()) {
            return Err(Failure::usage_hint(
                "--top and --exclude apply to patterns, and only named pairs are followed",
                "add a pattern, as in: --symbols '*/USD'",
            ));
        }
        args.top.inspect(|top| self.set(&["top"], top));
        args.exclude.as_deref().inspect(|it| self.set(&["exclude"], entries(it)));
        args.venues.as_deref().inspect(|it| self.set(&["venues"], entries(it)));
        args.lookback.inspect(|span| self.set(&["lookback"], exact_span(*span)));
        Ok(())
    }

    fn venues(&self) -> Result<Vec<VenueId>, Failure> {
        let names = self.parse()?.listing.map(|listing| listing.venues).unwrap_or_default();
        Ok(VenueId::ALL.into_iter().filter(|venue| names.contains(venue.as_str())).collect())
    }

    fn set_addresses(&mut self, venue: &str, ws: &str, rest: &str) {
        self.set(&["hosts", REGION, "worker", "venues", venue, "ws"], ws);
        self.set(&["hosts", REGION, "worker", "venues", venue, "rest"], rest);
    }

    /// Sets a nested key, and creates the mappings above it.
    fn set(&mut self, path: &[&str], value: impl Serialize) {
        let place = path.iter().fold(&mut self.keys, |parent, key| {
            if !parent.is_mapping() {
                *parent = Mapping::new().into();
            }
            &mut parent[*key]
        });
        *place = serde_yaml_ng::to_value(value).unwrap_or_default();
    }

    fn parse(&self) -> Result<Deployment, Failure> {
        Deployment::read(self.reader(), &self.path()).map_err(Failure::usage)
    }

    fn reader(&self) -> Reader {
        Reader::new("the options", self.keys.clone())
    }

    fn path(&self) -> PathBuf {
        self.folder.join(DEFAULT_FILE_NAME)
    }
}

impl LocalDeployment {
    /// Brings the bundles up to date, and renews the certificates if that is due.
    pub fn render(&self) -> Result<(), Failure> {
        deploy::render_quietly(&self.location, &self.user, self.is_renewal_due()).map_err(failed)
    }

    /// Returns whether the certificates have passed half of their lifetime.
    pub fn is_renewal_due(&self) -> bool {
        let file = &self.location.file;
        let deployment = Reader::open(file).ok().and_then(|it| Deployment::read(it, file).ok());
        let certificate = pki::IssuedCertificate::read(&self.host_bundle().join("node/cert.pem"));
        deployment.zip(certificate.ok()).is_some_and(|(deployment, certificate)| {
            let half = pki::Validity::from_now(deployment.certificates.lifetime / 2);
            certificate.until_unix_s < half.to_unix_s
        })
    }

    pub fn cluster_file(&self) -> PathBuf {
        self.location.folder().join("cluster.yaml")
    }

    pub fn host_bundle(&self) -> PathBuf {
        self.location.folder().join("hosts").join(REGION)
    }

    pub fn user_bundle(&self) -> PathBuf {
        self.location.folder().join("users").join(&self.user)
    }

    /// Returns the user's client options, which do not depend on the environment or the current context.
    pub fn client_args(&self) -> ClientArgs {
        let file = |name| Some(self.user_bundle().join(name));
        ClientArgs {
            endpoints: vec![loopback(self.base_port).to_string()],
            ca: file("ca.pem"),
            cert: file("cert.pem"),
            key: file("key.pem"),
            ..ClientArgs::default()
        }
    }

    /// Returns a client of the worker's data API.
    pub fn worker(&self, client: &CliClient) -> CliClient {
        client.at(&loopback(self.base_port + WORKER_PORT_OFFSET).to_string())
    }

    pub fn connect(&self) -> Result<CliClient, Failure> {
        connect(&self.client_args())
    }
}

/// Reads a deployment file, and refuses one that describes more than this machine.
fn read_local(path: &Path) -> Result<Value, Failure> {
    let file = Reader::open(path).map_err(settings_failure)?;
    let keys = file.raw().cloned().unwrap_or_default();
    match &Deployment::read(file, path).map_err(Failure::usage)?.read_hosts[..] {
        [host]
            if host.region == REGION
                && host.address == "127.0.0.1"
                && keys["hosts"][REGION].is_mapping() =>
        {
            Ok(keys)
        }
        _ => Err(Failure::usage_hint(
            format!("{} names other hosts than this machine", path.display()),
            "run such a deployment with `cryptorun deploy render`, or name a new folder with --data",
        )),
    }
}

fn new_deployment(is_simulated: bool) -> Value {
    let login = ["USER", "LOGNAME"].into_iter().filter_map(|name| std::env::var(name).ok());
    let user = login.map(|name| name.to_lowercase()).find(|name| is_name(name));
    let keys = [
        ("cluster", json!(cluster_name(is_simulated))),
        ("hosts", json!({ REGION: { "address": "127.0.0.1" } })),
        ("users", json!({ user.as_deref().unwrap_or("admin"): "admin" })),
        ("approvals", json!(1)),
        ("limits", json!({ "regrant_max": REGRANT_MAX })),
        ("venues", json!(["kraken"])),
        ("lookback", json!("30d")),
        ("liquidity", json!(true)),
        ("funding", json!(true)),
        ("worker", json!({ "sample_books": true })),
        ("scopes", json!({ "warm/global": { "retention": WARM_RETENTION }, "cold/global": {} })),
        ("symbols", json!(["*/USD"])),
        ("top", json!(DEFAULT_TOP)),
        ("exclude", json!(default_exclusions())),
    ];
    deploy::ordered_mapping(keys).into()
}

fn default_exclusions() -> Vec<String> {
    EXCLUDED_BASES.iter().map(|base| format!("{base}/*")).collect()
}

/// Splits a list that was typed with commas, spaces or both.
fn entries(typed: &[String]) -> Vec<&str> {
    typed.iter().flat_map(|it| it.split_whitespace()).collect()
}

/// Formats a span in the largest unit that loses nothing.
fn exact_span(span: Duration) -> String {
    let units = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000)];
    let fitting = units.into_iter().find(|(_, ms)| span.as_millis().is_multiple_of(*ms));
    let (unit, ms) = fitting.unwrap_or(("ms", 1));
    format!("{}{unit}", span.as_millis() / ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_file() -> DeploymentFile {
        DeploymentFile { folder: "/home/ana b/ü".into(), stored: None, keys: new_deployment(true) }
    }

    fn list(text: &str) -> Option<Vec<String>> {
        Some(text.split(',').map(str::to_owned).collect())
    }

    #[test]
    fn options_that_are_not_repeated_and_added_keys_are_kept() {
        let mut file = new_file();
        file.set(&["worker", "seal_every"], "5s");
        let lookback = Some(Duration::from_secs(36 * 3_600));
        file.update(&StartArgs { top: Some(7), lookback, ..Default::default() }, 7400).unwrap();
        file.update(&StartArgs { venues: list("okx, coinbase"), ..Default::default() }, 7420)
            .unwrap();
        let listing = file.parse().unwrap().listing.unwrap();
        assert_eq!(listing.rule.unwrap().top, Some(7));
        assert_eq!(listing.lookback.map(|it| it.to_duration()), lookback);
        assert_eq!(Vec::from_iter(listing.venues), ["coinbase", "okx"]);
        assert_eq!(file.keys["worker"]["seal_every"], "5s");
        assert_eq!(file.base_port(), Some(7420));
    }

    #[test]
    fn named_pairs_end_the_rule_and_a_pattern_restores_its_defaults() {
        let mut file = new_file();
        let symbols = |text| StartArgs { symbols: list(text), ..Default::default() };
        file.update(&symbols("BTC/USD,USDT/USD"), 7400).unwrap();
        assert_eq!(file.parse().unwrap().listing.unwrap().rule, None);
        let top = StartArgs { top: Some(5), ..Default::default() };
        assert!(file.update(&top, 7400).unwrap_err().to_string().contains("apply to patterns"));
        file.update(&symbols("*/EUR"), 7400).unwrap();
        let rule = file.parse().unwrap().listing.unwrap().rule.unwrap();
        assert_eq!((rule.top, rule.exclude.len()), (Some(200), EXCLUDED_BASES.len()));
        file.update(&StartArgs { exclude: list(""), ..Default::default() }, 7400).unwrap();
        assert!(file.parse().unwrap().listing.unwrap().rule.unwrap().exclude.is_empty());
    }

    #[test]
    fn simulated_deployment_has_no_public_address() {
        let mut file = new_file();
        let venues = Some(VenueId::ALL.map(|it| it.as_str().to_owned()).into());
        file.update(&StartArgs { simulated: true, venues, ..Default::default() }, 7420).unwrap();
        let all = file.venue_settings().unwrap();
        assert_eq!(all.len(), VenueId::ALL.len());
        for venue in all {
            assert!(venue.ws_url.starts_with("ws://127.0.0.1:7435/"), "{venue:?}");
            assert!(venue.rest_url.starts_with("http://127.0.0.1:7436"), "{venue:?}");
        }
    }
}
