//! Loads recorded venue frames and converts them to the venues' current protocols.
//!
//! Prices, quantities, ids and checksums stay as recorded. Kraken v1 and Coinbase Exchange frames are wrapped as Kraken
//! v2 and Advanced Trade frames. Timestamps become placeholders that the replay fills in.

use cryptorun_core::types::symbol::Symbol;
use cryptorun_lab::probe::{ProbeError, Result, ensure, fail};
use cryptorun_lab::protocol::Exchange::{self, Binance, Coinbase, Kraken, Okx};
use cryptorun_lab::protocol::VenueChannel::{self, Book, Trade};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Read;
use std::path::Path;

/// Placeholders for a frame's timestamp, in milliseconds and in RFC 3339 format.
pub const MILLIS_PLACEHOLDER: &str = "7777777777777";
pub const RFC3339_PLACEHOLDER: &str = "@time";

pub struct Recording {
    pub exchange: Exchange,
    pub symbols: BTreeSet<String>,
    /// The venue's list of pairs.
    pub pair_listing: String,
    /// Binance's order book snapshots from its REST API, by pair.
    pub books: BTreeMap<String, Value>,
    pub frames: Vec<Frame>,
}

pub struct Frame {
    /// The pair's name as it appears in subscriptions.
    pub pair: String,
    pub channel: VenueChannel,
    /// The frame's position in the recording, from 0 (start) to 1 (end). Initial snapshots are at 0.
    pub relative_time: f64,
    pub text: String,
    pub has_checksum: bool,
    /// The frame's trades in the format of the venue's REST API.
    pub rest_trades: Vec<Value>,
}

impl Frame {
    fn new(pair: &str, channel: VenueChannel, relative_time: f64, text: String) -> Self {
        Self {
            pair: pair.to_owned(),
            channel,
            relative_time,
            text,
            has_checksum: false,
            rest_trades: Vec::new(),
        }
    }
}

impl Recording {
    fn new(exchange: Exchange, pair_listing: String) -> Self {
        Self {
            exchange,
            symbols: BTreeSet::new(),
            pair_listing,
            books: BTreeMap::new(),
            frames: Vec::new(),
        }
    }
}

/// The folder of recorded frames.
pub struct RecordingFolder<'a>(pub &'a Path);

