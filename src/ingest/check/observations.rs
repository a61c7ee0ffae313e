//! Decodes a recording with the venue's adapters, and notes what it shows.

use super::Comparisons;
use super::capture::{BOOK_LEVELS, newest_page};
use crate::candles::{CandleList, CandleOffer};
use crate::model::{Instrument, PairStatus, Symbol, Trade, VenueId};
use crate::recording::{Entry, Event, Purpose, RecordedResponse, Recording};
use crate::rest::{HttpResponse, Outcome, RestResponse};
use crate::series::is_out_of_order;
use crate::stream::{Reading, Tally, TickerTimes, VerifiedBook};
use crate::tickers::decode_counts;
use crate::venue::{BookMessage, DecodeError, TradePage, VenueAdapter, VenueEvent};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::tls::error_chain;
use hyper::StatusCode;
use hyper::header::HeaderName;
use std::collections::BTreeMap;

pub(super) struct Observations {
    pub venue: VenueId,
    /// The adapter of each connection, by its path. The first also decodes REST responses.
    adapters: Vec<(&'static str, Box<dyn VenueAdapter>)>,
    pub listed: Option<Vec<Instrument>>,
    pub pairs: BTreeMap<Symbol, PairObservations>,
    pub responses: Comparisons,
    pub connections: Comparisons,
    pub frames: Comparisons,
    pub ids: Comparisons,
    pub books: Comparisons,
    pub levels: Comparisons,
    /// The first trade of a new numbering.
    pub renumbered: Option<Trade>,
    pub tickers: TickerObservations,
    pub pace: PaceObservations,
    /// Of each dated response: its `Age`, and how far its `Date` is ahead of the recording host's clock.
    pub ages_ms: Vec<u64>,
    pub clock_offsets_ms: Vec<i64>,
    /// The bytes of the largest response as it was sent, and decompressed.
    pub largest_response: Option<(usize, usize)>,
    /// The bytes of all book updates, and the times of the first and the last frame.
    pub book_bytes: usize,
    pub frame_times_ms: Option<(u64, u64)>,
}

#[derive(Default)]
pub(super) struct PairObservations {
    pub streamed: BTreeMap<TradeId, Trade>,
    /// The lists of the latest trades, each with its time.
    pub lists: Vec<(Micros, TradePage)>,
    pub candles: Vec<CandleList>,
    pub book: Option<VerifiedBook>,
    tally: Tally,
    last: Option<Trade>,
}

#[derive(Default)]
pub(super) struct TickerObservations {
    pub responses: u64,
    pub live_trades: u64,
    /// The number of rows whose count had followed the stream.
    pub counted: u64,
    pub lag_us: Micros,
}

#[derive(Default)]
pub(super) struct PaceObservations {
    /// The number of requests of the burst that were accepted before any refusal.
    pub accepted: usize,
    /// The number of all requests before the first refusal.
    pub refused_after: Option<u64>,
    sent: u64,
}

impl Observations {
    pub fn of(recording: &Recording) -> Self {
        let kinds = recording.venue.spec().connections.iter();
        let mut seen = Self {
            venue: recording.venue,
            adapters: kinds.map(|it| (it.path, (it.new_adapter)())).collect(),
            listed: None,
            pairs: BTreeMap::new(),
            responses: Comparisons::default(),
            connections: Comparisons::default(),
            frames: Comparisons::default(),
            ids: Comparisons::default(),
            books: Comparisons::default(),
            levels: Comparisons::default(),
            renumbered: None,
            tickers: TickerObservations::default(),
            pace: PaceObservations::default(),
            ages_ms: Vec::new(),
            clock_offsets_ms: Vec::new(),
            largest_response: None,
            book_bytes: 0,
            frame_times_ms: None,
        };
        recording.entries.iter().for_each(|entry| seen.add(entry));
        for (symbol, pair) in &seen.pairs {
            if pair.book.as_ref().is_some_and(VerifiedBook::is_crossed) {
                seen.books.add(Some(format!("the best bid of {symbol} is above its best ask")));
            }
        }
        seen
    }

