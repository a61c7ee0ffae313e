//! Lists this crate's decoders by name, as targets for the fuzzer (`chaos/fuzz`).

use crate::commands::audit::file::ExportReader;
use crate::commands::cluster::backup::file::read_from;
use cryptorun_archive::import::ImportOptions;
use cryptorun_archive::import::batch::{decode, encode};
use cryptorun_archive::import::collect::{Collector, RowOrder};
use cryptorun_archive::import::files::Body;
use cryptorun_archive::import::rows::ImportReader;
use cryptorun_platform::decoders::Decoder;
use std::path::Path;

pub const ALL: &[(&str, Decoder)] = &[
    ("backup", |bytes| drop(read_from(bytes, Path::new("b")))),
    ("trades_text", |bytes| {
        let options = ImportOptions { venue: "kraken".parse().ok(), ..ImportOptions::default() };
        if let Ok(rows) = ImportReader::open(Body::Text(Box::new(bytes)), "XBTUSD.csv", &options) {
            let mut collector = Collector::new(Some(RowOrder::OldestFirst));
            for row in rows.flatten() {
                let _ = collector.add(row.trade);
            }
            let batches = collector.finish().unwrap_or_default();
            assert!(batches.iter().all(|batch| decode(&encode(batch)).as_ref() == Ok(batch)));
        }
    }),
    ("audit_export", |bytes| {
        if let Ok(mut reader) = ExportReader::new(bytes, Path::new("a")) {
            while let Ok(Some(_)) = reader.next_entry() {}
        }
    }),
];
