//! The adapter for the spot markets of Binance.US and binance.com, which have the same protocol.
//!
//! Trades are the venue's aggregated trades, one per taker order and price. Their ids are consecutive and REST lists
//! them by id, so each missing trade is known and can be fetched. A book starts from a REST snapshot, and each update
//! names the range of update ids that it covers.

mod candles;
pub(super) mod spec;
mod tickers;

use crate::fields::{FieldParser, parse_json, readable_rows, scale_of_step, symbol_of_assets};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use spec::{PAGE_SIZE, binance_pair_name};
use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::{
    BookMessage, Capabilities, Channel, DecodeError, LATEST_TRADES_COUNT, TradeCursor, TradePage,
    UpdateRange, VenueAdapter, VenueEvent,
};
use crate::decimal::SCALE_MAX;
use crate::model::{BookLevel, Instrument, PairStatus, Side, Symbol, Trade, VenueId};

#[derive(Debug, Default)]
pub struct Binance {
    /// Whether the venue is binance.com.
    is_global: bool,
    /// The pairs by their Binance name, such as `BTCUSD`.
    pairs: BTreeMap<String, Instrument>,
    request_count: u64,
    /// Unanswered subscription requests by request id, because a response contains only that id.
    pending_subscriptions: BTreeMap<u64, (Channel, Vec<Symbol>)>,
    last_trade_fills: Option<u64>,
}

/// A WebSocket message: stream data, or the response to a request.
#[derive(Deserialize)]
struct Envelope<'a> {
    stream: Option<&'a str>,
    #[serde(borrow)]
    data: Option<&'a RawValue>,
    id: Option<u64>,
    msg: Option<String>,
    error: Option<Refusal>,
}

#[derive(Deserialize)]
struct Refusal {
    msg: String,
}

/// An aggregate trade with Binance's field names: symbol `s`, id `a`, price `p` and quantity `q`.
#[derive(Deserialize)]
struct TradeData<'a> {
    #[serde(default)]
    s: &'a str,
    a: u64,
    p: &'a str,
    q: &'a str,
    #[serde(rename = "T")]
    at_ms: u64,
    /// Whether the buyer was the maker.
    m: bool,
    /// The ids of the first and the last fill.
    f: Option<u64>,
    l: Option<u64>,
}

/// A book update with Binance's field names: symbol `s`, bids `b` and asks `a`.
#[derive(Deserialize)]
struct DepthData<'a> {
    #[serde(rename = "E")]
    at_ms: u64,
    s: &'a str,
    #[serde(rename = "U")]
    first: u64,
    #[serde(rename = "u")]
    last: u64,
    #[serde(borrow)]
    b: Vec<(&'a str, &'a str)>,
    #[serde(borrow)]
    a: Vec<(&'a str, &'a str)>,
}

#[derive(Deserialize)]
struct DepthListing<'a> {
    #[serde(rename = "lastUpdateId")]
    last: u64,
    #[serde(borrow)]
    bids: Vec<(&'a str, &'a str)>,
    #[serde(borrow)]
    asks: Vec<(&'a str, &'a str)>,
}

#[derive(Deserialize)]
struct PairsListing<'a> {
    #[serde(borrow)]
    symbols: Vec<&'a RawValue>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PairData {
    status: String,
    base_asset: String,
    quote_asset: String,
    quote_precision: u8,
    filters: Vec<Filter>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Filter {
    filter_type: String,
    step_size: Option<String>,
}

impl Binance {
    pub fn global() -> Self {
        Self { is_global: true, ..Self::default() }
    }

    fn venue(&self) -> VenueId {
        if self.is_global { VenueId::BinanceCom } else { VenueId::Binance }
    }

    fn request(&mut self, method: &str, channel: Channel, symbols: &[Symbol]) -> Vec<String> {
        let kind = match channel {
            Channel::Trade => "aggTrade",
            Channel::Book => "depth@100ms",
            Channel::Instrument => return Vec::new(),
        };
        let stream =
            |symbol: &Symbol| format!("{}@{kind}", binance_pair_name(symbol).to_lowercase());
        let streams: Vec<String> = symbols.iter().map(stream).collect();
        self.request_count += 1;
        if method == "SUBSCRIBE" {
            self.pending_subscriptions.insert(self.request_count, (channel, symbols.to_vec()));
        }
        vec![json!({ "method": method, "params": streams, "id": self.request_count }).to_string()]
    }

