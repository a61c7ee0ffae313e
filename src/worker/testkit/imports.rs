//! Sample imports, and readers of the candles that they store.

use crate::ingest::test_util::source;
use crate::tiers::cold::import::{CandleBatch, ImportBatch};
use crate::tiers::cold::scope::ColdScope;
use crate::tiers::cold::{EXTERNAL, to_table_scale};
use cryptorun_archive::delta::note::ImportNote;
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::import::batch::{Group, format_import_id};
use cryptorun_archive::import::candle_batch::CandleGroup;
use cryptorun_archive::imports::ImportKind;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::tables::candles::{CandleOrigin, TableCandle};
use cryptorun_archive::tables::external;
use cryptorun_archive::tables::trades::{Taker, TradeValues as Row};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::symbol::Symbol;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::trade_id::TradeId;
use std::ops::Range;

/// Returns an import group with the same trades that `Site::ingest_trades` produces.
pub fn group_with_ids(ids: impl IntoIterator<Item = u64>) -> Group {
    let row = |id: u64| Row {
        id: TradeId(id),
        at_us: Micros(1_766_015_990_000_000 + id * 1_000_000),
        price: to_table_scale(452_811, 1),
        quantity: to_table_scale(5_100, 8),
        taker: Taker::Buy,
    };
    let (venue, symbol) = ("kraken".parse().unwrap(), source().symbol);
    Group {
        venue,
        symbol,
        synthetic_id_ranges: Vec::new(),
        trades: ids.into_iter().map(row).collect(),
    }
}

pub fn import_note(import: u64) -> ImportNote {
    ImportNote { id: format_import_id(import << 24), by: "ana".to_owned(), ..ImportNote::default() }
}

pub fn batch(import: u64, group: Group) -> ImportBatch {
    ImportBatch { groups: vec![group], note: import_note(import), ..ImportBatch::default() }
}

/// Returns a daily candle for each of these days since 1970.
pub fn daily(symbol: &str, days: Range<u64>) -> CandleGroup {
    let symbol: Symbol = symbol.parse().unwrap();
    let candle = |day: u64| TableCandle {
        venue: "kraken".into(),
        symbol: symbol.clone(),
        open_us: day * Micros::DAY,
        open: 5,
        high: day.into(),
        low: 2,
        close: 7,
        volume: 30,
        quote_volume: None,
        trades: day.is_multiple_of(2).then_some(day),
        taker_buy_volume: None,
        origin: CandleOrigin::File,
        complete: true,
        revision: 0,
    };
    let covers = Vec::from_iter(Some(days.start * Micros::DAY..days.end * Micros::DAY));
    let rows = days.map(candle).collect();
    CandleGroup { venue: "kraken".to_owned(), symbol, interval: Interval::Day, covers, rows }
}

pub fn candle_batch(import: u64, groups: Vec<CandleGroup>) -> CandleBatch {
    let note = ImportNote { kind: Some(ImportKind::Candles), ..import_note(import) };
    CandleBatch {
        groups,
        origin: CandleOrigin::File,
        note,
        is_dry_run: false,
        skips_conflicts: false,
    }
}

/// Returns a region's daily candles of one symbol, in time order.
pub fn stored_candles(cold: &ColdScope, symbol: &str, times: Range<Micros>) -> Vec<TableCandle> {
    let selection = Selection::of_sources([&format!("kraken:{symbol}")]).during(times);
    let files = cold.versions.run_query_blocking(|store| {
        store.files_during(EXTERNAL, WallTime(u64::MAX), &selection.times)
    });
    let read = |file| {
        let file = cold.folder.open_file(EXTERNAL, &file).unwrap();
        external::read(file, Interval::Day, &selection).unwrap()
    };
    let mut rows: Vec<_> = files.unwrap().into_iter().flat_map(read).collect();
    rows.sort_by_key(|it| (it.open_us, it.origin));
    rows
}

/// Returns the first day and the end of each of BTC/USD's spans, in days since 1970.
pub fn stored_spans(cold: &ColdScope, versions: u64) -> Vec<(u64, u64)> {
    let spans = cold.versions.run_query_blocking(|it| it.external_spans(versions)).unwrap();
    let spans = spans.get("kraken:BTC/USD").into_iter().flatten();
    spans.map(|it| (it.times.start / Micros::DAY, it.times.end / Micros::DAY)).collect()
}
