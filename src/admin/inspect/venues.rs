//! Connects to each venue in a worker's settings in the same way as the worker, and looks up the configured symbols
//! there.

use cryptorun_cli::commands::doctor::{Finding, FindingBuilder};
use cryptorun_platform::Platform;
use cryptorun_worker::app::assignment::KnownAssignment;
use cryptorun_worker::app::settings::WorkerSettings;
use cryptorun_worker::ingest::settings::VenueSettings;
use cryptorun_worker::tiers::venues::{NetworkVenues, OpenedVenue, Venues};
use futures_util::future::join_all;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

const TIMEOUT: Duration = Duration::from_secs(20);
const EVENTS_MAX: usize = 1024;
const FIX_HINT: &str = "allow outbound HTTPS or set HTTPS_PROXY; if this region must not connect, set the venue's `enabled: false`";

pub(super) async fn check(worker: &WorkerSettings) -> Vec<Finding> {
    let platform = Platform::real(worker.data.clone());
    let all = FindingBuilder::new("venue", format!("worker in {}", worker.region));
    let worker = worker.assigned(KnownAssignment::load(&*platform.disk).as_ref());
    if worker.venues.is_empty() {
        return vec![all.warn("has no symbols yet", "start it, and run: cryptorun cluster init")];
    }
    match NetworkVenues::new(platform) {
        Ok(network) => {
            let venues = worker.venues.iter().filter(|it| it.connects);
            join_all(venues.map(|it| check_venue(&network, it))).await.concat()
        }
        Err(reason) => {
            vec![all.fail(reason, "correct the proxy variables or the system's CA certificates")]
        }
    }
}

async fn check_venue(network: &NetworkVenues, venue: &VenueSettings) -> Vec<Finding> {
    let probe = FindingBuilder::new("venue", venue.venue);
    // Subscribe to only one symbol, so as not to use up the venue's rate limits while the worker is running.
    let one =
        VenueSettings { symbols: venue.symbols.iter().take(1).cloned().collect(), ..venue.clone() };
    let (events, mut received) = mpsc::channel(EVENTS_MAX);
    let OpenedVenue { feed, history, run } = match network.open(&one, &Default::default(), events) {
        Ok(opened) => opened,
        Err(error) => return vec![probe.fail(error, "correct its `ws` and `rest` addresses")],
    };
    let market = tokio::time::timeout(TIMEOUT, history.market(venue.venue, false)).await;
    let mut findings = vec![match market {
        Err(_) => probe.fail("cannot list its pairs: timed out", FIX_HINT),
        Ok(Err(error)) => probe.fail(format!("cannot list its pairs: {error}"), FIX_HINT),
        Ok(Ok(market)) => {
            let listed = market.into_trading_pairs();
            let missing = venue.symbols.iter().filter(|it| !listed.contains(it));
            let missing: Vec<_> = missing.map(|it| it.as_str()).collect();
            let fix = "check the symbols: cryptorun hot pairs";
            match missing.is_empty() {
                true => probe.ok(format!("lists all {} symbols", venue.symbols.len())),
                false => probe.warn(format!("does not list {}", missing.join(", ")), fix),
            }
        }
    }];
    let mut reports = feed.report.clone();
    let settled =
        reports.wait_for(|it| it.live || it.maintenance.is_some() || it.last_error.is_some());
    tokio::select! {
        _ = tokio::time::timeout(TIMEOUT, settled) => {}
        () = run(CancellationToken::new()) => {}
        () = async { while received.recv().await.is_some() {} } => {}
    }
    let report = feed.report.borrow().clone();
    findings.push(match (&report.maintenance, &report.last_error) {
        _ if report.live => probe.ok("its stream is live"),
        (Some(status), _) => {
            probe.warn(format!("reports {status}"), "wait until its maintenance has ended")
        }
        (None, error) => probe.fail(
            format!("cannot open its stream: {}", error.as_deref().unwrap_or("timed out")),
            FIX_HINT,
        ),
    });
    findings
}
