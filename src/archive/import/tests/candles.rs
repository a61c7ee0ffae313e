//! Tests with files of candles.

use super::{ONE, options_for};
use crate::import::batch::FUTURE_TOLERANCE_US;
use crate::import::candle_batch::CandleGroup;
use crate::import::candle_collect::{CandleCollector, CandleOmissions};
use crate::import::candle_rows::CandleReader;
use crate::import::columns::RowKind;
use crate::import::files::list_import_files;
use crate::import::rows::ImportReader;
use crate::import::table::ImportTable;
use crate::import::{ImportError, ImportErrorKind, ImportOptions};
use crate::interval::Interval;
use crate::tables::candles::TableCandle;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use std::sync::atomic::AtomicU64;

/// 2024-01-01T00:00:00Z, a Monday.
const START: u64 = 1_704_067_200;
pub(super) const HOUR: u64 = 3_600;

#[derive(Debug)]
pub(super) struct Imported {
    groups: Vec<CandleGroup>,
    omissions: CandleOmissions,
    pub(super) unreadable: Vec<ImportError>,
}

impl Imported {
    pub(super) fn rows(&self) -> Vec<TableCandle> {
        let mut rows: Vec<_> = self.groups.iter().flat_map(|it| it.rows.clone()).collect();
        rows.sort_by_key(|it| it.open_us);
        rows
    }

    /// Returns the covered times in steps of `seconds` since [`START`].
    fn covers(&self, seconds: u64) -> Vec<(u64, u64)> {
        let step = |at_us: Micros| (at_us / Micros::SECOND - START) / seconds;
        let mut covers: Vec<_> = self
            .groups
            .iter()
            .flat_map(|it| &it.covers)
            .map(|it| (step(it.start), step(it.end)))
            .collect();
        covers.sort_unstable();
        covers.dedup_by(|next, last| (last.1 == next.0).then(|| last.1 = next.1).is_some());
        covers
    }
}

pub(super) fn import(
    name: &str,
    text: &str,
    options: &ImportOptions,
) -> Result<Imported, ImportError> {
    import_saved_at(name, text, options, None)
}

fn import_saved_at(
    name: &str,
    text: &str,
    options: &ImportOptions,
    saved: Option<u64>,
) -> Result<Imported, ImportError> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    list_import_files(file.path())?[0].read(&AtomicU64::new(0), |body| {
        let table = ImportTable::open(body, name, options)?;
        assert_eq!(table.kind(), RowKind::Candles, "{text}");
        let (mut collector, mut groups, mut unreadable) =
            (CandleCollector::new(options), Vec::new(), Vec::new());
        for row in CandleReader::new(table, saved.map(|it| it * Micros::SECOND))? {
            match row {
                Ok(row) => groups.extend(collector.add(row)?),
                Err(error) if error.line.is_none() => return Err(error),
                Err(error) => {
                    collector.skip_row();
                    unreadable.push(error);
                }
            }
        }
        groups.extend(collector.flush()?);
        groups.iter().for_each(|group| group.validate(Micros::MAX).unwrap());
        Ok(Imported { groups, omissions: collector.omissions, unreadable })
    })
}

/// Fills a pattern once for each of these steps of `seconds` since [`START`]. The prices of step `n` are 100 + `n`
/// (open), 103.5 + `n`, 99 + `n` and 101 + `n` (close).
pub(super) fn rows(pattern: &str, seconds: u64, steps: impl IntoIterator<Item = u64>) -> String {
    let row = |n: u64| {
        let at = START + n * seconds;
        let iso = WallTime(at * 1000).to_string();
        let cells = [
            ("{s}", at.to_string()),
            ("{end}", (at + seconds - 1).to_string()),
            ("{next}", (at + seconds).to_string()),
            ("{iso}", iso.clone()),
            ("{day}", iso[..10].to_owned()),
            ("{clock}", iso[11..19].to_owned()),
            ("{ohlc}", "{o},{h},{l},{c}".to_owned()),
            ("{o}", (100 + n).to_string()),
            ("{h}", format!("{}.5", 103 + n)),
            ("{l}", (99 + n).to_string()),
            ("{c}", (101 + n).to_string()),
        ];
        cells.iter().fold(pattern.to_owned(), |row, (name, value)| row.replace(name, value)) + "\n"
    };
    steps.into_iter().map(row).collect()
}

fn ccxt(seconds: u64, steps: impl IntoIterator<Item = u64>) -> String {
    rows("{s}000,{ohlc},2", seconds, steps)
}

