//! Measures the size at which a warm store stops growing. The clock is simulated, so a month takes minutes.

use crate::host::load_average;
use crate::report::{PerfThreshold, check_thresholds};
use crate::{BenchError, ResultExt};
use clap::Args;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::types::token::Token;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::random::{Random, SeededRandom};
use cryptorun_worker::ingest::ids::IdSet;
use cryptorun_worker::ingest::model::{Side, Source, Trade, VenueId};
use cryptorun_worker::storage::fenced_log::proofs::{Proofs, SourceProof};
use cryptorun_worker::storage::fenced_log::record::{BatchHeader, BatchKind, position_after};
use cryptorun_worker::storage::fenced_log::store::Store;
use cryptorun_worker::tiers::warm::batch::CandleBatch;
use cryptorun_worker::tiers::warm::candle::{Aggregator, CandleSettings};
use cryptorun_worker::tiers::warm::retention::DEFAULT_RETENTION;
use cryptorun_worker::tiers::warm::store::CandleStore;
use std::path::PathBuf;

const DAY_MS: u64 = Millis::days(1).0;
const START_MS: u64 = 20_000 * DAY_MS;
/// The times between a minute's records: one with its proofs, two periodic ones, and the one that closes it.
const RECORD_SPANS_MS: [u64; 4] = [900, 20_000, 20_000, 19_100];
/// The undo data of expired candles is kept for two days.
const DAYS: u64 = DEFAULT_RETENTION.0 / DAY_MS + 5;

#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Pairs, each of which trades in every record
    #[arg(long, default_value_t = 16)]
    pairs: u16,
    /// Working directory; emptied first
    #[arg(long, default_value = "target/bench/warm-store")]
    data: PathBuf,
}

/// Runs the benchmark and prints the results. Returns false if a limit is exceeded.
pub fn run(Options { pairs, data }: Options) -> Result<bool, BenchError> {
    let before = load_average();
    drop(std::fs::remove_dir_all(&data));
    std::fs::create_dir_all(&data).context(data.display())?;
    let mut store = CandleStore::open(&data.join("candles.sqlite")).context("the store")?;
    let mut market = Market::new(pairs)?;
    println!("| day | MB per pair |\n|---|---|");
    let mut sizes = Vec::new();
    for day in 1..=DAYS {
        for span_ms in RECORD_SPANS_MS.repeat(24 * 60) {
            let bytes = market.next_record(store.position(), span_ms)?.encode();
            let hash = position_after(store.position(), &bytes).hash;
            store.apply(&bytes, hash).context("a record")?;
        }
        let all = used_megabytes(&store)? / f64::from(pairs);
        println!("| {day} | {all:.2} |");
        sizes.push(all);
    }
    store.connection().execute_batch("DELETE FROM batch; DELETE FROM undo").context("the store")?;
    let candles = used_megabytes(&store)? / f64::from(pairs);
    println!("| its candles alone | {candles:.2} |");
    let [.., earlier, _, all] = sizes[..] else { return Ok(false) };
    let aims = [
        PerfThreshold::at_most(
            "% of growth in the last two days ≤ 1",
            1.0,
            (all / earlier - 1.0) * 100.0,
        ),
        PerfThreshold::at_most("store ÷ candles ≤ 2", 2.0, all / candles),
    ];
    Ok(check_thresholds(before, &aims))
}

fn used_megabytes(store: &CandleStore) -> Result<f64, BenchError> {
    let sql = "SELECT (page_count - freelist_count) * page_size / 1e6
        FROM pragma_page_count, pragma_freelist_count, pragma_page_size";
    store.connection().query_row(sql, [], |row| row.get(0)).context("the store's size")
}

/// Pairs whose prices walk at random, and their candles.
struct Market {
    last_trades: Vec<Trade>,
    candles: Aggregator,
    random: SeededRandom,
    now: WallTime,
}

impl Market {
    fn new(pairs: u16) -> Result<Self, BenchError> {
        let first_trade = |number| {
            let symbol = format!("P{number}/USD").parse().context("a symbol")?;
            let (source, taker) = (Source { venue: VenueId::Kraken, symbol }, Side::Buy);
            let (id, price, price_scale, qty_scale) = (50_000_000, 10_000_000, 2, 8);
            Ok(Trade {
                source,
                id: TradeId(id),
                price,
                qty: 1,
                price_scale,
                qty_scale,
                taker,
                at_us: Micros::ZERO,
            })
        };
        Ok(Self {
            last_trades: (0..pairs).map(first_trade).collect::<Result<_, BenchError>>()?,
            candles: Aggregator::new(CandleSettings::default()),
            random: SeededRandom::new(1),
            now: WallTime(START_MS),
        })
    }

    fn next_record(&mut self, prev: Position, span_ms: u64) -> Result<CandleBatch, BenchError> {
        let Self { last_trades, candles, random, now } = self;
        let opened_at = std::mem::replace(now, WallTime(now.0 + span_ms));
        let mut proofs = Vec::new();
        for trade in last_trades {
            let count = 1 + random.below(8);
            for number in 0..count {
                trade.id += 1;
                trade.at_us = Micros((opened_at.0 + number * span_ms / count) * 1000);
                trade.price += random.below(2_001).cast_signed() - 1_000;
                trade.qty = 1 + random.below(100_000_000).cast_signed();
                trade.taker = if random.below(2) == 0 { Side::Buy } else { Side::Sell };
                candles.apply(trade).context("a trade")?;
            }
            let proven_to = trade.at_us.wall();
            candles.advance_watermark(&trade.source, now.micros());
            candles.set_proof(&trade.source, IdSet::new(), proven_to);
            let proof = SourceProof {
                last_id: Some(trade.id),
                proven_to,
                watermark: *now,
                is_halted: false,
            };
            proofs.push((trade.source.clone(), proof));
        }
        let expired_before = WallTime((now.0 - DEFAULT_RETENTION.0) / DAY_MS * DAY_MS);
        let proofs = Proofs::new(proofs.into_iter().collect()).with_expired_before(expired_before);
        let rows = candles.drain(true);
        let header = BatchHeader {
            token: Token::NONE.next(),
            prev,
            kind: BatchKind::Data,
            opened_at,
            sealed_at: *now,
            watermark: *now,
            rows: rows.len() as u32,
        };
        Ok(CandleBatch { header, proofs: proofs.encode(), rows })
    }
}
