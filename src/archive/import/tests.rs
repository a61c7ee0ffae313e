//! Import tests with files in the formats of exchanges, recorders and spreadsheets.

mod blocks;
mod candles;
mod spool;
mod volumes;

use super::files::{Body, list_import_files};
use super::rows::{ImportReader, ImportRow};
use super::*;
use crate::tables::trades::{TableTrade, Taker};
use cryptorun_core::types::trade_id::TradeId;
use std::io::Write;
use std::sync::atomic::AtomicU64;

const ONE: i128 = 1_000_000_000_000_000_000;
/// The time of the test trades, 2026-01-02T03:04:05Z, in microseconds since 1970.
const TRADE_TIME_US: Micros = Micros::secs(1767323045);

fn options_for(source: &str) -> ImportOptions {
    let (venue, symbol) = source::parse_source_option(source).unwrap();
    ImportOptions { venue: Some(venue), symbol, ..ImportOptions::default() }
}

fn read(text: &str, name: &str, options: &ImportOptions) -> Result<Vec<TableTrade>, ImportError> {
    let rows = ImportReader::open(Body::Text(Box::new(text.as_bytes())), name, options)?;
    rows.map(|row| row.map(|ImportRow { trade, .. }| trade)).collect()
}

fn trade(id: u64, at_us: Micros, price: i128, quantity: i128, taker: Taker) -> TableTrade {
    let (venue, symbol) = ("kraken".into(), "BTC/USD".parse().unwrap());
    TableTrade { venue, symbol, id: TradeId(id), at_us, price, quantity, taker }
}

#[test]
fn exchange_downloads_are_read_unmodified() {
    let of = |venue: &'static str, trade: TableTrade| TableTrade { venue: venue.into(), ..trade };
    let (price, quantity) = (45_281 * ONE + ONE / 10, ONE / 200);
    let sold = trade(7, TRADE_TIME_US, price, quantity, Taker::Sell);
    let reads = |text, name, source, wanted: &TableTrade| {
        assert_eq!(read(text, name, &options_for(source)), Ok(vec![wanted.clone()]), "{text}");
    };
    // Kraken's history downloads have no header, trade id or side.
    let without_id = trade(0, TRADE_TIME_US, price, quantity, Taker::Unknown);
    reads("1767323045,45281.1,0.005\n", "XBTUSD.csv", "kraken", &without_id);
    // Binance's `trades` and `aggTrades` files have times in milliseconds before 2025 and in microseconds since.
    let text = "7,45281.10000000,0.00500000,226.40,1767323045000,True,True\n";
    reads(text, "BTCUSD-trades-2026-01.csv", "binance.com", &of("binance.com", sold.clone()));
    let text = "7,45281.1,0.005,11,12,1767323045000000,true,true\n";
    reads(text, "BTCUSD-aggTrades-2026-01.csv", "binance.us", &of("binance", sold.clone()));
    let text = "agg_trade_id,price,quantity,first_trade_id,last_trade_id,transact_time,is_buyer_maker\n\
                7,45281.1,0.005,11,12,1767323045000,true\n";
    reads(text, "BTCUSD.csv", "binance.com", &of("binance.com", sold.clone()));
    // Tardis has a named column for every field.
    let text = "exchange,symbol,timestamp,local_timestamp,id,side,price,amount\n\
                kraken,XBT/USD,1767323045000000,1767323045100000,7,sell,45281.1,0.005\n";
    reads(text, "x.csv", "kraken", &sold);
    // CryptoDataDownload puts a URL line above the header.
    let text = "https://www.CryptoDataDownload.com\nunix,date,symbol,tradeid,side,price,amount\n\
                1767323045,2026-01-02 03:04:05,BTC/USD,7,SELL,45281.1,0.005\n";
    reads(text, "x.csv", "kraken", &sold);
    // Coinbase's own files give the maker's side.
    let text = "trade_id,side,size,price,time\n7,buy,0.005,45281.1,2026-01-02T03:04:05Z\n";
    let mut of_coinbase = options_for("coinbase:BTC/USD");
    assert!(read(text, "x.csv", &of_coinbase).unwrap_err().hint.unwrap().contains("--side"));
    of_coinbase.side_perspective = Some(SidePerspective::Maker);
    assert_eq!(read(text, "x.csv", &of_coinbase), Ok(vec![of("coinbase", sold)]));
}