pub(super) fn kraken() -> ImportOptions {
    ImportOptions { zone: "UTC".parse().ok(), ..options_for("kraken") }
}

#[test]
fn files_of_venues_and_tools_give_the_same_candles() {
    let binance = "open_time,open,high,low,close,volume,close_time,quote_volume,count,taker_buy_volume,taker_buy_quote_volume,ignore\n";
    let (all, none) = ((Some(205 * ONE), Some(7), Some(ONE / 2)), (None, None, None));
    let valued = (all.0, None, None);
    for (name, header, pattern, extras) in [
        ("BTCUSD-1h-2024-01.csv", "", "{s}000,{ohlc},2,{end}999,205,7,0.5,51,0", all),
        ("BTCUSD.csv", "", "{s}000000,{ohlc},2,{end}999999,205,7,0.5,51,0", all),
        ("BTCUSD-1h-2024-01.csv", binance, "{s}000,{ohlc},2,{end}999,205,7,0.5,51,0", all),
        ("XBTUSD_60.csv", "", "{s},{ohlc},2,7", (None, Some(7), None)),
        ("btc-usd.csv", "", "{s}000,{ohlc},2.0", none),
        (
            "1h_BTC_USD.csv",
            ",timestamp,open,high,low,close,volume\n",
            "9,{day} {clock},{ohlc},2",
            none,
        ),
        ("BTC_USD.csv", ",Open,High,Low,Close,Volume\n", "{day} {clock}+00:00,{ohlc},2", none),
        (
            "KRAKEN_BTCUSD, 60.csv",
            "time,open,high,low,close,50 EMA,Volume,Volume MA\n",
            "{iso},{ohlc},NaN,2,3",
            none,
        ),
        (
            "x.csv",
            "https://www.CryptoDataDownload.com\nunix,date,symbol,open,high,low,close,Volume USD,Volume BTC\n",
            "{s},{day} {clock},BTC/USD,{ohlc},205,2",
            valued,
        ),
        (
            "Kraken_XBTUSD_1h.csv",
            "Timestamp,Open,High,Low,Close,Volume_(BTC),Volume_(Currency)\n",
            "{s},{ohlc},2,205",
            valued,
        ),
        (
            "BTCUSD.csv",
            "Date;Time;Close;Low;High;Open;Vol\n",
            "{day};{clock};{c};{l};{h};{o};2",
            none,
        ),
        ("BTCUSD.csv", "t,o,h,l,c,v\n", "{s},{ohlc},2", none),
        ("BTCUSD.csv", "close_time,open,high,low,close,volume\n", "{next},{ohlc},2", none),
        (
            "x.csv",
            "venue,symbol,interval,time,open,high,low,close,volume,quote_volume,trades,closed\n",
            "kraken,BTC/USD,1h,{iso},{ohlc},2,,,true",
            none,
        ),
    ] {
        for steps in [[0, 1, 2, 3, 4], [4, 3, 2, 1, 0]] {
            let found = import(name, &(header.to_owned() + &rows(pattern, HOUR, steps)), &kraken());
            let found = found.unwrap_or_else(|error| panic!("{name} {pattern}: {error}"));
            assert_eq!(
                (found.covers(HOUR), &found.unreadable[..]),
                (vec![(0, 5)], &[][..]),
                "{name} {pattern}"
            );
            assert_eq!(found.groups[0].interval, Interval::Hour);
            let it = &found.rows()[2];
            assert_eq!(
                (it.source().as_str(), it.open_us),
                ("kraken:BTC/USD", Micros::secs(1_704_074_400))
            );
            assert_eq!(
                [it.open, it.high, it.low, it.close, it.volume],
                [1020, 1055, 1010, 1030, 20].map(|it| it * ONE / 10)
            );
            assert_eq!(
                (it.quote_volume, it.trades, it.taker_buy_volume),
                extras,
                "{name} {pattern}"
            );
        }
    }
    let json =
        format!("[{}]", rows("[{s}000,{ohlc},2.0],", 300, 0..2).trim_end().trim_end_matches(','));
    assert_eq!(import("BTC_USD-5m.json", &json, &kraken()).unwrap().covers(300), [(0, 2)]);
    let days =
        "Date,Open,High,Low,Close,Volume\n".to_owned() + &rows("{day},{ohlc},2", 24 * HOUR, 0..2);
    assert_eq!(
        import("TUSD_1440.csv", &days, &kraken()).unwrap().groups[0].source(),
        "kraken:T/USD"
    );
}

