//! Trading pairs such as `BTC/USD`, each with one canonical name however users and venues spell it.
//!
//! `parse` normalizes user input from files, command lines and URLs. Names received from a venue or read from disk go
//! through [`Symbol::parse_exact`], which does not normalize.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// The stored name of a trading pair. It is validated on construction and cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Symbol(Arc<str>);

/// The error for text that is not a valid trading pair.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not a symbol: {text:?} (a pair is written BTC/USD)")]
pub struct SymbolError {
    text: String,
}

/// The asset codes of Kraken's REST API and older feed, each with its canonical name.
const VENUE_CODES: [(&str, &str); 20] = [
    ("XBT", "BTC"),
    ("XXBT", "BTC"),
    ("XDG", "DOGE"),
    ("XXDG", "DOGE"),
    ("XETC", "ETC"),
    ("XETH", "ETH"),
    ("XLTC", "LTC"),
    ("XMLN", "MLN"),
    ("XREP", "REP"),
    ("XXLM", "XLM"),
    ("XXMR", "XMR"),
    ("XXRP", "XRP"),
    ("XZEC", "ZEC"),
    ("ZAUD", "AUD"),
    ("ZCAD", "CAD"),
    ("ZCHF", "CHF"),
    ("ZEUR", "EUR"),
    ("ZGBP", "GBP"),
    ("ZJPY", "JPY"),
    ("ZUSD", "USD"),
];

/// Known quote currencies, for splitting a pair such as `BTCUSD`. A code precedes any code that is its suffix, as
/// `PYUSD` precedes `USD`.
const QUOTE_CURRENCIES: [&str; 16] = [
    "PYUSD", "USDT", "USDC", "USDG", "USDQ", "EURC", "USD", "EUR", "GBP", "CAD", "AUD", "CHF",
    "JPY", "BTC", "XBT", "ETH",
];

impl Symbol {
    /// The maximum length in bytes: longer than any pair that a venue lists, and short enough for a one-byte length on
    /// disk.
    pub const LEN_MAX: usize = 32;

    /// Parses a pair without normalizing its spelling.
    ///
    /// # Errors
    /// Fails if the text is not a valid `BASE/QUOTE` pair.
    pub fn parse_exact(text: &str) -> Result<Self, SymbolError> {
        let plain = |part: &str| {
            !part.is_empty() && part.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'.')
        };
        match text.split_once('/') {
            Some((base, quote)) if plain(base) && plain(quote) && text.len() <= Self::LEN_MAX => {
                Ok(Self(text.into()))
            }
            _ => Err(SymbolError { text: text.chars().take(Self::LEN_MAX).collect() }),
        }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the traded asset, such as `BTC` in `BTC/USD`.
    pub fn base(&self) -> &str {
        self.0.split('/').next().unwrap_or_default()
    }

    /// Returns the currency of the price, such as `USD` in `BTC/USD`.
    pub fn quote(&self) -> &str {
        self.0.split('/').nth(1).unwrap_or_default()
    }
}

impl FromStr for Symbol {
    type Err = SymbolError;

    /// Parses a pair in any letter case, with `/`, `-`, `_` or no separator, and with Kraken's asset codes: `btc/usd`,
    /// `BTC-USD`, `BTCUSD`, `XBT/USD` and `XXBTZUSD` are all `BTC/USD`.
    fn from_str(text: &str) -> Result<Self, SymbolError> {
        let written = text.trim();
        let parts = written.split_once(['/', '-', '_']).or_else(|| split_unseparated(written));
        parts
            .and_then(|(base, quote)| {
                Self::parse_exact(&format!("{}/{}", canonical_asset(base), canonical_asset(quote)))
                    .ok()
            })
            .ok_or_else(|| SymbolError { text: text.chars().take(Self::LEN_MAX).collect() })
    }
}

/// Maps an alias of a venue to its canonical name. `name` must be in lower case.
pub fn venue_alias(name: &str) -> &str {
    match name {
        "binance.us" | "binance-us" | "binanceus" => "binance",
        "okex" => "okx",
        other => other,
    }
}

/// Splits a pair that has no separator into its base and quote.
pub(super) fn split_unseparated(text: &str) -> Option<(&str, &str)> {
    let is_code = |part: &str| {
        part.len() == 4 && VENUE_CODES.iter().any(|(code, _)| code.eq_ignore_ascii_case(part))
    };
    if let Some((base, quote)) = text.split_at_checked(4)
        && is_code(base)
        && is_code(quote)
    {
        return Some((base, quote));
    }
    QUOTE_CURRENCIES.iter().find_map(|quote| {
        let (base, rest) = text.split_at_checked(text.len().checked_sub(quote.len())?)?;
        (!base.is_empty() && rest.eq_ignore_ascii_case(quote)).then_some((base, rest))
    })
}

/// Returns an asset's canonical name. Tokenized shares keep their lowercase `x` suffix, as in `AAPLx`.
pub(super) fn canonical_asset(written: &str) -> String {
    let share = written.strip_suffix('x').filter(|ticker| {
        !ticker.is_empty() && ticker.bytes().all(|b| b.is_ascii_uppercase() || b == b'.')
    });
    if share.is_some() {
        return written.to_owned();
    }
    let name = written.to_ascii_uppercase();
    let known = VENUE_CODES.iter().find(|(code, _)| *code == name);
    known.map_or(name, |(_, asset)| (*asset).to_owned())
}

impl TryFrom<String> for Symbol {
    type Error = SymbolError;

    fn try_from(text: String) -> Result<Self, SymbolError> {
        Self::parse_exact(&text)
    }
}

impl From<Symbol> for String {
    fn from(symbol: Symbol) -> Self {
        symbol.as_str().to_owned()
    }
}

impl fmt::Display for Symbol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_spellings_parse_to_the_canonical_name() {
        for (name, spellings) in [
            (
                "BTC/USD",
                &[
                    "BTC/USD",
                    "btc/usd",
                    "BTC-USD",
                    "btc_usd",
                    "BTCUSD",
                    "XBT/USD",
                    "xbtusd",
                    "XXBTZUSD",
                    "XXBT/ZUSD",
                    " BTC/USD ",
                ][..],
            ),
            ("DOGE/USDT", &["XDG/USDT", "dogeusdt", "DOGE-USDT"]),
            ("XTZ/USD", &["XTZUSD", "xtz/usd"]),
            ("ETH/BTC", &["XETHXXBT", "ETHXBT", "eth-btc"]),
            ("AAPLx/USD", &["AAPLx/USD", "AAPLx-usd", "AAPLxUSD"]),
        ] {
            for written in spellings {
                let read: Symbol = written.parse().expect(written);
                assert_eq!(read.as_str(), name, "{written:?}");
            }
        }
    }

    #[test]
    fn invalid_pairs_are_rejected() {
        for text in
            ["", "BTC", "USD", "BTC/", "/USD", "BTC/USD/EUR", "BTC USD", "../etc/passwd", "a\n/b"]
        {
            assert!(text.parse::<Symbol>().is_err(), "{text:?} was accepted as a pair");
        }
        assert!(format!("{}/USD", "A".repeat(40)).parse::<Symbol>().is_err());
    }

    #[test]
    fn stored_names_are_not_normalized() {
        assert_eq!(Symbol::parse_exact("btc/usd").expect("a pair").as_str(), "btc/usd");
        assert!(Symbol::parse_exact("BTC-USD").is_err());
        assert!(serde_json::from_str::<Symbol>("\"XBT/USD\"").is_ok_and(|s| s.base() == "XBT"));
    }
}
