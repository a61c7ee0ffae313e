//! Checks the venues before `start` stores anything: that they answer, and that they trade a wanted pair.

use super::deployment::DeploymentFile;
use super::failed;
use crate::venue::capture_of;
use cryptorun_core::model::config::market::Listing;
use cryptorun_core::model::universe::{UniverseFilter, UniverseRule};
use cryptorun_platform::Platform;
use cryptorun_view::failure::Failure;
use cryptorun_view::render::text::{list, one_line};
use cryptorun_worker::ingest::model::{Symbol, VenueId};
use cryptorun_worker::ingest::settings::VenueSettings;
use cryptorun_worker::ingest::tickers::describe_quotes;
use cryptorun_worker::tiers::venues::{NetworkVenues, Venues};
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(8);
const HINT: &str = "check the network and HTTPS_PROXY, choose another --venue, or use a simulated market: cryptorun start --simulated";
const SELECTION_HINT: &str =
    "name a listed quote currency or pair with --symbols, or change --exclude";

/// Returns the trading pairs of each venue that answers. Fails if none does, unless the folder has data, which can be
/// read offline.
pub async fn reach(
    venues: &[VenueSettings],
    has_data: bool,
) -> Result<BTreeMap<VenueId, BTreeSet<Symbol>>, Failure> {
    // Listing a venue's pairs writes no file.
    let network = NetworkVenues::new(Platform::real(std::env::temp_dir())).map_err(failed)?;
    let ask = async |venue: &VenueSettings| {
        let unreachable = |url: &str, cause: String| {
            format!("cannot reach {} at {url}: {}", venue.venue, one_line(&cause))
        };
        let pairs =
            list_pairs(&network, venue).await.map_err(|it| unreachable(&venue.rest_url, it))?;
        open_streams(venue).await.map_err(|it| unreachable(&venue.ws_url, it))?;
        Ok((venue.venue, pairs))
    };
    let (mut lists, mut problems) = (BTreeMap::new(), Vec::new());
    for answer in join_all(venues.iter().map(ask)).await {
        answer.map_or_else(|problem| problems.push(problem), |list| lists.extend([list]));
    }
    let is_fatal = lists.is_empty() && !has_data;
    report(&problems, is_fatal, "; the worker will keep trying", HINT)?;
    Ok(lists)
}

/// Fails if no venue trades a wanted pair and `is_new` is set, because the options or the folder are.
pub fn check_selection(
    file: &DeploymentFile,
    lists: &BTreeMap<VenueId, BTreeSet<Symbol>>,
    is_new: bool,
) -> Result<(), Failure> {
    let Some(listing) = file.listing()? else { return Ok(()) };
    let wanted = list(
        listing
            .symbols
            .iter()
            .map(ToString::to_string)
            .chain(listing.rule.iter().map(ToString::to_string)),
    );
    let lacking = lists
        .iter()
        .filter(|(venue, pairs)| !selects_any(&listing, file.symbol_map(**venue), pairs));
    let describe = |(venue, pairs): (&VenueId, &BTreeSet<Symbol>)| {
        let listed = match pairs.is_empty() {
            true => "it trades none".to_owned(),
            false => format!("its pairs are quoted in {}", describe_quotes(pairs.iter())),
        };
        format!("no pair of {venue} is selected by {wanted}\n  {listed}")
    };
    let problems: Vec<String> = lacking.map(describe).collect();
    report(&problems, is_new && problems.len() == listing.venues.len(), "", SELECTION_HINT)
}

fn selects_any(listing: &Listing, map: BTreeMap<String, String>, pairs: &BTreeSet<Symbol>) -> bool {
    let patterns = listing.symbols.iter().filter_map(|it| it.as_str().parse().ok()).collect();
    let rules = [UniverseRule { patterns, ..UniverseRule::default() }]
        .into_iter()
        .chain(listing.rule.clone());
    let mut filters =
        rules.map(|rule| UniverseFilter { rule, map: map.clone(), ..UniverseFilter::default() });
    // Kraken's list omits tokenized shares, such as `AAPLx/USD`.
    listing.symbols.iter().any(|it| it.base().ends_with('x'))
        || filters.any(|filter| pairs.iter().any(|it| filter.admits(it)))
}

fn report(problems: &[String], is_fatal: bool, outlook: &str, hint: &str) -> Result<(), Failure> {
    if problems.is_empty() {
        return Ok(());
    }
    if is_fatal {
        return Err(Failure::check_hint(problems.join("\n  "), hint));
    }
    problems.iter().for_each(|problem| say!("warning: {problem}{outlook}"));
    say!("hint: {hint}");
    Ok(())
}

async fn list_pairs(
    network: &NetworkVenues,
    venue: &VenueSettings,
) -> Result<BTreeSet<Symbol>, String> {
    let (events, _received) = mpsc::channel(1);
    let opened = network.open(venue, &Default::default(), events).map_err(|it| it.to_string())?;
    let market = timeout(TIMEOUT, opened.history.market(venue.venue, false))
        .await
        .map_err(|_| no_answer())?;
    let pairs = market.map_err(|error| error.to_string())?.pairs.into_iter();
    Ok(pairs.filter_map(|(symbol, status)| status.has_data().then_some(symbol)).collect())
}

async fn open_streams(venue: &VenueSettings) -> Result<(), String> {
    let capture = capture_of(venue).map_err(|failure| failure.to_string())?;
    timeout(TIMEOUT, capture.try_streams()).await.map_err(|_| no_answer())?
}

fn no_answer() -> String {
    format!("no answer within {} s", TIMEOUT.as_secs())
}
