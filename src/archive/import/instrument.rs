//! Reads the pair from a file's name or a symbol column. Ambiguous names and derivatives are refused.

use super::source::VenueName;
use super::{ImportError, ImportErrorKind, quoted};
use cryptorun_core::types::symbol::Symbol;

/// Quote currencies that are recognised in any letter case.
const COMMON_QUOTES: [&str; 16] = [
    "USD", "USDT", "USDC", "USDG", "USDQ", "PYUSD", "EUR", "EURC", "GBP", "CAD", "AUD", "CHF",
    "JPY", "BTC", "XBT", "ETH",
];
/// Quote currencies that are also endings of ordinary words. In a file name they are recognised only in upper case.
const UPPER_CASE_ONLY_QUOTES: [&str; 23] = [
    "FDUSD", "TUSD", "BUSD", "GUSD", "RLUSD", "USDP", "USDS", "USDE", "USD1", "DAI", "BNB", "TRY",
    "BRL", "ARS", "MXN", "PLN", "RON", "ZAR", "UAH", "KRW", "AEUR", "EURI", "AED",
];
/// Venues at which a name that ends in a common quote currency is unambiguous: they quote no pair in a currency such as
/// `TUSD`, which could be mistaken for `USD`.
const COMMON_QUOTE_VENUES: [&str; 2] = ["kraken", "coinbase"];
/// Single assets whose names could be mistaken for a pair, such as `STETH` for `ST/ETH`.
const WRAPPED_ASSETS: [&str; 6] = ["STETH", "WSTETH", "WBETH", "CBETH", "WEETH", "CBBTC"];
/// Common words in file names that are not assets.
const ORDINARY_WORDS: [&str; 26] = [
    "trade", "trades", "data", "tick", "ticks", "spot", "all", "my", "old", "new", "raw", "dump",
    "okx", "history", "export", "price", "prices", "daily", "final", "test", "copy", "in", "to",
    "bybit", "gate", "huobi",
];
const DERIVATIVE_WORDS: [&str; 8] =
    ["SWAP", "PERP", "XPERP", "PERPETUAL", "FUTURE", "FUTURES", "DELIVERY", "OPTIONS"];
const MONTHS: [&str; 12] =
    ["JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC"];
const SOURCE_HINT: &str = "specify it: --source VENUE:BASE/QUOTE";

/// Returns the pair of a symbol column's cell. `given` is the pair from `--source`.
pub(super) fn pair_from_cell(
    cell: &str,
    venue: &VenueName,
    given: Option<&Symbol>,
) -> Result<Symbol, ImportError> {
    let words = words(cell);
    // BitMEX writes spot pairs with an underscore, and Kraken's futures begin with a contract type prefix.
    let is_derivative = words.iter().skip(1).any(|word| marks_derivative(word) || is_expiry(word))
        || venue.as_str().starts_with("bitmex") && words.len() == 1
        || words.len() > 1 && ["PF", "PI", "FF", "FI"].contains(&words[0]) && !is_quote(words[1]);
    if is_derivative {
        let given = derivative_pair(cell, venue, given)?;
        let names_base = words.iter().any(|word| {
            let mut bases = (1..=word.len()).filter_map(|len| word.get(..len));
            bases.any(|base| pair(base, given.quote()).as_ref() == Some(&given))
        });
        let other = || {
            ImportError::for_whole_file(format!("its instrument is {}, not {given}", quoted(cell)))
        };
        return if names_base { Ok(given) } else { Err(other()) };
    }
    let readings = match cell.contains(['/', '-', '_']) {
        true => cell.parse().into_iter().collect(),
        false => candidate_pairs(cell, venue, true),
    };
    let spells =
        |given: &Symbol| cell.eq_ignore_ascii_case(&format!("{}{}", given.base(), given.quote()));
    match (given, &readings[..]) {
        (Some(given), _) if readings.contains(given) || spells(given) => Ok(given.clone()),
        (Some(given), [read, ..]) => {
            Err(ImportError::for_whole_file(format!("its pair is {read}, not {given}")))
        }
        (_, []) => {
            Err(ImportError::for_whole_file(format!("{} is not a known pair", quoted(cell)))
                .hint(SOURCE_HINT))
        }
        (None, _) => require_single_pair(cell, readings),
    }
}

