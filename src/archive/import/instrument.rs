//! Reads the pair from a file's name or a symbol column. Ambiguous names and derivatives are refused.

use super::source::Venue;
use super::{ImportError, quoted};
use cryptorun_core::symbol::Symbol;

/// Quote currencies that are recognised in any letter case.
const COMMON_QUOTES: [&str; 16] = [
    "USD", "USDT", "USDC", "USDG", "USDQ", "PYUSD", "EUR", "EURC", "GBP", "CAD", "AUD", "CHF",
    "JPY", "BTC", "XBT", "ETH",
];
/// These also end ordinary words, so a file's name must have them in capitals.
const OTHER_QUOTES: [&str; 22] = [
    "FDUSD", "TUSD", "BUSD", "GUSD", "RLUSD", "USDP", "USDS", "USDE", "USD1", "DAI", "BNB", "TRY",
    "BRL", "ARS", "MXN", "PLN", "RON", "ZAR", "UAH", "KRW", "AEUR", "EURI",
];
/// These venues quote in none of [`OTHER_QUOTES`] that could be confused with a common one.
const COMMON_QUOTE_VENUES: [&str; 2] = ["kraken", "coinbase"];
/// Assets whose names read like a pair.
const WRAPPED: [&str; 6] = ["STETH", "WSTETH", "WBETH", "CBETH", "WEETH", "CBBTC"];
/// Lower-case words that are no asset.
const ORDINARY: [&str; 12] =
    ["trade", "data", "tick", "ticks", "spot", "all", "my", "old", "new", "raw", "dump", "okx"];
const DERIVATIVE_WORDS: [&str; 8] =
    ["SWAP", "PERP", "XPERP", "PERPETUAL", "FUTURE", "FUTURES", "DELIVERY", "OPTIONS"];
const MONTHS: [&str; 12] =
    ["JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC"];
const NAME_IT: &str = "specify it: --source VENUE:BASE/QUOTE";

/// Returns the pair of a symbol column's cell. `given` is the pair from `--source`.
pub(super) fn of_cell(
    cell: &str,
    venue: &Venue,
    given: Option<&Symbol>,
) -> Result<Symbol, ImportError> {
    let words = words(cell);
    // BitMEX writes spot pairs with an underscore, and Kraken's futures begin with their kind.
    let is_derivative = words.iter().skip(1).any(|word| marks_derivative(word) || is_expiry(word))
        || venue.as_str().starts_with("bitmex") && words.len() == 1
        || words.len() > 1 && ["PF", "PI", "FF", "FI"].contains(&words[0]) && !is_quote(words[1]);
    if is_derivative {
        let given = derivative(cell, venue, given)?;
        let names_base = words.iter().any(|word| {
            (1..=word.len()).any(|len| pair(&word[..len], given.quote()).as_ref() == Some(&given))
        });
        let other =
            || ImportError::file(format!("its instrument is {}, not {given}", quoted(cell)));
        return if names_base { Ok(given) } else { Err(other()) };
    }
    let readings = match cell.contains(['/', '-', '_']) {
        true => cell.parse().into_iter().collect(),
        false => readings(cell, venue, true),
    };
    let spells =
        |given: &Symbol| cell.eq_ignore_ascii_case(&format!("{}{}", given.base(), given.quote()));
    match (given, &readings[..]) {
        (Some(given), _) if readings.contains(given) || spells(given) => Ok(given.clone()),
        (Some(given), [read, ..]) => {
            Err(ImportError::file(format!("its pair is {read}, not {given}")))
        }
        (_, []) => {
            Err(ImportError::file(format!("{} is not a known pair", quoted(cell))).hint(NAME_IT))
        }
        (None, _) => only(cell, readings),
    }
}

