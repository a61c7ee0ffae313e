//! Replays the recorded books of all four venues, and compares spread and depth after every frame with a second replay
//! that shares no code with the product: its own number parser, book and arithmetic.

use super::{SECOND, START_MS, requested_limits};
use crate::intake::FetchKind;
use crate::test_util::symbol;
use crate::tests::harness::{IntakeHarness, recorded_lines};
use crate::tests::samples;
use crate::venue::binance::Binance;
use crate::venue::coinbase::Coinbase;
use crate::venue::kraken::Kraken;
use crate::venue::okx::Okx;
use crate::venue::{Channel, VenueAdapter};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The decimal places of all prices and quantities in the second replay.
const PRICE_PLACES: usize = 12;
const QTY_PLACES: usize = 8;
const BIDS: usize = 0;
const ASKS: usize = 1;

#[derive(Default)]
struct ReferenceBook {
    sides: [BTreeMap<i128, i128>; 2],
    /// The number of best levels that the venue sends.
    window: Option<usize>,
    /// The worst price of each side in a truncated snapshot.
    snapshot_ends: [Option<i128>; 2],
    /// The spread in each second, in basis points.
    spreads: Vec<Option<f64>>,
}

fn number(value: &Value, places: usize) -> i128 {
    let text =
        value.as_str().map_or_else(|| format!("{:.8}", value.as_f64().unwrap()), str::to_owned);
    let (whole, fraction) = text.split_once('.').unwrap_or((&text, ""));
    let fraction = fraction.trim_end_matches('0');
    assert!(fraction.len() <= places, "{text}");
    format!("{whole}{fraction:0<places$}").parse().unwrap()
}

