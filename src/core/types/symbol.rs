//! Pairs such as `BTC/USD`: one name each, however people and venues write it.
//!
//! `parse` is for what people type, in a file, on a command line or in an address. What a venue sent
//! and what lies on disk is read by [`Symbol::exact`], which changes nothing.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// A pair by the name that the program keeps it under: checked once, cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Symbol(Arc<str>);

/// What was written names no pair.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not a symbol: {text:?} (a pair is written BTC/USD)")]
pub struct SymbolError {
    text: String,
}

/// Assets that Kraken's REST API and its older feed know by a code of their own.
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

/// What pairs are quoted in, to find the border in `BTCUSD`; one that ends like another goes first.
const QUOTES: [&str; 16] = [
    "PYUSD", "USDT", "USDC", "USDG", "USDQ", "EURC", "USD", "EUR", "GBP", "CAD", "AUD", "CHF",
    "JPY", "BTC", "XBT", "ETH",
];

impl Symbol {
    /// Longer than any pair a venue lists, short enough for a length byte on disk.
    pub const LEN_MAX: usize = 32;

    /// Reads the name itself and no other spelling.
    ///
    /// # Errors
    /// It names no pair.
    pub fn exact(text: &str) -> Result<Self, SymbolError> {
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

    /// The name.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// What is traded.
    pub fn base(&self) -> &str {
        self.0.split('/').next().unwrap_or_default()
    }

    /// What it is paid in.
    pub fn quote(&self) -> &str {
        self.0.split('/').nth(1).unwrap_or_default()
    }
}

impl FromStr for Symbol {
    type Err = SymbolError;

    /// In any letter case, with `/`, `-`, `_` or nothing between the two, by a venue's codes as well:
    /// `btc/usd`, `BTC-USD`, `BTCUSD`, `XBT/USD` and `XXBTZUSD` are all `BTC/USD`.
    fn from_str(text: &str) -> Result<Self, SymbolError> {
        let written = text.trim();
        let parts = written.split_once(['/', '-', '_']).or_else(|| border(written));
        parts
            .and_then(|(base, quote)| {
                Self::exact(&format!("{}/{}", asset(base), asset(quote))).ok()
            })
            .ok_or_else(|| SymbolError { text: text.chars().take(Self::LEN_MAX).collect() })
    }
}

/// Returns the stored name of a venue that has several, given in lower case.
pub fn venue_alias(name: &str) -> &str {
    match name {
        "binance.us" | "binance-us" | "binanceus" => "binance",
        "okex" => "okx",
        other => other,
    }
}

/// Where the quote begins in a pair that is written in one word.
fn border(text: &str) -> Option<(&str, &str)> {
    let is_code = |part: &str| {
        part.len() == 4 && VENUE_CODES.iter().any(|(code, _)| code.eq_ignore_ascii_case(part))
    };
    if let Some((base, quote)) = text.split_at_checked(4)
        && is_code(base)
        && is_code(quote)
    {
        return Some((base, quote));
    }
    QUOTES.iter().find_map(|quote| {
        let (base, rest) = text.split_at_checked(text.len().checked_sub(quote.len())?)?;
        (!base.is_empty() && rest.eq_ignore_ascii_case(quote)).then_some((base, rest))
    })
}

/// An asset's one name. Tokenized shares end in a small `x`, which belongs to it: `AAPLx`.
fn asset(written: &str) -> String {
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
        Self::exact(&text)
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
    fn a_pair_has_one_name_however_it_is_written() {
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
    fn what_names_no_pair_is_no_symbol() {
        for text in
            ["", "BTC", "USD", "BTC/", "/USD", "BTC/USD/EUR", "BTC USD", "../etc/passwd", "a\n/b"]
        {
            assert!(text.parse::<Symbol>().is_err(), "{text:?} was taken for a pair");
        }
        assert!(format!("{}/USD", "A".repeat(40)).parse::<Symbol>().is_err());
    }

    #[test]
    fn what_lies_on_disk_keeps_its_name() {
        assert_eq!(Symbol::exact("btc/usd").expect("a pair").as_str(), "btc/usd");
        assert!(Symbol::exact("BTC-USD").is_err());
        assert!(serde_json::from_str::<Symbol>("\"XBT/USD\"").is_ok_and(|s| s.base() == "XBT"));
    }
}
