//! A test harness that drives a connection's state machine (`Intake`) without a socket. Tests read its requests and
//! respond as the venue would.

use crate::feed::{FeedEvent, FeedGap, FeedReport, SymbolReport, Via};
use crate::intake::{EndReason, Fetch, FetchKind, Intake, IntakeAction, Now};
use crate::model::Symbol;
use crate::region_updates::{RegionUpdate, Update};
use crate::rest::{Priority, RestResponse};
use crate::sequence::{FollowedPair, ResumePoints};
use crate::test_util::symbol;
use crate::venue::VenueAdapter;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::random::SeededRandom;
use serde_json::Value;
use std::time::Duration;

pub struct IntakeHarness {
    pub intake: Intake,
    pub now: Now,
    /// WebSocket requests that the test has not responded to yet. `fetches` holds the pending REST requests.
    pub sent: Vec<String>,
    pub fetches: Vec<Fetch>,
    pub events: Vec<FeedEvent>,
    pub end_reason: Option<EndReason>,
    /// How often the intake requested a replacement connection.
    pub replacement_requests: u32,
}

impl IntakeHarness {
    /// Returns a harness that has connected at wall time `at_ms`.
    pub fn open(
        venue: Box<dyn VenueAdapter>,
        symbols: &[Symbol],
        depth: impl Into<Option<usize>>,
        at_ms: u64,
    ) -> Self {
        let mut harness = Self {
            intake: Intake::new(venue, symbols, depth, &ResumePoints::new()),
            now: Now { boot: BootTime::default(), wall: WallTime(at_ms) },
            sent: Vec::new(),
            fetches: Vec::new(),
            events: Vec::new(),
            end_reason: None,
            replacement_requests: 0,
        };
        harness.run_step(|intake, now, actions| intake.connected(now, actions));
        harness.advance(Duration::from_millis(250));
        harness
    }

    pub fn receive_frame(&mut self, frame: impl ToString) {
        let frame = frame.to_string();
        self.run_step(|intake, now, actions| intake.on_frame(now, frame.as_bytes(), actions));
    }

    /// Responds to all pending REST requests of this kind.
    pub fn respond<B: ToString>(&mut self, kind: FetchKind, body: impl Fn(&Fetch) -> B) {
        let pending = std::mem::take(&mut self.fetches);
        let (now, later): (Vec<_>, Vec<_>) = pending.into_iter().partition(|it| it.kind == kind);
        self.fetches = later;
        for fetch in now {
            // An empty body simulates a failed request.
            let body = body(&fetch).to_string().into();
            let response = Some(RestResponse { body, at: self.now.wall });
            let response = response.filter(|response| !response.body.is_empty());
            self.run_step(|intake, at, actions| {
                intake.on_rest_response(at, &fetch, response.as_ref(), actions)
            });
        }
    }

    /// Fills each pair's gaps from a list of its trades, as the worker's repair would.
    pub fn fill_gaps<B: ToString>(&mut self, list: impl Fn(&Fetch) -> B) {
        for (symbol, _) in self.report().symbols.into_iter().filter(|(_, it)| it.ids_missing > 0) {
            let (last, venue) =
                (self.symbol_report(symbol.as_str()).last_trade, self.intake.venue());
            let (kind, priority) = (FetchKind::LatestTrades, Priority::GapRepair);
            let fetch = Fetch { symbol, kind, path: String::new(), priority };
            let body = list(&fetch).to_string();
            let mut trades = venue.decode_trades(&fetch.symbol, body.as_bytes()).unwrap().trades;
            trades.retain(|trade| last.is_some_and(|last| trade.id < last.id));
            let update = RegionUpdate { via: Via::History, update: Update::Trades(trades) };
            self.run_step(|intake, now, actions| intake.on_region_update(now, update, actions));
        }
    }

    /// Changes the connection's pairs, as if their scope had just added them.
    pub fn follow(&mut self, symbols: &[Symbol]) {
        let pair = FollowedPair { resume: None, since_us: self.now.wall.micros() };
        let pairs = symbols.iter().map(|it| (it.clone(), pair.clone())).collect();
        self.intake.follow(self.now, &pairs, &SeededRandom::new(1));
    }

    /// Ends the connection and opens another.
    pub fn reconnect(&mut self) {
        self.intake.disconnected(self.now, "ended by the test".to_owned());
        (self.sent, self.fetches, self.end_reason) = (Vec::new(), Vec::new(), None);
        self.run_step(|intake, now, actions| intake.connected(now, actions));
    }

    pub fn advance(&mut self, span: Duration) {
        self.now.boot = self.now.boot + span;
        self.now.wall.0 += u64::try_from(span.as_millis()).expect("a short time");
        self.run_step(|intake, now, actions| intake.tick(now, actions));
    }

    fn run_step(&mut self, step: impl FnOnce(&mut Intake, Now, &mut Vec<IntakeAction>)) {
        let mut actions = Vec::new();
        step(&mut self.intake, self.now, &mut actions);
        for act in actions {
            match act {
                IntakeAction::Send(text) => self.sent.push(text),
                IntakeAction::Fetch(fetch) => self.fetches.push(fetch),
                IntakeAction::Emit(event) => self.events.push(event),
                IntakeAction::Reconnect(reason) => {
                    self.end_reason = self.end_reason.or(Some(reason))
                }
                IntakeAction::PrepareReplacement => self.replacement_requests += 1,
            }
        }
    }

    pub fn report(&self) -> FeedReport {
        self.intake.report(self.now)
    }

    pub fn symbol_report(&self, name: &str) -> SymbolReport {
        self.report().symbols[&symbol(name)].clone()
    }

    /// Takes the pending WebSocket requests. A request that is not JSON becomes a string.
    pub fn requests(&mut self) -> Vec<Value> {
        let parse = |text: String| serde_json::from_str(&text).unwrap_or(Value::String(text));
        self.sent.drain(..).map(parse).collect()
    }

    pub fn gaps(&self) -> Vec<FeedGap> {
        let opened = |event: &FeedEvent| match event {
            FeedEvent::GapOpened { gap, .. } => Some(*gap),
            _ => None,
        };
        self.events.iter().filter_map(opened).collect()
    }
}

/// Parses recorded lines of the form `TIME: FRAME` or `URL -> TIME: BODY` into the URL, if any, and the JSON text.
pub fn recorded_lines(recording: &str) -> impl Iterator<Item = (&str, &str)> {
    recording.lines().filter_map(|line| {
        let (head, text) = line.split_once(": ")?;
        let url = head.split_once(" -> ").map_or("", |(url, _)| url);
        (text.starts_with(['{', '[']) && !head.contains(" <- ")).then_some((url, text))
    })
}
