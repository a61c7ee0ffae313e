//! Benchmarks venue frame processing on one core: decoding, counting, updating the order book and verifying its
//! checksum. The baseline only parses the same frames into fixed-point structs with `serde_json`.
//!
//! Also measures workers that follow many pairs at four venues, with the spread and depth of each.

use crate::BenchError;
use crate::cluster::BenchLabArgs;
use crate::events::{self, WorkerUsage};
use crate::host::{cpu_us, load_average, own_pid};
use crate::report::{PerfThreshold, check_thresholds, median};
use clap::Args;
use cryptorun_core::types::time::WallTime;
use cryptorun_lab::demo::DemoOptions;
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::random::{Random, SeededRandom};
use cryptorun_worker::ingest::book::Book;
use cryptorun_worker::ingest::decimal::{parse_fixed, render};
use cryptorun_worker::ingest::feed::{FeedEvent, FeedReport};
use cryptorun_worker::ingest::intake::{Intake, IntakeAction, Now};
use cryptorun_worker::ingest::model::BookLevel;
use cryptorun_worker::ingest::sequence::ResumePoints;
use cryptorun_worker::ingest::venue::kraken::Kraken;
use cryptorun_worker::ingest::venue::kraken::checksum::book_checksum;
use serde::Deserialize;
use serde_json::value::RawValue;
use std::hint::black_box;
use std::time::Duration;

/// Frames per round. One in ten is a trade, as in a busy market.
const FRAMES: u64 = 300_000;
/// Price levels on each side of the order book.
const DEPTH: usize = 10;
const PRICE_SCALE: u8 = 1;
const QTY_SCALE: u8 = 8;
const NOW_MS: u64 = 1_766_000_000_000;
const FRAME_TIMESTAMP: &str = "2025-12-17T19:33:20.123456Z";
const BEST_BID: i64 = 871_230;

#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Number of rounds; each measures cryptorun's frame processing and the serde_json baseline
    #[arg(long, default_value_t = 7)]
    rounds: usize,
    /// Number of pairs in the market of four venues; workers follow the traded USD pairs, about 800 by default
    #[arg(long, default_value_t = 225)]
    pairs: u16,
    /// How long to measure the workers, in seconds
    #[arg(long, default_value_t = 30)]
    secs: u64,
    #[command(flatten)]
    lab_args: BenchLabArgs,
}

/// Runs the benchmark and prints the results. Returns false if a threshold is missed.
pub async fn run(options: Options) -> Result<bool, BenchError> {
    let before = load_average();
    let frames = generate_frames();
    let bytes: usize = frames.iter().map(String::len).sum();
    let per_second = |work: &mut dyn FnMut()| {
        let begun = cpu_us(&[own_pid()]);
        work();
        frames.len() as f64 * 1e6 / (cpu_us(&[own_pid()]) - begun).max(1) as f64
    };
    let (mut ours, mut peer) = (Vec::new(), Vec::new());
    for _ in 0..options.rounds {
        let mut report = FeedReport::default();
        ours.push(per_second(&mut || report = run_intake(&frames)));
        let proven: u64 = report.symbols.values().map(|symbol| symbol.checksums_passed).sum();
        let trades: u64 = report.symbols.values().map(|symbol| symbol.trades).sum();
        if proven + trades != frames.len() as u64 {
            let counted = format!("{proven} books, {trades} trades");
            return Err(BenchError::bad_response("the intake", counted));
        }
        peer.push(per_second(&mut || {
            frames.iter().for_each(|frame| assert!(black_box(parse_with_serde(frame)).is_some()))
        }));
    }
    let (ours, peer) = (median(ours), median(peer));
    println!("| frames of {} bytes, one core | a second |\n|---|---|", bytes / frames.len());
    println!("| decoded, in the book, proven by checksum | {ours:.0} |");
    println!("| serde_json into fixed point alone | {peer:.0} |");
    let wide = DemoOptions {
        all_venues: true,
        whole_market: true,
        pairs: options.pairs,
        ..options.lab_args.lab_options("wide")
    };
    let WorkerUsage {
        cpu_cores_used,
        max_resident_mib,
        stored_mb_per_hour,
        sent_per_stored_byte,
        sources_without_gaps,
        sources,
        measured_books,
        complete_books,
    } = events::run_and_measure_workers(wide, Duration::from_secs(options.secs)).await?;
    println!("\n| a worker with {sources} pairs at four venues | |\n|---|---|");
    println!("| CPU | {:.1} % of a core |", 100.0 * cpu_cores_used);
    println!("| memory | {max_resident_mib:.0} MiB |");
    println!("| pairs without a gap | {sources_without_gaps} |");
    println!("| with spread and depth; known up to ±2 % | {measured_books}; {complete_books} |");
    let complete_share = complete_books as f64 / sources.max(1) as f64;
    println!("| stored | {stored_mb_per_hour:.0} MB an hour |");
    println!(
        "| sent between two regions, both ways | {:.1} % of that |",
        100.0 * sent_per_stored_byte
    );
    let bounds = [
        // The limit follows the machine's speed. Parsing each frame with serde_json first would fall below it.
        PerfThreshold::at_least("frames a second ≥ 0.7 million", 700_000.0, ours)
            .failing_beyond((0.25 * peer).min(700_000.0)),
        PerfThreshold::at_most("cores ≤ 0.15", 0.15, cpu_cores_used),
        // Without this bound, shallow books could meet the one for CPU. The densest books exceed any subscription.
        PerfThreshold::at_least("share of books known up to ±2 % ≥ 0.8", 0.8, complete_share),
        PerfThreshold::at_most("MiB ≤ 200", 200.0, max_resident_mib),
    ];
    Ok(check_thresholds(before, &bounds))
}

