//! The options of a lab: timers, links, market and scopes.

use super::REGIONS;
use crate::demo::DemoError;
use crate::netns::Namespaces;
use crate::protocol::Exchange;
use crate::venue::{MarketShape, PairListingStatus};
use cryptorun_core::model::scope::Tier;
use cryptorun_core::types::time::{Millis, Profile, Timing};
use std::path::PathBuf;
use std::time::Duration;

/// The round-trip times between the regions, in the order east–west, east–Europe, west–Europe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RegionLinks(pub [Duration; 3]);

impl RegionLinks {
    /// Returns whether all round trips are zero, in which case the regions connect directly, without relays.
    pub(super) fn is_direct(&self) -> bool {
        self.0.iter().all(Duration::is_zero)
    }
}

#[derive(Debug, thiserror::Error)]
#[error("'{0}' is not three round trips in ms like 70/130/140")]
pub struct ParseRegionLinksError(String);

impl std::str::FromStr for RegionLinks {
    type Err = ParseRegionLinksError;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let wrong = || ParseRegionLinksError(text.to_owned());
        let parts: Vec<u64> =
            text.split('/').map(|ms| ms.parse().map_err(|_| wrong())).collect::<Result<_, _>>()?;
        let [a, b, c] = parts[..] else { return Err(wrong()) };
        Ok(Self([a, b, c].map(Duration::from_millis)))
    }
}

#[derive(Clone, Debug)]
pub struct DemoOptions {
    /// Use the timing profile `local`, a short failure detection time and short round trips.
    pub fast: bool,
    /// Keep all processes running after the scenario, until shutdown.
    pub hold: bool,
    /// Stop after setup, once replication is running, and skip the scenario. Together with `hold`, this leaves a
    /// running cluster to experiment on.
    pub setup_only: bool,
    /// The folder for data, logs and the report.
    pub data: PathBuf,
    /// The round-trip times; by default 70/130/140 ms, or 5/9/10 ms with `fast`. All zero disables the relays.
    pub rtt: Option<RegionLinks>,
    pub json: bool,
    /// Use Kraken's public endpoint instead of the simulator.
    pub use_live_venue: bool,
    /// Recorded book frames for the simulator.
    pub frames: Option<PathBuf>,
    /// The first of a block of 64 ports.
    pub base_port: u16,
    /// The `cryptorun` executable to run.
    pub program: PathBuf,
    /// The request rate limit that a node applies to each identity.
    pub requests_per_second: u32,
    /// Enable the cold tier, which stores history as tables.
    pub cold_tables: bool,
    /// Also ingest the simulated Binance, Coinbase and OKX feeds, not only Kraken's.
    pub all_venues: bool,
    /// Add a hot scope for each region's venue feed, so that the feed can fail over to another region.
    pub feed_failover: bool,
    /// Add an application scope, with a service certificate for each region.
    pub application: bool,
    /// Give each user a signing key, and enroll the keys in a roster during setup.
    pub signed_approvals: bool,
    /// Import simulated history when `hold` is set. For the whole market, fetch it from the venues instead.
    pub history: bool,
    /// The multiplier of the simulated trade rate.
    pub trade_rate_factor: u32,
    /// The number of pairs that are simulated and ingested.
    pub pairs: u16,
    /// Take the pairs from the whole market, and follow those in dollars by the rule `*/USD`.
    pub whole_market: bool,
    /// The tiers whose `global` scope is in mode `auto`, in which it fails over without approvals.
    pub auto_tiers: Vec<Tier>,
    /// Keep the default timers from `config/`: profile `wan`, and a table commit every three minutes.
    pub shipped_timers: bool,
    /// A network namespace for each region. With `None`, all processes use loopback.
    pub namespaces: Option<Namespaces>,
}

/// A request rate limit that is high enough for the demo's own clients never to reach it.
pub const REQUESTS_PER_SECOND: u32 = 2000;

impl DemoOptions {
    /// Returns the defaults for a three-region test cluster: short timers, no link delay and no scenario.
    pub fn lab(program: PathBuf, data: PathBuf, base_port: u16) -> Self {
        Self {
            fast: true,
            hold: false,
            setup_only: true,
            data,
            rtt: Some(RegionLinks([Duration::ZERO; 3])),
            json: false,
            use_live_venue: false,
            frames: None,
            base_port,
            program,
            requests_per_second: REQUESTS_PER_SECOND,
            cold_tables: false,
            all_venues: false,
            feed_failover: false,
            application: false,
            signed_approvals: false,
            history: false,
            trade_rate_factor: 1,
            // Enough pairs to include an idle order book, a pair that trades once a day, and a pair that never trades.
            pairs: 12,
            whole_market: false,
            auto_tiers: Vec::new(),
            shipped_timers: false,
            namespaces: None,
        }
    }

    /// Returns the timing profile for leases and elections.
    pub fn profile(&self) -> Profile {
        match (self.fast, self.shipped_timers) {
            (true, _) => Profile::Local,
            (false, false) => Profile::Near,
            (false, true) => Profile::Wan,
        }
    }

    /// Returns the profile's name in configuration files.
    pub fn profile_name(&self) -> &'static str {
        match self.profile() {
            Profile::Local => "local",
            Profile::Near => "near",
            Profile::Wan => "wan",
        }
    }

    /// Returns the symbols that workers ingest: those that at least one enabled venue trades.
    pub fn symbols(&self) -> Vec<&'static str> {
        let shape = match self.whole_market {
            true => MarketShape::Whole { pairs: self.pairs.into(), realism: Default::default() },
            false => {
                MarketShape::Realistic { pairs: self.pairs.into(), busy: self.trade_rate_factor }
            }
        };
        let is_traded = |index: &usize| {
            self.all_venues
                || shape.listing_status(Exchange::Kraken, *index) == PairListingStatus::Trading
        };
        (0..shape.pairs())
            .filter(is_traded)
            .map(|index| shape.symbol(index))
            .filter(|it| it.ends_with("/USD"))
            .collect()
    }

    pub(super) fn mode(&self, tier: Tier) -> &'static str {
        if self.auto_tiers.contains(&tier) { "auto" } else { "approve" }
    }

    /// Returns the configured round-trip times, or the defaults.
    pub fn links(&self) -> RegionLinks {
        let ms = if self.fast { [5, 9, 10] } else { [70, 130, 140] };
        self.rtt.unwrap_or(RegionLinks(ms.map(Duration::from_millis)))
    }

    /// Returns how long a region must be unreachable before it counts as lost.
    pub fn detection_time(&self) -> Millis {
        if self.fast { Millis::secs(5) } else { Millis::secs(60) }
    }

    /// Returns the YAML lines that define the hot scopes. They go under `scopes:` in the cluster's and each worker's
    /// configuration file.
    pub(super) fn feed_scopes_yaml(&self) -> String {
        let regions: &[&str] = if self.feed_failover { &REGIONS } else { &[] };
        regions.iter().map(|region| format!("  hot/{region}: {{}}\n")).collect()
    }

    /// Returns the interval at which a primary closes (seals) its current batch of records.
    pub fn batch_interval(&self) -> Millis {
        if self.fast { Millis::secs(2) } else { Millis::secs(20) }
    }

    /// Checks that the timing profile's timeouts are long enough for the longest round trip. The error shows the
    /// calculation.
    pub(super) fn check(&self) -> Result<(), DemoError> {
        let timing = Timing::of(self.profile());
        let longest = self.links().0.into_iter().max().unwrap_or_default();
        let rtt = Millis::from(longest);
        timing.check(rtt, Millis(5)).map_err(|wrong| DemoError::Options(wrong.join("\n")))
    }
}