#[test]
fn all_csv_dialects_give_the_same_trades() {
    let rows = [
        ("2026-01-02 03:04:05.5", "45281.1", "0.005", "buy"),
        ("2026-01-02 03:04:06", "45280", "1234.5", "sell"),
        ("2026-01-02 03:04:07", "45,281.25", "2", ""),
    ];
    let form = |separator: &str, ends: &str, quote: &str, comma: bool| {
        let cell = |text: &str| {
            let text = match comma {
                true if !text.contains(':') => text.replace(',', " ").replace('.', ","),
                _ => text.to_owned(),
            };
            format!("{quote}{text}{quote}")
        };
        let names = ["Time", "Price", "Amount", "Side"].map(cell).join(separator);
        let rows = rows.map(|(a, b, c, d)| [a, b, c, d].map(cell).join(separator) + ends);
        format!("{names}{ends}{}", rows.concat())
    };
    let import_options =
        ImportOptions { zone: Some("UTC".parse().unwrap()), ..options_for("kraken:BTC/USD") };
    let wanted = vec![
        trade(0, TRADE_TIME_US + Micros(500_000), 452_811 * ONE / 10, ONE / 200, Taker::Buy),
        trade(0, TRADE_TIME_US + Micros::SECOND, 45_280 * ONE, 12_345 * ONE / 10, Taker::Sell),
        trade(0, TRADE_TIME_US + Micros::secs(2), 4_528_125 * ONE / 100, 2 * ONE, Taker::Unknown),
    ];
    for text in [
        form(",", "\n", "\"", false),
        form(",", "\r\n", "\"", true),
        form(";", "\r\n", "", true),
        form("\t", "\n", "", false),
        form("|", "\n", "", false),
        form(";", "\n", "", true) + ";;;\n\n",
        format!("Trades of January;;;\n\n{}", form(";", "\n", "", false)),
        format!("Start;2026-01-01;End;2026-02-01\n{}", form(";", "\n", "", false)),
        format!("sep=;\n{}", form(";", "\n", "", false)),
        form(";", "\n", "", false) + form(";", "\n", "", false).lines().next().unwrap(),
    ] {
        assert_eq!(read(&text, "x.csv", &import_options), Ok(wanted.clone()), "{text}");
    }
    let named = ImportOptions {
        columns: Some("price=3,quantity=Menge,time=Wann".parse().unwrap()),
        ..import_options
    };
    let text = "Wann;Art;Kurs;Menge\n2026-01-02 03:04:05,5;x;45281,1;0,005\n";
    let found = read(text, "x.csv", &named).unwrap();
    assert_eq!(found, [TableTrade { taker: Taker::Unknown, ..wanted[0].clone() }]);
}

#[test]
fn invalid_input_is_rejected_with_line_and_hint() {
    let rejects = |text: &str, line, reason, hint| {
        for text in [text.to_owned(), text.replace('\n', "\r\n")] {
            let refused = read(&text, "x.csv", &options_for("kraken:BTC/USD")).unwrap_err();
            assert!(refused.reason.contains(reason), "{text}: {refused}");
            assert_eq!(refused.line, line, "{text}: {refused}");
            assert!(refused.hint.as_deref().unwrap_or("").contains(hint), "{refused:?}");
        }
    };
    rejects("", None, "it is empty", "");
    let two_quantities = "time,price,amount,volume\n1767323045,1,1,1\n";
    rejects(two_quantities, None, "may both be the quantity", "--columns");
    rejects("1767323045,1,1,1,1\n", None, "no time column found among '1'", "--columns");
    rejects("time,what,amount\n1767323045,1,1\n", None, "no price column found among", "--columns");
    let ambiguous = "time;price;amount\n1767323045;1.234;12\n";
    rejects(ambiguous, None, "may have a thousands separator", "--decimal");

    let (header, row) = ("id,time,price,amount\n", "1,1767323045,45281.1,0.005\n");
    rejects(&format!("{header}{row}{row}1,1767323045,45281.1\n"), Some(4), "3 columns, not 4", "");
    let after_blank_lines = format!("{header}{row}\n\n{row}1,1767323045,x,1\n");
    rejects(&after_blank_lines, Some(6), "price 'x' is not a number", "");
    for (text, reason, hint) in [
        ("time,price,amount,side\n1767323045,1.5,-1,buy\n", "is negative", ""),
        ("id,time,price,amount\n9f1c,1767323045,1,1\n", "not a trade id", "--without-ids"),
        ("time,price,amount\n2026-01-02 03:04:05,1.5,1\n", "no time zone", "--zone"),
        ("time,price,amount\n01/02/2026 03:04:05Z,1.5,1\n", "the day or with the month", "--dates"),
        ("time,price,amount,side\n1767323045,1.5,1,bid\n", "neither buy nor sell", ""),
        ("time,price,amount,symbol\n1767323045,1.5,1,ETH/USD\n", "ETH/USD, not BTC/USD", ""),
    ] {
        rejects(text, Some(2), reason, hint);
    }
    let without_source =
        read("1767323045,1.5,1\n", "trades.csv", &ImportOptions::default()).unwrap_err();
    assert!(without_source.hint.unwrap().contains("--source"));
    let fills = "7,45281.1,0.005,226.4,1767323045000,True,True\n";
    let fills = read(fills, "BTCUSD.csv", &options_for("binance.us")).unwrap_err();
    assert!(fills.hint.unwrap().contains("aggTrades"));
}

