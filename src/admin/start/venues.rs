//! Checks that the venues answer before `start` stores anything.

use super::failed;
use cryptorun_platform::Platform;
use cryptorun_view::failure::Failure;
use cryptorun_view::render::text::one_line;
use cryptorun_worker::ingest::settings::VenueSettings;
use cryptorun_worker::tiers::venues::{NetworkVenues, Venues};
use futures_util::future::join_all;
use std::time::Duration;
use tokio::sync::mpsc;

const TIMEOUT: Duration = Duration::from_secs(8);
const HINT: &str = "check the network and HTTPS_PROXY, choose another --venue, or use a simulated market: cryptorun start --simulated";

/// Fails if no venue answers, unless the folder has data, which can be read offline.
pub async fn check(venues: &[VenueSettings], has_data: bool) -> Result<(), Failure> {
    // Listing a venue's pairs uses no file.
    let network = NetworkVenues::new(Platform::real(std::env::temp_dir())).map_err(failed)?;
    let ask = async |venue: &VenueSettings| {
        let cause = list_pairs(&network, venue).await.err()?;
        Some(format!("cannot reach {} at {}: {}", venue.venue, venue.rest_url, one_line(&cause)))
    };
    let problems: Vec<String> =
        join_all(venues.iter().map(ask)).await.into_iter().flatten().collect();
    if !problems.is_empty() && problems.len() == venues.len() && !has_data {
        return Err(Failure::check_hint(problems.join("\n  "), HINT));
    }
    problems.iter().for_each(|problem| say!("warning: {problem}; the worker will keep trying"));
    if !problems.is_empty() {
        say!("hint: {HINT}");
    }
    Ok(())
}

async fn list_pairs(network: &NetworkVenues, venue: &VenueSettings) -> Result<(), String> {
    let (events, _received) = mpsc::channel(1);
    let opened = network.open(venue, &Default::default(), events).map_err(|it| it.to_string())?;
    match tokio::time::timeout(TIMEOUT, opened.history.market(venue.venue, false)).await {
        Ok(answer) => answer.map(drop).map_err(|error| error.to_string()),
        Err(_) => Err(format!("no answer within {} s", TIMEOUT.as_secs())),
    }
}
