//! The interface through which a worker connects to venues, over the network or in the simulator.

mod memory;

use crate::ingest::connections::Connections;
use crate::ingest::feed::FeedEvent;
use crate::ingest::funding::FundingClient;
use crate::ingest::history::TradeHistory;
use crate::ingest::overload::Overload;
use crate::ingest::sequence::ResumePoints;
use crate::ingest::session::{Feed, READ_EVERY};
use crate::ingest::settings::{FundingSettings, VenueSettings};
use crate::supervisor::Job;
use cryptorun_platform::Platform;
use cryptorun_platform::dial::{Dial, TcpDial, UrlError};
use cryptorun_platform::spawn::{ThreadPool, cores};
use cryptorun_platform::web::{Web, WebClient};
use futures_util::FutureExt;
use memory::VenueMemory;
use std::io;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

pub trait Venues: Send + Sync + 'static {
    /// Prepares the connections to one venue. Once they run, the trades after `resume` are sent to `events`. The feed
    /// has no connection while it has no pair.
    ///
    /// # Errors
    /// Fails if the settings are invalid.
    fn open(
        &self,
        settings: &VenueSettings,
        resume: &ResumePoints,
        events: mpsc::Sender<FeedEvent>,
    ) -> Result<OpenedVenue, UrlError>;

    /// Returns a client of a funding venue, or `None` where there are no such venues.
    fn open_funding(&self, _settings: &FundingSettings) -> Option<Result<FundingClient, UrlError>> {
        None
    }
}

pub struct OpenedVenue {
    pub feed: Feed,
    pub history: Arc<dyn TradeHistory>,
    pub run: Job,
}

/// The most threads that decode frames. One decodes several hundred thousand a second.
const FEED_THREADS_MAX: usize = 4;

/// Connects to the real venues by WebSocket and REST. The connections have their own threads, so that no flood of
/// frames can delay a renewal or a reader.
pub struct NetworkVenues {
    overload: Overload,
    platform: Platform,
    dial: Arc<dyn Dial>,
    web: Arc<dyn Web>,
}

impl NetworkVenues {
    /// Fails if the system's CA certificates or the proxy settings are unusable.
    pub fn new(platform: Platform) -> io::Result<Self> {
        let dial = Arc::new(TcpDial::new()?.poll_interval(READ_EVERY));
        let web = Arc::new(WebClient::new()?);
        let spawn = Arc::new(ThreadPool::new("feeds", (cores() / 2).clamp(1, FEED_THREADS_MAX))?);
        Ok(Self {
            overload: Overload::default(),
            platform: Platform { spawn, ..platform },
            dial,
            web,
        })
    }
}

impl Venues for NetworkVenues {
    fn open_funding(&self, settings: &FundingSettings) -> Option<Result<FundingClient, UrlError>> {
        let (clock, web) = (self.platform.clock.clone(), self.web.clone());
        Some(FundingClient::new(
            settings.venue,
            clock,
            web,
            &settings.rest_url,
            settings.processes_sharing_ip,
        ))
    }

    fn open(
        &self,
        settings: &VenueSettings,
        resume: &ResumePoints,
        events: mpsc::Sender<FeedEvent>,
    ) -> Result<OpenedVenue, UrlError> {
        let (platform, dial, web) = (self.platform.clone(), self.dial.clone(), self.web.clone());
        let (connections, feed) = Connections::open(platform, dial, web, settings, resume, events)?;
        let history = Arc::new(connections.history(settings));
        let memory = VenueMemory::restore(
            self.platform.clone(),
            settings.venue,
            connections.rest(),
            feed.report.clone(),
        );
        let (connections, spawn) =
            (connections.sharing(self.overload.clone()), self.platform.spawn.clone());
        let run = |stop: CancellationToken| {
            async move {
                let feed = spawn.spawn("feed", connections.run(stop.clone()));
                // This job ends with the feed, so that the supervisor notices a feed that has died.
                let ended = stop.child_token();
                tokio::join!(feed.join().map(|_| ended.cancel()), memory.keep(ended.clone()));
            }
            .boxed()
        };
        Ok(OpenedVenue { feed, history, run: Box::new(run) })
    }
}
