//! Measures how a worker's costs grow with its stored candles: startup time, memory, a new holder's first write, and
//! write latency while the digest is computed.
//!
//! The measurements run in a different process from the one that wrote the candles, so that memory use is that of a
//! newly started worker.

use super::{AllowedGrowth, HistorySize, Options, Row, RowSpec, SIZES, median_rows};
use crate::host::{elapsed_ms, own_pid, resident_mib};
use crate::report::median;
use crate::{BenchError, BoxError, ResultExt};
use cryptorun_core::model::scope::{Epoch, ScopeId, Tier};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::{Hash, Position};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Stamp;
use cryptorun_core::types::token::Token;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::Platform;
use cryptorun_platform::clock::{Clock, SystemClock};
use cryptorun_platform::segments::{Owner, WriterMode};
use cryptorun_worker::ingest::model::{Source, Symbol, VenueId};
use cryptorun_worker::storage::fenced_log::fence::{SEGMENT_BYTES, Sink, SinkConfig};
use cryptorun_worker::storage::fenced_log::record::{BatchHeader, BatchKind, ROWS_MAX};
use cryptorun_worker::tiers::warm::batch::{self, CandleBatch};
use cryptorun_worker::tiers::warm::candle::{Aggregator, Candle, CandleSettings, CandleState};
use cryptorun_worker::tiers::warm::candles::CandleStoreHandle;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub const MINUTE_US: u64 = 60_000_000;

/// The candle store metrics that one measuring subprocess reports.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct CandleMetrics {
    start_ms: f64,
    memory_mib: f64,
    first_write_ms: f64,
    digest_ms: f64,
    concurrent_write_ms: f64,
}

type MetricGetter = fn(&CandleMetrics) -> f64;

const ROWS: [RowSpec<MetricGetter>; 5] = [
    ("a worker opens its candles, ms", AllowedGrowth::Constant, |f| f.start_ms),
    ("memory of a worker that has opened them, MiB", AllowedGrowth::Constant, |f| f.memory_mib),
    ("a new holder's first candles, ms", AllowedGrowth::Constant, |f| f.first_write_ms),
    ("a write while a digest is read, ms", AllowedGrowth::Constant, |f| f.concurrent_write_ms),
    ("`warm digest`, ms", AllowedGrowth::Linear, |f| f.digest_ms),
];

/// Measures each selected row at both [`super::SIZES`].
pub async fn measure_rows(options: &Options) -> Result<Vec<Row>, BenchError> {
    let wanted = options.select(&ROWS);
    if wanted.is_empty() {
        return Ok(Vec::new());
    }
    Ok(median_rows(wanted, &measure(options, &SIZES).await?))
}

/// Prints the time and memory needed to open the candles after each `--batch-gb` amount of batches. Returns false if
/// opening takes over 2 s, or over 50 MB more than with an empty store.
pub async fn measure_startup(options: &Options) -> Result<bool, BenchError> {
    const START_MS_MAX: f64 = 2_000.0;
    const EXTRA_MIB_MAX: f64 = 50e6 / (1 << 20) as f64;
    let day_bytes = batch::encode_rows(&candles_for_minute(SIZES[0].symbols, 1)).len() * 24 * 60;
    let (mut empty_mib, mut holds) = (None, true);
    println!("| batches written, GB | days | opens in, ms | memory, MiB |\n|---|---|---|---|");
    for gb in [&0].into_iter().chain(&options.batch_gb) {
        let candle_days = (usize::from(*gb) * 1_000_000_000).div_ceil(day_bytes);
        let samples = measure(options, &[HistorySize { candle_days, ..SIZES[0] }]).await?.concat();
        let middle = |of: MetricGetter| median(samples.iter().map(of).collect());
        let (start_ms, mib) = (middle(|f| f.start_ms), middle(|f| f.memory_mib));
        println!("| {gb} | {candle_days} | {start_ms:.0} | {mib:.0} |");
        holds &= start_ms <= START_MS_MAX && mib - *empty_mib.get_or_insert(mib) <= EXTRA_MIB_MAX;
    }
    Ok(holds)
}