    fn find_instrument(&self, channel: Channel, name: &str) -> Result<&Instrument, DecodeError> {
        let unknown = DecodeError::InvalidField { channel, symbol: None, field: "symbol" };
        self.pairs.get(name).ok_or(unknown)
    }

    fn decode_response(&mut self, envelope: Envelope<'_>, out: &mut Vec<VenueEvent>) {
        let pending = envelope.id.and_then(|id| self.pending_subscriptions.remove(&id));
        let refusal = envelope.error.map(|error| error.msg).or(envelope.msg);
        match (envelope.id, pending, refusal) {
            (_, Some((channel, symbols)), Some(reason)) => {
                let is_rate_limit = false;
                out.push(VenueEvent::RequestRefused { channel, symbols, reason, is_rate_limit });
            }
            (_, None, Some(reason)) => {
                out.push(VenueEvent::Refused { channel: None, symbol: None, reason });
            }
            (_, Some((channel, symbols)), None) => {
                for symbol in symbols {
                    out.push(VenueEvent::Subscribed { channel, symbol: Some(symbol) });
                }
            }
            (Some(_), None, None) => out.push(VenueEvent::Heartbeat),
            (None, None, None) => out.push(VenueEvent::Unknown),
        }
    }
}

fn parse_trade(
    venue: VenueId,
    instrument: &Instrument,
    data: &TradeData<'_>,
) -> Result<Trade, DecodeError> {
    let taker = if data.m { Side::Sell } else { Side::Buy };
    let at_us = data.at_ms.checked_mul(1_000).map(Micros);
    let fields = FieldParser { channel: Channel::Trade, instrument };
    fields.trade(venue, data.a, (data.p, data.q), Some(taker), at_us)
}

fn parse_levels(
    instrument: &Instrument,
    data: &[(&str, &str)],
    is_snapshot: bool,
) -> Result<Vec<BookLevel>, DecodeError> {
    let fields = FieldParser { channel: Channel::Book, instrument };
    fields.levels(data.iter().copied(), is_snapshot)
}

impl VenueAdapter for Binance {
    fn capabilities(&self) -> Capabilities {
        spec::capabilities(self.venue())
    }

    fn new_instance(&self) -> Box<dyn VenueAdapter> {
        Box::new(Self { is_global: self.is_global, ..Self::default() })
    }

    fn opening_messages(&mut self) -> Vec<String> {
        self.pending_subscriptions.clear();
        Vec::new()
    }

    fn subscribe(&mut self, channel: Channel, symbols: &[Symbol]) -> Vec<String> {
        self.request("SUBSCRIBE", channel, symbols)
    }

    fn unsubscribe(&mut self, channel: Channel, symbols: &[Symbol]) -> Vec<String> {
        self.request("UNSUBSCRIBE", channel, symbols)
    }

    /// Binance has no application-level ping, so this sends a harmless request. The response contains no time.
    fn ping(&mut self) -> Option<String> {
        self.request_count += 1;
        Some(json!({ "method": "LIST_SUBSCRIPTIONS", "id": self.request_count }).to_string())
    }

    fn decode(&mut self, frame: &[u8], out: &mut Vec<VenueEvent>) -> Result<(), DecodeError> {
        let envelope: Envelope<'_> =
            serde_json::from_slice(frame).map_err(|source| DecodeError::NotJson { source })?;
        let Some((stream, data)) = envelope.stream.zip(envelope.data) else {
            self.decode_response(envelope, out);
            return Ok(());
        };
        match stream.split_once('@').map(|(_, kind)| kind) {
            Some("aggTrade") => {
                let data: TradeData<'_> = parse_json(Channel::Trade, data.get().as_bytes())?;
                let trades = vec![parse_trade(
                    self.venue(),
                    self.find_instrument(Channel::Trade, data.s)?,
                    &data,
                )?];
                self.last_trade_fills =
                    data.l.zip(data.f).and_then(|(l, f)| l.checked_sub(f)?.checked_add(1));
                out.push(VenueEvent::Trades { snapshot: false, trades });
            }
            Some(kind) if kind.starts_with("depth") => {
                let data: DepthData<'_> = parse_json(Channel::Book, data.get().as_bytes())?;
                let pair = self.find_instrument(Channel::Book, data.s)?;
                let after = data.first.saturating_sub(1);
                out.push(VenueEvent::Book(BookMessage {
                    symbol: pair.symbol.clone(),
                    snapshot: false,
                    bids: parse_levels(pair, &data.b, false)?,
                    asks: parse_levels(pair, &data.a, false)?,
                    checksum: None,
                    update_range: Some(UpdateRange { after, last: data.last }),
                    at_us: Some(WallTime(data.at_ms).micros()),
                }));
            }
            Some(kind) if kind == "bookTicker" || kind.starts_with("kline") => {
                out.push(VenueEvent::Ignored);
            }
            None if stream == "!serverShutdown" => out.push(VenueEvent::DisconnectNotice),
            _ => out.push(VenueEvent::Unknown),
        }
        Ok(())
    }