/// Returns the pair of a file without a symbol column: `given`, or the one in its name.
pub(super) fn of_file(
    name: &str,
    venue: &Venue,
    given: Option<&Symbol>,
) -> Result<Symbol, ImportError> {
    let words = words(name);
    let is_pair = |word: &str| !readings(word, venue, false).is_empty();
    // A date may also be that of the trades, so it counts only directly behind the pair and in the venues' spelling.
    let expires = words.windows(2).any(|two| {
        let is_joined = name.contains(&format!("{}_{}-", two[0], two[1])) || !is_digits(two[1]);
        is_pair(two[0]) && is_expiry(two[1]) && is_joined
    });
    let is_marked = expires || words.iter().any(|word| marks_derivative(word));
    if is_marked && (!is_derivative_venue(venue) || expires) {
        return derivative(name, venue, given);
    }
    if let Some(given) = given {
        return Ok(given.clone());
    }
    let is_base = |word: &str| {
        let is_asset = match word.bytes().any(|it| it.is_ascii_lowercase()) {
            true => word.len() <= 5 && !ORDINARY.contains(&word.to_ascii_lowercase().as_str()),
            false => !["TRADES", "HISTORY"].contains(&word),
        };
        let is_name = word.eq_ignore_ascii_case(venue.as_str()) || is_digits(word);
        is_asset && !is_name && (!is_pair(word) || is_wrapped(word))
    };
    let split = words.windows(2).filter(|two| is_base(two[0]) && is_quote(two[1]));
    let mut found: Vec<Symbol> = split.filter_map(|two| pair(two[0], two[1])).collect();
    if found.is_empty() {
        found = words.iter().flat_map(|word| readings(word, venue, false)).collect();
    }
    only(name, found)
}

fn only(text: &str, mut readings: Vec<Symbol>) -> Result<Symbol, ImportError> {
    readings.sort();
    readings.dedup();
    let why = match &readings[..] {
        [only] => return Ok(only.clone()),
        [] => "nothing says which pair this is".to_owned(),
        [one, other, ..] => format!("{} may be {one} or {other}", quoted(text)),
    };
    Err(ImportError::file(why).hint(NAME_IT))
}

/// A derivative is stored only under a venue name of its own, and with a pair that the user gives.
fn derivative(text: &str, venue: &Venue, given: Option<&Symbol>) -> Result<Symbol, ImportError> {
    given.filter(|_| is_derivative_venue(venue)).cloned().ok_or_else(|| {
        let apart = if is_derivative_venue(venue) { "" } else { "-swap" };
        ImportError::file(format!(
            "{} is a derivative, whose quantities may count contracts",
            quoted(text)
        ))
        .hint(format!("keep it apart from the spot market: --source {venue}{apart}:BASE/QUOTE"))
    })
}

/// Returns whether a venue's name has a word such as `swap` or `futures`.
pub(super) fn is_derivative_venue(venue: &Venue) -> bool {
    words(venue.as_str()).into_iter().any(marks_derivative)
}

/// Returns every pair that one word can mean.
fn readings(word: &str, venue: &Venue, is_cell: bool) -> Vec<Symbol> {
    if is_quote(word) || is_wrapped(word) && !is_cell {
        return Vec::new();
    }
    let common = word.parse::<Symbol>().ok();
    if common.is_some() && COMMON_QUOTE_VENUES.contains(&venue.as_str()) {
        return common.into_iter().collect();
    }
    let capitals = if is_cell { word.to_ascii_uppercase() } else { word.to_owned() };
    let others = OTHER_QUOTES.iter().filter_map(|quote| {
        // Behind a common quote, any letter case is a reason for doubt.
        let word = if common.is_some() { word.to_ascii_uppercase() } else { capitals.clone() };
        pair(word.strip_suffix(quote).filter(|base| base.len() > 1 || common.is_none())?, quote)
    });
    others.chain(common.clone()).collect()
}

fn pair(base: &str, quote: &str) -> Option<Symbol> {
    format!("{base}/{quote}").parse().ok()
}

fn words(text: &str) -> Vec<&str> {
    text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect()
}

fn is_quote(word: &str) -> bool {
    COMMON_QUOTES.iter().chain(&OTHER_QUOTES).any(|quote| quote.eq_ignore_ascii_case(word))
}

/// Such as `WBTC` or `STETH`.
fn is_wrapped(word: &str) -> bool {
    let word = word.to_ascii_uppercase();
    WRAPPED.contains(&word.as_str())
        || word.len() == 4 && (word.ends_with("BTC") || word.ends_with("ETH"))
}

fn is_digits(word: &str) -> bool {
    word.bytes().all(|it| it.is_ascii_digit())
}

fn marks_derivative(word: &str) -> bool {
    DERIVATIVE_WORDS.iter().any(|mark| mark.eq_ignore_ascii_case(word))
}

