//! Tests with volumes in the base asset and in the quote currency.

use super::candles::{HOUR, import, kraken, rows};
use super::{ONE, read};
use crate::import::{ImportError, ImportOptions};

/// Open, high, low and close, with a typical price of 100.
const PRICES: &str = "95,120,80,100";
const YFINANCE_NAMES: &str = "Price,Close,High,Low,Open,Volume\n";
const YFINANCE_TICKERS: &str = "Ticker,ETH-USD,ETH-USD,ETH-USD,ETH-USD,ETH-USD\n";

fn with_unit(unit: &str) -> ImportOptions {
    ImportOptions { volume_unit: unit.parse().ok(), ..kraken() }
}

/// Returns the volume and quote volume of a file with these columns after the prices.
fn volumes(names: &str, cells: &str, unit: &str) -> Result<(i128, Option<i128>), ImportError> {
    let rows = rows(&format!("{{s}},{PRICES},{cells}"), HOUR, 0..5);
    let found = import(
        "BTCUSD.csv",
        &format!("date,open,high,low,close,{names}\n{rows}"),
        &with_unit(unit),
    )?;
    assert_eq!(found.unreadable, []);
    Ok((found.rows()[0].volume, found.rows()[0].quote_volume))
}

#[test]
fn base_volume_is_found_by_its_name_or_by_its_ratio() {
    for (names, cells) in [
        ("volume_btc,volume", "2,210"),
        ("volume,XBT vol", "210,2"),
        ("amount,vol", "2,210"),
        ("volume,amount", "2,210"),
        ("Volume ($),Volume", "210,2"),
        ("volume,quote_volume", "2,210"),
    ] {
        for unit in ["", "quote"] {
            assert_eq!(volumes(names, cells, unit), Ok((2 * ONE, Some(210 * ONE))), "{names}");
        }
    }
    assert_eq!(volumes("volume,buy_volume,Volume MA", "200,2,190", ""), Ok((200 * ONE, None)));
}

#[test]
fn quote_volume_is_refused_until_its_conversion_is_requested() {
    for (names, cells, base, quote) in [
        ("Adj Close,Volume", "100,200", 2, 200),
        ("Volume,Dividends,Stock Splits", "200,0,0", 2, 200),
        ("Volume,Market Cap", "200,9", 2, 200),
        ("Volume ($)", "200", 2, 200),
        ("Volume USD,vwap", "220,110", 2, 220),
        ("turnover,vwap", "200,50", 2, 200),
        ("volume", "20000000000", 200_000_000, 20_000_000_000),
    ] {
        assert!(volumes(names, cells, "").unwrap_err().hint.unwrap().contains("--volume quote"));
        assert_eq!(volumes(names, cells, "quote"), Ok((base * ONE, Some(quote * ONE))), "{names}");
    }
    assert_eq!(volumes("Adj Close,Volume", "100,200", "base"), Ok((200 * ONE, None)));
    assert!(volumes("volume,volume", "1,2", "").unwrap_err().reason.contains("may both be"));
}

#[test]
fn exchanged_volumes_are_noticed_near_a_price_of_one() {
    for (cells, unreadable) in [("100,110", 0), ("110,100", 5)] {
        let rows = rows(&format!("{{s}},1.1,1.11,1.09,1.1,{cells}"), HOUR, 0..5);
        let text = format!("t,o,h,l,c,volume,quote_volume\n{rows}");
        assert_eq!(import("XRPUSD.csv", &text, &kraken()).unwrap().unreadable.len(), unreadable);
    }
}

#[test]
fn yfinance_header_gives_the_columns_and_the_pair() {
    let rows = rows("{iso},100,120,80,95,200", HOUR, 0..5);
    for header in [
        [YFINANCE_NAMES, YFINANCE_TICKERS, "Datetime,,,,,\n"].concat(),
        [YFINANCE_TICKERS, YFINANCE_NAMES, "Date,,,,,\n"].concat(),
        YFINANCE_NAMES.replace("Price", "Date") + &YFINANCE_TICKERS.replace("Ticker", ""),
    ] {
        let text = header + &rows;
        assert!(import("x.csv", &text, &kraken()).unwrap_err().reason.contains("Yahoo"));
        let found = import("x.csv", &text, &with_unit("quote")).unwrap();
        assert_eq!((found.rows().len(), found.unreadable.len()), (5, 0));
        let it = &found.rows()[0];
        assert_eq!(
            (it.symbol.as_str(), it.open, it.close, it.volume),
            ("ETH/USD", 95 * ONE, 100 * ONE, 2 * ONE)
        );
        let error =
            import("x.csv", &text.replace("USD\n", "USD,SOL-USD\n"), &kraken()).unwrap_err();
        assert!(error.reason.contains("several tickers"));
    }
}

#[test]
fn yfinance_rows_without_their_header_are_refused() {
    let text = rows("{iso},{c},{h},{l},{o},2", HOUR, 0..20);
    assert!(import("BTCUSD.csv", &text, &kraken()).unwrap_err().reason.contains("like the close"));
}

#[test]
fn amounts_of_trades_are_stored_in_the_base_asset() {
    for (names, cells, unit) in [("amount", "-50", "quote"), ("amount,amount_btc", "50,0.5", "")] {
        let text = format!("time,price,{names}\n1767323045,100,{cells}\n");
        assert_eq!(read(&text, "BTCUSD.csv", &with_unit(unit)).unwrap()[0].quantity, ONE / 2);
    }
}
