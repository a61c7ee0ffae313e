//! The adapter for Kraken's WebSocket API v2.
//!
//! Trade ids are consecutive, so each missing trade is known and can be fetched by REST. Book messages have no sequence
//! number, only a checksum of the ten best levels, so a loss is detected but not its size, and the book is reloaded
//! from a snapshot. The next checksum detects 99% of dropped updates at depth 10, but only 75% at depth 1000, so a book
//! is subscribed no deeper than its liquidity bands need.

mod candles;
pub mod checksum;
mod decode;
mod rest;
pub(super) mod spec;
mod tickers;
pub mod v1;

use spec::SYMBOLS_MAX;
use std::collections::BTreeMap;

use serde_json::json;

use super::{
    Capabilities, Channel, ChecksumResult, DecodeError, TradeCursor, TradePage, VenueAdapter,
    VenueEvent,
};
use crate::book::Book;
use crate::model::{Instrument, PairStatus, Symbol};

/// The number of subscription requests that are remembered, in case one is rejected as a whole.
const RECENT_SUBSCRIPTIONS_MAX: usize = 64;

#[derive(Debug, Default)]
pub struct Kraken {
    /// The depth of the next book subscription.
    depth: usize,
    /// The depth of each book subscription that the venue has acknowledged. An unsubscribe request must repeat it.
    subscribed_depths: BTreeMap<Symbol, usize>,
    instruments: BTreeMap<Symbol, Instrument>,
    requests: u64,
    /// The pairs of the latest subscription requests, by `req_id`.
    recent_subscriptions: BTreeMap<u64, Vec<Symbol>>,
    large_quantities: checksum::LargeQuantities,
}

impl Kraken {
    pub fn new(depth: u16) -> Self {
        Self { depth: depth.into(), ..Self::default() }
    }

    /// Returns a new request id that encodes the channel, because a rejection names the symbol but not the channel.
    fn request_id(&mut self, channel: Channel) -> u64 {
        self.requests += 1;
        self.requests * CHANNEL_CODE_MODULUS + channel_code(channel)
    }

    fn instrument(&self, channel: Channel, symbol: &Symbol) -> Result<&Instrument, DecodeError> {
        self.instruments
            .get(symbol)
            .ok_or_else(|| DecodeError::NoInstrument { channel, symbol: symbol.clone() })
    }

    fn requests(&mut self, method: &str, channel: Channel, symbols: &[Symbol]) -> Vec<String> {
        let ends_books = method == "unsubscribe" && channel == Channel::Book;
        let mut by_depth: BTreeMap<usize, Vec<Symbol>> = BTreeMap::new();
        for symbol in symbols {
            let subscribed = self.subscribed_depths.get(symbol).filter(|_| ends_books);
            by_depth.entry(*subscribed.unwrap_or(&self.depth)).or_default().push(symbol.clone());
        }
        let chunks = by_depth
            .iter()
            .flat_map(|(depth, symbols)| symbols.chunks(SYMBOLS_MAX).map(|it| (*depth, it)));
        chunks.map(|(depth, symbols)| self.request(method, channel, symbols, depth)).collect()
    }

    fn request(
        &mut self,
        method: &str,
        channel: Channel,
        symbols: &[Symbol],
        depth: usize,
    ) -> String {
        let names: Vec<&str> = symbols.iter().map(Symbol::as_str).collect();
        let mut params = json!({ "channel": channel.to_string(), "symbol": names });
        if channel == Channel::Book {
            params["depth"] = json!(depth);
        }
        let req_id = self.request_id(channel);
        if method == "subscribe" {
            params["snapshot"] = json!(true);
            self.recent_subscriptions.insert(req_id, symbols.to_vec());
            if self.recent_subscriptions.len() > RECENT_SUBSCRIPTIONS_MAX {
                self.recent_subscriptions.pop_first();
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
        // The remaining statuses restrict order types: `cancel_only`, `post_only`, `limit_only` and `reduce_only`.
        Some(_) => PairStatus::Restricted,
    }
}

const CHANNEL_CODE_MODULUS: u64 = 4;

fn channel_code(channel: Channel) -> u64 {
    match channel {
        Channel::Instrument => 1,
        Channel::Trade => 2,
        Channel::Book => 3,
    }
}

fn channel_of_request(req_id: u64) -> Option<Channel> {
    let channels = [Channel::Instrument, Channel::Trade, Channel::Book];
    channels.into_iter().find(|channel| channel_code(*channel) == req_id % CHANNEL_CODE_MODULUS)
}

impl VenueAdapter for Kraken {
    fn capabilities(&self) -> Capabilities {
        spec::capabilities()
    }

    fn new_instance(&self) -> Box<dyn VenueAdapter> {
        Box::new(Self { depth: self.depth, ..Self::default() })
    }

    fn opening_messages(&mut self) -> Vec<String> {
        self.subscribed_depths.clear();
        let req_id = self.request_id(Channel::Instrument);
        // Without `include_tokenized_assets`, tokenized shares such as `AAPLx/USD` are omitted.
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

    fn set_book_depth(&mut self, levels: usize) {
        self.depth = levels;
    }

    fn ping(&mut self) -> Option<String> {
        self.requests += 1;
        let req_id = self.requests * CHANNEL_CODE_MODULUS;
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

    fn verify_checksum(&self, book: &Book, symbol: &Symbol, claimed: u32) -> ChecksumResult {
        ChecksumResult::of(self.large_quantities.checksum(book, symbol), claimed)
    }

    fn set_instrument(&mut self, instrument: Instrument) {
        self.instruments.insert(instrument.symbol.clone(), instrument);
    }

    fn trades_path(&self, symbol: &Symbol, from: TradeCursor) -> Option<String> {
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
