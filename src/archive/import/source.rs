//! The source of imported trades: a venue and a pair.

use crate::InvalidOption;
use cryptorun_core::types::symbol::{Symbol, venue_alias};
use std::fmt;
use std::str::FromStr;

/// A venue's name as stored in the tables. Imported history may come from venues that have no live adapter.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct VenueName(String);

impl VenueName {
    const LEN_MAX: usize = 32;

    /// Parses a canonical name, without aliases or case folding.
    pub fn parse_canonical(name: &str) -> Option<Self> {
        let plain = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b"._-".contains(&b);
        let fits = (1..=Self::LEN_MAX).contains(&name.len())
            && name.bytes().all(plain)
            && !name.starts_with('-');
        fits.then(|| Self(name.to_owned()))
    }

    /// Parses a venue name in a query, where `binance` means Binance.US, as it does in the tables.
    pub fn parse_in_query(text: &str) -> Result<Self, InvalidOption> {
        if text.trim().eq_ignore_ascii_case("binance") { "binance.us" } else { text }.parse()
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for VenueName {
    type Err = InvalidOption;

    fn from_str(text: &str) -> Result<Self, InvalidOption> {
        let name = text.trim().to_ascii_lowercase();
        // binance.com and Binance.US have separate trade ids. The live feed is Binance.US.
        if name == "binance" {
            let message = "binance is two venues: write binance.com or binance.us";
            return Err(InvalidOption(message.to_owned()));
        }
        let message = || format!("{} is not a venue's name, such as kraken", super::quoted(text));
        Self::parse_canonical(venue_alias(&name)).ok_or_else(|| InvalidOption(message()))
    }
}

impl fmt::Display for VenueName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// Parses `VENUE:BASE/QUOTE`, such as `kraken:BTC/USD`, or a venue alone.
pub fn parse_source_option(text: &str) -> Result<(VenueName, Option<Symbol>), InvalidOption> {
    let (venue, symbol) = text.split_once(':').map_or((text, None), |(a, b)| (a, Some(b)));
    let symbol = symbol.map(str::parse::<Symbol>).transpose();
    Ok((venue.parse()?, symbol.map_err(|error| InvalidOption(error.to_string()))?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binance_com_and_binance_us_are_never_confused() {
        let ambiguous = parse_source_option("binance:BTC/USDT").unwrap_err();
        assert!(ambiguous.to_string().contains("binance.com or binance.us"));
        assert_eq!(parse_source_option("Binance.US").unwrap().0.as_str(), "binance");
        assert_eq!(
            parse_source_option("binance.com:btcusdt").unwrap().1.unwrap().as_str(),
            "BTC/USDT"
        );
        assert!(
            parse_source_option("../x:BTC/USD").is_err()
                && parse_source_option("kraken:BTC").is_err()
        );
    }
}
