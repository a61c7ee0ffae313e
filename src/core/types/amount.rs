//! Whole amounts of a currency, as users write them: `250000`, `250k`, `$1.5m`.

use super::parse::ParseError;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The suffixes that [`Amount`] is formatted with, largest first, and their powers of ten.
const SUFFIXES: [(&str, u32); 3] = [("b", 9), ("m", 6), ("k", 3)];
const CURRENCY_SIGNS: [char; 4] = ['$', '€', '£', '¥'];

/// A whole amount of a currency, such as a turnover or a depth. It is serialized as a number.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Amount(pub u64);

impl FromStr for Amount {
    type Err = ParseError;

    /// Parses a number with an optional currency sign, thousands separators, and a suffix or an exponent.
    fn from_str(text: &str) -> Result<Self, ParseError> {
        let number = text.trim().trim_matches(CURRENCY_SIGNS).trim().to_ascii_lowercase();
        parse_number(&number).map(Self).ok_or_else(|| {
            let shown: String = text.chars().take(40).collect();
            ParseError::malformed(&shown, "a whole amount like 250000, 250k or 1.5m")
        })
    }
}

/// Formats the amount exactly, with the largest suffix that divides it.
impl fmt::Display for Amount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let divides = |(_, power): &(&str, u32)| self.0.is_multiple_of(10u64.pow(*power));
        let (suffix, power) =
            SUFFIXES.into_iter().find(divides).filter(|_| self.0 > 0).unwrap_or_default();
        f.pad(&format!("{}{suffix}", self.0 / 10u64.pow(power)))
    }
}

fn parse_number(text: &str) -> Option<u64> {
    let (digits, suffix) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let power: u32 = match suffix {
        "" => 0,
        "k" | "thousand" => 3,
        "m" | "mm" | "million" => 6,
        "b" | "bn" | "billion" => 9,
        other => other.strip_prefix('e')?.parse().ok()?,
    };
    let (whole, fraction) = digits.trim_end().split_once('.').unwrap_or((digits.trim_end(), ""));
    // Groups must have three digits, so that a decimal comma as in `1,5m` is not read as 15 million.
    let groups: Vec<&str> = whole.split([',', '_', ' ', '\'']).collect();
    if groups.iter().skip(1).any(|group| group.len() != 3) {
        return None;
    }
    let fraction = fraction.trim_end_matches('0');
    let digits = groups.concat() + fraction;
    if !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let scale = 10u64.checked_pow(power.checked_sub(u32::try_from(fraction.len()).ok()?)?)?;
    digits.parse::<u64>().ok()?.checked_mul(scale)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_read_as_users_write_them() {
        let spellings = [
            "250000",
            "250k",
            "250K",
            "$250k",
            "250 k",
            "250,000",
            "250_000",
            "250 000",
            "0.25m",
            ".25M",
            "2.5e5",
            "250000.0",
            " 250000€ ",
        ];
        for text in spellings {
            assert_eq!(text.parse(), Ok(Amount(250_000)), "{text}");
        }
    }

    #[test]
    fn ambiguous_fractional_and_oversized_amounts_are_refused() {
        for text in ["", "k", "$", "1,5m", "0.5", "-1", "+1", "1.2.3", "5%", "1e30", "NaN", "1kk"] {
            assert!(text.parse::<Amount>().is_err(), "{text} was accepted");
        }
    }

    #[test]
    fn formatted_amount_is_exact() {
        for (amount, text) in [(0, "0"), (999, "999"), (1_500_000, "1500k"), (2_000_000, "2m")] {
            assert_eq!(Amount(amount).to_string(), text);
            assert_eq!(text.parse(), Ok(Amount(amount)));
        }
    }
}
