//! Patterns of trading pairs, such as `*/USD`.

use super::parse::ParseError;
use super::symbol::{Symbol, canonical_asset, split_unseparated};
use std::fmt;
use std::str::FromStr;

/// A base and a quote, in each of which `*` stands for any characters. A pattern without `*` matches one pair.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SymbolPattern {
    base: String,
    quote: String,
}

impl SymbolPattern {
    pub fn matches(&self, symbol: &Symbol) -> bool {
        part_matches(&self.base, symbol.base()) && part_matches(&self.quote, symbol.quote())
    }
}

impl FromStr for SymbolPattern {
    type Err = ParseError;

    /// Parses a pattern with the spellings of a [`Symbol`]. `.*` means `*`, as in the pair lists of other tools.
    fn from_str(text: &str) -> Result<Self, ParseError> {
        let written = text.trim().replace(".*", "*");
        let parts = match written.as_str() {
            "*" => Some(("*", "*")),
            pair => pair.split_once(['/', '-', '_']).or_else(|| split_unseparated(pair)),
        };
        // The lowercase `x` marks tokenized shares, so `*x` must not match `AVAX`.
        let canonical = |part: &str| match part {
            "*x" => part.to_owned(),
            _ => canonical_asset(part),
        };
        let is_valid = |part: &str| {
            !part.is_empty()
                && part.bytes().all(|b| b.is_ascii_alphanumeric() || b".*".contains(&b))
        };
        let parts = parts.filter(|(base, quote)| {
            is_valid(base) && is_valid(quote) && base.len() + quote.len() < Symbol::LEN_MAX
        });
        let (base, quote) = parts.ok_or_else(|| {
            let shown: String = text.chars().take(Symbol::LEN_MAX).collect();
            ParseError::malformed(&shown, "a pair like BTC/USD or a pattern like */USD")
        })?;
        Ok(Self { base: canonical(base), quote: canonical(quote) })
    }
}

impl fmt::Display for SymbolPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.base, self.quote)
    }
}

super::text::text_serde!(SymbolPattern);

fn part_matches(pattern: &str, name: &str) -> bool {
    let Some((prefix, rest)) = pattern.split_once('*') else { return pattern == name };
    let (middle, suffix) = rest.rsplit_once('*').unwrap_or(("", rest));
    let inner = name.strip_prefix(prefix).and_then(|name| name.strip_suffix(suffix));
    inner
        .and_then(|inner| {
            middle.split('*').try_fold(inner, |left, piece| Some(left.split_once(piece)?.1))
        })
        .is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_parse_to_a_canonical_pattern_that_parses_to_itself() {
        for (canonical, spellings) in [
            ("*/USD", &["*/usd", "*-USD", "*_usd", "*USD", ".*/USD", " */ZUSD "][..]),
            ("BTC/*", &["btc/*", "XBT-*"]),
            ("*/*", &["*"]),
            ("*x/USD", &["*x/usd"]),
            ("USDT/USD", &["usdt-usd"]),
        ] {
            for written in spellings.iter().chain([&canonical]) {
                assert_eq!(written.parse::<SymbolPattern>().unwrap().to_string(), canonical);
            }
        }
        for text in ["", "*/", "/*", "BTC*", "*/USD/EUR", "(A|B)/USD", "*/US D", "?/USD"] {
            assert!(text.parse::<SymbolPattern>().is_err(), "{text} was accepted");
        }
    }

    #[test]
    fn star_matches_any_characters_within_its_part() {
        for (pattern, symbol, expected) in [
            ("*/USD", "BTC/USD", true),
            ("*/USD", "BTC/USDT", false),
            ("*/USD", "USD/JPY", false),
            ("*/USD*", "BTC/USD", true),
            ("*UP/USDT", "BTCUP/USDT", true),
            ("*USD*/*", "PYUSD/EUR", true),
            ("A*A/USD", "A/USD", false),
            ("*x/USD", "AAPLx/USD", true),
            ("*x/USD", "AVAX/USD", false),
            ("ETH/USD", "ETHW/USD", false),
        ] {
            let parsed: SymbolPattern = pattern.parse().unwrap();
            assert_eq!(parsed.matches(&symbol.parse().unwrap()), expected, "{pattern} {symbol}");
        }
    }
}
