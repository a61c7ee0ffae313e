//! The simulated trading pairs, their names at each venue, and fixed-point number formatting.
//!
//! Prices and quantities are integers in units of the pair's last decimal. A number is always formatted with all its
//! decimals, because Kraken's checksum covers exactly those digits.

use std::sync::LazyLock;

#[derive(Clone, Copy, Debug)]
pub struct Pair {
    /// The name in Kraken's WebSocket v2 API.
    pub symbol: &'static str,
    pub base: &'static str,
    pub quote: &'static str,
    /// The pair's key in Kraken's REST results. `altname` is its alternative name, and `wsname` its WebSocket v1 name.
    pub rest_key: &'static str,
    pub altname: &'static str,
    pub wsname: &'static str,
    pub rest_base: &'static str,
    pub rest_quote: &'static str,
    pub price_decimals: u8,
    pub qty_decimals: u8,
    /// The price, in ticks, around which the generated price moves.
    pub central_price: i64,
    pub qty_min: &'static str,
}

/// Kraken's REST API writes prices with five decimals, regardless of the pair's precision.
pub const REST_PRICE_DECIMALS: u8 = 5;

pub const PAIRS_MAX: usize = 1_200;

/// Stands for a quantity that does not fit 64 bits, and is formatted as one.
pub const OVERSIZED_QTY: i64 = i64::MAX;

/// The pairs of every market but the whole one: the real ones first, then fictional ones. A market that is configured for N pairs uses the first N.
pub static PAIRS: LazyLock<Vec<Pair>> = LazyLock::new(|| {
    REAL_PAIRS.into_iter().chain((REAL_PAIRS.len()..PAIRS_MAX).map(fictional_pair)).collect()
});

/// Creates a fictional pair. Its names are leaked so that they are `'static`, like those of the real pairs.
fn fictional_pair(number: usize) -> Pair {
    let name = |text: String| -> &'static str { text.leak() };
    let base = name(format!("C{number:03}"));
    let (symbol, key) = (name(format!("{base}/USD")), name(format!("{base}USD")));
    Pair {
        symbol,
        base,
        quote: "USD",
        rest_key: key,
        altname: key,
        wsname: symbol,
        rest_base: base,
        rest_quote: "ZUSD",
        price_decimals: 3,
        qty_decimals: 8,
        central_price: 50_000 + 1_000 * number as i64,
        qty_min: "0.1",
    }
}

const REAL_PAIRS: [Pair; 2] = [
    Pair {
        symbol: "BTC/USD",
        base: "BTC",
        quote: "USD",
        rest_key: "XXBTZUSD",
        altname: "XBTUSD",
        wsname: "XBT/USD",
        rest_base: "XXBT",
        rest_quote: "ZUSD",
        price_decimals: 1,
        qty_decimals: 8,
        central_price: 600_000,
        qty_min: "0.00005",
    },
    Pair {
        symbol: "ETH/USD",
        base: "ETH",
        quote: "USD",
        rest_key: "XETHZUSD",
        altname: "ETHUSD",
        wsname: "ETH/USD",
        rest_base: "XETH",
        rest_quote: "ZUSD",
        price_decimals: 2,
        qty_decimals: 8,
        central_price: 300_000,
        qty_min: "0.001",
    },
];