/// Writes a candle store of each history size, and returns the measurements of each store.
async fn measure(
    options: &Options,
    sizes: &[HistorySize],
) -> Result<Vec<Vec<CandleMetrics>>, BenchError> {
    let mut folders = Vec::new();
    for size in sizes {
        let folder = empty_folder(options, &format!("worker-{}", size.candle_days))?;
        write_candle_history(&folder, *size).await.context("the candles")?;
        folders.push(folder);
    }
    measure_interleaved(&folders, options.rounds)
}

pub(super) fn empty_folder(options: &Options, name: &str) -> Result<PathBuf, BenchError> {
    let folder = options.lab_args.data.join(name);
    drop(std::fs::remove_dir_all(&folder)); // Remove the directory if an earlier run left it behind.
    std::fs::create_dir_all(&folder).context("the folder")?;
    Ok(folder)
}

/// Measures every directory in each round, so that a slow period on the host affects all equally. Then removes the
/// directories.
pub(super) fn measure_interleaved<F: DeserializeOwned>(
    folders: &[PathBuf],
    rounds: usize,
) -> Result<Vec<Vec<F>>, BenchError> {
    // Flush the page cache first, or a measured write could wait for gigabytes of earlier writes.
    let written = std::process::Command::new("sync").status();
    written.context("the disk")?;
    let mut samples: Vec<Vec<F>> = folders.iter().map(|_| Vec::new()).collect();
    let taken = (0..rounds).try_for_each(|_| {
        let mut turns = folders.iter().zip(&mut samples);
        turns.try_for_each(|(folder, samples)| {
            measure_in_subprocess(folder).map(|it| samples.push(it))
        })
    });
    folders.iter().for_each(|folder| drop(std::fs::remove_dir_all(folder)));
    taken.map(|()| samples)
}

/// Measures `folder` in a new process of this program.
fn measure_in_subprocess<F: DeserializeOwned>(folder: &Path) -> Result<F, BenchError> {
    const TASK: &str = "measuring the stored data";
    let mut command = std::process::Command::new(std::env::current_exe().context(TASK)?);
    let ended = command.args(["growth", "--look"]).arg(folder).output().context(TASK)?;
    let parsed = serde_json::from_slice(&ended.stdout);
    parsed.map_err(|_| String::from_utf8_lossy(&ended.stderr)).context(TASK)
}

/// Measures opening, writing and digesting the candles in `folder`, in the current process.
pub async fn measure_folder(folder: &Path) -> Result<CandleMetrics, BoxError> {
    let begun = SystemClock.boot();
    let (sink, candles) = open(folder)?;
    let start_ms = elapsed_ms(begun);
    let memory_mib = resident_mib(own_pid()).unwrap_or(f64::NAN);

    let begun = SystemClock.boot();
    let view = sink.view();
    let token = Token { incarnation: 0, epoch: view.highest_token.epoch + 1 };
    grant(&sink, token).await?;
    write(&sink, token, BatchKind::EpochStart, Vec::new()).await?;
    let keep = CandleSettings::default().closed_candles_kept;
    let stored = candles.query(move |store| store.newest(keep)).await?;
    let next =
        stored.iter().map(|candle| candle.open_us).max().unwrap_or(Micros::ZERO).minute() + 1;
    let symbols = stored.iter().filter(|c| c.open_us.minute() + 1 == next).count();
    Aggregator::new(CandleSettings::default()).seed(stored)?;
    write(&sink, token, BatchKind::Data, candles_for_minute(symbols, next.0)).await?;
    let first_write_ms = elapsed_ms(begun);

    let begun = SystemClock.boot();
    let digest = async { Ok::<_, BoxError>(candles.digest().await.map(|_| elapsed_ms(begun))?) };
    let concurrent_writes = async {
        let mut slowest = 0.0_f64;
        for later in 1..=20 {
            let begun = SystemClock.boot();
            write(&sink, token, BatchKind::Data, candles_for_minute(symbols, (next + later).0))
                .await?;
            slowest = slowest.max(elapsed_ms(begun));
        }
        Ok::<_, BoxError>(slowest)
    };
    let (digest_ms, concurrent_write_ms) = tokio::try_join!(digest, concurrent_writes)?;
    sink.close().await?;
    Ok(CandleMetrics { start_ms, memory_mib, first_write_ms, digest_ms, concurrent_write_ms })
}

