//! Whose trades rows are: a venue and a pair.

use cryptorun_core::types::symbol::{Symbol, venue_alias};
use std::fmt;
use std::str::FromStr;

/// A venue by the name that the table has it under. Imported history may be of venues that nobody hears live.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Venue(String);

impl Venue {
    const LEN_MAX: usize = 32;

    /// Reads the name itself and no other spelling.
    pub fn exact(name: &str) -> Option<Self> {
        let plain = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b"._-".contains(&b);
        let fits = (1..=Self::LEN_MAX).contains(&name.len())
            && name.bytes().all(plain)
            && !name.starts_with('-');
        fits.then(|| Self(name.to_owned()))
    }

    /// Reads a name in a query. There, `binance` is the venue that the tables call so.
    pub fn in_query(text: &str) -> Result<Self, String> {
        if text.trim().eq_ignore_ascii_case("binance") { "binance.us" } else { text }.parse()
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Venue {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let name = text.trim().to_ascii_lowercase();
        let name = match name.as_str() {
            // Two venues with numbers of their own; the live feed's is Binance.US.
            "binance" => {
                return Err("binance is two venues: write binance.com or binance.us".to_owned());
            }
            other => venue_alias(other),
        };
        let wrong = || format!("{} is not a venue's name, such as kraken", super::quoted(text));
        Self::exact(name).ok_or_else(wrong)
    }
}

impl fmt::Display for Venue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// `kraken:BTC/USD`, or the venue alone.
pub fn read(text: &str) -> Result<(Venue, Option<Symbol>), String> {
    let (venue, symbol) = text.split_once(':').map_or((text, None), |(a, b)| (a, Some(b)));
    let symbol = symbol.map(|it| it.parse::<Symbol>().map_err(|error| error.to_string()));
    Ok((venue.parse()?, symbol.transpose()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_venues_of_one_name_are_never_taken_for_each_other() {
        assert!(read("binance:BTC/USDT").unwrap_err().contains("binance.com or binance.us"));
        assert_eq!(read("Binance.US").unwrap().0.as_str(), "binance");
        assert_eq!(read("binance.com:btcusdt").unwrap().1.unwrap().as_str(), "BTC/USDT");
        assert!(read("../x:BTC/USD").is_err() && read("kraken:BTC").is_err());
    }
}