    fn fills_of_last_trade(&self) -> Option<u64> {
        self.last_trade_fills
    }

    fn set_instrument(&mut self, instrument: Instrument) {
        self.pairs.insert(binance_pair_name(&instrument.symbol), instrument);
    }

    fn trades_path(&self, symbol: &Symbol, from: TradeCursor) -> Option<String> {
        let from = match from.id {
            Some(id) => format!("fromId={id}"),
            None => format!("startTime={}", from.at_us.wall().0),
        };
        Some(format!(
            "/api/v3/aggTrades?symbol={}&{from}&limit={PAGE_SIZE}",
            binance_pair_name(symbol)
        ))
    }

    fn latest_trades_path(&self, symbol: &Symbol) -> String {
        format!(
            "/api/v3/aggTrades?symbol={}&limit={LATEST_TRADES_COUNT}",
            binance_pair_name(symbol)
        )
    }

    fn decode_trades(&self, symbol: &Symbol, body: &[u8]) -> Result<TradePage, DecodeError> {
        let pair = self.find_instrument(Channel::Trade, &binance_pair_name(symbol))?;
        let rows: Vec<&RawValue> = parse_json(Channel::Trade, body)?;
        Ok(TradePage::read(&rows, PAGE_SIZE, |row| {
            parse_trade(self.venue(), pair, &parse_json(Channel::Trade, row)?)
        }))
    }

    fn pairs_path(&self) -> &'static str {
        match self.is_global {
            // The permission sets are most of the list.
            true => "/api/v3/exchangeInfo?showPermissionSets=false",
            false => "/api/v3/exchangeInfo",
        }
    }

    /// Decodes the list of pairs. The price scale is the full precision that the venue writes, not the tick size.
    fn decode_pairs(&self, body: &[u8]) -> Result<Vec<Instrument>, DecodeError> {
        let listing: PairsListing<'_> = parse_json(Channel::Instrument, body)?;
        let instrument = |pair: PairData| {
            let lot = pair.filters.iter().find(|filter| filter.filter_type == "LOT_SIZE")?;
            Some(Instrument {
                symbol: symbol_of_assets(&pair.base_asset, &pair.quote_asset)?,
                price_scale: Some(pair.quote_precision).filter(|scale| *scale <= SCALE_MAX)?,
                qty_scale: scale_of_step(lot.step_size.as_deref()?)?,
                status: match pair.status.as_str() {
                    "TRADING" => PairStatus::Trading,
                    "AUCTION_MATCH" | "CANCEL_ONLY" => PairStatus::Restricted,
                    // Delisted pairs stay in the list with the status `BREAK`, the same as paused pairs.
                    _ => PairStatus::Suspended,
                },
            })
        };
        Ok(readable_rows(listing.symbols).filter_map(instrument).collect())
    }

    fn book_path(&self, symbol: &Symbol, levels: usize) -> Option<String> {
        Some(format!("/api/v3/depth?symbol={}&limit={levels}", binance_pair_name(symbol)))
    }

    fn decode_book(&self, symbol: &Symbol, body: &[u8]) -> Result<BookMessage, DecodeError> {
        let pair = self.find_instrument(Channel::Book, &binance_pair_name(symbol))?;
        let listing: DepthListing<'_> = parse_json(Channel::Book, body)?;
        Ok(BookMessage {
            symbol: symbol.clone(),
            snapshot: true,
            bids: parse_levels(pair, &listing.bids, true)?,
            asks: parse_levels(pair, &listing.asks, true)?,
            checksum: None,
            update_range: Some(UpdateRange { after: listing.last, last: listing.last }),
            at_us: None,
        })
    }
}
