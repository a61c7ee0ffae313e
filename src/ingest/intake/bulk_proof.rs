//! Proves quiet pairs with one request for the tickers of the whole market.
//!
//! A ticker that agrees with the stream proves nothing unless it is current, and its `Date` does not show that. So each
//! response must date itself: it proves the time up to which it has counted the streamed trades of other pairs. It
//! proves nothing if several rows lack a trade that is older than the allowed lag.
//!
//! A pair that the tickers do not prove is confirmed singly, as is a sample of the others. A row that hides a trade
//! suspends the use of tickers; any other odd row costs only a single request.

use super::{Actions, FetchKind, Intake, IntakeAction, Now};
use crate::lag::LagAllowance;
use crate::model::Symbol;
use crate::rest::Priority;
use crate::stream::{Reading, Stream, TickerTimes};
use crate::tickers::TradeCount;
use cryptorun_core::types::market_time::Micros;
use cryptorun_platform::backoff::exponential_delay;
use cryptorun_platform::clock::BootTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// With fewer pairs, single requests cost less traffic and request weight than the tickers of all pairs.
pub const BULK_PROOF_PAIRS_MIN: usize = 40;
/// The lag of tickers that is allowed for at first. Kraken caches them for 2 s.
pub const TICKER_LAG_US: Micros = Micros::secs(5);
/// Tickers that need a larger allowance cannot keep the rows of a scan under a minute old.
const ALLOWANCE_MAX_US: Micros = Micros::secs(20);
const POLL_EVERY_US: Micros = Micros::secs(15);
/// How much longer than a lag and a poll a pair waits for the tickers before it is confirmed singly.
const PATIENCE_MARGIN_US: Micros = Micros::secs(10);
/// The number of pairs whose trades must date a response, or show that it lags.
const WITNESSES: usize = 2;
/// The number of responses in a row that may prove nothing.
const USELESS_RESPONSES_MAX: u32 = 8;
const SAMPLE_EVERY: Duration = Duration::from_secs(5);
/// The time without tickers after they have proven unreliable; doubled each time, up to the maximum.
const SUSPENSION_FIRST: Duration = Duration::from_secs(120);
const SUSPENSION_MAX: Duration = Duration::from_secs(3_600);
/// After this long without a suspension, the next one is short again.
const FORGIVEN_AFTER: Duration = Duration::from_secs(1_800);

#[derive(Debug)]
pub(super) struct BulkProof {
    lag: LagAllowance,
    next_poll: BootTime,
    pub(super) is_requested: bool,
    next_sample: BootTime,
    useless_responses: u32,
    suspensions: u32,
    resumed_at: BootTime,
    /// Why the tickers were last suspended; cleared when they prove pairs again.
    pub(super) problem: Option<String>,
}

impl Default for BulkProof {
    fn default() -> Self {
        Self {
            lag: LagAllowance::new(TICKER_LAG_US),
            next_poll: BootTime::default(),
            is_requested: false,
            next_sample: BootTime::default(),
            useless_responses: 0,
            suspensions: 0,
            resumed_at: BootTime::default(),
            problem: None,
        }
    }
}

impl BulkProof {
    /// Returns how old a pair's proof may become while it waits for the next tickers.
    pub(super) fn patience(&self, now: BootTime) -> Duration {
        (self.lag.micros(now) + POLL_EVERY_US + PATIENCE_MARGIN_US).to_duration()
    }
}

impl Intake {
    /// Requests the tickers and a sample when they are due.
    pub(super) fn prove_in_bulk(&mut self, now: Now, out: &mut Actions) {
        let (api, now) = (&self.capabilities.venue.spec().ticker_api, now.boot);
        if api.counts.is_none() || self.streams.len() < BULK_PROOF_PAIRS_MIN {
            return;
        }
        if self.streams.values().any(Stream::has_disproved_ticker) {
            self.suspend_tickers(now, "they have omitted a trade".to_owned());
        }
        if now >= self.bulk.next_sample {
            self.bulk.next_sample = now + SAMPLE_EVERY;
            let patience = self.bulk.patience(now);
            let proven = self.streams.values_mut().filter(|it| it.is_proven_in_bulk(now, patience));
            proven.min_by_key(|it| it.listed_at()).into_iter().for_each(Stream::want_list);
        }
        if let Some(symbol) = self.streams.keys().next()
            && now >= self.bulk.next_poll
            && !std::mem::replace(&mut self.bulk.is_requested, true)
        {
            let path = api.path.to_owned();
            out.push(IntakeAction::fetch(symbol, FetchKind::Tickers, path, Priority::Listing));
        }
    }

