//! Runs as many connections to a venue as its limits and protocol require, and presents them as one feed.

use super::feed::{FeedEvent, FeedReport};
use super::history::VenueHistory;
use super::intake::Intake;
use super::pace::Budget;
use super::region_updates::{RegionUpdate, UPDATES_MAX, UpdateRouter};
use super::rest::RestClient;
use super::sequence::ResumePoints;
use super::session::{Feed, Session};
use super::settings::VenueSettings;
use super::socket::{Address, Connector};
use super::venue::Channel;
use cryptorun_platform::Platform;
use cryptorun_platform::boxed;
use cryptorun_platform::dial::{Dial, UrlError};
use cryptorun_platform::web::Web;
use futures_util::future::{join, join_all, select_all};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// The minimum time between merges of the connections' reports. Each connection publishes a few reports a second.
const TOGETHER: Duration = Duration::from_millis(100);

pub struct Connections {
    rest: Arc<RestClient>,
    sessions: Vec<Session>,
    several: Option<Several>,
}

/// Presents several connections as one feed: merges their reports and routes region updates to them.
struct Several {
    /// The report of each connection. Connections that carry trades come first.
    reports: Vec<watch::Receiver<Arc<FeedReport>>>,
    joined: watch::Sender<Arc<FeedReport>>,
    /// Updates from other regions. `router` forwards each to the connection that carries the pair's trades.
    told: mpsc::Receiver<RegionUpdate>,
    followers: UpdateRouter,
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
        let abilities = settings.adapter().capabilities();
        let (clock, share) = (platform.clock, settings.clients.max(1));
        let limits = abilities.rest.shared_by(share);
        let rest = RestClient::new(clock.clone(), web, &settings.rest_url, limits)?;
        let budget = Budget::new(abilities.connect_every * share, abilities.connect_burst / share);
        let (rest, budget) = (Arc::new(rest), Arc::new(Mutex::new(budget)));
        let reach = Connector { clock, dial, rest: Arc::clone(&rest), budget };
        let (mut sessions, mut feeds) = (Vec::new(), Vec::new());
        for line in settings.lines() {
            let brings_trades = line.venue.capabilities().channels.contains(&Channel::Trade);
            let none = ResumePoints::new();
            let resume = if brings_trades { resume } else { &none };
            let to = Address::of(&line.url)?;
            let to = settings.connects.then_some(to);
            let intake = Intake::new(line.venue, &line.symbols, settings.depth.into(), resume);
            let (reach, random) = (reach.clone(), platform.random.clone());
            let (session, feed) = Session::new(reach, random, to, intake, events.clone());
            sessions.push(session);
            feeds.push((feed, brings_trades.then_some(line.symbols)));
        }
        if let [(feed, _)] = feeds.as_slice() {
            let feed = feed.clone();
            return Ok((Self { rest, sessions, several: None }, feed));
        }
        let reports = feeds.iter().map(|(feed, _)| feed.report.clone()).collect();
        let follows = |(feed, symbols): (Feed, Option<Vec<_>>)| Some((symbols?, feed.updates));
        let followers = UpdateRouter::new(feeds.into_iter().filter_map(follows));
        let (joined, report) = watch::channel(Arc::default());
        let (updates, told) = mpsc::channel(UPDATES_MAX);
        let several = Some(Several { reports, joined, told, followers });
        Ok((Self { rest, sessions, several }, Feed { report, updates }))
    }

    /// Returns a client for the venue's trade history that shares this feed's REST rate limit.
    pub fn history(&self, settings: &VenueSettings) -> VenueHistory {
        VenueHistory::new(settings.adapter(), Arc::clone(&self.rest))
    }

    /// Runs until `stop` is cancelled or the event receiver is dropped.
    #[boxed]
    pub async fn run(self, stop: CancellationToken) {
        let running = join_all(self.sessions.into_iter().map(|it| it.run(stop.clone())));
        match self.several {
            Some(several) => drop(join(running, several.run()).await),
            None => drop(running.await),
        }
    }
}

impl Several {
    /// Runs until a session ends.
    async fn run(self) {
        let Self { mut reports, joined, mut told, followers } = self;
        let join_reports = async {
            loop {
                let all = reports.iter().map(|report| report.borrow().clone());
                joined.send_replace(Arc::new(FeedReport::joined(all)));
                let changes = reports.iter_mut().map(|report| Box::pin(report.changed()));
                if select_all(changes).await.0.is_err() {
                    return;
                }
                sleep(TOGETHER).await;
            }
        };
        tokio::pin!(join_reports);
        loop {
            tokio::select! {
                () = &mut join_reports => return,
                Some(told) = told.recv() => followers.send(&told).await,
            }
        }
    }
}