#[test]
fn doubtful_files_are_refused_with_an_option_that_resolves_the_doubt() {
    let hours = |pattern| rows(pattern, HOUR, 0..30);
    let close_first = (0..30)
        .map(|n| format!("{},{},200,90,{},2\n", START + n * HOUR, 101 + n, 100 + n))
        .collect();
    for (name, text, reason, option) in [
        (
            "BTCUSD.csv",
            hours("{s},{l},{h},{o},{c},2"),
            "not in the order",
            "--columns time,low,high,open,close,volume",
        ),
        (
            "BTCUSD.csv",
            hours("{s},{o},{c},{h},{l},2"),
            "not in the order",
            "--columns time,open,close,high,low,volume",
        ),
        (
            "BTCUSD.csv",
            close_first,
            "looks like the close",
            "--columns time,close,high,low,open,volume",
        ),
        (
            "BTCUSD.csv",
            hours("{s},{ohlc},101.2,2,7"),
            "which of its 8 columns",
            "--columns time,open,high,low,close,?,?,?",
        ),
        (
            "BTCUSD.csv",
            hours("{end}999,{ohlc},2"),
            "line 1: time '1704070799999' is not the start of a 1h",
            "--columns 'close_time=1'",
        ),
        ("BTCUSD.csv", ccxt(HOUR, 0..2), "which interval", "--interval 1h"),
    ] {
        let error = import(name, &text, &kraken()).unwrap_err();
        assert!(
            error.reason.contains(reason) && error.hint.as_ref().unwrap().ends_with(option),
            "{error:?}"
        );
        let (mut options, value) = (kraken(), option.split_once(' ').unwrap().1.trim_matches('\''));
        // Where the file does not say what a column is, the user must.
        let value = value.replace("?,?,?", "-,volume");
        (options.columns, options.interval) = (value.parse().ok(), value.parse().ok());
        let first = import(name, &text, &options).unwrap().rows().remove(0);
        assert_eq!(
            (first.open_us, first.open, first.close, first.volume),
            (START * Micros::SECOND, 100 * ONE, 101 * ONE, 2 * ONE)
        );
    }
}

#[test]
fn contradictory_and_unsupported_intervals_are_refused() {
    let klines = rows("{s}000,{ohlc},2,{end}999,205,7,0.5,51,0", HOUR, 0..9);
    for (name, text, given, reason) in [
        (
            "BTCUSD-1h.csv",
            ccxt(60, 0..200),
            "",
            "is 1h according to its name, but its rows are 1m apart",
        ),
        ("BTCUSD-1m.csv", ccxt(HOUR, 0..9), "", "but its rows are 1h apart"),
        (
            "BTCUSD.csv",
            ccxt(HOUR, 0..9),
            "5m",
            "according to --interval, but its rows are 1h apart",
        ),
        ("XBTUSD_60.csv", ccxt(HOUR, [0, 24]), "1d", "'XBTUSD_60.csv' says 1h"),
        ("BTCUSD-1m.csv", klines.clone(), "", "is 1h according to its close times, but"),
        ("BTCUSD.csv", klines, "1d", "its candles close after 1h"),
        (
            "BTCUSD-1d.csv",
            ccxt(HOUR, [23, 47, 71]),
            "",
            "line 1: time '1704150000000' is not the start of a 1d",
        ),
        ("BTCUSD-1w.csv", ccxt(24 * HOUR, [3, 10, 17]), "", "is not the start of a 1w"),
        ("BTCUSD-3m.csv", ccxt(180, 0..9), "", "its interval, 3m, is not supported"),
        ("BTCUSD.csv", ccxt(2 * HOUR, 0..9), "", "its interval, 2h, is not supported"),
        (
            "BTCUSD-1mo.csv",
            ccxt(24 * HOUR, [0, 31, 60, 91, 121, 152]),
            "",
            "its interval, 1mo, is not supported",
        ),
    ] {
        let error =
            import(name, &text, &ImportOptions { interval: given.parse().ok(), ..kraken() })
                .unwrap_err();
        assert!(error.reason.contains(reason) && error.hint.is_some(), "{name}: {error:?}");
        assert_eq!(
            error.kind == ImportErrorKind::UnsupportedInterval,
            reason.contains("supported")
        );
    }
    let hourly = ImportOptions { interval: Some(Interval::Hour), ..kraken() };
    assert!(
        import("BTCUSD_30d.csv", &ccxt(HOUR, 0..9), &hourly).is_ok(),
        "the rows agree with --interval"
    );
    assert!(
        import("XBTUSD_1.csv", &ccxt(60, [0, 60, 120, 180, 907]), &kraken()).is_ok(),
        "a thin market"
    );
}

