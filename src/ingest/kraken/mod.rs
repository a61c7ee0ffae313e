//! Kraken, WebSocket API v2: the first venue.
//!
//! Trades carry ids that step by one, so a loss is known id by id and repaired over REST. Books
//! carry a checksum of their ten best levels after each message and no sequence at all, so a loss
//! is known but not its size, and the book begins again from a snapshot. At depth 10 a dropped
//! update shows at the next one in 99 cases of 100; at depth 1000 only in 75, which is why 10 is
//! the default.
//!
//! Next: `decode.rs` for frames, `rest.rs` for the REST answers, `checksum.rs` for the sum.

pub mod checksum;
mod decode;
mod rest;
pub mod v1;

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;

use super::book::Book;
use super::model::{Instrument, PairStatus, Symbol, VenueId};
use super::rest::RestLimits;
use super::venue::{
    Capabilities, Channel, ChecksumResult, Cursor, DecodeError, Paging, TradePage, Venue,
    VenueEvent,
};

/// Book depths the venue offers.
pub const DEPTHS: [u16; 5] = [10, 25, 100, 500, 1000];

/// In one request. The venue names no bound; each symbol is answered for itself.
const SYMBOLS_MAX: usize = 50;
/// Subscription requests that are remembered, in case one is refused as a whole.
const REMEMBERED_MAX: usize = 64;

#[derive(Debug)]
pub struct Kraken {
    depth: u16,
    instruments: BTreeMap<Symbol, Instrument>,
    requests: u64,
    /// The pairs of the latest subscription requests, by `req_id`.
    asked: BTreeMap<u64, Vec<Symbol>>,
}

impl Kraken {
    pub fn new(depth: u16) -> Self {
        Self { depth, instruments: BTreeMap::new(), requests: 0, asked: BTreeMap::new() }
    }

    /// A request id that remembers its channel: refusals name the symbol but not the channel.
    fn request_id(&mut self, channel: Channel) -> u64 {
        self.requests += 1;
        self.requests * REQUEST_KINDS + channel_code(channel)
    }

    fn instrument(&self, channel: Channel, symbol: &Symbol) -> Result<&Instrument, DecodeError> {
        self.instruments
            .get(symbol)
            .ok_or_else(|| DecodeError::NoInstrument { channel, symbol: symbol.clone() })
    }

    fn requests(&mut self, method: &str, channel: Channel, symbols: &[Symbol]) -> Vec<String> {
        let some = symbols.chunks(SYMBOLS_MAX);
        some.map(|symbols| self.request(method, channel, symbols)).collect()
    }

    fn request(&mut self, method: &str, channel: Channel, symbols: &[Symbol]) -> String {
        let names: Vec<&str> = symbols.iter().map(Symbol::as_str).collect();
        let mut params = json!({ "channel": channel.to_string(), "symbol": names });
        match channel {
            Channel::Book => params["depth"] = json!(self.depth),
            Channel::Trade | Channel::Instrument => {}
        }
        let req_id = self.request_id(channel);
        if method == "subscribe" {
            params["snapshot"] = json!(true);
            self.asked.insert(req_id, symbols.to_vec());
            if self.asked.len() > REMEMBERED_MAX {
                self.asked.pop_first();
            }
        }
        json!({ "method": method, "params": params, "req_id": req_id }).to_string()
    }
}

fn pair_status(status: Option<&str>) -> PairStatus {
    match status {
        None | Some("online") => PairStatus::Trading,
        Some("delisted") => PairStatus::Delisted,
        Some("maintenance" | "work_in_progress") => PairStatus::Suspended,
        // `cancel_only`, `post_only`, `limit_only` and `reduce_only`.
        Some(_) => PairStatus::Restricted,
    }
}

const REQUEST_KINDS: u64 = 4;

fn channel_code(channel: Channel) -> u64 {
    match channel {
        Channel::Instrument => 1,
        Channel::Trade => 2,
        Channel::Book => 3,
    }
}

