//! The adapter for OKX's US entity, API v5. Its dollar books have names such as `BTC-USDC`.
//!
//! The public endpoint aggregates trades, and individual trades come from a separate endpoint. Books and trades
//! therefore use separate connections, each with its own instance of this adapter. Trade ids are consecutive per pair,
//! and REST lists trades by id. Each book update names the sequence number of the previous one. A checksum of 0 means
//! that the venue no longer provides it.

mod candles;
pub(super) mod spec;
mod tickers;

use crate::fields::{
    FieldParser, format_dashed, parse_array, parse_dashed, parse_json, readable_rows,
    scale_of_step, symbol_of_assets,
};
use crate::rest::BodyErrors;
use cryptorun_core::types::market_time::Micros;
use spec::{CHECKSUM_LEVELS, DISCONNECT_NOTICE_CODE, PAGE_SIZE};
use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::{
    BookMessage, Capabilities, Channel, ChecksumResult, DecodeError, LATEST_TRADES_COUNT,
    TradeCursor, TradePage, UpdateRange, VenueAdapter, VenueEvent,
};
use crate::book::Book;
use crate::decimal::render;
use crate::model::{BookLevel, Instrument, PairStatus, Side, Symbol, Trade, VenueId};

#[derive(Debug)]
pub struct Okx {
    /// The channel that this connection carries: trades or books.
    carried_channel: Channel,
    pairs: BTreeMap<Symbol, Instrument>,
    request_count: u64,
}

#[derive(Deserialize)]
struct Envelope<'a> {
    event: Option<&'a str>,
    #[serde(borrow)]
    arg: Option<Argument<'a>>,
    action: Option<&'a str>,
    #[serde(borrow)]
    data: Option<&'a RawValue>,
    code: Option<&'a str>,
    msg: Option<String>,
}

#[derive(Deserialize)]
struct Argument<'a> {
    channel: &'a str,
    #[serde(rename = "instId")]
    product: Option<&'a str>,
}

/// Price, quantity, a field that is always 0, and the number of orders.
type LevelData<'a> = (&'a str, &'a str, &'a str, &'a str);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct BookData<'a> {
    #[serde(borrow)]
    asks: Vec<LevelData<'a>>,
    #[serde(borrow)]
    bids: Vec<LevelData<'a>>,
    ts: &'a str,
    checksum: Option<i64>,
    seq_id: Option<i64>,
    prev_seq_id: Option<i64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct TradeData<'a> {
    trade_id: &'a str,
    px: &'a str,
    sz: &'a str,
    side: &'a str,
    ts: &'a str,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PairData<'a> {
    base_ccy: &'a str,
    quote_ccy: &'a str,
    tick_sz: &'a str,
    lot_sz: &'a str,
    state: &'a str,
}

/// The envelope of a REST response.
#[derive(Deserialize)]
struct RestEnvelope<'a> {
    code: &'a str,
    msg: Option<String>,
    #[serde(borrow)]
    data: Option<&'a RawValue>,
}

impl RestEnvelope<'_> {
    fn error(&self) -> Option<String> {
        let reason = self.msg.as_deref().unwrap_or_default();
        (self.code != "0").then(|| format!("{} {reason:.200}", self.code))
    }
}

pub(crate) const BODY_ERRORS: BodyErrors = BodyErrors {
    read: |body| serde_json::from_slice::<RestEnvelope<'_>>(body).ok()?.error(),
    rate_limits: &["50011 "],
    // An invalid parameter, and an unknown instrument.
    of_the_request: &["51000 ", "51001 "],
};

fn millis_to_us(text: &str) -> Option<Micros> {
    text.parse::<u64>().ok()?.checked_mul(1_000).map(Micros)
}

fn parse_rest_response<'a, T: Deserialize<'a>>(
    channel: Channel,
    body: &'a [u8],
) -> Result<Vec<T>, DecodeError> {
    let response: RestEnvelope<'a> = parse_json(channel, body)?;
    if let Some(reason) = response.error() {
        return Err(DecodeError::ErrorResponse { reason });
    }
    parse_array(channel, response.data)
}

fn parse_trade(instrument: &Instrument, data: &TradeData<'_>) -> Result<Trade, DecodeError> {
    let fields = FieldParser { channel: Channel::Trade, instrument };
    let id = data.trade_id.parse().map_err(|_| fields.malformed_field_error("tradeId"))?;
    let taker = match data.side {
        "buy" => Some(Side::Buy),
        "sell" => Some(Side::Sell),
        _ => None,
    };
    fields.trade(VenueId::Okx, id, (data.px, data.sz), taker, millis_to_us(data.ts))
}

