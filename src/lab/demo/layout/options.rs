//! The choices that shape a lab: timers, links, market and scopes.

use super::REGIONS;
use crate::demo::DemoError;
use crate::netns::Namespaces;
use crate::protocol::Exchange;
use crate::venue::{MarketShape, PAIRS, Standing};
use cryptorun_core::model::scope::Tier;
use cryptorun_core::types::time::{Millis, Profile, Timing};
use std::path::PathBuf;
use std::time::Duration;

/// Round trips between the regions, in the order east–west, east–Europe, west–Europe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RegionLinks(pub [Duration; 3]);

impl RegionLinks {
    /// No link at all: everybody reaches everybody directly.
    pub(super) fn is_none(&self) -> bool {
        self.0.iter().all(Duration::is_zero)
    }
}

impl std::str::FromStr for RegionLinks {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || format!("'{text}' is not three round trips in ms like 70/130/140");
        let parts: Vec<u64> =
            text.split('/').map(|ms| ms.parse().map_err(|_| wrong())).collect::<Result<_, _>>()?;
        let [a, b, c] = parts[..] else { return Err(wrong()) };
        Ok(Self([a, b, c].map(Duration::from_millis)))
    }
}

/// What was asked for.
#[derive(Clone, Debug)]
pub struct DemoOptions {
    /// Short times: profile `local`, short detection, small round trips.
    pub fast: bool,
    /// Leave everything running at the end, until stopped.
    pub hold: bool,
    /// Stop after replication is up; with `hold` this gives a demo to act on.
    pub setup_only: bool,
    /// The folder.
    pub data: PathBuf,
    /// Round trips; by default 70/130/140 ms, or 5/9/10 with `fast`. All zero: no relays between.
    pub rtt: Option<RegionLinks>,
    /// Print JSON instead of lines.
    pub json: bool,
    /// Kraken's public endpoint instead of the simulator.
    pub live: bool,
    /// Recorded book frames for the simulator.
    pub frames: Option<PathBuf>,
    /// First of a block of 64 ports.
    pub base_port: u16,
    /// The program to run: this one.
    pub program: PathBuf,
    /// Requests a second that a node takes from one identity.
    pub requests_per_second: u32,
    /// Keeps history as tables, too.
    pub tables: bool,
    /// The simulated market as Binance, Coinbase and OKX tell it, beside Kraken.
    pub all_venues: bool,
    /// With a scope for each region's feed, so that another one can stand in.
    pub feeds: bool,
    /// Adds an application scope, with a service certificate for each region.
    pub application: bool,
    /// A held demo imports simulated history.
    pub history: bool,
    /// So many times as many trades as usual.
    pub busy: u32,
    /// How many pairs are traded and followed.
    pub pairs: u16,
    /// Tiers whose global scope is in mode `auto`.
    pub automatic: Vec<Tier>,
    /// Leaves every timer as `config/` ships it: profile `wan`, and tables every three minutes.
    pub shipped_timers: bool,
    /// The program is an earlier release. Its workers start after `cluster init`, and have no rate limits
    /// on REST.
    pub is_released: bool,
    /// A namespace for each region; none puts everything on loopback.
    pub namespaces: Option<Namespaces>,
}

/// What the demo's own identities never reach.
pub const REQUESTS_PER_SECOND: u32 = 2000;

impl DemoOptions {
    /// Three regions for whoever brings them up: on short times, without delays, with what is usual.
    pub fn lab(program: PathBuf, data: PathBuf, base_port: u16) -> Self {
        Self {
            fast: true,
            hold: false,
            setup_only: true,
            data,
            rtt: Some(RegionLinks([Duration::ZERO; 3])),
            json: false,
            live: false,
            frames: None,
            base_port,
            program,
            requests_per_second: REQUESTS_PER_SECOND,
            tables: false,
            all_venues: false,
            feeds: false,
            application: false,
            history: false,
            busy: 1,
            // Enough for a resting book, a pair that trades once a day, and one that never does.
            pairs: 12,
            automatic: Vec::new(),
            shipped_timers: false,
            is_released: false,
            namespaces: None,
        }
    }

    /// The lease and election profile.
    pub fn profile(&self) -> Profile {
        match (self.fast, self.shipped_timers) {
            (true, _) => Profile::Local,
            (false, false) => Profile::Near,
            (false, true) => Profile::Wan,
        }
    }

    /// As files name it.
    pub fn profile_word(&self) -> &'static str {
        match self.profile() {
            Profile::Local => "local",
            Profile::Near => "near",
            Profile::Wan => "wan",
        }
    }

    /// Returns the symbols that workers follow: those that one of their venues trades.
    pub fn symbols(&self) -> Vec<&'static str> {
        let shape = MarketShape::Realistic { pairs: self.pairs.into(), busy: self.busy };
        let is_traded = |index: &usize| {
            self.all_venues || shape.standing(Exchange::Kraken, *index) == Standing::Trading
        };
        (0..shape.pairs()).filter(is_traded).map(|index| PAIRS[index].symbol).collect()
    }

    pub(super) fn mode(&self, tier: Tier) -> &'static str {
        if self.automatic.contains(&tier) { "auto" } else { "approve" }
    }

    /// Round trips in force.
    pub fn links(&self) -> RegionLinks {
        let ms = if self.fast { [5, 9, 10] } else { [70, 130, 140] };
        self.rtt.unwrap_or(RegionLinks(ms.map(Duration::from_millis)))
    }

    /// How long a region must be gone before it counts as lost.
    pub fn detection(&self) -> Millis {
        if self.fast { Millis::secs(5) } else { Millis::secs(60) }
    }

    /// Lines for `scopes:`, of the cluster and of each worker.
    pub(super) fn feed_scopes(&self) -> String {
        let regions: &[&str] = if self.feeds { &REGIONS } else { &[] };
        regions.iter().map(|region| format!("  hot/{region}: {{}}\n")).collect()
    }

    /// How often a primary seals a batch.
    pub fn seal_every(&self) -> Millis {
        if self.fast { Millis::secs(2) } else { Millis::secs(20) }
    }

    /// A profile that cannot carry the round trips is refused with the arithmetic.
    pub(super) fn check(&self) -> Result<(), DemoError> {
        let timing = Timing::of(self.profile());
        let longest = self.links().0.into_iter().max().unwrap_or_default();
        let rtt = Millis::from(longest);
        timing.check(rtt, Millis(5)).map_err(|wrong| DemoError::Options(wrong.join("\n")))
    }
}