fn channel_of_request(req_id: u64) -> Option<Channel> {
    match req_id % REQUEST_KINDS {
        1 => Some(Channel::Instrument),
        2 => Some(Channel::Trade),
        3 => Some(Channel::Book),
        _ => None,
    }
}

impl Venue for Kraken {
    fn capabilities(&self) -> Capabilities {
        Capabilities {
            venue: VenueId::Kraken,
            channels: Channel::ALL,
            pairs_max: usize::MAX,
            pairs_per_request: SYMBOLS_MAX,
            paging: Paging::ByTime,
            lives_for: None,
            lists_pairs: true,
            cuts_books: true,
            // Something comes each second: a heartbeat where there is nothing else.
            silence_max: Duration::from_secs(10),
            quiet_max: Duration::from_secs(10),
            // 150 attempts in 10 min per address end in a ban that REST shares; this is 120 + 10.
            connect_every: Duration::from_secs(5),
            connect_burst: 10,
            // `Trades` is limited per address and pair.
            rest: RestLimits {
                is_throttled: rest::is_throttled,
                ..RestLimits::per_pair(Duration::from_secs(1))
            },
        }
    }

    fn anew(&self) -> Box<dyn Venue> {
        Box::new(Self::new(self.depth))
    }

    fn hello(&mut self) -> Vec<String> {
        let req_id = self.request_id(Channel::Instrument);
        // Without the third, shares as tokens (`AAPLx/USD`) are left out.
        let params = json!({
            "channel": "instrument", "snapshot": true, "include_tokenized_assets": true,
        });
        vec![json!({ "method": "subscribe", "params": params, "req_id": req_id }).to_string()]
    }

    fn subscribe(&mut self, channel: Channel, symbols: &[Symbol]) -> Vec<String> {
        self.requests("subscribe", channel, symbols)
    }

    fn unsubscribe(&mut self, channel: Channel, symbols: &[Symbol]) -> Vec<String> {
        self.requests("unsubscribe", channel, symbols)
    }

    fn ping(&mut self) -> Option<String> {
        self.requests += 1;
        let req_id = self.requests * REQUEST_KINDS;
        Some(json!({ "method": "ping", "req_id": req_id }).to_string())
    }

    fn decode(&mut self, frame: &[u8], out: &mut Vec<VenueEvent>) -> Result<(), DecodeError> {
        let before = out.len();
        let result = self.decode_frame(frame, out);
        if result.is_err() {
            out.truncate(before);
        }
        result
    }

    fn check(&self, book: &Book, _: &Symbol, claimed: u32) -> ChecksumResult {
        let computed = checksum::book_checksum(book);
        if computed == claimed {
            ChecksumResult::Passed
        } else {
            ChecksumResult::Failed { computed }
        }
    }

    fn learn(&mut self, instrument: Instrument) {
        self.instruments.insert(instrument.symbol.clone(), instrument);
    }

    fn trades_path(&self, symbol: &Symbol, from: Cursor) -> Option<String> {
        Some(rest::trades_path(symbol, from.at_us))
    }

    fn latest_trades_path(&self, symbol: &Symbol) -> String {
        rest::latest_trades_path(symbol)
    }

    fn decode_trades(&self, symbol: &Symbol, body: &[u8]) -> Result<TradePage, DecodeError> {
        rest::decode_trades(self.instrument(Channel::Trade, symbol)?, body)
    }

    fn pairs_path(&self) -> &'static str {
        "/0/public/AssetPairs"
    }

    fn decode_pairs(&self, body: &[u8]) -> Result<Vec<Instrument>, DecodeError> {
        rest::decode_pairs(body)
    }

    fn instrument_path(&self, symbol: &Symbol) -> String {
        rest::instrument_path(symbol)
    }

    fn decode_instruments(
        &self,
        symbol: &Symbol,
        body: &[u8],
    ) -> Result<Vec<Instrument>, DecodeError> {
        rest::decode_instrument(symbol, body).map(|instrument| vec![instrument])
    }
}