#[test]
fn compressed_files_and_zip_archives_are_unpacked() {
    let folder = tempfile::tempdir().unwrap();
    let text = b"1767323045,45281.1,0.005\n1767323046,45281.1,0.005\n";
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(text).unwrap();
    let mut archive = zip::ZipWriter::new(std::io::Cursor::new(Vec::new()));
    for name in ["XBTUSD.csv", "__MACOSX/._XBTUSD.csv", "ETHUSD.csv"] {
        archive.start_file(name, zip::write::SimpleFileOptions::default()).unwrap();
        archive.write_all(text).unwrap();
    }
    let marked = format!("\u{feff}{}", std::str::from_utf8(text).unwrap());
    let wide = marked.encode_utf16().flat_map(u16::to_le_bytes);
    for (bytes, pairs) in [
        (text.to_vec(), vec!["BTC/USD"]),
        (gzip.finish().unwrap(), vec!["BTC/USD"]),
        (zstd::encode_all(&text[..], 1).unwrap(), vec!["BTC/USD"]),
        (wide.collect(), vec!["BTC/USD"]),
        (archive.finish().unwrap().into_inner(), vec!["BTC/USD", "ETH/USD"]),
    ] {
        let path = folder.path().join("XBTUSD.x");
        std::fs::write(&path, &bytes).unwrap();
        let mut found = Vec::new();
        for part in list_import_files(&path).unwrap() {
            let rows = part.read(&AtomicU64::new(0), |body| {
                ImportReader::open(body, &part.name, &options_for("kraken"))?
                    .collect::<Result<Vec<ImportRow>, _>>()
            });
            let rows = rows.unwrap();
            assert_eq!(rows.iter().map(|row| row.line).collect::<Vec<_>>(), [1, 2]);
            found.push(rows[0].trade.symbol.clone());
        }
        assert_eq!(found.iter().map(Symbol::as_str).collect::<Vec<_>>(), pairs);
    }
}

#[test]
fn no_row_is_dropped_silently() {
    let options = options_for("x:A/USD");
    let count =
        |text: &str| read(text, "x.csv", &options).map(|rows| rows.len()).map_err(|it| it.reason);
    let row = "10,12.5,2,25.0,1690000000000,True\n";
    let late_header = format!("{row}{row}id,price,qty,quote_qty,time,is_buyer_maker\n{row}");
    assert_eq!(count(&late_header), Ok(3));
    assert_eq!(count("1690000000,12.5,1,\n1690000001,12.5,1,\n"), Ok(2));
    let header = "trade_id/成交id,size/数量,price/价格,created_time/成交时间";
    assert_eq!(count(&format!("{header}\n5,3,12.5,1690000000000\n")), Ok(1));
    let noted = |note: &str| {
        format!(
            "time,price,qty,note\n1690000000,12.5,1,ok\n1690000001,12.5,1,{note}\n1690000002,12.5,1,ok\n"
        )
    };
    assert_eq!(count(&noted("\"two\nlines\"")), Ok(3));
    assert!(count(&noted("\"big")).unwrap_err().starts_with("line 3 opens a quote"));
}

#[test]
fn endless_line_is_rejected_with_its_line_number() {
    let text = "1700000000,1.5,1\n".repeat(30_000);
    let body = Body::Text(Box::new(std::io::Read::chain(text.as_bytes(), std::io::repeat(0))));
    let last = ImportReader::open(body, "x.csv", &options_for("x:A/B")).unwrap().last().unwrap();
    assert!(last.unwrap_err().reason.starts_with("line 30001 is longer than 1 MiB"));
}

#[test]
fn freqtrade_lists_are_read_and_other_formats_are_named() {
    let folder = tempfile::tempdir().unwrap();
    let read = |bytes: &[u8]| {
        let path = folder.path().join("BTC_USD-trades.json.zst");
        std::fs::write(&path, zstd::encode_all(bytes, 1).unwrap()).unwrap();
        let part = list_import_files(&path).unwrap().remove(0);
        part.read(&AtomicU64::new(0), |body| {
            ImportReader::open(body, &part.name, &options_for("kraken"))?
                .map(|row| Ok(row?.trade))
                .collect::<Result<Vec<_>, _>>()
        })
    };
    let json = br#"[[1767323045000,"7",null,"sell",2.5,1e-03,0.0025], [1767323045000, "8", null, "buy", 3, 1, 3]]"#;
    let expected = vec![
        trade(7, TRADE_TIME_US, 5 * ONE / 2, ONE / 1000, Taker::Sell),
        trade(8, TRADE_TIME_US, 3 * ONE, ONE, Taker::Buy),
    ];
    assert_eq!(read(json), Ok(expected));
    assert!(read(&json[..json.len() - 1]).unwrap_err().reason.contains("incomplete"));
    assert!(read(b"ARROW1\0\0").unwrap_err().reason.contains("Feather"));
    assert!(read(b"1\0,\0").unwrap_err().reason.contains("UTF-16 without a byte order mark"));
}
