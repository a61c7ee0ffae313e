//! The adapter for Coinbase Advanced Trade.
//!
//! All frames of a connection share one sequence number. A lost frame is therefore always detected, but its channel is
//! unknown, so the client reconnects. Trade ids are consecutive per pair, and REST lists trades by id. The venue
//! reports the maker's side, which the adapter inverts.

mod candles;
pub(super) mod spec;
mod tickers;

use crate::fields::{
    FieldParser, format_dashed, parse_array, parse_dashed, parse_json, readable_rows,
    scale_of_step, symbol_of_assets,
};
use cryptorun_core::types::market_time::Micros;
use spec::PAGE_SIZE;
use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::{
    BookMessage, Capabilities, Channel, DecodeError, LATEST_TRADES_COUNT, TradeCursor, TradePage,
    VenueAdapter, VenueEvent,
};
use crate::model::{Instrument, PairStatus, Side, Symbol, Trade, VenueId};
use crate::venue_time::rfc3339_us;

#[derive(Debug, Default)]
pub struct Coinbase {
    pairs: BTreeMap<Symbol, Instrument>,
    /// The expected sequence number of the next frame; `None` before the first frame.
    next_sequence: Option<u64>,
}

#[derive(Deserialize)]
struct Envelope<'a> {
    channel: Option<&'a str>,
    timestamp: Option<&'a str>,
    sequence_num: Option<u64>,
    #[serde(borrow)]
    events: Option<&'a RawValue>,
    /// The type of a message without data, such as `error`.
    #[serde(rename = "type")]
    kind: Option<&'a str>,
    message: Option<String>,
}

#[derive(Deserialize)]
struct Subscriptions {
    subscriptions: BTreeMap<String, Vec<String>>,
}

#[derive(Deserialize)]
struct BookEvent<'a> {
    #[serde(rename = "type")]
    kind: &'a str,
    product_id: &'a str,
    #[serde(borrow, default)]
    updates: Vec<LevelData<'a>>,
}

#[derive(Deserialize)]
struct LevelData<'a> {
    side: &'a str,
    price_level: &'a str,
    new_quantity: &'a str,
}

#[derive(Deserialize)]
struct TradesEvent<'a> {
    #[serde(rename = "type")]
    kind: &'a str,
    #[serde(borrow, default)]
    trades: Vec<TradeData<'a>>,
}

/// A trade from the stream or from REST. REST omits `product_id`.
#[derive(Deserialize)]
struct TradeData<'a> {
    #[serde(default)]
    product_id: &'a str,
    /// A JSON string in the stream, and a number in REST.
    #[serde(borrow)]
    trade_id: &'a RawValue,
    price: &'a str,
    size: &'a str,
    side: &'a str,
    time: &'a str,
}

#[derive(Deserialize)]
struct PairData {
    base_currency: String,
    quote_currency: String,
    quote_increment: String,
    base_increment: String,
    status: String,
    #[serde(default)]
    trading_disabled: bool,
}

fn request(kind: &str, channel: Channel, symbols: &[Symbol]) -> Vec<String> {
    let Some(channel) = channel_name(channel) else { return Vec::new() };
    let products: Vec<String> = symbols.iter().map(format_dashed).collect();
    vec![json!({ "type": kind, "channel": channel, "product_ids": products }).to_string()]
}

fn channel_name(channel: Channel) -> Option<&'static str> {
    match channel {
        Channel::Trade => Some("market_trades"),
        Channel::Book => Some("level2"),
        Channel::Instrument => None,
    }
}

fn parse_trade(instrument: &Instrument, data: &TradeData<'_>) -> Result<Trade, DecodeError> {
    let fields = FieldParser { channel: Channel::Trade, instrument };
    let id = data.trade_id.get().trim_matches('"').parse();
    let id = id.map_err(|_| fields.malformed_field_error("trade_id"))?;
    let taker = match data.side {
        "BUY" | "buy" => Some(Side::Sell),
        "SELL" | "sell" => Some(Side::Buy),
        _ => None,
    };
    let at_us = rfc3339_us(data.time);
    fields.trade(VenueId::Coinbase, id, (data.price, data.size), taker, at_us)
}