/// Returns the trading pair of a file without a symbol column. If the user has `given` a pair, that pair is returned
/// unless the file name contradicts it. Otherwise the pair is read from the file name.
pub(super) fn pair_from_file_name(
    name: &str,
    venue: &VenueName,
    given: Option<&Symbol>,
) -> Result<Symbol, ImportError> {
    let words = words(name);
    let is_pair = |word: &str| !candidate_pairs(word, venue, false).is_empty();
    // A date in the name may be just the day of the trades. It counts as a contract's expiry date only if it directly
    // follows the pair, in a format that venues use.
    let expires = words.windows(2).any(|two| {
        let is_joined = name.contains(&format!("{}_{}-", two[0], two[1])) || !is_digits(two[1]);
        is_pair(two[0]) && is_expiry(two[1]) && is_joined
    });
    let is_marked = expires || words.iter().any(|word| marks_derivative(word));
    if is_marked && (!is_derivative_venue(venue) || expires) {
        let given = derivative_pair(name, venue, given)?;
        return check_name_matches_pair(name, venue, &given).map(|()| given);
    }
    match given {
        Some(given) => check_name_matches_pair(name, venue, given).map(|()| given.clone()),
        None => require_single_pair(name, pairs_in(name, venue)),
    }
}

/// Fails if a file or folder name contains a pair other than `given`.
pub(super) fn check_name_matches_pair(
    name: &str,
    venue: &VenueName,
    given: &Symbol,
) -> Result<(), ImportError> {
    if contains_pair(name, given) {
        return Ok(());
    }
    let pairs = pairs_in(name, venue);
    let mut quotes = words(name).into_iter().filter_map(|word| quote_after_non_asset(word, venue));
    let other = match pairs.first() {
        Some(pair) => Some(pair.to_string()).filter(|_| !pairs.contains(given)),
        None => quotes.find(|it| it != given.quote()).map(|it| format!("a pair quoted in {it}")),
    };
    other.map_or(Ok(()), |other| {
        Err(ImportError::for_whole_file(format!("{} names {other}, not {given}", quoted(name)))
            .hint("correct --source, or rename the file if its name is wrong"))
    })
}

/// Returns whether a name contains the pair, as one word or as two.
pub(super) fn contains_pair(name: &str, given: &Symbol) -> bool {
    let is_given = |base: &str, quote: &str| {
        pair(base, quote).is_some_and(|it| it.as_str().eq_ignore_ascii_case(given.as_str()))
    };
    let is_joined = |word: &&str| {
        let mut halves = (1..word.len()).filter_map(|at| word.split_at_checked(at));
        halves.any(|(base, quote)| is_given(base, quote))
    };
    let words = words(name);
    words.iter().any(is_joined) || words.windows(2).any(|two| is_given(two[0], two[1]))
}

/// Returns every pair that a name can mean.
fn pairs_in(name: &str, venue: &VenueName) -> Vec<Symbol> {
    let words = words(name);
    let joined = |word: &str| match quote_after_non_asset(word, venue) {
        Some(_) => Vec::new(),
        None => candidate_pairs(word.trim_end_matches(|c: char| !c.is_ascii()), venue, false),
    };
    let is_base = |word: &str| {
        let is_asset = match word.bytes().any(|it| it.is_ascii_lowercase()) {
            true => word.len() <= 5 && !is_ordinary_word(word),
            false => !["TRADES", "HISTORY"].contains(&word),
        };
        is_asset
            && !is_venue(word, venue)
            && !is_digits(word)
            && (joined(word).is_empty() || is_wrapped(word))
    };
    // The `B` of `BRK.B` and the `3L` of `BTC_3L` are the end of an asset's name.
    let is_suffix = |at: usize| {
        let is_capital = |word: &str| word.starts_with(|c: char| c.is_ascii_uppercase());
        words[at].len() <= 2 && at > 0 && is_base(words[at - 1]) && is_capital(words[at - 1])
    };
    let split = (1..words.len())
        .filter(|at| is_base(words[at - 1]) && !is_suffix(at - 1) && is_quote(words[*at]));
    let mut found: Vec<Symbol> = split.filter_map(|at| pair(words[at - 1], words[at])).collect();
    if found.is_empty() {
        let whole = |at: &usize| {
            *at == 0
                || !name.contains(&format!("{}.{}", words[at - 1], words[*at]))
                || !is_base(words[at - 1])
        };
        found = (0..words.len()).filter(whole).flat_map(|at| joined(words[at])).collect();
    }
    // Kraken's downloads are named after their pairs, and none of its pairs is quoted in TUSD, BUSD or GUSD.
    if let ([stem, "csv"], "kraken") = (&words[..], venue.as_str())
        && let Some(base) = stem.strip_suffix("USD").filter(|base| base.len() == 1)
    {
        found.extend(pair(base, "USD"));
    }
    found
}