#[test]
fn impossible_rows_are_named_and_leave_their_time_unknown() {
    for (row, reason) in [
        ("{s},5,4,3,4,2,8", "not between its low and its high"),
        ("{s},0,4,0,4,2,8", "not above zero"),
        ("{s},{ohlc},-2,205", "volume is not above zero"),
        ("{s},{ohlc},0,0", "moves without any volume"),
        ("{s},{ohlc},205,2", "does not fit the candle's prices"),
        ("{s},{o},,{l},{c},2,205", "high '' is not a number"),
        ("{s}.5,{ohlc},2,205", "is not the start of a 1m candle"),
    ] {
        let good = |steps| rows("{s},{ohlc},2,205", 60, steps);
        let text = format!(
            "time,open,high,low,close,volume,quote_volume\n{}{}{}",
            good(0..5),
            rows(row, 60, [5]),
            good(6..12)
        );
        let found =
            import("BTCUSD.csv", &text, &ImportOptions { has_quiet_holes: true, ..kraken() })
                .unwrap();
        let [error] = &found.unreadable[..] else { panic!("{row}: {found:?}") };
        assert!(error.line == Some(7) && error.reason.contains(reason), "{error:?}");
        assert_eq!(found.covers(60), [(0, 5), (6, 12)]);
    }
}

#[test]
fn trades_and_candles_are_never_taken_for_each_other() {
    let open = |text: &str, columns: &str, interval: &str| {
        let (columns, interval) = (columns.parse().ok(), interval.parse().ok());
        let body = crate::import::files::Body::Text(Box::new(text.as_bytes()));
        let table = ImportTable::open(
            body,
            "BTCUSD-1m.csv",
            &ImportOptions { columns, interval, ..kraken() },
        )?;
        match table.kind() {
            RowKind::Trades => ImportReader::new(table).map(|_| RowKind::Trades),
            RowKind::Candles => Ok(RowKind::Candles),
        }
    };
    let named = "time,price,open,high,low,close,volume\n1704067200,5,5,5,5,5,1\n";
    for (text, columns, interval, expected) in [
        ("1704067200,5,5\n", "", "", Ok(RowKind::Trades)),
        ("7,5,5,5,5,1704067200000,true,true\n", "", "", Ok(RowKind::Trades)),
        ("1704067200,5,1,b,l,9\n", "time,price,quantity,side", "", Ok(RowKind::Trades)),
        ("1704067200,5,5\n", "", "1m", Err("it has single trades")),
        ("1704067200,45281.1,0.5,7,1,0\n", "", "", Err("no time column")),
        (named, "", "", Ok(RowKind::Candles)),
        (named, "price=close,quantity=volume", "", Err("it has candles, which have no price")),
        (&ccxt(60, 0..3), "time,price,-,-,-,quantity", "", Err("it has candles")),
        ("time,price,open,high,low,volume\n1704067200,5,5,5,5,1\n", "", "", Err("no close column")),
        ("time,open,high,low,close\n1704067200,5,5,5,5\n", "", "", Err("no volume column")),
    ] {
        match (open(text, columns, interval), expected) {
            (Err(error), Err(reason)) => assert!(error.reason.contains(reason), "{text}: {error}"),
            (found, expected) => {
                assert_eq!(found.map_err(|it| it.reason), expected.map_err(str::to_owned), "{text}")
            }
        }
    }
}

#[test]
fn unfinished_and_empty_candles_are_left_out() {
    let text = ccxt(HOUR, 0..2)
        + &rows("{s}000,{c},{c},{c},{c},0", HOUR, 2..4)
        + &rows("{s}000,,,,,0", HOUR, 4..6)
        + &ccxt(HOUR, 6..9);
    let during_last = START + 8 * HOUR + 60;
    let now = ImportOptions {
        latest_us: Some(during_last * Micros::SECOND + FUTURE_TOLERANCE_US),
        ..kraken()
    };
    for found in [
        import("BTCUSD.csv", &text, &now),
        import_saved_at("BTCUSD.csv", &text, &kraken(), Some(during_last)),
    ] {
        let found = found.unwrap();
        assert_eq!((found.rows().len(), found.covers(HOUR)), (4, vec![(0, 4), (6, 8)]));
        assert_eq!((found.omissions.without_trades, found.omissions.unfinished), (4, 1));
    }
    let ahead = import("BTCUSD.csv", &ccxt(HOUR, 0..10), &now).unwrap();
    assert!(ahead.unreadable[0].reason.contains("is in the future"));
}