impl RecordingFolder<'_> {
    /// Loads the Kraken recording of ten pairs at depth 1000.
    pub fn kraken_deep(&self) -> Result<Recording> {
        let frames = self.read_received_frames("KRAKEN.ws.50.0.gz")?;
        let mut kraken = KrakenBooks::default();
        frames.iter().try_for_each(|(at, frame)| kraken.add_v1_frame(*at, frame, None))?;
        Ok(kraken.finish())
    }

    /// Loads the Kraken recordings at depth 10: BTC/USD in both protocol versions, and three pairs with edge cases.
    pub fn kraken_shallow(&self) -> Result<Recording> {
        let mut kraken = KrakenBooks::default();
        let text = self.read("python-kraken-sdk/orderbook-v2.json.gz")?;
        let file: BTreeMap<&str, &RawValue> = serde_json::from_str(&text)?;
        let updates: Vec<&RawValue> = serde_json::from_str(file["updates"].get())?;
        kraken.precisions.insert("BTC/USD".to_owned(), (1, 8));
        for (at, frame) in space_frames_evenly([file["init"]].into_iter().chain(updates).collect())
        {
            let mut text = frame.get().to_owned();
            if let Some(time) =
                serde_json::from_str::<Value>(&text)?["data"][0]["timestamp"].as_str()
            {
                text = text.replace(time, RFC3339_PLACEHOLDER);
            }
            kraken
                .frames
                .push(Frame { has_checksum: true, ..Frame::new("BTC/USD", Book, at, text) });
        }
        let file: Value =
            serde_json::from_str(&self.read("python-kraken-sdk/orderbook-v1.json.gz")?)?;
        let frames = items(&file["init"]).chain(items(&file["updates"])).collect();
        // Kraken's two protocol versions format prices with different decimals, so the v1 recording is replayed under a
        // separate pair name.
        space_frames_evenly(frames)
            .try_for_each(|(at, frame)| kraken.add_v1_frame(at, frame, Some("BTCV1/USD")))?;
        for pair in ["xdg-usd", "luna-eur", "gst-eur"] {
            let text = self.read(&format!("gocryptotrader/kraken-v1-{pair}.jsonl"))?;
            let frames =
                text.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
            space_frames_evenly(frames)
                .try_for_each(|(at, frame)| kraken.add_v1_frame(at, &frame, None))?;
        }
        Ok(kraken.finish())
    }

    pub fn binance(&self, name: &str, books: &str) -> Result<Recording> {
        let (_, listing) =
            self.read_rest_responses(&format!("{name}.instruments.trimmed"))?.remove(0);
        let mut recording = Recording::new(Binance, listing.to_string());
        let symbol =
            |pair: &Value| format!("{}/{}", text(&pair["baseAsset"]), text(&pair["quoteAsset"]));
        recording.symbols = items(&listing["symbols"]).map(symbol).collect();
        for (url, book) in self.read_rest_responses(books)? {
            let pair = url.split(['=', '&']).nth(1).unwrap_or_default();
            recording.books.insert(pair.to_owned(), book);
        }
        for (at, mut frame) in self.read_received_frames(&format!("{name}.ws.1.0"))? {
            let data = &mut frame["data"];
            let (channel, keys): (_, &[&str]) = match text(&data["e"]) {
                "depthUpdate" => (Book, &["E"]),
                "aggTrade" => (Trade, &["E", "T"]),
                _ => continue,
            };
            for key in keys {
                data[key] = MILLIS_PLACEHOLDER.parse::<u64>()?.into();
            }
            let (pair, rest_trades) = (
                text(&data["s"]).to_owned(),
                Vec::from_iter((channel == Trade).then(|| data.clone())),
            );
            recording
                .frames
                .push(Frame { rest_trades, ..Frame::new(&pair, channel, at, frame.to_string()) });
        }
        Ok(recording)
    }

    pub fn coinbase(&self) -> Result<Recording> {
        let (_, listing) = self.read_rest_responses("COINBASE.instruments.trimmed")?.remove(0);
        let mut recording = Recording::new(Coinbase, listing.to_string());
        recording.symbols =
            items(&listing).map(|pair| text(&pair["id"]).replace('-', "/")).collect();
        let level = |side: &str, price: &Value, quantity: &Value| {
            let side = if side == "buy" { "bid" } else { "offer" };
            json!({ "side": side, "price_level": price, "new_quantity": quantity })
        };
        for (at, frame) in self.read_received_frames("COINBASE.ws.28.0.gz")? {
            let pair = text(&frame["product_id"]);
            let book = |kind: &str, at, updates: Vec<Value>| {
                let event = json!({ "type": kind, "product_id": pair, "updates": updates });
                Frame::new(pair, Book, at, event.to_string())
            };
            recording.frames.push(match text(&frame["type"]) {
                "snapshot" => {
                    let side = |key, side| items(&frame[key]).map(move |it| level(side, &it[0], &it[1]));
                    book("snapshot", 0.0, side("bids", "buy").chain(side("asks", "sell")).collect())
                }
                "l2update" => {
                    let changes = items(&frame["changes"]).map(|it| level(text(&it[0]), &it[1], &it[2]));
                    book("update", at, changes.collect())
                }
                "match" | "last_match" => {
                    let row = json!({ "trade_id": frame["trade_id"], "product_id": pair, "time": RFC3339_PLACEHOLDER,
                        "price": frame["price"], "size": frame["size"], "side": frame["side"] });
                    let event = json!({ "type": "update", "trades": [row] });
                    Frame { rest_trades: vec![row], ..Frame::new(pair, Trade, at, event.to_string()) }
                }
                _ => continue,
            });
        }
        Ok(recording)
    }

    /// Loads an OKX recording. Derivatives are renamed to spot pairs: `UNI-USD-SWAP` becomes `UNISWAP-USD`.
    pub fn okx(&self, frames: &str, instruments: &str) -> Result<Recording> {
        let names = |id: &Value| {
            let parts: Vec<&str> = text(id).split('-').chain(["", ""]).collect();
            (format!("{}{}", parts[0], parts[2]), parts[1].to_owned())
        };
        let (mut recording, mut pairs) = (Recording::new(Okx, String::new()), Vec::new());
        for (_, list) in self.read_rest_responses(instruments)? {
            for mut pair in items(&list["data"]).cloned() {
                let (base, quote) = names(&pair["instId"]);
                recording.symbols.insert(format!("{base}/{quote}"));
                (pair["baseCcy"], pair["quoteCcy"]) = (base.into(), quote.into());
                pairs.push(pair);
            }
        }
        recording.pair_listing = json!({ "code": "0", "data": pairs }).to_string();
        for (at, mut frame) in self.read_received_frames(frames)? {
            let (channel, name) = match text(&frame["arg"]["channel"]) {
                _ if !frame["data"].is_array() => continue,
                "books" => (Book, "books"),
                "trades" => (Trade, "trades-all"),
                _ => continue,
            };
            let (base, quote) = names(&frame["arg"]["instId"]);
            let pair = format!("{base}-{quote}");
            frame["arg"] = json!({ "channel": name, "instId": pair });
            frame["data"]
                .as_array_mut()
                .into_iter()
                .flatten()
                .for_each(|it| it["ts"] = MILLIS_PLACEHOLDER.into());
            let rest_trades = items(&frame["data"]).filter(|_| channel == Trade).cloned().collect();
            let at = if frame["action"] == "snapshot" { 0.0 } else { at };
            let has_checksum = channel == Book;
            recording.frames.push(Frame {
                has_checksum,
                rest_trades,
                ..Frame::new(&pair, channel, at, frame.to_string())
            });
        }
        Ok(recording)
    }

    /// Returns the received frames in a capture file of the `cryptofeed` library. Each frame comes with its relative
    /// time in the recording, from 0 to 1.
    fn read_received_frames(&self, name: &str) -> Result<Vec<(f64, Value)>> {
        let frame = |line: &str| {
            let (time, text) = line.split_once(": ")?;
            Some((time.parse::<f64>().ok()?, serde_json::from_str(text).ok()?))
        };
        let text = self.read(&format!("cryptofeed/{name}"))?;
        let frames: Vec<(f64, Value)> = text.lines().filter_map(frame).collect();
        let (Some(&(first, _)), Some(&(last, _))) = (frames.first(), frames.last()) else {
            return fail(format!("{name} has no frames"));
        };
        Ok(frames.into_iter().map(|(at, frame)| ((at - first) / (last - first), frame)).collect())
    }

    /// Returns the URLs and bodies of the REST responses in a capture file of the `cryptofeed` library. Fails if there
    /// are none.
    fn read_rest_responses(&self, name: &str) -> Result<Vec<(String, Value)>> {
        let response = |line: &str| {
            let (url, rest) = line.split_once(" -> ")?;
            Some((url.to_owned(), serde_json::from_str(rest.split_once(": ")?.1).ok()?))
        };
        let all: Vec<_> =
            self.read(&format!("cryptofeed/{name}"))?.lines().filter_map(response).collect();
        ensure(!all.is_empty(), format!("{name} has no responses")).map(|()| all)
    }

    fn read(&self, name: &str) -> Result<String> {
        let path = self.0.join(name);
        let failed = |error| ProbeError::new(format!("cannot read {}: {error}", path.display()));
        let (mut file, mut text) = (fs::File::open(&path).map_err(failed)?, String::new());
        match name.ends_with(".gz") {
            true => flate2::read::GzDecoder::new(file).read_to_string(&mut text),
            false => file.read_to_string(&mut text),
        }
        .map_err(failed)?;
        Ok(text)
    }
}

