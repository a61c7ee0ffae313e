//! Decodes Kraken v2 frames into events.
//!
//! Prices and quantities are JSON numbers whose exact digits matter, so they are parsed from the raw text at the pair's
//! declared precision, never as serde numbers. Unknown channels, methods and fields are tolerated, because the venue
//! may add them at any time.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::error::Category;
use serde_json::value::RawValue;

use crate::decimal::SCALE_MAX;
use crate::fields::{FieldParser, readable_rows};
use crate::model::{Instrument, Side, Symbol, Trade, VenueId};
use crate::venue::{BookMessage, Channel, DecodeError, VenueEvent};
use crate::venue_time::rfc3339_us;

use super::{Kraken, channel_of_request, pair_status};

/// A v2 message: either data of a channel, or the response to a method call.
#[derive(Deserialize)]
struct Envelope<'a> {
    #[serde(borrow)]
    channel: Option<Cow<'a, str>>,
    #[serde(borrow, rename = "type")]
    kind: Option<Cow<'a, str>>,
    #[serde(borrow)]
    data: Option<&'a RawValue>,
    #[serde(borrow)]
    method: Option<Cow<'a, str>>,
    #[serde(borrow)]
    result: Option<&'a RawValue>,
    success: Option<bool>,
    #[serde(borrow)]
    error: Option<Cow<'a, str>>,
    #[serde(borrow)]
    symbol: Option<Cow<'a, str>>,
    req_id: Option<u64>,
    #[serde(borrow)]
    time_out: Option<Cow<'a, str>>,
}

/// A book or trade message. Nearly all frames are of this kind, so they are parsed in one pass without [`Envelope`].
#[derive(Deserialize)]
struct DataFrame<'a, T> {
    #[serde(borrow, rename = "type")]
    kind: Option<Cow<'a, str>>,
    data: Vec<T>,
}

#[derive(Deserialize)]
struct StatusData<'a> {
    #[serde(borrow)]
    system: Cow<'a, str>,
}

#[derive(Deserialize)]
struct AckResult<'a> {
    #[serde(borrow)]
    channel: Cow<'a, str>,
    #[serde(borrow)]
    symbol: Option<Cow<'a, str>>,
    depth: Option<usize>,
}

#[derive(Deserialize)]
struct InstrumentData<'a> {
    #[serde(borrow, default)]
    pairs: Vec<&'a RawValue>,
}

#[derive(Deserialize)]
struct PairData<'a> {
    #[serde(borrow)]
    symbol: Cow<'a, str>,
    #[serde(borrow)]
    status: Option<Cow<'a, str>>,
    price_precision: Option<u8>,
    qty_precision: Option<u8>,
}

#[derive(Deserialize)]
struct TradeData<'a> {
    #[serde(borrow)]
    symbol: Cow<'a, str>,
    #[serde(borrow)]
    side: Cow<'a, str>,
    #[serde(borrow)]
    price: &'a RawValue,
    #[serde(borrow)]
    qty: &'a RawValue,
    trade_id: u64,
    #[serde(borrow)]
    timestamp: Cow<'a, str>,
}

#[derive(Deserialize)]
struct BookData<'a> {
    #[serde(borrow)]
    symbol: Cow<'a, str>,
    #[serde(borrow, default)]
    bids: Vec<LevelData<'a>>,
    #[serde(borrow, default)]
    asks: Vec<LevelData<'a>>,
    checksum: Option<u32>,
    #[serde(borrow)]
    timestamp: Option<Cow<'a, str>>,
}

#[derive(Deserialize)]
struct LevelData<'a> {
    #[serde(borrow)]
    price: &'a RawValue,
    #[serde(borrow)]
    qty: &'a RawValue,
}

impl Kraken {
    pub(super) fn decode_frame(
        &mut self,
        frame: &[u8],
        out: &mut Vec<VenueEvent>,
    ) -> Result<(), DecodeError> {
        if frame.starts_with(br#"{"channel":"book","#) {
            return self.decode_book_frame(parse_data_frame(Channel::Book, frame)?, out);
        }
        if frame.starts_with(br#"{"channel":"trade","#) {
            return self.decode_trade_frame(parse_data_frame(Channel::Trade, frame)?, out);
        }
        let envelope: Envelope<'_> =
            serde_json::from_slice(frame).map_err(|source| DecodeError::NotJson { source })?;
        if let Some(method) = &envelope.method {
            let requested = envelope.req_id.and_then(|id| self.recent_subscriptions.get(&id));
            let (requested, depths) = (requested.map(Vec::as_slice), &mut self.subscribed_depths);
            return decode_response(method, &envelope, requested, depths, out);
        }
        match envelope.channel.as_deref() {
            Some("heartbeat") => out.push(VenueEvent::Heartbeat),
            Some("status") => status(&envelope, out)?,
            Some("instrument") => self.decode_instruments_frame(&envelope, out)?,
            Some("trade") => {
                self.decode_trade_frame(parse_envelope_data(Channel::Trade, &envelope)?, out)?
            }
            Some("book") => {
                self.decode_book_frame(parse_envelope_data(Channel::Book, &envelope)?, out)?
            }
            Some("ticker" | "ohlc" | "level3") => out.push(VenueEvent::Ignored),
            Some(_) | None => out.push(VenueEvent::Unknown),
        }
        Ok(())
    }