impl Okx {
    /// Creates an adapter for either the trade or the book channel.
    pub fn new(carried_channel: Channel) -> Self {
        Self { carried_channel, pairs: BTreeMap::new(), request_count: 0 }
    }

    fn request(&mut self, op: &str, channel: Channel, symbols: &[Symbol]) -> Vec<String> {
        let Some(name) = channel_name(channel) else { return Vec::new() };
        let argument =
            |symbol: &Symbol| json!({ "channel": name, "instId": format_dashed(symbol) });
        let arguments: Vec<_> = symbols.iter().map(argument).collect();
        self.request_count += 1;
        let id = self.request_count.to_string();
        vec![json!({ "id": id, "op": op, "args": arguments }).to_string()]
    }

    fn find_instrument(
        &self,
        channel: Channel,
        symbol: &Symbol,
    ) -> Result<&Instrument, DecodeError> {
        let unknown = || DecodeError::NoInstrument { channel, symbol: symbol.clone() };
        self.pairs.get(symbol).ok_or_else(unknown)
    }

    fn decode_data(
        &self,
        channel: Channel,
        envelope: &Envelope<'_>,
        symbol: &Symbol,
        out: &mut Vec<VenueEvent>,
    ) -> Result<(), DecodeError> {
        let instrument = self.find_instrument(channel, symbol)?;
        if channel == Channel::Trade {
            let rows: Vec<TradeData<'_>> = parse_array(channel, envelope.data)?;
            let trades = rows.iter().map(|row| parse_trade(instrument, row));
            let mut trades = trades.collect::<Result<Vec<_>, _>>()?;
            trades.sort_by_key(|trade| trade.id);
            out.push(VenueEvent::Trades { snapshot: false, trades });
            return Ok(());
        }
        for data in parse_array::<BookData<'_>>(channel, envelope.data)? {
            let fields = FieldParser { channel, instrument };
            let side = |levels: &[LevelData<'_>]| -> Result<Vec<BookLevel>, DecodeError> {
                let texts = levels.iter().map(|(price, qty, ..)| (*price, *qty));
                fields.levels(texts, envelope.action == Some("snapshot"))
            };
            let number = |id: i64| u64::try_from(id).ok();
            let update_range = data.seq_id.and_then(number).map(|last| {
                // A snapshot has no previous sequence number: `prevSeqId` is -1.
                UpdateRange { after: data.prev_seq_id.and_then(number).unwrap_or(last), last }
            });
            out.push(VenueEvent::Book(BookMessage {
                symbol: symbol.clone(),
                snapshot: envelope.action == Some("snapshot"),
                bids: side(&data.bids)?,
                asks: side(&data.asks)?,
                checksum: data.checksum.filter(|sum| *sum != 0).map(|sum| sum as u32),
                update_range,
                at_us: Some(
                    millis_to_us(data.ts).ok_or_else(|| fields.malformed_field_error("ts"))?,
                ),
            }));
        }
        Ok(())
    }
}

fn channel_name(channel: Channel) -> Option<&'static str> {
    match channel {
        Channel::Trade => Some("trades-all"),
        Channel::Book => Some("books"),
        Channel::Instrument => None,
    }
}

fn parse_channel(name: &str) -> Option<Channel> {
    [Channel::Trade, Channel::Book].into_iter().find(|channel| channel_name(*channel) == Some(name))
}

/// Returns the word after `key` in an error text.
fn word_after<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    text.split_once(key)?.1.split([',', ' ']).next()
}

/// Computes the CRC32 of the best levels, with bids and asks alternating and without trailing zeros.
fn checksum(book: &Book, instrument: &Instrument) -> u32 {
    let text = |value: i64, scale| {
        let text = render(value.into(), scale);
        match text.contains('.') {
            true => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
            false => text,
        }
    };
    let level = |level: BookLevel| {
        [text(level.price, instrument.price_scale), text(level.qty, instrument.qty_scale)].join(":")
    };
    let (mut bids, mut asks) =
        (book.bids().take(CHECKSUM_LEVELS), book.asks().take(CHECKSUM_LEVELS));
    let mut all = Vec::with_capacity(2 * CHECKSUM_LEVELS);
    for _ in 0..CHECKSUM_LEVELS {
        all.extend(bids.next().map(level));
        all.extend(asks.next().map(level));
    }
    crc32fast::hash(all.join(":").as_bytes())
}

impl VenueAdapter for Okx {
    fn capabilities(&self) -> Capabilities {
        spec::capabilities(self.carried_channel)
    }

    fn new_instance(&self) -> Box<dyn VenueAdapter> {
        Box::new(Self::new(self.carried_channel))
    }

    fn subscribe(&mut self, channel: Channel, symbols: &[Symbol]) -> Vec<String> {
        self.request("subscribe", channel, symbols)
    }