    fn add(&mut self, Entry { at_ms, event }: &Entry) {
        match event {
            Event::Response(response) => self.add_response(*at_ms, response),
            Event::Failed { purpose: Purpose::Pace, .. } | Event::Sent { .. } => {}
            Event::Failed { error, .. } => self.responses.add(Some(error.clone())),
            Event::Pair { symbol, price_scale, qty_scale } => self.set_instrument(&Instrument {
                symbol: symbol.clone(),
                price_scale: *price_scale,
                qty_scale: *qty_scale,
                status: PairStatus::Trading,
            }),
            Event::Connected { .. } => self.connections.add(None),
            Event::Closed { error, .. } => self.connections.add(Some(error.clone())),
            Event::Received { stream, text } => self.add_frame(*at_ms, stream, text),
        }
    }

    fn set_instrument(&mut self, instrument: &Instrument) {
        self.adapters.iter_mut().for_each(|(_, it)| it.set_instrument(instrument.clone()));
    }

    fn add_frame(&mut self, at_ms: u64, stream: &str, text: &str) {
        self.frame_times_ms = Some((self.frame_times_ms.map_or(at_ms, |it| it.0), at_ms));
        let index = self.adapters.iter().position(|(path, _)| *path == stream).unwrap_or(0);
        let (adapter, mut events) = (&mut self.adapters[index].1, Vec::new());
        let decoded = adapter.decode(text.as_bytes(), &mut events);
        let fills = adapter.fills_of_last_trade();
        self.frames.add(decoded.err().map(|error| error_chain(&error)));
        for event in events {
            match event {
                VenueEvent::Trades { trades, snapshot } => {
                    self.tickers.live_trades += if snapshot { 0 } else { trades.len() as u64 };
                    trades.into_iter().for_each(|trade| self.add_trade(trade, fills));
                }
                VenueEvent::Book(message) => {
                    self.book_bytes += if message.snapshot { 0 } else { text.len() };
                    self.add_book_message(index, &message);
                }
                VenueEvent::Refused { reason, .. } | VenueEvent::RequestRefused { reason, .. } => {
                    self.connections.add(Some(format!("a subscription was refused: {reason}")));
                }
                VenueEvent::Status { halted: Some(status) } => {
                    self.connections.add(Some(format!("the venue reports {status}")));
                }
                VenueEvent::FramesLost => self.connections.add(Some("frames were lost".to_owned())),
                _ => {}
            }
        }
    }

    fn add_trade(&mut self, trade: Trade, fills: Option<u64>) {
        let (symbol, id) = (&trade.source.symbol, trade.id);
        let pair = self.pairs.entry(symbol.clone()).or_default();
        if let Some(last) = &pair.last {
            let is_renumbered =
                id <= last.id && is_out_of_order(trade.id_and_time(), last.id_and_time());
            if is_renumbered {
                self.renumbered.get_or_insert(trade.clone());
                pair.streamed.clear();
            } else if id <= last.id {
                pair.streamed.insert(id, trade);
                return;
            }
            let is_next = last.id.checked_add(1) == Some(id);
            self.ids.add((!is_next).then(|| format!("{symbol} went from {} to {id}", last.id)));
            if !is_next {
                pair.tally = Tally::default();
            }
        }
        pair.tally.add(&trade, fills);
        pair.last = Some(trade.clone());
        pair.streamed.insert(id, trade);
    }

    fn add_book_message(&mut self, adapter: usize, message: &BookMessage) {
        let (adapter, symbol) = (&*self.adapters[adapter].1, &message.symbol);
        let new_book = || VerifiedBook::new(adapter.capabilities().book_extent, Some(BOOK_LEVELS));
        let book = self.pairs.entry(symbol.clone()).or_default().book.get_or_insert_with(new_book);
        match book.replay(message, adapter) {
            Ok(true) => self.books.add(None),
            Ok(false) => {}
            Err(gap) => self.books.add(Some(format!("{symbol}: {}", gap.description()))),
        }
        for level in message.bids.iter().chain(&message.asks) {
            let fault = || format!("a level of {symbol} is too large or unreadable");
            self.levels.add((!level.is_known()).then(fault));
        }
    }