    /// Decodes an `instrument` message. Its snapshot lists over a thousand pairs; those without a usable precision or
    /// name are skipped, so that they do not affect the others.
    fn decode_instruments_frame(
        &mut self,
        envelope: &Envelope<'_>,
        out: &mut Vec<VenueEvent>,
    ) -> Result<(), DecodeError> {
        let (snapshot, data): (_, InstrumentData<'_>) =
            parse_envelope_data(Channel::Instrument, envelope)?;
        for pair in readable_rows::<PairData<'_>>(data.pairs) {
            let (Some(price_scale), Some(qty_scale)) = (pair.price_precision, pair.qty_precision)
            else {
                continue;
            };
            let Ok(symbol) = Symbol::parse_exact(&pair.symbol) else { continue };
            if price_scale > SCALE_MAX || qty_scale > SCALE_MAX {
                continue;
            }
            let status = pair_status(pair.status.as_deref());
            let instrument = Instrument { symbol, price_scale, qty_scale, status };
            self.instruments.insert(instrument.symbol.clone(), instrument.clone());
            out.push(VenueEvent::Instrument(instrument));
        }
        out.extend(snapshot.then_some(VenueEvent::ListingComplete));
        Ok(())
    }

    fn decode_trade_frame(
        &self,
        (snapshot, data): (bool, Vec<TradeData<'_>>),
        out: &mut Vec<VenueEvent>,
    ) -> Result<(), DecodeError> {
        let mut trades =
            data.iter().map(|item| self.parse_trade(item)).collect::<Result<Vec<_>, _>>()?;
        // The order within a snapshot is not documented, so sort by id.
        trades.sort_by(|a, b| (&a.source.symbol, a.id).cmp(&(&b.source.symbol, b.id)));
        out.push(VenueEvent::Trades { snapshot, trades });
        Ok(())
    }

    fn parse_trade(&self, item: &TradeData<'_>) -> Result<Trade, DecodeError> {
        let channel = Channel::Trade;
        let symbol = symbol_of(channel, &item.symbol)?;
        let fields = FieldParser { channel, instrument: self.instrument(channel, &symbol)? };
        let taker = match item.side.as_ref() {
            "buy" => Some(Side::Buy),
            "sell" => Some(Side::Sell),
            _ => None,
        };
        let (numbers, at_us) = ((item.price.get(), item.qty.get()), rfc3339_us(&item.timestamp));
        fields.trade(VenueId::Kraken, item.trade_id, numbers, taker, at_us)
    }

    fn decode_book_frame(
        &mut self,
        (snapshot, data): (bool, Vec<BookData<'_>>),
        out: &mut Vec<VenueEvent>,
    ) -> Result<(), DecodeError> {
        let channel = Channel::Book;
        for item in data {
            let symbol = symbol_of(channel, &item.symbol)?;
            let instrument = self.instrument(channel, &symbol)?;
            let fields = FieldParser { channel, instrument };
            let bids = fields.levels(item.bids.iter().map(LevelData::texts), snapshot)?;
            let asks = fields.levels(item.asks.iter().map(LevelData::texts), snapshot)?;
            let parse_time =
                |text| rfc3339_us(text).ok_or_else(|| fields.malformed_field_error("timestamp"));
            let at_us = item.timestamp.as_deref().map(parse_time).transpose()?;
            let qty_scale = instrument.qty_scale;
            let quantities = item.bids.iter().chain(&item.asks).map(|it| it.qty.get());
            let levels = bids.iter().chain(&asks).copied().zip(quantities);
            self.large_quantities.update(&symbol, qty_scale, snapshot, levels);
            out.push(VenueEvent::Book(BookMessage {
                symbol,
                snapshot,
                bids,
                asks,
                checksum: item.checksum,
                update_range: None,
                at_us,
            }));
        }
        Ok(())
    }
}

impl<'a> LevelData<'a> {
    fn texts(&self) -> (&'a str, &'a str) {
        (self.price.get(), self.qty.get())
    }
}

fn decode_response(
    method: &str,
    envelope: &Envelope<'_>,
    requested: Option<&[Symbol]>,
    subscribed_depths: &mut BTreeMap<Symbol, usize>,
    out: &mut Vec<VenueEvent>,
) -> Result<(), DecodeError> {
    if let Some(at_us) = envelope.time_out.as_deref().and_then(rfc3339_us) {
        out.push(VenueEvent::Time { at_us });
    }
    if method == "pong" {
        out.push(VenueEvent::Heartbeat);
        return Ok(());
    }
    if envelope.success == Some(false) || envelope.error.is_some() {
        let channel = envelope.req_id.and_then(channel_of_request);
        let symbol = envelope.symbol.as_deref().and_then(|text| text.parse().ok());
        let reason = envelope.error.as_deref().unwrap_or("no reason given");
        out.push(match (method, reason, channel) {
            // A failed unsubscribe, like "Already subscribed" below, means that the subscription is already in the
            // requested state.
            ("unsubscribe", ..) => VenueEvent::Ignored,
            (_, "Already subscribed", Some(channel)) => VenueEvent::Subscribed { channel, symbol },
            _ => {
                let is_rate_limit = reason.starts_with("Exceeded msg rate");
                let reason = reason.chars().take(200).collect();
                let symbols =
                    symbol.clone().map(|it| vec![it]).or(requested.map(<[Symbol]>::to_vec));
                match channel.zip(symbols).filter(|_| is_rate_limit || envelope.symbol.is_none()) {
                    Some((channel, symbols)) => {
                        VenueEvent::RequestRefused { channel, symbols, reason, is_rate_limit }
                    }
                    None => VenueEvent::Refused { channel, symbol, reason },
                }
            }
        });
        return Ok(());
    }
    let result =
        envelope.result.and_then(|raw| serde_json::from_str::<AckResult<'_>>(raw.get()).ok());
    let channel = match result.as_ref().map(|result| result.channel.as_ref()) {
        Some("instrument") => Channel::Instrument,
        Some("trade") => Channel::Trade,
        Some("book") => Channel::Book,
        _ => {
            out.push(VenueEvent::Unknown);
            return Ok(());
        }
    };
    let depth = result.as_ref().and_then(|it| it.depth).filter(|_| method == "subscribe");
    let symbol = result.and_then(|it| it.symbol).map(|it| symbol_of(channel, &it)).transpose()?;
    subscribed_depths.extend(symbol.clone().zip(depth));
    out.push(match method {
        "subscribe" => VenueEvent::Subscribed { channel, symbol },
        "unsubscribe" => VenueEvent::Unsubscribed { channel, symbol },
        _ => VenueEvent::Unknown,
    });
    Ok(())
}

fn status(envelope: &Envelope<'_>, out: &mut Vec<VenueEvent>) -> Result<(), DecodeError> {
    let raw = envelope.data.map(RawValue::get).unwrap_or("[]");
    let data: Vec<StatusData<'_>> =
        serde_json::from_str(raw).map_err(|source| DecodeError::NotJson { source })?;
    out.extend(data.iter().map(|item| {
        // The other statuses, such as `limit_only` and `cancel_only`, restrict orders while market data continues.
        let halted = (item.system == "maintenance").then(|| item.system.to_string());
        VenueEvent::Status { halted }
    }));
    Ok(())
}

/// Parses a whole data frame. Returns whether it is a snapshot, and its items.
fn parse_data_frame<'a, T: Deserialize<'a>>(
    channel: Channel,
    frame: &'a [u8],
) -> Result<(bool, Vec<T>), DecodeError> {
    // Validating UTF-8 once is faster than `from_slice`, which validates each string separately.
    let text = str::from_utf8(frame).unwrap_or_default();
    let frame: DataFrame<'a, T> =
        serde_json::from_str(text).map_err(|source| match source.classify() {
            Category::Data => DecodeError::UnexpectedShape { channel, source },
            Category::Io | Category::Syntax | Category::Eof => DecodeError::NotJson { source },
        })?;
    Ok((is_snapshot(channel, frame.kind.as_deref())?, frame.data))
}

/// Parses the data of an already parsed envelope. Returns whether it is a snapshot, and the data.
fn parse_envelope_data<'a, T: Deserialize<'a>>(
    channel: Channel,
    envelope: &Envelope<'a>,
) -> Result<(bool, T), DecodeError> {
    let Some(raw) = envelope.data else {
        return Err(DecodeError::InvalidField { channel, symbol: None, field: "data" });
    };
    let snapshot = is_snapshot(channel, envelope.kind.as_deref())?;
    let data = serde_json::from_str(raw.get());
    data.map(|data| (snapshot, data))
        .map_err(|source| DecodeError::UnexpectedShape { channel, source })
}

fn is_snapshot(channel: Channel, kind: Option<&str>) -> Result<bool, DecodeError> {
    match kind {
        Some("snapshot") => Ok(true),
        Some("update") => Ok(false),
        _ => Err(DecodeError::InvalidField { channel, symbol: None, field: "type" }),
    }
}

fn symbol_of(channel: Channel, text: &str) -> Result<Symbol, DecodeError> {
    Symbol::parse_exact(text).or(Err(DecodeError::InvalidField {
        channel,
        symbol: None,
        field: "symbol",
    }))
}