impl Coinbase {
    fn find_instrument(&self, channel: Channel, product: &str) -> Result<&Instrument, DecodeError> {
        let unnamed = DecodeError::InvalidField { channel, symbol: None, field: "product_id" };
        let symbol = parse_dashed(product).ok_or(unnamed)?;
        self.pairs.get(&symbol).ok_or(DecodeError::NoInstrument { channel, symbol })
    }

    fn decode_frame(
        &self,
        envelope: &Envelope<'_>,
        out: &mut Vec<VenueEvent>,
    ) -> Result<(), DecodeError> {
        let at_us = envelope.timestamp.and_then(rfc3339_us);
        match envelope.channel {
            Some("heartbeats") => {
                out.push(VenueEvent::Heartbeat);
                out.extend(at_us.map(|at_us| VenueEvent::Time { at_us }));
            }
            Some("subscriptions") => decode_subscriptions(envelope, out)?,
            Some("l2_data") => self.decode_books(envelope, at_us, out)?,
            Some("market_trades") => self.decode_trade_events(envelope, out)?,
            Some("ticker" | "ticker_batch" | "candles" | "status") => out.push(VenueEvent::Ignored),
            None if envelope.kind == Some("error") => {
                let reason = envelope.message.as_deref().unwrap_or("no reason given");
                let reason = reason.chars().take(200).collect();
                out.push(VenueEvent::Refused { channel: None, symbol: None, reason });
            }
            _ => out.push(VenueEvent::Unknown),
        }
        Ok(())
    }

    fn decode_books(
        &self,
        envelope: &Envelope<'_>,
        at_us: Option<Micros>,
        out: &mut Vec<VenueEvent>,
    ) -> Result<(), DecodeError> {
        let channel = Channel::Book;
        for event in parse_array::<BookEvent<'_>>(channel, envelope.events)? {
            let instrument = self.find_instrument(channel, event.product_id)?;
            let fields = FieldParser { channel, instrument };
            let (mut bids, mut asks) = (Vec::new(), Vec::new());
            for level in &event.updates {
                let side = match level.side {
                    "bid" => &mut bids,
                    "offer" | "ask" => &mut asks,
                    _ => return Err(fields.malformed_field_error("side")),
                };
                let texts = (level.price_level, level.new_quantity);
                fields.push_level(side, texts, event.kind == "snapshot")?;
            }
            out.push(VenueEvent::Book(BookMessage {
                symbol: instrument.symbol.clone(),
                snapshot: event.kind == "snapshot",
                bids,
                asks,
                checksum: None,
                update_range: None,
                at_us,
            }));
        }
        Ok(())
    }

    fn decode_trade_events(
        &self,
        envelope: &Envelope<'_>,
        out: &mut Vec<VenueEvent>,
    ) -> Result<(), DecodeError> {
        let channel = Channel::Trade;
        for event in parse_array::<TradesEvent<'_>>(channel, envelope.events)? {
            let trades = event
                .trades
                .iter()
                .map(|it| parse_trade(self.find_instrument(channel, it.product_id)?, it));
            let mut trades = trades.collect::<Result<Vec<_>, _>>()?;
            // The venue sends the newest trade first.
            trades.sort_by(|a, b| (&a.source.symbol, a.id).cmp(&(&b.source.symbol, b.id)));
            out.push(VenueEvent::Trades { snapshot: event.kind == "snapshot", trades });
        }
        Ok(())
    }
}

/// Decodes a `subscriptions` message, which lists all current subscriptions of the connection.
fn decode_subscriptions(
    envelope: &Envelope<'_>,
    out: &mut Vec<VenueEvent>,
) -> Result<(), DecodeError> {
    for event in parse_array::<Subscriptions>(Channel::Instrument, envelope.events)? {
        for channel in [Channel::Trade, Channel::Book] {
            let products = channel_name(channel).and_then(|name| event.subscriptions.get(name));
            for product in products.into_iter().flatten() {
                let symbol = parse_dashed(product);
                out.push(VenueEvent::Subscribed { channel, symbol });
            }
        }
    }
    Ok(())
}