/// Number of most recent minutes that each get their own batch, as when a lease holder writes them. Half a day is more
/// than a log keeps in memory.
const UNBATCHED_MINUTES: u64 = 720;

/// Writes `size.candle_days` days of candles. All but the last hours are written in large batches, because writing one
/// batch per minute of candles would take an hour.
async fn write_candle_history(folder: &Path, size: HistorySize) -> Result<(), BoxError> {
    let (sink, _) = open(folder)?;
    let token = Token { incarnation: 0, epoch: 1 };
    grant(&sink, token).await?;
    write(&sink, token, BatchKind::EpochStart, Vec::new()).await?;
    let minutes = size.candle_days as u64 * 24 * 60;
    let batched_minutes = minutes.saturating_sub(UNBATCHED_MINUTES);
    let at_once = (ROWS_MAX / size.symbols) as u64;
    let mut at = 1;
    while at <= minutes {
        let to = if at <= batched_minutes { (at + at_once - 1).min(batched_minutes) } else { at };
        let of = |symbol| (at..=to).filter_map(move |minute| candle(symbol, minute));
        write(&sink, token, BatchKind::Data, (0..size.symbols).flat_map(of).collect()).await?;
        at = to + 1;
    }
    Ok(sink.close().await?)
}

fn open(folder: &Path) -> Result<(Sink, CandleStoreHandle), BoxError> {
    let platform = Platform::real(folder.to_owned());
    let candles = CandleStoreHandle::open(&platform.spawn, Some(&folder.join("candles.sqlite")))?;
    let place = SinkConfig {
        dir: Path::new("warm-global"),
        store: candles.store(),
        validate_record: batch::validate_record,
        owner: Owner::new(1, 1),
        segment_bytes: SEGMENT_BYTES,
    };
    let (scope, region) = (ScopeId::new(Tier::Warm, "global"), RegionName::from("us-east-1"));
    Ok((Sink::open(&platform, place, &scope, &region, WriterMode::Thread)?, candles))
}

pub(super) async fn grant(sink: &Sink, token: Token) -> Result<(), BenchError> {
    let start = sink.view().end;
    let region = sink.region().clone();
    let epoch = Epoch { token, region, start, at: Stamp::default(), promotion: None };
    sink.apply_epochs(vec![epoch]).await.map(drop).context("a grant")
}

async fn write(
    sink: &Sink,
    token: Token,
    kind: BatchKind,
    rows: Vec<Candle>,
) -> Result<(), BenchError> {
    let make = move |prev: Position| {
        let count = u32::try_from(rows.len()).unwrap_or(u32::MAX);
        let last =
            rows.iter().map(|row| row.open_us + Micros::MINUTE).max().unwrap_or(Micros::ZERO);
        let now = last.wall();
        let (opened_at, sealed_at, watermark) = (now, now, now);
        let header =
            BatchHeader { token, prev, kind, opened_at, sealed_at, watermark, rows: count };
        CandleBatch { header, proofs: Vec::new(), rows }
    };
    sink.write(token, make, Arc::new(|| true)).await.map(drop).context("a write")
}

/// Returns one closed candle with ten trades for each symbol.
fn candles_for_minute(symbols: usize, minute: u64) -> Vec<Candle> {
    (0..symbols).filter_map(|number| candle(number, minute)).collect()
}

pub fn candle(number: usize, minute: u64) -> Option<Candle> {
    let Hash(noise) = Hash::of(&minute.to_le_bytes());
    let price = 1_000_000 + i64::from(noise[0]) * 100;
    Some(Candle {
        clock: Default::default(),
        source: Source {
            venue: VenueId::Kraken,
            symbol: format!("C{number:03}/USD").parse::<Symbol>().ok()?,
        },
        interval_us: Micros::MINUTE,
        open_us: Micros::mins(minute),
        price_scale: 1,
        qty_scale: 8,
        open: price,
        high: price + 9,
        low: price - 9,
        close: price + 1,
        volume: 1_000_000_000,
        quote_volume: 1_000_000_000 * i128::from(price),
        taker_buy_volume: Some(400_000_000),
        trades: 10,
        first_trade_id: TradeId(minute * 10),
        last_trade_id: TradeId(minute * 10 + 9),
        holes: Vec::new(),
        complete: true,
        state: CandleState::Closed,
        revision: 0,
    })
}
