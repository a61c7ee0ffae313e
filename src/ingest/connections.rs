//! Runs as many connections to a venue as its limits and protocol require, and presents them as one feed.

use super::feed::{FeedEvent, FeedReport};
use super::history::VenueHistory;
use super::intake::Intake;
use super::pace::Budget;
use super::region_updates::{RegionUpdate, UPDATES_MAX, UpdateRouter};
use super::rest::RestClient;
use super::sequence::ResumePoints;
use super::session::{Feed, VenueSession};
use super::settings::VenueSettings;
use super::socket::{Connector, VenueAddress};
use super::venue::Channel;
use cryptorun_platform::dial::{Dial, UrlError};
use cryptorun_platform::web::Web;
use cryptorun_platform::{Platform, boxed};
use futures_util::future::{join, join_all, select_all};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// The minimum time between merges of the connections' status reports. Each connection publishes a few reports a
/// second.
const REPORT_MERGE_INTERVAL: Duration = Duration::from_millis(100);

pub struct Connections {
    rest: Arc<RestClient>,
    sessions: Vec<VenueSession>,
    multiplexer: Option<Multiplexer>,
}

/// Presents several connections as one feed: merges their status reports, and routes updates from other regions to
/// them.
struct Multiplexer {
    /// The latest status of each connection. Connections that carry trades come first.
    reports: Vec<watch::Receiver<Arc<FeedReport>>>,
    merged_report: watch::Sender<Arc<FeedReport>>,
    /// Updates from other regions. `router` forwards each to the connection that carries the pair's trades.
    region_updates: mpsc::Receiver<RegionUpdate>,
    router: UpdateRouter,
}

impl Connections {
    /// Creates the venue's sessions. `resume` gives the end of each symbol's stored trades, so that later trades are
    /// fetched. Several venues may share the `events` channel.
    pub fn open(
        platform: Platform,
        dial: Arc<dyn Dial>,
        web: Arc<dyn Web>,
        settings: &VenueSettings,
        resume: &ResumePoints,
        events: mpsc::Sender<FeedEvent>,
    ) -> Result<(Self, Feed), UrlError> {
        let capabilities = settings.adapter().capabilities();
        let (clock, share) = (platform.clock, settings.processes_sharing_ip.max(1));
        let limits = capabilities.rest.shared_by(share);
        let rest = RestClient::new(clock.clone(), web, &settings.rest_url, limits)?;
        let connect_budget =
            Budget::new(capabilities.connect_every * share, capabilities.connect_burst / share);
        let (rest, connect_budget) = (Arc::new(rest), Arc::new(Mutex::new(connect_budget)));
        let connector = Connector { clock, dial, rest: Arc::clone(&rest), connect_budget };
        let (mut sessions, mut feeds) = (Vec::new(), Vec::new());
        for spec in settings.connection_specs() {
            let brings_trades = spec.venue.capabilities().channels.contains(&Channel::Trade);
            let none = ResumePoints::new();
            let resume = if brings_trades { resume } else { &none };
            let to = VenueAddress::of(&spec.url)?;
            let to = settings.connects.then_some(to);
            let intake = Intake::new(spec.venue, &spec.symbols, settings.depth.into(), resume);
            let (connector, random) = (connector.clone(), platform.random.clone());
            let (session, feed) = VenueSession::new(connector, random, to, intake, events.clone());
            sessions.push(session);
            feeds.push((feed, brings_trades.then_some(spec.symbols)));
        }
        if let [(feed, _)] = feeds.as_slice() {
            let feed = feed.clone();
            return Ok((Self { rest, sessions, multiplexer: None }, feed));
        }
        let reports = feeds.iter().map(|(feed, _)| feed.report.clone()).collect();
        let follows = |(feed, symbols): (Feed, Option<Vec<_>>)| Some((symbols?, feed.updates));
        let router = UpdateRouter::new(feeds.into_iter().filter_map(follows));
        let (merged_report, report) = watch::channel(Arc::default());
        let (updates, region_updates) = mpsc::channel(UPDATES_MAX);
        let multiplexer = Some(Multiplexer { reports, merged_report, region_updates, router });
        Ok((Self { rest, sessions, multiplexer }, Feed { report, updates }))
    }

    /// Returns a client for the venue's trade history that shares this feed's REST rate limit.
    pub fn history(&self, settings: &VenueSettings) -> VenueHistory {
        VenueHistory::new(settings.adapter(), Arc::clone(&self.rest))
    }

    /// Runs until `stop` is cancelled or the event receiver is dropped.
    #[boxed]
    pub async fn run(self, stop: CancellationToken) {
        let running = join_all(self.sessions.into_iter().map(|it| it.run(stop.clone())));
        match self.multiplexer {
            Some(multiplexer) => drop(join(running, multiplexer.run()).await),
            None => drop(running.await),
        }
    }
}

impl Multiplexer {
    /// Runs until a session ends.
    async fn run(self) {
        let Self { mut reports, merged_report, mut region_updates, router } = self;
        let join_reports = async {
            loop {
                let all = reports.iter().map(|report| report.borrow().clone());
                merged_report.send_replace(Arc::new(FeedReport::merged(all)));
                let changes = reports.iter_mut().map(|report| Box::pin(report.changed()));
                if select_all(changes).await.0.is_err() {
                    return;
                }
                sleep(REPORT_MERGE_INTERVAL).await;
            }
        };
        tokio::pin!(join_reports);
        loop {
            tokio::select! {
                () = &mut join_reports => return,
                Some(region_updates) = region_updates.recv() => router.send(&region_updates).await,
            }
        }
    }
}