    /// Handles the tickers as of `at_us`; `counts` is `None` if the request failed.
    pub(super) fn on_tickers(
        &mut self,
        now: Now,
        counts: Option<BTreeMap<Symbol, TradeCount>>,
        at_us: Micros,
        out: &mut Actions,
    ) {
        let (now, venue_us) = (now.boot, self.latest_venue_time_us.max(at_us));
        let allowance_us = self.bulk.lag.micros(now);
        self.bulk.is_requested = false;
        if now < self.bulk.next_poll {
            return; // The tickers were suspended while this request was in flight.
        }
        self.bulk.next_poll = now + time_until_poll(venue_us, allowance_us);
        let Some(counts) = counts.filter(|_| at_us > Micros::ZERO) else { return };
        let api = self.capabilities.venue.spec().ticker_api.counts.as_ref();
        let restarts_daily = api.is_some_and(|it| it.restarts_daily);
        let times = TickerTimes { at_us, before_us: venue_us + Micros::SECOND, restarts_daily };
        let (mut agreeing, mut counted) = (Vec::new(), Vec::new());
        for (symbol, count) in counts {
            let Some(stream) = self.streams.get_mut(&symbol) else { continue };
            if let Reading::Agrees { counted_us, lacks_us } =
                stream.compare_ticker(now, count, times)
            {
                counted.extend(counted_us);
                agreeing.push((symbol, lacks_us.map(|it| at_us.saturating_sub(it))));
            }
        }
        let mut lags_us: Vec<_> = agreeing.iter().filter_map(|it| it.1).collect();
        lags_us.sort_unstable();
        let lag_us = lags_us.into_iter().nth_back(WITNESSES - 1).unwrap_or_default();
        agreeing.retain(|(_, own_us)| own_us.is_none_or(|it| it <= allowance_us));
        self.bulk.lag.observe(now, lag_us);
        if self.bulk.lag.micros(now) > ALLOWANCE_MAX_US {
            let problem = format!("they trail the stream by {} s", lag_us / Micros::SECOND);
            return self.suspend_tickers(now, problem);
        }
        counted.sort_unstable();
        let dated_us = counted.iter().nth_back(WITNESSES - 1).filter(|_| lag_us <= allowance_us);
        let to_us = dated_us.map(|it| at_us.saturating_sub(self.bulk.lag.micros(now)).min(*it));
        let age = |to_us: &Micros| venue_us.saturating_sub(*to_us).to_duration();
        let Some(to_us) = to_us.filter(|it| age(it) < self.bulk.patience(now)) else {
            self.bulk.useless_responses += 1;
            if self.bulk.useless_responses >= USELESS_RESPONSES_MAX {
                self.suspend_tickers(now, "their counts do not follow the stream".to_owned());
            }
            return;
        };
        (self.bulk.useless_responses, self.bulk.problem) = (0, None);
        for (symbol, lag_us) in agreeing {
            if let Some(stream) = self.streams.get_mut(&symbol) {
                stream.on_ticker_agreed(now, lag_us.is_none().then(|| (to_us, age(&to_us))), out);
            }
        }
    }

    fn suspend_tickers(&mut self, now: BootTime, problem: String) {
        let bulk = &mut self.bulk;
        if now - bulk.resumed_at > FORGIVEN_AFTER {
            bulk.suspensions = 0;
        }
        let pause = exponential_delay(SUSPENSION_FIRST, bulk.suspensions, SUSPENSION_MAX);
        tracing::warn!(
            venue = self.capabilities.venue.as_str(),
            problem,
            pause_s = pause.as_secs(),
            "the tickers are unreliable; confirming each quiet pair singly"
        );
        (bulk.next_poll, bulk.useless_responses, bulk.problem) = (now + pause, 0, Some(problem));
        (bulk.suspensions, bulk.resumed_at) = (bulk.suspensions.saturating_add(1), now + pause);
        self.streams.values_mut().for_each(Stream::forget_ticker);
    }
}

/// Times the polls so that one of them proves the end of each minute as early as the lag allows.
fn time_until_poll(venue_us: Micros, allowance_us: Micros) -> Duration {
    let since_due_us = venue_us.saturating_sub(allowance_us + Micros::SECOND) % POLL_EVERY_US;
    let wait_us = POLL_EVERY_US - since_due_us;
    Micros::to_duration(if wait_us < POLL_EVERY_US / 3 { wait_us + POLL_EVERY_US } else { wait_us })
}
