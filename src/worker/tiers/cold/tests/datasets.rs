//! Seeded tests that compare longer candles with their minutes, and tests of tables written by other releases.

use super::*;
use crate::storage::fenced_log::fence::tests::{CandleSink, Host};
use crate::storage::fenced_log::store::Store as _;
use crate::tiers::warm::batch::tests::{batch, row};
use crate::tiers::warm::candle::{Candle, CandleState};
use cryptorun_platform::random::Random as _;
use parquet::file::reader::{FileReader as _, SerializedFileReader};
use parquet::record::Field;
use std::collections::BTreeSet;

const SYMBOLS: [&str; 2] = ["BTC/USD", "XRP/USD"];
/// Each interval's name and length in minutes.
const INTERVAL_LENGTHS: [(&str, u64); 5] =
    [("5m", 5), ("15m", 15), ("1h", 60), ("4h", 240), ("1d", 1440)];
/// The start time in minutes since the Unix epoch: two hours before midnight.
const START_MINUTE: u64 = 29_433_600 - 120;

/// Candles by symbol and minute.
type Minutes = BTreeMap<(&'static str, u64), Candle>;

/// A warm scope that is filled with random candles.
struct RandomWarmScope {
    random: SeededRandom,
    warm: CandleSink,
    epoch: u64,
    now: u64,
    minutes: Minutes,
    /// The log position, time and candles after each record, used for rollbacks.
    snapshots: Vec<(Position, u64, Minutes)>,
    /// If false, the watermark stays at zero, as when one pair never receives data.
    has_watermark: bool,
}

impl RandomWarmScope {
    async fn new(seed: u64) -> Self {
        let warm = Host::new(EAST).open().unwrap();
        let start = Position::START;
        warm.apply_epochs(vec![epoch_of(1, EAST, start)]).await.unwrap();
        let (random, minutes, snapshots) = (SeededRandom::new(seed), BTreeMap::new(), Vec::new());
        let has_watermark = seed.is_multiple_of(2);
        Self { random, warm, epoch: 1, now: START_MINUTE, minutes, snapshots, has_watermark }
    }

    fn candle(&self, symbol: &str, minute: u64, revision: u32) -> Candle {
        let state = if revision == 0 { CandleState::Closed } else { CandleState::Revised };
        let [open, close, up, down] = [(); 4].map(|()| self.random.below(1_000) as i64 + 5_000);
        let (high, low) = (open.max(close) + up, open.min(close) - down);
        let complete = self.random.below(50) > 0;
        let (volume, trades) = (self.random.below(9_999).into(), self.random.below(99) + 1);
        let prices = Candle { open, high, low, close, ..row(symbol, minute, 0) };
        Candle { volume, quote_volume: volume * 7, trades, complete, state, revision, ..prices }
    }

    async fn write(&mut self, rows: Vec<Candle>) {
        let token = token(self.epoch);
        let is_new = self.warm.view().last_header.is_none_or(|last| last.token != token);
        let kind = if is_new { BatchKind::EpochStart } else { BatchKind::Data };
        let closed = if self.has_watermark { self.now * 60_000 + 5_000 } else { 0 };
        let make = move |prev| {
            let mut made = batch(token, prev, kind, rows);
            made.header.watermark = WallTime(closed);
            made
        };
        self.warm.sink.write(token, make, Arc::new(|| true)).await.unwrap();
        self.snapshots.push((self.warm.view().end, self.now, self.minutes.clone()));
    }

    /// Writes a complete candle of the first symbol for each minute before `minute`.
    async fn trade_until(&mut self, minute: u64) {
        let candle = |minute| Candle { complete: true, ..self.candle(SYMBOLS[0], minute, 0) };
        let rows = (self.now..minute).map(candle).collect();
        self.now = minute;
        self.write(rows).await;
        self.warm.record_peer_position(self.warm.view().end);
    }

    /// Starts a table writer that archives this warm scope's candles.
    async fn begin_writing(&self, site: &Site) -> TableWriter {
        let sources = SYMBOLS.map(|symbol| row(symbol, 0, 0).source).into();
        let CandleSink { sink, candles } = &self.warm;
        let minutes = ClosedCandles::new(
            sink.clone(),
            candles.clone(),
            session(),
            ScopeSources::fixed(sources),
        );
        site.begin_writing(Some(minutes)).await
    }

    /// Takes a random step: advances time, revises a candle for a late trade, or rolls back to an earlier record.
    async fn random_step(&mut self) {
        let mut rows = Vec::new();
        match self.random.below(20) {
            0 if self.snapshots.len() > 6 => {
                let back = 1 + self.random.below(5) as usize;
                self.snapshots.truncate(self.snapshots.len() - back);
                let (end, now, minutes) = self.snapshots.last().cloned().unwrap();
                (self.epoch, self.now, self.minutes) = (self.epoch + 1, now, minutes);
                self.warm.seal(token(self.epoch)).await.unwrap();
                let epochs = vec![epoch_of(self.epoch, EAST, end)];
                self.warm.apply_epochs(epochs).await.unwrap();
            }
            1..5 if self.now > START_MINUTE => {
                let symbol = SYMBOLS[self.random.below(2) as usize];
                let minute = self.now - 1 - self.random.below((self.now - START_MINUTE).min(1_800));
                let old = self.minutes.get(&(symbol, minute));
                let candle = self.candle(symbol, minute, old.map_or(1, |old| old.revision + 1));
                rows.push(candle);
            }
            _ => {
                for _ in 0..=self.random.below(90) {
                    let traded = [
                        self.now == START_MINUTE || self.random.below(20) > 0,
                        self.random.below(40) == 0,
                    ];
                    let traded = SYMBOLS.iter().zip(traded).filter(|(_, traded)| *traded);
                    rows.extend(traded.map(|(symbol, _)| self.candle(symbol, self.now, 0)));
                    self.now += 1;
                }
            }
        }
        for candle in &rows {
            let symbol = SYMBOLS.iter().find(|it| **it == candle.source.symbol.as_str()).unwrap();
            self.minutes.insert((symbol, (candle.open_us / 60_000_000).0), candle.clone());
        }
        self.write(rows).await;
        if self.random.below(4) > 0 {
            self.warm.record_peer_position(self.warm.view().end);
        }
    }
}

/// A candle's values: open, high, low, close, volume and quote volume; the trade count; and the `complete` flag.
type CandleValues = ([i128; 6], i64, bool);
/// The highest revision of each candle, by symbol, interval and first minute.
type Rows = BTreeMap<(String, String, u64), (i32, CandleValues)>;

impl Site {
    async fn rows(&self, table: &'static str) -> Rows {
        let mut rows = Rows::new();
        for file in self.cold.live_files(table).await.unwrap() {
            let path = self.folder.path().join(table).join(file.path());
            let file = SerializedFileReader::new(std::fs::File::open(path).unwrap()).unwrap();
            for row in file.get_row_iter(None).unwrap().map(Result::unwrap) {
                let columns: BTreeMap<&str, &Field> =
                    row.get_column_iter().map(|(name, field)| (name.as_str(), field)).collect();
                let text = |name: &str| match columns.get(name) {
                    Some(Field::Str(text)) => text.clone(),
                    _ => String::new(),
                };
                let number = |name: &str| match columns[name] {
                    Field::Decimal(of) => i128::from_be_bytes(of.data().try_into().unwrap()),
                    other => panic!("{name} is {other}"),
                };
                let others = ["time", "trades", "complete", "revision"].map(|name| columns[name]);
                let [
                    Field::TimestampMicros(at),
                    Field::Long(trades),
                    Field::Bool(complete),
                    Field::Int(revision),
                ] = others
                else {
                    panic!("{columns:?}");
                };
                let numbers =
                    ["open", "high", "low", "close", "volume", "quote_volume"].map(number);
                let new = (*revision, (numbers, *trades, *complete));
                let key = (text("symbol"), text("interval"), at.cast_unsigned() / 60_000_000);
                match rows.get(&key) {
                    Some(old) if old.0 == new.0 => {
                        assert_eq!(*old, new, "{key:?}: rows with the same revision differ")
                    }
                    Some(old) if old.0 > new.0 => {}
                    _ => drop(rows.insert(key, new)),
                }
            }
        }
        rows
    }

    /// Asserts that every longer candle equals the aggregate of its minutes, and returns the number of longer candles.
    /// `closed.0` is the minute up to which candles had closed at the last version, and `closed.1` is the highest value
    /// that this minute has ever had.
    async fn assert_longer_candles_match_minutes(&self, closed: (u64, u64)) -> usize {
        let (all, mut longer) = (self.rows(CANDLES).await, self.rows(INTERVALS).await);
        let mut found = 0;
        for symbol in SYMBOLS {
            let minutes: BTreeMap<u64, CandleValues> = all
                .iter()
                .filter(|((of, ..), _)| of == symbol)
                .map(|((.., minute), (_, numbers))| (*minute, *numbers))
                .collect();
            let Some((first, last)) = minutes.keys().next().zip(minutes.keys().last()) else {
                continue;
            };
            for (interval, span) in INTERVAL_LENGTHS {
                let begins: BTreeSet<u64> = minutes.keys().map(|it| it - it % span).collect();
                for begin in begins {
                    let name = format!("{symbol} {interval} {begin}");
                    let row = longer.remove(&(symbol.to_owned(), interval.to_owned(), begin));
                    let Some((_, (numbers, trades, complete))) = row else {
                        assert!(begin + span > closed.0.max(last + 1), "{name} is missing");
                        continue;
                    };
                    assert!(begin + span <= closed.1.max(last + 1), "{name} is not over");
                    let parts: Vec<&CandleValues> =
                        minutes.range(begin..begin + span).map(|(_, part)| part).collect();
                    let column = |at: usize| parts.iter().map(move |part| part.0[at]);
                    let sums = [
                        parts[0].0[0],
                        column(1).max().unwrap(),
                        column(2).min().unwrap(),
                        parts[parts.len() - 1].0[3],
                        column(4).sum(),
                        column(5).sum(),
                    ];
                    assert_eq!(numbers, sums, "{name}");
                    assert_eq!(trades, parts.iter().map(|it| it.1).sum::<i64>(), "{name}");
                    let whole = parts.iter().all(|part| part.2) && begin >= *first;
                    // For a rarely traded pair, the table cannot show that no trades came before its first stored
                    // minute, so the longer candle may be marked incomplete.
                    assert!(complete == whole || !complete && symbol != SYMBOLS[0], "{name}");
                    found += 1;
                }
            }
        }
        assert!(longer.is_empty(), "without minutes: {longer:?}");
        found
    }
}

#[tokio::test]
async fn longer_candles_match_their_minutes_across_holder_changes() {
    for seed in 0..4 {
        println!("seed {seed}");
        let (site, mut market) = (lone_site().await, RandomWarmScope::new(seed).await);
        let (mut epoch, mut closed, mut found) = (1, (0, 0), 0);
        let mut writer = market.begin_writing(&site).await;
        for step in 0..40 {
            market.random_step().await;
            let ready = writer.drain(WallTime(0), token(epoch)).await.unwrap();
            if site.write_as(token(epoch), ready).await > 0 {
                let known = market.warm.view().replicated_seq;
                let read = market.snapshots.iter().rev().find(|(end, ..)| end.seq <= known);
                let now = read.filter(|_| market.has_watermark).map_or(0, |(_, now, _)| *now);
                closed = (now, closed.1.max(now));
            }
            let ready = writer.next_maintenance_write(token(epoch)).await.unwrap();
            site.write_as(token(epoch), ready).await;
            if step % 5 == 4 {
                found = site.assert_longer_candles_match_minutes(closed).await;
            }
            site.clock.advance(Duration::from_secs(180));
            if market.random.below(12) == 0 {
                // Switch to a new holder, which may lack the last few records.
                let seq = site.sink.view().end.seq.saturating_sub(market.random.below(5));
                let hash = site.cold.versions.run_query(move |store| store.hash_at(seq)).await;
                let start = Position { seq, hash: hash.unwrap().unwrap() };
                epoch += 1;
                site.join_epoch(epoch, EAST, start).await;
                writer = market.begin_writing(&site).await;
                closed.0 = 0;
            }
        }
        assert!(found > 100, "{found} candles");
    }
}

#[tokio::test]
async fn rollup_waits_for_lost_file_then_marks_candles_incomplete() {
    for is_lost in [false, true] {
        let (site, mut market) = (lone_site().await, RandomWarmScope::new(0).await);
        let mut writer = market.begin_writing(&site).await;
        market.trade_until(START_MINUTE + 3).await;
        assert_eq!(site.commit(&mut writer).await, 1);
        market.trade_until(START_MINUTE + 5).await;
        if is_lost {
            let path = site.cold.live_files(CANDLES).await.unwrap()[0].path();
            std::fs::remove_file(site.folder.path().join(CANDLES).join(&path)).unwrap();
            assert_eq!(site.commit(&mut writer).await, 0, "candles wait for the missing file");
            site.replica.mark_lost(&path).await.unwrap();
            let ready = writer.next_maintenance_write(token(1)).await.unwrap();
            assert_eq!(site.write(ready).await, 1);
        }
        assert_eq!(site.commit(&mut writer).await, 2, "minutes, and one candle of five");
        let rows = site.rows(INTERVALS).await;
        let (_, (.., is_complete)) = rows.values().next().unwrap();
        assert_eq!((rows.len(), *is_complete), (1, !is_lost));
    }
}

/// Starts a table with a version as another release would write it, then writes two more versions. Asserts that only
/// the first of those two declares the table settings again.
async fn continue_table(first: impl FnOnce(Version) -> VersionEntry) -> (Site, WallTime) {
    let site = lone_site().await;
    let at = site.clock.wall();
    let settings = Some(TableSettings { created: at, retention_s: RETENTION.as_secs() });
    let rows = first(Version { settings, ..empty_version(0, at, Hash::ZERO) }).encode();
    site.write(PendingWrite { rows, row_count: 1, ..PendingWrite::default() }).await;

    let mut writer = site.begin_writing(None).await;
    for first in [1, 10] {
        site.ingest_trades(first..first + 9).await;
        assert_eq!(site.commit(&mut writer).await, 1);
    }
    let entries =
        site.cold.versions.run_query(|store| store.versions(TRADES, 0, u64::MAX, 9)).await;
    let declared = entries.unwrap().into_iter().map(|entry| entry.version.settings.is_some());
    assert_eq!(declared.collect::<Vec<_>>(), [true, true, false], "settings are restated once");
    (site, at)
}

#[tokio::test]
async fn schema_evolution_keeps_unknown_columns_and_adds_missing_ones() {
    let field = |name| format!(r#"{{"name":"{name}","type":"string","metadata":{{}}}}"#);
    let old = format!(r#"{{"fields":[{},{}]}}"#, field("venue"), field("fee"));
    let (site, at) =
        continue_table(|version| VersionEntry::with_schema(TRADES, version, &old)).await;
    let schema_at = |at| site.cold.versions.run_query(move |store| store.schema(TRADES, at));
    assert_eq!(schema_at(at).await.unwrap(), Some(old), "a checkpoint uses its version's schema");
    let now = schema_at(WallTime(u64::MAX)).await.unwrap().unwrap();
    assert!(["venue", "fee", "price", "comment"].iter().all(|word| now.contains(word)), "{now}");
}

#[tokio::test]
async fn table_from_earlier_release_gains_the_statistics_columns_setting() {
    const SETTING: &str = r#""delta.dataSkippingStatsColumns":"symbol,time","#;
    let (site, _) = continue_table(|version| {
        let entry = VersionEntry::new(TRADES, version);
        let bytes = String::from_utf8_lossy(&entry.bytes).replace(SETTING, "").into_bytes();
        VersionEntry { bytes, ..entry }
    })
    .await;
    let stated =
        site.cold.versions.run_query(|store| store.settings_entry(TRADES, WallTime(u64::MAX)));
    assert!(String::from_utf8_lossy(&stated.await.unwrap().unwrap().bytes).contains(SETTING));
}
