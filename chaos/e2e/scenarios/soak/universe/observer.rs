//! Reads every region's quotes and factors, to time each change of the universe and to see other pairs pause.

use crate::soak::watch::SoakMonitor;
use crate::verdict::{check_empty, note};
use crate::world::World;
use cryptorun_archive::responses::DataFactors;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::HotQuote;
use cryptorun_lab::demo::Site;
use cryptorun_lab::probe::{Result, ensure, now, since};
use cryptorun_lab::protocol::Exchange;
use cryptorun_lab::venue::{MarketShape, PairListingStatus};
use cryptorun_platform::clock::{Clock, SystemClock};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::sleep;

pub const FOLLOWED_WITHIN: Millis = Millis::secs(90);
/// How long the first pairs may take to have a quote and a closed candle in every region.
const READY_WITHIN: Millis = Millis::mins(8);
const SAMPLE_EVERY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Listed,
    Delisted,
    /// Added to the configuration by name.
    Named,
}

pub struct ExpectedChange {
    pub kind: Change,
    pub symbol: String,
    pub at: WallTime,
    /// When the change had been seen in every region for every venue.
    followed_at: Option<WallTime>,
    /// The regions and venues for which the change has not been seen.
    missing: BTreeSet<(&'static str, &'static str)>,
}

pub struct Observer<'a> {
    world: &'a World,
    /// The pairs that trade at all venues and have not been delisted, the most traded first.
    steady: Vec<&'static str>,
    pub changes: Vec<ExpectedChange>,
    /// The number of changes that have been checked.
    checked: usize,
    /// The steady sources that lacked a current quote, each with the first time.
    paused: BTreeMap<String, WallTime>,
    samples: u32,
}

/// One region's view, by venue and symbol.
struct RegionView {
    quoted: BTreeSet<(String, String)>,
    statuses: BTreeMap<(String, String), String>,
}

impl RegionView {
    async fn read(world: &World, site: &Site) -> Result<Self> {
        let quotes: Vec<HotQuote> = world.get(site, "/v1/hot/quotes").await?;
        let factors: DataFactors = world.get(site, "/v1/data/factors").await?;
        let current = quotes.into_iter().filter(|it| it.best.is_some() && !it.stale);
        Ok(Self {
            quoted: current.map(|it| (it.venue, it.symbol)).collect(),
            statuses: factors
                .rows
                .into_iter()
                .map(|it| ((it.venue, it.symbol), it.status))
                .collect(),
        })
    }

    fn has_quote(&self, venue: &str, symbol: &str) -> bool {
        self.quoted.contains(&(venue.to_owned(), symbol.to_owned()))
    }

    fn status(&self, venue: &str, symbol: &str) -> Option<&str> {
        self.statuses.get(&(venue.to_owned(), symbol.to_owned())).map(String::as_str)
    }

    fn shows(&self, kind: Change, venue: &str, symbol: &str) -> bool {
        match (kind, self.status(venue, symbol)) {
            (Change::Listed | Change::Named, _) => self.has_quote(venue, symbol),
            // Binance gives delisted and suspended pairs the same status.
            (Change::Delisted, Some("halted")) => venue == Exchange::Binance.name(),
            (Change::Delisted, status) => status == Some("delisted"),
        }
    }
}

impl<'a> Observer<'a> {
    /// Waits until every region has a quote and factors for each pair that trades at all venues.
    pub async fn begin(world: &'a World) -> Result<Self> {
        let (shape, selected) = (
            MarketShape::Whole { pairs: world.options.pairs.into(), realism: Default::default() },
            super::readable_symbols(world),
        );
        let is_everywhere = |rank: &usize| {
            Exchange::OF_DEMO
                .iter()
                .all(|it| shape.listing_status(*it, *rank) == PairListingStatus::Trading)
        };
        let symbols = (0..shape.pairs()).filter(is_everywhere).map(|rank| shape.symbol(rank));
        let steady = Vec::from_iter(symbols.filter(|it| selected.contains(it)));
        let begun = now();
        for site in &world.lab.sites {
            loop {
                let view = RegionView::read(world, site).await?;
                let is_ready = |(venue, symbol): &(&str, &str)| {
                    view.has_quote(venue, symbol) && view.status(venue, symbol) == Some("trading")
                };
                let Some(missing) = sources(&steady).find(|it| !is_ready(it)) else { break };
                ensure(
                    since(begun) < READY_WITHIN,
                    format!("{} does not serve {missing:?}", site.name),
                )?;
                sleep(SAMPLE_EVERY).await;
            }
        }
        note(format!("{} pairs are served for all venues after {}", steady.len(), since(begun)));
        Ok(Self {
            world,
            steady,
            changes: Vec::new(),
            checked: 0,
            paused: BTreeMap::new(),
            samples: 0,
        })
    }

