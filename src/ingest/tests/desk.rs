//! A test harness that drives an intake without a socket. Tests read its requests and respond as the venue would.

use crate::feed::{FeedEvent, FeedReport, Gap, SymbolReport};
use crate::intake::{Action, EndReason, Fetch, FetchKind, Intake, Now};
use crate::model::Symbol;
use crate::rest::RestResponse;
use crate::sequence::ResumePoints;
use crate::venue::Venue;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::clock::BootTime;
use std::time::Duration;

pub struct Desk {
    pub intake: Intake,
    pub now: Now,
    /// WebSocket requests that the test has not responded to yet. `fetches` holds the pending REST requests.
    pub sent: Vec<String>,
    pub fetches: Vec<Fetch>,
    pub events: Vec<FeedEvent>,
    pub ended: Option<EndReason>,
    /// How often the intake requested a replacement connection.
    pub replaced: u32,
}

impl Desk {
    /// Returns a harness that has connected at wall time `at_ms`.
    pub fn open(venue: Box<dyn Venue>, symbols: &[Symbol], depth: usize, at_ms: u64) -> Self {
        let mut desk = Self {
            intake: Intake::new(venue, symbols, depth, &ResumePoints::new()),
            now: Now { boot: BootTime::default(), wall: WallTime(at_ms) },
            sent: Vec::new(),
            fetches: Vec::new(),
            events: Vec::new(),
            ended: None,
            replaced: 0,
        };
        desk.act(|intake, now, acts| intake.connected(now, acts));
        desk.pass(Duration::from_millis(250));
        desk
    }

    pub fn frame(&mut self, frame: &str) {
        self.act(|intake, now, acts| intake.frame(now, frame.as_bytes(), acts));
    }

    /// Responds to all pending REST requests of this kind.
    pub fn answer(&mut self, kind: FetchKind, body: impl Fn(&Fetch) -> String) {
        let asked = std::mem::take(&mut self.fetches);
        let (now, later): (Vec<_>, Vec<_>) = asked.into_iter().partition(|it| it.kind == kind);
        self.fetches = later;
        for fetch in now {
            // An empty body simulates a failed request.
            let response = Some(RestResponse { body: body(&fetch).into(), at: self.now.wall });
            let response = response.filter(|response| !response.body.is_empty());
            self.act(|intake, at, acts| intake.fetched(at, &fetch, response.as_ref(), acts));
        }
    }

    /// Ends the connection and opens another.
    pub fn reconnect(&mut self) {
        self.intake.disconnected(self.now, "ended by the test".to_owned());
        (self.sent, self.fetches, self.ended) = (Vec::new(), Vec::new(), None);
        self.act(|intake, now, acts| intake.connected(now, acts));
    }

    pub fn pass(&mut self, span: Duration) {
        self.now.boot = self.now.boot + span;
        self.now.wall.0 += u64::try_from(span.as_millis()).expect("a short time");
        self.act(|intake, now, acts| intake.tick(now, acts));
    }

    fn act(&mut self, what: impl FnOnce(&mut Intake, Now, &mut Vec<Action>)) {
        let mut acts = Vec::new();
        what(&mut self.intake, self.now, &mut acts);
        for act in acts {
            match act {
                Action::Send(text) => self.sent.push(text),
                Action::Fetch(fetch) => self.fetches.push(fetch),
                Action::Emit(event) => self.events.push(event),
                Action::Reconnect(reason) => self.ended = self.ended.or(Some(reason)),
                Action::Replace => self.replaced += 1,
            }
        }
    }

    pub fn report(&self) -> FeedReport {
        self.intake.report(self.now)
    }

    pub fn of(&self, symbol: &Symbol) -> SymbolReport {
        self.report().symbols[symbol].clone()
    }

    pub fn gaps(&self) -> Vec<Gap> {
        let opened = |event: &FeedEvent| match event {
            FeedEvent::GapOpened { gap, .. } => Some(*gap),
            _ => None,
        };
        self.events.iter().filter_map(opened).collect()
    }
}

/// Parses recorded lines of the form `TIME: FRAME` or `URL -> TIME: BODY` into the URL, if any, and the JSON text.
pub fn lines(recording: &str) -> impl Iterator<Item = (&str, &str)> {
    recording.lines().filter_map(|line| {
        let (head, text) = line.split_once(": ")?;
        let url = head.split_once(" -> ").map_or("", |(url, _)| url);
        (text.starts_with(['{', '[']) && !head.contains(" <- ")).then_some((url, text))
    })
}