/// Returns the quote currency of a word that looks like a pair but has a venue name or an ordinary word in place of the
/// base asset, such as `bitstampUSD` or `tradesusd`.
fn quote_after_non_asset(word: &str, venue: &VenueName) -> Option<String> {
    let read = word.parse::<Symbol>().ok().filter(|_| !is_wrapped(word))?;
    let (base, quote) = word.split_at_checked(word.len().checked_sub(read.quote().len())?)?;
    let is_lower = base.bytes().all(|it| it.is_ascii_lowercase() || it.is_ascii_digit());
    // Bitcoincharts writes the venue in lower case and the currency in upper case.
    let is_label = is_lower && (is_ordinary_word(base) || base.len() > 3 && quote == read.quote());
    (is_label || is_venue(base, venue)).then(|| read.quote().to_owned())
}

fn is_ordinary_word(word: &str) -> bool {
    ORDINARY_WORDS.iter().any(|it| it.eq_ignore_ascii_case(word))
}

fn is_venue(word: &str, venue: &VenueName) -> bool {
    words(venue.as_str()).first().is_some_and(|it| it.eq_ignore_ascii_case(word))
}

fn require_single_pair(text: &str, mut readings: Vec<Symbol>) -> Result<Symbol, ImportError> {
    readings.sort();
    readings.dedup();
    let reason = match &readings[..] {
        [only] => return Ok(only.clone()),
        [] => "nothing says which pair this is".to_owned(),
        [one, other, ..] => format!("{} may be {one} or {other}", quoted(text)),
    };
    Err(ImportError::for_whole_file(reason).hint(SOURCE_HINT).of_kind(ImportErrorKind::UnknownPair))
}

/// Returns the pair of a derivative. The user must give the pair and a separate venue name, such as `okx-swap`.
fn derivative_pair(
    text: &str,
    venue: &VenueName,
    given: Option<&Symbol>,
) -> Result<Symbol, ImportError> {
    given.filter(|_| is_derivative_venue(venue)).cloned().ok_or_else(|| {
        let apart = if is_derivative_venue(venue) { "" } else { "-swap" };
        let text = quoted(text);
        ImportError::for_whole_file(format!(
            "{text} is a derivative, whose quantities may count contracts"
        ))
        .hint(format!("keep it apart from the spot market: --source {venue}{apart}:BASE/QUOTE"))
    })
}

/// Returns whether a venue's name has a word such as `swap` or `futures`.
pub(super) fn is_derivative_venue(venue: &VenueName) -> bool {
    words(venue.as_str()).into_iter().any(marks_derivative)
}

/// Returns every pair that one word can mean.
fn candidate_pairs(word: &str, venue: &VenueName, is_cell: bool) -> Vec<Symbol> {
    if is_quote(word) || is_wrapped(word) && !is_cell {
        return Vec::new();
    }
    let common = word.parse::<Symbol>().ok();
    if common.is_some() && COMMON_QUOTE_VENUES.contains(&venue.as_str()) {
        return common.into_iter().collect();
    }
    let capitals = if is_cell { word.to_ascii_uppercase() } else { word.to_owned() };
    let others = UPPER_CASE_ONLY_QUOTES.iter().filter_map(|quote| {
        // If the word ends in a common quote currency, look for the other quote currencies in any letter case, so that
        // an ambiguous word such as `dotusd` yields both possible pairs.
        let word = if common.is_some() { word.to_ascii_uppercase() } else { capitals.clone() };
        pair(word.strip_suffix(quote).filter(|base| base.len() > 1 || common.is_none())?, quote)
    });
    others.chain(common.clone()).collect()
}

fn pair(base: &str, quote: &str) -> Option<Symbol> {
    format!("{base}/{quote}").parse().ok()
}

/// Splits a name into words. Non-ASCII letters belong to their word: `人生K` is not the asset `K`.
fn words(text: &str) -> Vec<&str> {
    text.split(|c: char| c.is_whitespace() || c.is_ascii() && !c.is_ascii_alphanumeric())
        .filter(|word| !word.is_empty())
        .collect()
}

fn is_quote(word: &str) -> bool {
    COMMON_QUOTES
        .iter()
        .chain(&UPPER_CASE_ONLY_QUOTES)
        .any(|quote| quote.eq_ignore_ascii_case(word))
}