impl VenueAdapter for Coinbase {
    fn capabilities(&self) -> Capabilities {
        spec::capabilities()
    }

    fn new_instance(&self) -> Box<dyn VenueAdapter> {
        Box::<Self>::default()
    }

    /// Subscribes to heartbeats, because the venue closes a connection that has no subscription after five seconds.
    fn opening_messages(&mut self) -> Vec<String> {
        self.next_sequence = None;
        vec![json!({ "type": "subscribe", "channel": "heartbeats" }).to_string()]
    }

    fn subscribe(&mut self, channel: Channel, symbols: &[Symbol]) -> Vec<String> {
        request("subscribe", channel, symbols)
    }

    fn unsubscribe(&mut self, channel: Channel, symbols: &[Symbol]) -> Vec<String> {
        request("unsubscribe", channel, symbols)
    }

    fn ping(&mut self) -> Option<String> {
        None
    }

    fn decode(&mut self, frame: &[u8], out: &mut Vec<VenueEvent>) -> Result<(), DecodeError> {
        let envelope: Envelope<'_> =
            serde_json::from_slice(frame).map_err(|source| DecodeError::NotJson { source })?;
        if let Some(number) = envelope.sequence_num {
            if self.next_sequence.is_some_and(|next| next != number) {
                out.push(VenueEvent::FramesLost);
            }
            self.next_sequence = number.checked_add(1);
        }
        let before = out.len();
        let result = self.decode_frame(&envelope, out);
        if result.is_err() {
            out.truncate(before);
        }
        result
    }

    fn set_instrument(&mut self, instrument: Instrument) {
        self.pairs.insert(instrument.symbol.clone(), instrument);
    }

    /// Builds the REST path for a page of trades. Despite its name, Coinbase's `after` parameter selects the trades
    /// with lower ids, newest first.
    fn trades_path(&self, symbol: &Symbol, from: TradeCursor) -> Option<String> {
        let after_id = from.id?.saturating_add(PAGE_SIZE as u64);
        Some(format!(
            "/products/{}/trades?limit={PAGE_SIZE}&after={after_id}",
            format_dashed(symbol)
        ))
    }

    fn decode_trades(&self, symbol: &Symbol, body: &[u8]) -> Result<TradePage, DecodeError> {
        let channel = Channel::Trade;
        let instrument = self.find_instrument(channel, &format_dashed(symbol))?;
        let rows: Vec<&RawValue> = parse_json(channel, body)?;
        Ok(TradePage::read(&rows, PAGE_SIZE, |row| {
            parse_trade(instrument, &parse_json(channel, row)?)
        }))
    }

    fn latest_trades_path(&self, symbol: &Symbol) -> String {
        format!("/products/{}/trades?limit={LATEST_TRADES_COUNT}", format_dashed(symbol))
    }

    fn pairs_path(&self) -> &'static str {
        "/products"
    }

    fn decode_pairs(&self, body: &[u8]) -> Result<Vec<Instrument>, DecodeError> {
        let channel = Channel::Instrument;
        let listing = readable_rows(parse_json(channel, body)?);
        let instrument = |pair: PairData| {
            Some(Instrument {
                symbol: symbol_of_assets(&pair.base_currency, &pair.quote_currency)?,
                price_scale: scale_of_step(&pair.quote_increment)?,
                qty_scale: scale_of_step(&pair.base_increment)?,
                status: match (pair.status.as_str(), pair.trading_disabled) {
                    ("online", false) => PairStatus::Trading,
                    ("delisted", _) => PairStatus::Delisted,
                    _ => PairStatus::Suspended,
                },
            })
        };
        Ok(listing.filter_map(instrument).collect())
    }
}