fn run_intake(frames: &[String]) -> FeedReport {
    let symbol = events::btc_usd().symbol;
    let venue = Box::new(Kraken::new(DEPTH as u16));
    let mut intake = Intake::new(venue, &[symbol], DEPTH, &ResumePoints::new());
    let now = Now { boot: BootTime(1), wall: WallTime(NOW_MS) };
    let mut acts = Vec::new();
    intake.connected(now, &mut acts);
    let pair = r#"{"symbol":"BTC/USD","status":"online","price_precision":1,"qty_precision":8}"#;
    let pairs = format!(
        r#"{{"channel":"instrument","type":"snapshot","data":{{"assets":[],"pairs":[{pair}]}}}}"#
    );
    intake.on_frame(now, pairs.as_bytes(), &mut acts);
    for frame in frames {
        intake.on_frame(now, frame.as_bytes(), &mut acts);
        for act in acts.drain(..) {
            if let IntakeAction::Emit(FeedEvent::Trade(trade, _)) = act {
                black_box(trade);
            }
        }
    }
    intake.report(now)
}

/// Generates frames in Kraken's format. Each book frame carries the checksum of the resulting book.
fn generate_frames() -> Vec<String> {
    let (random, mut book) = (SeededRandom::new(7), Book::new(DEPTH));
    let levels = |from: i64, step: i64| -> Vec<BookLevel> {
        (0..DEPTH as i64).map(|at| BookLevel { price: from + step * at, qty: 5 + at }).collect()
    };
    let (bids, asks) = (levels(BEST_BID, -1), levels(BEST_BID + 10, 1));
    book.load_snapshot(&bids, &asks);
    let mut frames = vec![book_frame("snapshot", &bids, &asks, &book)];
    for id in 1..FRAMES {
        let far = i64::try_from(random.below(DEPTH as u64)).unwrap_or_default();
        let qty = i64::try_from(random.below(400_000_000)).unwrap_or_default() + 1;
        let bid = [BookLevel { price: BEST_BID - far, qty }];
        let ask = [BookLevel { price: BEST_BID + 10 + far, qty }];
        let (bids, asks): (&[BookLevel], &[BookLevel]) = match id % 10 {
            9 => {
                frames.push(trade_frame(id / 10, ask[0]));
                continue;
            }
            even if even.is_multiple_of(2) => (&bid, &[]),
            _ => (&[], &ask),
        };
        book.apply(bids, asks);
        frames.push(book_frame("update", bids, asks, &book));
    }
    frames
}

fn book_frame(kind: &str, bids: &[BookLevel], asks: &[BookLevel], after: &Book) -> String {
    let side = |levels: &[BookLevel]| {
        let levels = levels.iter().map(|level| format!("{{{}}}", level_json(*level)));
        levels.collect::<Vec<_>>().join(",")
    };
    format!(
        r#"{{"channel":"book","type":"{kind}","data":[{{"symbol":"BTC/USD","bids":[{}],"asks":[{}],"checksum":{},"timestamp":"{FRAME_TIMESTAMP}"}}]}}"#,
        side(bids),
        side(asks),
        book_checksum(after)
    )
}

fn trade_frame(id: u64, level: BookLevel) -> String {
    format!(
        r#"{{"channel":"trade","type":"update","data":[{{"symbol":"BTC/USD","side":"buy",{},"ord_type":"limit","trade_id":{id},"timestamp":"{FRAME_TIMESTAMP}"}}]}}"#,
        level_json(level)
    )
}

fn level_json(BookLevel { price, qty }: BookLevel) -> String {
    let (price, qty) = (render(price.into(), PRICE_SCALE), render(qty.into(), QTY_SCALE));
    format!(r#""price":{price},"qty":{qty}"#)
}

#[derive(Deserialize)]
struct Frame<'a> {
    #[serde(borrow)]
    data: Vec<Entry<'a>>,
}

/// The `data` element of either a book frame or a trade frame.
#[derive(Deserialize)]
struct Entry<'a> {
    #[serde(borrow)]
    symbol: &'a str,
    #[serde(borrow, default)]
    bids: Vec<RawLevel<'a>>,
    #[serde(borrow, default)]
    asks: Vec<RawLevel<'a>>,
    #[serde(borrow, default)]
    price: Option<&'a RawValue>,
    #[serde(borrow, default)]
    qty: Option<&'a RawValue>,
    checksum: Option<u32>,
}

#[derive(Deserialize)]
struct RawLevel<'a> {
    #[serde(borrow)]
    price: &'a RawValue,
    #[serde(borrow)]
    qty: &'a RawValue,
}

/// Parses every number in a frame with `serde_json`, as the baseline.
fn parse_with_serde(frame: &str) -> Option<(usize, i64, u32)> {
    let frame: Frame<'_> = serde_json::from_str(frame).ok()?;
    let (mut symbols, mut numbers, mut sum) = (0, 0i64, 0);
    for entry in &frame.data {
        symbols += entry.symbol.len();
        sum ^= entry.checksum.unwrap_or_default();
        let own = entry.price.zip(entry.qty);
        let levels = entry.bids.iter().chain(&entry.asks).map(|it| (it.price, it.qty));
        for (price, qty) in levels.chain(own) {
            numbers ^= parse_fixed(price.get(), PRICE_SCALE).ok()?;
            numbers ^= parse_fixed(qty.get(), QTY_SCALE).ok()?;
        }
    }
    Some((symbols, numbers, sum))
}