#[test]
fn a_hole_is_quiet_only_if_it_is_short_or_usual() {
    let covers = |seconds, steps: Vec<u64>, has_quiet_holes| {
        let name = format!("BTCUSD-{}m.csv", seconds / 60);
        import(&name, &ccxt(seconds, steps), &ImportOptions { has_quiet_holes, ..kraken() })
            .unwrap()
            .covers(seconds)
    };
    let around =
        |hole: std::ops::Range<u64>| (0..400).filter(|n| !hole.contains(n)).collect::<Vec<_>>();
    assert_eq!(covers(60, around(Micros(200).0..Micros(205).0), false), [(0, 400)]);
    assert_eq!(covers(60, around(Micros(200).0..Micros(206).0), false), [(0, 200), (206, 400)]);
    assert_eq!(covers(HOUR, around(Micros(200).0..Micros(201).0), false), [(0, 200), (201, 400)]);
    assert_eq!(covers(HOUR, around(Micros(100).0..Micros(300).0), true), [(0, 400)]);
    let thin = |start: u64| (0..200).map(move |n| start + n * 20 + n * n % 17);
    assert_eq!(covers(60, thin(0).collect(), false).len(), 1);
    assert_eq!(
        covers(60, thin(0).chain(thin(9_000)).collect(), false).len(),
        2,
        "days are missing"
    );
    let without_nights = (0..240).filter(|hour| hour % 24 < 16).collect();
    assert_eq!(covers(HOUR, without_nights, false).len(), 10);
}

#[test]
fn repeated_times_are_merged_or_refused() {
    let pages = ccxt(HOUR, 0..6) + &ccxt(HOUR, 4..9);
    assert_eq!(import("BTCUSD.csv", &pages, &kraken()).unwrap().rows().len(), 9);
    let changed = pages + &rows("{s}000,{ohlc},3", HOUR, [7]);
    let error = import("BTCUSD.csv", &changed, &kraken()).unwrap_err();
    assert!(error.reason.starts_with("lines 10 and 12 have different candles"), "{error}");
    let skips = ImportOptions { skips_conflicts: true, has_quiet_holes: true, ..kraken() };
    let found = import("BTCUSD.csv", &changed, &skips).unwrap();
    assert_eq!(
        (found.rows().len(), found.covers(HOUR), found.omissions.contradictory),
        (8, vec![(0, 7), (8, 9)], 2)
    );
}

#[test]
fn repeated_times_may_differ_by_rounding() {
    let pages =
        rows("{s}000,{ohlc},2194.598589", HOUR, 0..6) + &rows("{s}000,{ohlc},2194.6", HOUR, 4..9);
    let found = import("BTCUSD.csv", &pages, &kraken()).unwrap();
    assert_eq!((found.rows().len(), found.omissions.contradictory), (9, 0));
}

#[test]
fn trade_counts_may_be_written_as_floats() {
    let read = |row: &str| import("XBTUSD_60.csv", &rows(row, HOUR, 0..9), &kraken());
    let (floats, whole) =
        (read("{s},{ohlc},12.5,400.0").unwrap(), read("{s},{ohlc},12.5,400").unwrap());
    assert_eq!((floats.rows(), floats.rows()[0].trades), (whole.rows(), Some(400)));
    assert!(read("{s},{ohlc},12.5,400.5").is_err());
}

#[test]
fn long_files_are_covered_across_their_groups_in_either_order() {
    let most = crate::import::candle_batch::ROWS_MAX as u64;
    // One short hole lies between the first two groups in each order.
    let steps = (0..most + 12).filter(|n| ![10, most + 1].contains(n));
    let text = |steps: Vec<u64>| {
        steps.iter().map(|n| format!("{},5,5,5,5,1\n", START + n * 60)).collect::<String>()
    };
    for steps in [steps.clone().collect(), steps.clone().rev().collect()] {
        let found = import("BTCUSD.csv", &text(steps), &kraken()).unwrap();
        assert_eq!(
            (found.groups.len(), found.rows().len() as u64, found.covers(60)),
            (2, most + 10, vec![(0, most + 12)])
        );
    }
    let late = import("BTCUSD.csv", &text(steps.chain([10]).collect()), &kraken()).unwrap_err();
    assert!(late.reason.contains("far out of order"), "{late}");
}