/// Such as `260925` or `05JUN26`.
fn is_expiry(word: &str) -> bool {
    let is_named = |month: &&str| {
        word.split_once(*month).is_some_and(|(day, year)| {
            (1..=2).contains(&day.len()) && year.len() == 2 && is_digits(day) && is_digits(year)
        })
    };
    word.len() == 6 && is_digits(word) && ("01"..="12").contains(&&word[2..4])
        || MONTHS.iter().any(is_named)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::import::source;

    fn shown(read: Result<Symbol, ImportError>) -> String {
        read.map_or_else(|error| error.why, |pair| pair.to_string())
    }

    #[test]
    fn a_file_name_gives_its_true_pair_or_is_refused() {
        for (name, source, expected) in [
            ("XBTUSD.csv", "kraken", "BTC/USD"),
            ("DOTUSD.csv", "kraken", "DOT/USD"),
            ("BTCUSDT-aggTrades-2026-01-31.zip", "binance.com", "BTC/USDT"),
            ("binance_trades_2024-01-01_ETHUSDT.csv.gz", "binance.com", "ETH/USDT"),
            ("kraken_BTC-USD_2024.csv", "kraken", "BTC/USD"),
            ("BTCUSD_202401.csv", "x", "BTC/USD"),
            ("BTCTRY-trades.csv", "binance.com", "BTC/TRY"),
            ("BTC_FDUSD-trades.csv", "binance.com", "BTC/FDUSD"),
            ("WBTC-USDT-trades.csv", "x", "WBTC/USDT"),
            ("eth-usd.csv", "x", "ETH/USD"),
            ("XRPTUSD-trades-2026-04.csv", "binance.com", "may be XRP/TUSD or XRPT/USD"),
            ("XRPTUSD-trades-2026-04.csv", "binance.com:XRP/TUSD", "XRP/TUSD"),
            ("BTCUSD_ETHUSD.csv", "kraken", "may be"),
            ("trades_btc.csv", "kraken", "nothing says"),
            ("country.csv", "x", "nothing says"),
            ("WBTC.csv", "x", "nothing says"),
            ("ETHUSDT_260925-aggTrades-2026-04.csv", "binance.com", "is a derivative"),
            ("DOGEUSDT-05JUN26.csv", "bybit", "is a derivative"),
            ("SOL-USDT-SWAP-trades.csv", "okx:SOL/USDT", "is a derivative"),
            ("SOL-USDT-SWAP-trades.csv", "okx-swap", "SOL/USDT"),
        ] {
            let (venue, given) = source::read(source).unwrap();
            let found = shown(of_file(name, &venue, given.as_ref()));
            assert!(
                found == expected || expected.contains(' ') && found.contains(expected),
                "{name}: {found}"
            );
        }
    }

    #[test]
    fn a_cell_gives_its_true_pair_or_is_refused() {
        for (cell, source, expected) in [
            ("XXBTZUSD", "kraken", "BTC/USD"),
            ("btctry", "binance.com", "BTC/TRY"),
            ("ETHFDUSD", "binance.com", "may be"),
            ("ETHFDUSD", "binance.com:ETH/FDUSD", "ETH/FDUSD"),
            ("ETHXYZ", "x:ETH/XYZ", "ETH/XYZ"),
            ("ETH-USDT", "okx:BTC/USDT", "is ETH/USDT, not BTC/USDT"),
            ("XBT_USDT", "bitmex", "BTC/USDT"),
            ("XBTUSD", "bitmex", "is a derivative"),
            ("XBTUSD", "bitmex-swap:BTC/USD", "BTC/USD"),
            ("PF_XBTUSD", "kraken", "is a derivative"),
            ("PI-USDT", "okx", "PI/USDT"),
            ("DOGE-USD_UM_XPERP", "okx", "is a derivative"),
            ("ETH-USDT-SWAP", "okx-swap:BTC/USDT", "not BTC/USDT"),
        ] {
            let (venue, given) = source::read(source).unwrap();
            let found = shown(of_cell(cell, &venue, given.as_ref()));
            assert!(
                found == expected || expected.contains(' ') && found.contains(expected),
                "{cell}: {found}"
            );
        }
    }
}