    fn add_response(&mut self, at_ms: u64, recorded: &RecordedResponse) {
        let header = |(name, value): (&String, &String)| {
            Some((name.parse::<HeaderName>().ok()?, value.parse().ok()?))
        };
        let response = HttpResponse {
            status: StatusCode::from_u16(recorded.status).unwrap_or(StatusCode::BAD_GATEWAY),
            headers: recorded.headers.iter().filter_map(header).collect(),
            body: recorded.body.clone().into(),
            sent_bytes: recorded.sent_bytes,
        };
        let outcome = response.outcome(&self.adapters[0].1.capabilities().rest.body_errors);
        let is_burst = recorded.purpose == Purpose::Pace;
        if outcome == Outcome::RateLimit || (is_burst && matches!(outcome, Outcome::OtherError(_)))
        {
            self.pace.refused_after.get_or_insert(self.pace.sent);
            return;
        }
        self.pace.sent += 1;
        if is_burst {
            let is_accepted = outcome == Outcome::Accepted && self.pace.refused_after.is_none();
            self.pace.accepted += usize::from(is_accepted);
            return;
        }
        let route = recorded.path.split('?').next().unwrap_or_default();
        let fault = match response.current_at() {
            _ if !response.status.is_success() => Some(format!("status {}", recorded.status)),
            None => Some("no Date header".to_owned()),
            Some(at) => {
                self.ages_ms.push(response.age().0);
                self.clock_offsets_ms
                    .push((at + response.age()).0.cast_signed().saturating_sub_unsigned(at_ms));
                let sizes = (response.sent_bytes, response.body.len());
                self.largest_response =
                    self.largest_response.filter(|it| it.1 >= sizes.1).or(Some(sizes));
                let decoded = self.decode_body(
                    recorded,
                    &RestResponse { body: response.body, at },
                    WallTime(at_ms),
                );
                decoded.err().map(|error| error_chain(&error))
            }
        };
        self.responses.add(fault.map(|fault| format!("{route}: {fault}")));
    }

    fn decode_body(
        &mut self,
        recorded: &RecordedResponse,
        response: &RestResponse,
        received_at: WallTime,
    ) -> Result<(), DecodeError> {
        let (adapter, at_us) = (&self.adapters[0].1, response.at.micros());
        match (recorded.purpose, &recorded.symbol) {
            (Purpose::Pairs, _) => {
                let listed = adapter.decode_pairs(&response.body)?;
                listed.iter().for_each(|it| self.set_instrument(it));
                self.listed = Some(listed);
            }
            (Purpose::Tickers, _) => self.compare_tickers(response, received_at)?,
            (Purpose::Trades, Some(symbol)) => {
                let page = adapter.decode_trades(symbol, &response.body)?;
                self.pairs.entry(symbol.clone()).or_default().lists.push((at_us, page));
            }
            (Purpose::Book, Some(symbol)) => {
                let snapshot = adapter.decode_book(symbol, &response.body)?;
                self.add_book_message(0, &snapshot);
            }
            (Purpose::MinuteCandles | Purpose::HourCandles, Some(symbol)) => {
                let minutes = if recorded.purpose == Purpose::MinuteCandles { 1 } else { 60 };
                let request = newest_page(CandleOffer::of(self.venue), minutes, response.at);
                let list = CandleList::decode(self.venue, &request, response)?;
                self.pairs.entry(symbol.clone()).or_default().candles.push(list);
            }
            (Purpose::Pace | Purpose::FundingRates | Purpose::OpenInterest, _) | (_, None) => {}
        }
        Ok(())
    }

    fn compare_tickers(
        &mut self,
        response: &RestResponse,
        received_at: WallTime,
    ) -> Result<(), DecodeError> {
        let api = self.venue.spec().ticker_api.counts.as_ref();
        let [at_us, before_us] = [response.at, received_at.max(response.at)].map(|it| it.micros());
        let times = TickerTimes {
            at_us,
            before_us,
            restarts_daily: api.is_some_and(|it| it.restarts_daily),
        };
        self.tickers.responses += 1;
        for (symbol, count) in decode_counts(self.venue, &response.body, self.pairs.keys())? {
            let reading =
                self.pairs.get_mut(&symbol).map(|it| it.tally.compare(count, times, Micros::ZERO));
            if let Some(Reading::Agrees { counted_us, lacks_us }) = reading {
                self.tickers.counted += u64::from(counted_us.is_some());
                let lag_us = lacks_us.map_or(Micros::ZERO, |it| at_us.saturating_sub(it));
                self.tickers.lag_us = self.tickers.lag_us.max(lag_us);
            }
        }
        Ok(())
    }
}

impl PairObservations {
    /// Returns the trades that the stream or any list had, by id.
    pub fn known_trades(&self) -> BTreeMap<TradeId, &Trade> {
        let listed = self.lists.iter().flat_map(|(_, page)| &page.trades);
        listed.chain(self.streamed.values()).map(|it| (it.id, it)).collect()
    }
}
