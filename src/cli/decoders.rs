//! Lists this crate's decoders by name, as targets for the fuzzer (`chaos/fuzz`).

use crate::commands::audit::file::ExportReader;
use crate::commands::cluster::backup::file::read_from;
use cryptorun_archive::import::ImportOptions;
use cryptorun_archive::import::batch::{decode, encode};
use cryptorun_archive::import::candle_collect::CandleCollector;
use cryptorun_archive::import::candle_rows::CandleReader;
use cryptorun_archive::import::collect::Collector;
use cryptorun_archive::import::columns::RowKind;
use cryptorun_archive::import::files::Body;
use cryptorun_archive::import::rows::ImportReader;
use cryptorun_archive::import::table::ImportTable;
use cryptorun_core::types::market_time::Micros;
use cryptorun_platform::decoders::Decoder;
use std::path::Path;

pub const ALL: &[(&str, Decoder)] = &[
    ("backup", |bytes| drop(read_from(bytes, Path::new("b")))),
    ("trades_text", |bytes| {
        let options = ImportOptions { venue: "kraken".parse().ok(), ..ImportOptions::default() };
        match ImportTable::open(Body::Text(Box::new(bytes)), "XBTUSD.csv", &options) {
            Ok(table) if table.kind() == RowKind::Trades => collect_trades(table),
            Ok(table) => collect_candles(table, &options),
            Err(_) => {}
        }
    }),
    ("audit_export", |bytes| {
        if let Ok(mut reader) = ExportReader::new(bytes, Path::new("a")) {
            while let Ok(Some(_)) = reader.next_entry() {}
        }
    }),
];

fn collect_trades(table: ImportTable<'_>) {
    let mut collector = Collector::new(false);
    for row in ImportReader::new(table).into_iter().flatten().flatten() {
        let _ = collector.add(&row.trade);
    }
    let groups = collector.finish().unwrap_or_default();
    assert!(groups.chunks(1).all(|batch| decode(&encode(batch)).as_deref() == Ok(batch)));
}

fn collect_candles(table: ImportTable<'_>, options: &ImportOptions) {
    let mut collector = CandleCollector::new(options);
    for row in CandleReader::new(table, None).into_iter().flatten().flatten() {
        let _ = collector.add(row);
    }
    assert!(
        collector.flush().unwrap_or_default().iter().all(|it| it.validate(Micros::MAX).is_ok())
    );
}