/// A pair's name in one of the venues' notations.
#[derive(Clone, Copy, Debug)]
pub enum PairName<'a> {
    /// `BTC/USD`, as in Kraken's WebSocket v2 API.
    Symbol(&'a str),
    /// `BTC-USD`, as at Coinbase and OKX.
    Dashed(&'a str),
    /// `BTCUSD`, as at Binance.
    Joined(&'a str),
    /// Any name that Kraken's REST API accepts.
    KrakenRest(&'a str),
}

impl Pair {
    /// Creates a pair whose price, given with eight decimals, has about six digits. Its names are leaked, so the caller
    /// must limit the number of pairs.
    pub fn new(base: &str, quote: &str, price: i64) -> Self {
        let name = |text: String| -> &'static str { text.leak() };
        let dropped_decimals = price.ilog10().saturating_sub(5).min(7);
        let price_decimals = 8 - dropped_decimals as u8;
        let ((short_base, rest_base), (short_quote, rest_quote)) =
            (kraken_codes(base), kraken_codes(quote));
        let altname = name(format!("{short_base}{short_quote}"));
        // Only Kraken's oldest pairs have the long codes in their keys.
        let has_long_key = (rest_base != short_base && base != "DOGE" && rest_quote != short_quote)
            || (base, quote) == ("USDT", "USD");
        Self {
            symbol: name(format!("{base}/{quote}")),
            base: name(base.into()),
            quote: name(quote.into()),
            rest_key: if has_long_key { name(format!("{rest_base}{rest_quote}")) } else { altname },
            altname,
            wsname: name(format!("{short_base}/{short_quote}")),
            rest_base: name(rest_base),
            rest_quote: name(rest_quote),
            price_decimals,
            qty_decimals: if price_decimals > 6 { 5 } else { 8 },
            central_price: price / 10i64.pow(dropped_decimals),
            qty_min: "0.0001",
        }
    }

    pub fn is_named(&self, name: PairName) -> bool {
        match name {
            PairName::Symbol(text) => text == self.symbol,
            PairName::Dashed(text) => text.split_once('-') == Some((self.base, self.quote)),
            PairName::Joined(text) => text.strip_prefix(self.base) == Some(self.quote),
            PairName::KrakenRest(text) => {
                [self.rest_key, self.altname, self.wsname, self.symbol].contains(&text)
                    || self.is_named(PairName::Joined(text))
            }
        }
    }

    /// Returns the name that Coinbase and OKX use, such as `BTC-USD`.
    pub fn dashed_name(&self) -> String {
        format!("{}-{}", self.base, self.quote)
    }
}

/// Returns Kraken's short and long code of a currency.
fn kraken_codes(currency: &str) -> (&str, String) {
    match currency {
        "BTC" => ("XBT", "XXBT".into()),
        "DOGE" => ("XDG", "XXDG".into()),
        "ETH" | "XRP" | "LTC" | "XLM" | "XMR" | "ZEC" | "ETC" => (currency, format!("X{currency}")),
        "USD" | "EUR" | "GBP" => (currency, format!("Z{currency}")),
        _ => (currency, currency.into()),
    }
}

/// Formats `value` with exactly `decimals` decimals.
pub fn format_fixed(value: impl Into<i128>, decimals: u8) -> String {
    let value: i128 = value.into();
    let value = if value == OVERSIZED_QTY.into() { value * 10 } else { value };
    let (unit, width) = (10u128.pow(u32::from(decimals)), usize::from(decimals));
    let (sign, magnitude) = (if value < 0 { "-" } else { "" }, value.unsigned_abs());
    match decimals {
        0 => value.to_string(),
        _ => format!("{sign}{}.{:0width$}", magnitude / unit, magnitude % unit),
    }
}

/// Parses a JSON number as a fixed-point integer with `decimals` decimals. Returns `None` rather than rounding.
///
/// Exponents are accepted because recordings that passed through a float formatter contain them.
pub fn parse_fixed(text: &str, decimals: u8) -> Option<i64> {
    let (negative, text) = match text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, text),
    };
    let (digits, exponent) = match text.split_once(['e', 'E']) {
        Some((digits, exponent)) => (digits, exponent.parse::<i32>().ok()?),
        None => (text, 0),
    };
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    if whole.is_empty() || !(whole.bytes().chain(fraction.bytes())).all(|b| b.is_ascii_digit()) {
        return None;
    }
    let mut value: i128 = 0;
    for byte in whole.bytes().chain(fraction.bytes()) {
        value = value.checked_mul(10)?.checked_add(i128::from(byte - b'0'))?;
    }
    let shift = i32::from(decimals) + exponent - i32::try_from(fraction.len()).ok()?;
    let scale = 10i128.checked_pow(shift.unsigned_abs())?;
    value = match shift {
        0.. => value.checked_mul(scale)?,
        _ if value % scale == 0 => value / scale,
        _ => return None,
    };
    i64::try_from(if negative { -value } else { value }).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_keep_all_their_decimals() {
        assert_eq!(format_fixed(452_835, 1), "45283.5");
        assert_eq!(format_fixed(10_000_000, 8), "0.10000000");
        assert_eq!(format_fixed(-5, 2), "-0.05");
    }

    #[test]
    fn parsing_never_rounds() {
        assert_eq!(parse_fixed("29430.2", 1), Some(294_302));
        assert_eq!(parse_fixed("4.0", 8), Some(400_000_000));
        assert_eq!(parse_fixed("5e-05", 8), Some(5_000));
        assert_eq!(parse_fixed("30243.40000", 1), Some(302_434));
        assert_eq!(parse_fixed("30243.45", 1), None);
        assert_eq!(parse_fixed("x", 1), None);
        assert_eq!(parse_fixed("1e99", 1), None);
    }

    #[test]
    fn rest_knows_a_pair_by_all_its_names() {
        for name in ["XBTUSD", "XXBTZUSD", "XBT/USD", "BTC/USD", "BTCUSD"] {
            assert!(PAIRS[0].is_named(PairName::KrakenRest(name)), "{name}");
        }
        assert!(!PAIRS[0].is_named(PairName::KrakenRest("XBTEUR")));
        let key = |(base, quote)| Pair::new(base, quote, 100_000_000).rest_key;
        assert_eq!(
            [("ETH", "BTC"), ("DOGE", "USD"), ("USDT", "USD"), ("BTC", "USDT"), ("SOL", "EUR")]
                .map(key),
            ["XETHXXBT", "XDGUSD", "USDTZUSD", "XBTUSDT", "SOLEUR"]
        );
    }
}