#[derive(Default)]
struct KrakenBooks {
    /// The decimal places of price and quantity in each pair's frames. Checksums are computed over these digits.
    precisions: BTreeMap<String, (usize, usize)>,
    frames: Vec<Frame>,
}

impl KrakenBooks {
    fn add_v1_frame(&mut self, at: f64, frame: &Value, name: Option<&str>) -> Result {
        let Some([_, parts @ .., _, pair]) = frame.as_array().map(Vec::as_slice) else {
            return Ok(());
        };
        let symbol = name.unwrap_or(text(pair)).parse::<Symbol>()?.to_string();
        let levels = |keys: [&'static str; 2]| {
            parts.iter().flat_map(move |part| keys.into_iter().flat_map(|key| items(&part[key])))
        };
        let decimals = |number: &Value| text(number).split_once('.').map_or(0, |it| it.1.len());
        if let Some(level) = levels(["as", "a"]).next() {
            self.precisions
                .entry(symbol.clone())
                .or_insert((decimals(&level[0]), decimals(&level[1])));
        }
        let side = |keys| {
            let level =
                |it: &Value| format!(r#"{{"price":{},"qty":{}}}"#, text(&it[0]), text(&it[1]));
            levels(keys).map(level).collect::<Vec<_>>().join(",")
        };
        let checksum = parts.iter().find_map(|part| part["c"].as_str());
        let (kind, at, field) = match checksum {
            Some(sum) => ("update", at, format!(r#","checksum":{sum}"#)),
            None => ("snapshot", 0.0, String::new()),
        };
        let (bids, asks) = (side(["bs", "b"]), side(["as", "a"]));
        let data = format!(
            r#"{{"symbol":"{symbol}","bids":[{bids}],"asks":[{asks}]{field},"timestamp":"{RFC3339_PLACEHOLDER}"}}"#
        );
        let text = format!(r#"{{"channel":"book","type":"{kind}","data":[{data}]}}"#);
        self.frames.push(Frame {
            has_checksum: checksum.is_some(),
            ..Frame::new(&symbol, Book, at, text)
        });
        Ok(())
    }

    fn finish(mut self) -> Recording {
        let pair = |(symbol, (price, qty)): (&String, &(usize, usize))| json!({ "symbol": symbol, "status": "online", "price_precision": price, "qty_precision": qty });
        let pairs: Vec<Value> = self.precisions.iter().map(pair).collect();
        let listing =
            json!({ "channel": "instrument", "type": "snapshot", "data": { "pairs": pairs } });
        self.frames.sort_by(|a, b| a.relative_time.total_cmp(&b.relative_time));
        let symbols = self.precisions.into_keys().collect();
        Recording { symbols, frames: self.frames, ..Recording::new(Kraken, listing.to_string()) }
    }
}

/// Assigns evenly spaced relative times, from 0 to 1, to frames that were recorded without a receive time.
fn space_frames_evenly<T>(frames: Vec<T>) -> impl Iterator<Item = (f64, T)> {
    let count = frames.len() as f64;
    frames.into_iter().enumerate().map(move |(index, frame)| (index as f64 / count, frame))
}

pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