/// Returns whether a word is a wrapped asset, such as `WBTC` or `STETH`.
fn is_wrapped(word: &str) -> bool {
    let word = word.to_ascii_uppercase();
    WRAPPED_ASSETS.contains(&word.as_str())
        || word.len() == 4 && (word.ends_with("BTC") || word.ends_with("ETH"))
}

fn is_digits(word: &str) -> bool {
    word.bytes().all(|it| it.is_ascii_digit())
}

fn marks_derivative(word: &str) -> bool {
    DERIVATIVE_WORDS.iter().any(|mark| mark.eq_ignore_ascii_case(word))
}

/// Returns whether a word is an expiry date, such as `260925` or `05JUN26`.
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

    type ReadPair = fn(&str, &VenueName, Option<&Symbol>) -> Result<Symbol, ImportError>;

    /// Asserts that `read` returns the pair `expected`. If `expected` contains a space, it is instead part of the
    /// expected error message.
    fn assert_reads(read: ReadPair, text: &str, source: &str, expected: &str) {
        let (venue, given) = source::parse_source_option(source).unwrap();
        let found = read(text, &venue, given.as_ref());
        let found = found.map_or_else(|error| error.reason, |pair| pair.to_string());
        let is_expected_error = expected.contains(' ') && found.contains(expected);
        assert!(found == expected || is_expected_error, "{text}: {found}");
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
            ("TUSD.csv", "kraken", "T/USD"),
            ("TUSD.csv", "kraken:T/USD", "T/USD"),
            ("TUSD.csv", "binance.com", "nothing says"),
            ("TUSD.csv", "kraken:BTC/USD", "names T/USD, not BTC/USD"),
            ("XBTUSD.csv", "kraken:T/USD", "names BTC/USD, not T/USD"),
            ("XBTAED.csv", "kraken:BTC/USD", "names BTC/AED, not"),
            ("XBTUSD.csv", "kraken:BTC/USD", "BTC/USD"),
            ("eth-usdt_2024.csv", "x:ETH/USD", "names ETH/USDT, not"),
            ("ETHXYZ.csv", "x:ETH/XYZ", "ETH/XYZ"),
            ("2024-01-01.csv", "x:ETH/USD", "ETH/USD"),
            ("trades_btc.csv", "x:BTC/USD", "BTC/USD"),
            ("stETH.csv", "x:STETH/USD", "STETH/USD"),
            ("AAPLxUSD.csv", "kraken", "AAPLx/USD"),
            ("bitstampUSD.csv", "bitstamp", "nothing says"),
            ("bitstampusd.csv", "bitstamp", "nothing says"),
            ("mtgoxUSD.csv", "x", "nothing says"),
            ("bitstampUSD.csv", "bitstamp:BTC/USD", "BTC/USD"),
            ("bitstampEUR.csv", "bitstamp:BTC/USD", "quoted in EUR"),
            ("daily_usd.csv", "x", "nothing says"),
            ("人生K线_USDT-trades.csv", "gate", "nothing says"),
            ("人生KUSDT.csv", "gate", "nothing says"),
            ("人生K线_USDT-trades.csv", "gate:LIFE/USDT", "LIFE/USDT"),
            ("ETHUSDT成交.csv", "gate:BTC/USDT", "names ETH/USDT, not"),
            ("BRK.B-USD.csv", "x", "nothing says"),
            ("ETH2.SETH.csv", "kraken", "nothing says"),
            ("BTC_3L_USDT.csv", "gate", "nothing says"),
            ("kraken_OP_USD.csv", "kraken", "OP/USD"),
            ("trades_btc.csv", "kraken", "nothing says"),
            ("country.csv", "x", "nothing says"),
            ("WBTC.csv", "x", "nothing says"),
            ("ETHUSDT_260925-aggTrades-2026-04.csv", "binance.com", "is a derivative"),
            ("DOGEUSDT-05JUN26.csv", "bybit", "is a derivative"),
            ("SOL-USDT-SWAP-trades.csv", "okx:SOL/USDT", "is a derivative"),
            ("SOL-USDT-SWAP-trades.csv", "okx-swap", "SOL/USDT"),
        ] {
            assert_reads(pair_from_file_name, name, source, expected);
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
            ("人生-USDT-SWAP", "okx-swap:BTC/USDT", "not BTC/USDT"),
            ("PI-USDT", "okx", "PI/USDT"),
            ("DOGE-USD_UM_XPERP", "okx", "is a derivative"),
            ("ETH-USDT-SWAP", "okx-swap:BTC/USDT", "not BTC/USDT"),
        ] {
            assert_reads(pair_from_cell, cell, source, expected);
        }
    }
}