fn text(number: i128, places: usize) -> String {
    let unit = 10_i128.pow(places as u32);
    format!("{}.{:0places$}", number / unit, number % unit)
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

impl ReferenceBook {
    fn set(&mut self, side: usize, price: &Value, qty: &Value) {
        match (number(price, PRICE_PLACES), number(qty, QTY_PLACES)) {
            (price, 0) => self.sides[side].remove(&price),
            (price, qty) => self.sides[side].insert(price, qty),
        };
    }

    /// Applies levels that are arrays of price and quantity.
    fn set_all(&mut self, side: usize, levels: &Value) {
        list(levels).iter().for_each(|level| self.set(side, &level[0], &level[1]));
    }

    fn best_first(&self, side: usize) -> Vec<(i128, i128)> {
        let levels = self.sides[side].iter().map(|(price, qty)| (*price, *qty));
        if side == BIDS { levels.rev().collect() } else { levels.collect() }
    }

    fn cut_to_window(&mut self) {
        for side in [BIDS, ASKS] {
            for (price, _) in self.best_first(side).into_iter().skip(self.window.unwrap()) {
                self.sides[side].remove(&price);
            }
        }
    }

    fn best_prices(&self) -> Option<(i128, i128)> {
        let (bid, ask) = (self.sides[BIDS].keys().next_back()?, self.sides[ASKS].keys().next()?);
        (bid < ask).then_some((*bid, *ask))
    }

    /// Returns a side's sum and completeness within a number of thousandths of the mid price.
    fn depth(&self, side: usize, permille: i128) -> (i128, bool) {
        let (bid, ask) = self.best_prices().unwrap();
        // The edge, and each price that is compared with it, is multiplied by 2000.
        let edge = (bid + ask) * if side == BIDS { 1_000 - permille } else { 1_000 + permille };
        let is_within =
            |price: i128, end: i128| if side == BIDS { price >= end } else { price <= end };
        let (levels, end) = (self.best_first(side), self.snapshot_ends[side]);
        let known = levels.iter().filter(|(price, _)| end.is_none_or(|end| is_within(*price, end)));
        let sum = known
            .filter(|(price, _)| is_within(2_000 * price, edge))
            .map(|(price, qty)| price * qty);
        let last = self.window.and_then(|window| levels.get(window - 1)).map(|(price, _)| *price);
        (sum.sum(), end.or(last).is_none_or(|end| is_within(edge, 2_000 * end)))
    }
}

/// The product and the second replay, side by side.
struct Replay {
    harness: IntakeHarness,
    books: BTreeMap<String, ReferenceBook>,
    compared: usize,
    compared_means: usize,
    incomplete_bands: usize,
}

impl Replay {
    fn open(venue: Box<dyn VenueAdapter>, names: &[String], depth: Option<usize>) -> Self {
        let symbols: Vec<_> = names.iter().map(|name| symbol(name)).collect();
        let harness = IntakeHarness::open(venue, &symbols, depth, START_MS);
        let books = names.iter().map(|name| (name.clone(), ReferenceBook::default())).collect();
        Self { harness, books, compared: 0, compared_means: 0, incomplete_bands: 0 }
    }

    fn book(&mut self, name: &str) -> &mut ReferenceBook {
        self.books.get_mut(name).unwrap()
    }

    /// Gives the product a frame that the pair's reference book already has, lets a second pass, and compares the two.
    fn compare_after(&mut self, name: &str, frame: impl ToString) {
        self.harness.receive_frame(frame);
        self.harness.advance(SECOND);
        for book in self.books.values_mut() {
            let spread =
                |(bid, ask): (i128, i128)| (ask - bid) as f64 / ((ask + bid) as f64 / 2.0) * 1e4;
            book.spreads.push(book.best_prices().map(spread));
        }
        let (book, measured) = (&self.books[name], self.harness.symbol_report(name).liquidity);
        let place = format!("{name} after {} frames", book.spreads.len());
        let Some(spread) = *book.spreads.last().unwrap() else {
            return assert_eq!(measured, None, "{place}");
        };
        let measured = measured.unwrap_or_else(|| panic!("no value for {place}"));
        assert!((measured.spread as f64 / 1e6 - spread).abs() <= 0.501e-6, "spread of {place}");
        if let Some(minute) = book.spreads.last_chunk::<60>() {
            let known: Vec<f64> = minute.iter().flatten().copied().collect();
            assert_eq!(measured.spread_mean.is_some(), known.len() >= 30, "{place}");
            if let Some(mean) = measured.spread_mean {
                let expected = known.iter().sum::<f64>() / known.len() as f64;
                assert!((mean as f64 / 1e6 - expected).abs() <= 1.001e-6, "mean of {place}");
                self.compared_means += 1;
            }
        }
        let finer = 10_i128.pow((PRICE_PLACES + QTY_PLACES) as u32 - u32::from(measured.scale));
        for (side, depth) in [(BIDS, measured.bids), (ASKS, measured.asks)] {
            for (band, permille) in [5, 10, 20].into_iter().enumerate() {
                let ours = (depth.sums[band] * finer, depth.complete[band]);
                assert_eq!(ours, book.depth(side, permille), "side {side}, band {band} of {place}");
                self.incomplete_bands += usize::from(!ours.1);
            }
        }
        self.compared += 1;
    }

    fn finish(self) -> Self {
        assert_eq!((self.harness.gaps(), self.harness.report().undecodable_frames), (vec![], 0));
        self
    }
}

fn parse(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

/// Returns the JSON of each line of a recording by cryptofeed.
fn recording(name: &str) -> Vec<Value> {
    let text = samples::read(&format!("cryptofeed/{name}"));
    recorded_lines(&text).map(|(_, frame)| parse(frame)).collect()
}

/// Opens a Kraken connection for pairs with these decimal places of price and quantity.
fn open_kraken(pairs: &[(String, usize, usize)], depth: usize) -> Replay {
    let names: Vec<String> = pairs.iter().map(|(name, ..)| name.clone()).collect();
    let mut replay = Replay::open(Box::<Kraken>::default(), &names, Some(depth));
    let pair = |(name, price, qty): &_| json!({ "symbol": name, "price_precision": price, "qty_precision": qty });
    let data = json!({ "pairs": pairs.iter().map(pair).collect::<Vec<_>>() });
    replay
        .harness
        .receive_frame(json!({ "channel": "instrument", "type": "snapshot", "data": data }));
    for name in &names {
        replay.book(name).window = Some(depth);
        for channel in ["trade", "book"] {
            let result = json!({ "channel": channel, "symbol": name });
            replay.harness.receive_frame(json!({ "method": "subscribe", "result": result }));
        }
    }
    replay
}

/// Replays frames of Kraken's first protocol. The product gets the same digits and checksums in the current one.
fn replay_kraken_v1(mut frames: Vec<Value>, depth: usize) -> Replay {
    frames.retain(Value::is_array);
    let name = |frame: &Value| {
        list(frame).last().unwrap().as_str().unwrap().replace("XBT", "BTC").replace("XDG", "DOGE")
    };
    let places = |text: &Value| text.as_str().unwrap().split_once('.').unwrap().1.len();
    let pair = |frame: &Value| {
        let level = frame[1]["as"].get(0)?;
        Some((name(frame), places(&level[0]), places(&level[1])))
    };
    let mut replay = open_kraken(&frames.iter().filter_map(pair).collect::<Vec<_>>(), depth);
    for frame in &frames {
        let (name, mut sides, mut checksum) = (name(frame), [Vec::new(), Vec::new()], "null");
        for part in list(frame).iter().filter(|part| part.is_object()) {
            checksum = part["c"].as_str().unwrap_or(checksum);
            for (side, key) in [(BIDS, "bs"), (BIDS, "b"), (ASKS, "as"), (ASKS, "a")] {
                replay.book(&name).set_all(side, &part[key]);
                sides[side].extend(list(&part[key]).iter().map(|level| {
                    let [price, qty] = [0, 1].map(|at| level[at].as_str().unwrap());
                    format!(r#"{{"price":{price},"qty":{qty}}}"#)
                }));
            }
        }
        replay.book(&name).cut_to_window();
        let kind = if frame[1]["as"].is_array() { "snapshot" } else { "update" };
        let [bids, asks] = sides.map(|side| side.join(","));
        let data = format!(
            r#"{{"symbol":"{name}","bids":[{bids}],"asks":[{asks}],"checksum":{checksum}}}"#
        );
        replay.compare_after(
            &name,
            format!(r#"{{"channel":"book","type":"{kind}","data":[{data}]}}"#),
        );
    }
    replay.finish()
}

#[test]
#[ignore = "needs external files: recordings in CRYPTORUN_SAMPLES"]
fn kraken_at_depth_1000_equals_the_second_replay() {
    let replay = replay_kraken_v1(recording("KRAKEN.ws.50.0.gz"), 1_000);
    assert_eq!((replay.compared, replay.incomplete_bands), (4_279, 0));
    assert!(replay.compared_means > 4_000);
}

#[test]
#[ignore = "needs external files: recordings in CRYPTORUN_SAMPLES"]
fn kraken_at_depth_10_equals_the_second_replay() {
    let v1 = parse(&samples::read("python-kraken-sdk/orderbook-v1.json.gz"));
    let replay = replay_kraken_v1([list(&v1["init"]), list(&v1["updates"])].concat(), 10);
    assert_eq!((replay.compared, replay.incomplete_bands), (980, 6 * 980));

    for (name, frames) in [("xdg-usd", 15), ("luna-eur", 2), ("gst-eur", 2)] {
        let text = samples::read(&format!("gocryptotrader/kraken-v1-{name}.jsonl"));
        assert_eq!(replay_kraken_v1(text.lines().map(parse).collect(), 10).compared, frames);
    }

    let v2 = parse(&samples::read("python-kraken-sdk/orderbook-v2.json.gz"));
    let mut replay = open_kraken(&[("BTC/USD".to_owned(), 1, 8)], 10);
    for frame in [&v2["init"]].into_iter().chain(list(&v2["updates"])) {
        let book = replay.book("BTC/USD");
        for (side, key) in [(BIDS, "bids"), (ASKS, "asks")] {
            list(&frame["data"][0][key])
                .iter()
                .for_each(|it| book.set(side, &it["price"], &it["qty"]));
        }
        book.cut_to_window();
        replay.compare_after("BTC/USD", frame);
    }
    assert_eq!(replay.finish().compared, 510);
}

/// The recording is of Coinbase's other feed, so the product gets its levels in Advanced Trade envelopes.
#[test]
#[ignore = "needs external files: recordings in CRYPTORUN_SAMPLES"]
fn coinbase_equals_the_second_replay() {
    let listing = recording("COINBASE.instruments.trimmed").remove(0);
    let products: Vec<&Value> = list(&listing).iter().map(|pair| &pair["id"]).collect();
    let name = |product: &Value| product.as_str().unwrap().replace('-', "/");
    let names: Vec<String> = products.iter().copied().map(name).collect();
    let mut replay = Replay::open(Box::<Coinbase>::default(), &names, None);
    replay.harness.respond(FetchKind::Instrument, |_| &listing);
    let events = json!([{ "subscriptions": { "level2": products, "market_trades": products } }]);
    replay.harness.receive_frame(json!({ "channel": "subscriptions", "events": events }));
    // A second passes after each frame, so a snapshot that follows other pairs' updates would be overdue.
    let mut frames = recording("COINBASE.ws.28.0.gz");
    frames.sort_by_key(|frame| frame["type"] != "snapshot");
    for frame in frames {
        let side = |side, key| list(&frame[key]).iter().map(move |it| (side, &it[0], &it[1]));
        let changes = list(&frame["changes"]).iter();
        let changes = changes.map(|it| (if it[0] == "buy" { BIDS } else { ASKS }, &it[1], &it[2]));
        let levels: Vec<_> = side(BIDS, "bids").chain(side(ASKS, "asks")).chain(changes).collect();
        if levels.is_empty() {
            continue;
        }
        let (name, mut updates) = (name(&frame["product_id"]), Vec::new());
        for (side, price, qty) in levels {
            replay.book(&name).set(side, price, qty);
            let side = ["bid", "offer"][side];
            updates.push(json!({ "side": side, "price_level": price, "new_quantity": qty }));
        }
        let kind = if frame["type"] == "snapshot" { "snapshot" } else { "update" };
        let events =
            json!([{ "type": kind, "product_id": frame["product_id"], "updates": updates }]);
        replay.compare_after(&name, json!({ "channel": "l2_data", "events": events }));
    }
    let replay = replay.finish();
    assert_eq!((replay.compared, replay.incomplete_bands), (9_729, 0));
}

/// Replays Binance's updates. Each requested snapshot is cut from the recorded book as it stands at that moment.
fn replay_binance(venue: &str, snapshots: &str) -> Replay {
    let listing = recording(&format!("{venue}.instruments.trimmed")).remove(0);
    let name =
        |pair: &Value| ["baseAsset", "quoteAsset"].map(|it| pair[it].as_str().unwrap()).join("/");
    let names: Vec<String> = list(&listing["symbols"]).iter().map(name).collect();
    let find =
        |text: &str| names.iter().find(|name| text.contains(&name.replace('/', ""))).unwrap();
    let mut replay = Replay::open(Box::<Binance>::default(), &names, None);
    replay.harness.respond(FetchKind::Instrument, |_| &listing);
    for request in replay.harness.requests() {
        replay.harness.receive_frame(json!({ "result": null, "id": request["id"] }));
    }
    let (snapshots, mut last_ids) =
        (samples::read(&format!("cryptofeed/{venue}.{snapshots}")), BTreeMap::new());
    for (url, snapshot) in recorded_lines(&snapshots) {
        let (name, snapshot) = (find(url), parse(snapshot));
        replay.book(name).set_all(BIDS, &snapshot["bids"]);
        replay.book(name).set_all(ASKS, &snapshot["asks"]);
        last_ids.insert(name, snapshot["lastUpdateId"].as_u64());
    }
    for frame in
        recording(&format!("{venue}.ws.1.0")).iter().filter(|it| it["data"]["e"] == "depthUpdate")
    {
        let mut answers = BTreeMap::new();
        for (name, limit) in requested_limits(&replay.harness) {
            let book = replay.book(&name);
            let [bids, asks] = [BIDS, ASKS].map(|side| {
                let levels = book.best_first(side);
                book.snapshot_ends[side] = levels.get(limit - 1).map(|(price, _)| *price);
                let texts = |(price, qty)| [text(price, PRICE_PLACES), text(qty, QTY_PLACES)];
                levels.into_iter().take(limit).map(texts).collect::<Vec<_>>()
            });
            let answer = json!({ "lastUpdateId": last_ids[&name], "bids": bids, "asks": asks });
            answers.insert(name, answer);
        }
        replay.harness.respond(FetchKind::Book, |fetch| &answers[fetch.symbol.as_str()]);
        let (data, name) = (&frame["data"], find(frame["data"]["s"].as_str().unwrap()));
        if data["u"].as_u64() > last_ids[name] {
            replay.book(name).set_all(BIDS, &data["b"]);
            replay.book(name).set_all(ASKS, &data["a"]);
            last_ids.insert(name, data["u"].as_u64());
        }
        replay.compare_after(name, frame);
    }
    replay.finish()
}

#[test]
#[ignore = "needs external files: recordings in CRYPTORUN_SAMPLES"]
fn binance_equals_the_second_replay() {
    let (com, us) =
        (replay_binance("BINANCE", "http.0.0.gz"), replay_binance("BINANCE_US", "http.0.0"));
    assert_eq!((com.compared, us.compared), (177, 336));
    for report in [com, us].iter().flat_map(|it| it.harness.report().symbols.into_values()) {
        assert!(report.liquidity.is_some_and(|it| it.bids.is_complete() && it.asks.is_complete()));
    }
}

/// Two of the recorded books are of contracts, which get the names of spot pairs.
#[test]
#[ignore = "needs external files: recordings in CRYPTORUN_SAMPLES"]
fn okx_equals_the_second_replay() {
    let rename = |value: &Value| {
        parse(
            &value
                .to_string()
                .replace("BTC-USD-220527", "BTC22-USD")
                .replace("UNI-USD-SWAP", "UNI-USD"),
        )
    };
    let name = |id: &Value| id.as_str().unwrap().replace('-', "/");
    for (instruments, frames, compared, is_ever_short) in [
        ("OKX.instruments.trimmed", "OKX.ws.1.0.gz", 290, true),
        ("OKCOIN.instruments", "OKCOIN.ws.1.0", 6, false),
    ] {
        let responses = recording(instruments);
        let mut pairs: Vec<Value> =
            responses.iter().flat_map(|it| list(&it["data"])).map(rename).collect();
        let names: Vec<String> = pairs.iter().map(|pair| name(&pair["instId"])).collect();
        for (pair, name) in pairs.iter_mut().zip(&names) {
            let (base, quote) = name.split_once('/').unwrap();
            (pair["baseCcy"], pair["quoteCcy"]) = (base.into(), quote.into());
        }
        let mut replay = Replay::open(Box::new(Okx::new(Channel::Book)), &names, None);
        replay.harness.respond(FetchKind::Instrument, |_| json!({ "code": "0", "data": pairs }));
        for pair in &pairs {
            let arg = json!({ "channel": "books", "instId": pair["instId"] });
            replay.harness.receive_frame(json!({ "event": "subscribe", "arg": arg }));
        }
        for frame in recording(frames).iter().filter(|it| it["action"].is_string()).map(rename) {
            let name = name(&frame["arg"]["instId"]);
            let book = replay.book(&name);
            book.window = Some(400);
            book.set_all(BIDS, &frame["data"][0]["bids"]);
            book.set_all(ASKS, &frame["data"][0]["asks"]);
            replay.compare_after(&name, frame);
        }
        let replay = replay.finish();
        assert_eq!((replay.compared, replay.incomplete_bands > 0), (compared, is_ever_short));
    }
}