    fn unsubscribe(&mut self, channel: Channel, symbols: &[Symbol]) -> Vec<String> {
        self.request("unsubscribe", channel, symbols)
    }

    fn ping(&mut self) -> Option<String> {
        Some("ping".to_owned())
    }

    fn decode(&mut self, frame: &[u8], out: &mut Vec<VenueEvent>) -> Result<(), DecodeError> {
        if frame == b"pong" {
            out.push(VenueEvent::Heartbeat);
            return Ok(());
        }
        let envelope: Envelope<'_> =
            serde_json::from_slice(frame).map_err(|source| DecodeError::NotJson { source })?;
        let channel = envelope.arg.as_ref().and_then(|arg| parse_channel(arg.channel));
        let symbol = envelope.arg.as_ref().and_then(|arg| parse_dashed(arg.product?));
        match (envelope.event, channel, symbol) {
            (None, Some(channel), Some(symbol)) => {
                let before = out.len();
                let result = self.decode_data(channel, &envelope, &symbol, out);
                if result.is_err() {
                    out.truncate(before);
                }
                return result;
            }
            (Some("subscribe"), Some(channel), symbol) => {
                out.push(VenueEvent::Subscribed { channel, symbol });
            }
            (Some("unsubscribe"), Some(channel), symbol) => {
                out.push(VenueEvent::Unsubscribed { channel, symbol });
            }
            (Some("error"), channel, symbol) => {
                // An error has no `arg` field, so take the channel and pair from its text, such as "…
                // channel:books,instId:ODD-USD doesn't exist".
                let text = envelope.msg.unwrap_or_default();
                let channel = channel.or_else(|| parse_channel(word_after(&text, "channel:")?));
                let symbol = symbol.or_else(|| parse_dashed(word_after(&text, "instId:")?));
                let reason = text.chars().take(200).collect();
                out.push(VenueEvent::Refused { channel, symbol, reason });
            }
            (Some("notice"), ..) if envelope.code == Some(DISCONNECT_NOTICE_CODE) => {
                out.push(VenueEvent::DisconnectNotice)
            }
            (Some("notice" | "channel-conn-count"), ..) => out.push(VenueEvent::Ignored),
            _ => out.push(VenueEvent::Unknown),
        }
        Ok(())
    }

    fn verify_checksum(&self, book: &Book, symbol: &Symbol, claimed: u32) -> ChecksumResult {
        let computed = self.pairs.get(symbol).map_or(0, |pair| checksum(book, pair));
        ChecksumResult::of(computed, claimed)
    }

    fn set_instrument(&mut self, instrument: Instrument) {
        self.pairs.insert(instrument.symbol.clone(), instrument);
    }

    /// Builds the REST path for a page of trades. Despite its name, OKX's `after` parameter selects the trades with
    /// lower ids, newest first.
    fn trades_path(&self, symbol: &Symbol, from: TradeCursor) -> Option<String> {
        let (product, after_id) =
            (format_dashed(symbol), from.id?.saturating_add(PAGE_SIZE as u64));
        Some(format!(
            "/api/v5/market/history-trades?instId={product}&type=1&after={after_id}&limit={PAGE_SIZE}"
        ))
    }

    fn decode_trades(&self, symbol: &Symbol, body: &[u8]) -> Result<TradePage, DecodeError> {
        let channel = Channel::Trade;
        let rows: Vec<&RawValue> = parse_rest_response(channel, body)?;
        let instrument = self.find_instrument(channel, symbol)?;
        Ok(TradePage::read(&rows, PAGE_SIZE, |row| {
            parse_trade(instrument, &parse_json(channel, row)?)
        }))
    }

    fn latest_trades_path(&self, symbol: &Symbol) -> String {
        format!(
            "/api/v5/market/trades?instId={}&limit={LATEST_TRADES_COUNT}",
            format_dashed(symbol)
        )
    }

    fn pairs_path(&self) -> &'static str {
        "/api/v5/public/instruments?instType=SPOT"
    }

    fn decode_pairs(&self, body: &[u8]) -> Result<Vec<Instrument>, DecodeError> {
        let pairs = readable_rows(parse_rest_response(Channel::Instrument, body)?);
        let instrument = |pair: PairData<'_>| {
            Some(Instrument {
                symbol: symbol_of_assets(pair.base_ccy, pair.quote_ccy)?,
                price_scale: scale_of_step(pair.tick_sz)?,
                qty_scale: scale_of_step(pair.lot_sz)?,
                status: match pair.state {
                    "live" => PairStatus::Trading,
                    "post_only" => PairStatus::Restricted,
                    _ => PairStatus::Suspended,
                },
            })
        };
        Ok(pairs.filter_map(instrument).collect())
    }
}
