//! A venue over as many connections as its limits and its protocol ask for, told as one feed.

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

/// What several connections say within this is joined at once: each says it a few times a second.
const TOGETHER: Duration = Duration::from_millis(100);

pub struct Connections {
    rest: Arc<RestClient>,
    sessions: Vec<Session>,
    several: Option<Several>,
}

/// More than one, as who follows the venue sees one.
struct Several {
    /// What each says, those of trades first.
    reports: Vec<watch::Receiver<Arc<FeedReport>>>,
    joined: watch::Sender<Arc<FeedReport>>,
    /// What other regions tell, and who follows the trades that it is about.
    told: mpsc::Receiver<RegionUpdate>,
    followers: UpdateRouter,
}

impl Connections {
    /// `resume` says where each symbol's stored trades end; what was missed since is fetched. Events go to
    /// `events`, which several venues may share.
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

    /// The venue's history, asked in the same line as everything else.
    pub fn history(&self, settings: &VenueSettings) -> VenueHistory {
        VenueHistory::new(settings.adapter(), Arc::clone(&self.rest))
    }

    /// Runs until told to stop or until nobody listens any more.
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
    /// Until the sessions have ended.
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