    /// Removes the least traded steady pairs, so that they can be delisted.
    pub fn take_steady_pairs(&mut self, count: usize) -> Result<Vec<String>> {
        ensure(count + 2 < self.steady.len(), "too few pairs are left to delist")?;
        Ok(self.steady.drain(self.steady.len() - count..).map(str::to_owned).collect())
    }

    /// Starts the clock for a change at all venues.
    pub fn expect(&mut self, kind: Change, symbol: &str) {
        let places = |site: &Site| Exchange::OF_DEMO.map(|venue| (site.name, venue.name()));
        let missing = self.world.lab.sites.iter().flat_map(places).collect();
        let (symbol, at) = (symbol.to_owned(), SystemClock.wall());
        self.changes.push(ExpectedChange { kind, symbol, at, followed_at: None, missing });
    }

    /// Returns the listed and named pairs, each with the time from which all regions followed it.
    pub fn added_pairs(&self) -> impl Iterator<Item = (&str, WallTime)> {
        let added = self.changes.iter().filter(|it| it.kind != Change::Delisted);
        added.filter_map(|it| Some((it.symbol.as_str(), it.followed_at?)))
    }

    pub async fn sample_for(&mut self, span: Millis) -> Result {
        let begun = now();
        while since(begun) < span {
            self.sample().await?;
            sleep(SAMPLE_EVERY).await;
        }
        Ok(())
    }

    /// Samples together with `watch` until the latest changes are followed or overdue, and checks them.
    pub async fn watch_until_followed(&mut self, watch: &mut SoakMonitor<'_>) -> Result {
        let begun = now();
        while since(begun) <= FOLLOWED_WITHIN
            && self.changes[self.checked..].iter().any(|it| it.followed_at.is_none())
        {
            tokio::join!(self.sample_for(Millis::secs(3)), watch.sample()).0?;
        }
        // A worker that reloads would do so in its turn, within this time.
        let settle = Millis::secs(30);
        tokio::join!(self.sample_for(settle), watch.sample_for(settle)).0?;
        self.check();
        Ok(())
    }

    /// Checks the changes and samples since the last check.
    pub fn check(&mut self) {
        let changes = &self.changes[self.checked..];
        for (kind, outcome) in [
            (Change::Listed, "listed pair is followed"),
            (Change::Delisted, "delisted pair is marked"),
            (Change::Named, "named pair is followed"),
        ] {
            let changes = Vec::from_iter(changes.iter().filter(|it| it.kind == kind));
            let took = |it: &ExpectedChange| it.followed_at.map(|at| at.since(it.at));
            let late = changes.iter().filter_map(|it| match took(it) {
                Some(took) => {
                    (took > FOLLOWED_WITHIN).then(|| format!("{} after {took}", it.symbol))
                }
                None => Some(format!("{} not in {:?}", it.symbol, it.missing)),
            });
            let longest = changes.iter().filter_map(|it| took(it)).max().unwrap_or_default();
            if !changes.is_empty() {
                let name = format!("each {outcome} in every region within {FOLLOWED_WITHIN}");
                check_empty(
                    &name,
                    late,
                    format!("{} pairs, the slowest after {longest}", changes.len()),
                );
            }
        }
        let paused = std::mem::take(&mut self.paused);
        let paused = paused.iter().map(|(source, at)| format!("{source} at {at}"));
        let evidence = format!("{} pairs in {} samples", self.steady.len(), self.samples);
        check_empty("the other pairs always have a current quote", paused, evidence);
        (self.checked, self.samples) = (self.changes.len(), 0);
    }

    async fn sample(&mut self) -> Result {
        self.samples += 1;
        for site in &self.world.lab.sites {
            let (view, at) = (RegionView::read(self.world, site).await?, SystemClock.wall());
            for (venue, symbol) in sources(&self.steady).filter(|it| !view.has_quote(it.0, it.1)) {
                self.paused.entry(format!("{venue} {symbol} in {}", site.name)).or_insert(at);
            }
            for ExpectedChange { kind, symbol, followed_at, missing, .. } in &mut self.changes {
                missing.retain(|(region, venue)| {
                    *region != site.name || !view.shows(*kind, venue, symbol)
                });
                *followed_at = followed_at.or(missing.is_empty().then_some(at));
            }
        }
        Ok(())
    }
}

fn sources(symbols: &[&'static str]) -> impl Iterator<Item = (&'static str, &'static str)> {
    symbols.iter().flat_map(|symbol| Exchange::OF_DEMO.map(|venue| (venue.name(), *symbol)))
}
