//! Exact parsing of the numbers in imported files, without floating point.

use crate::InvalidOption;
use crate::file::SCALE;
use serde::Serialize;
use std::str::FromStr;

/// The number of fractional digits that are parsed, which is more than the table stores.
const FRACTION_DIGITS_MAX: u32 = 24;
/// The powers of ten that fit an `i128`.
const POWERS_OF_TEN: [i128; 39] = {
    let (mut powers, mut exponent) = ([1; 39], 1);
    while exponent < powers.len() {
        powers[exponent] = powers[exponent - 1] * 10;
        exponent += 1;
    }
    powers
};

/// The decimal separator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DecimalSign {
    Point,
    Comma,
}

impl DecimalSign {
    pub fn char(self) -> char {
        match self {
            Self::Point => '.',
            Self::Comma => ',',
        }
    }

    /// Returns whether `c` can be the thousands separator with this decimal separator.
    fn is_thousands_separator(self, c: char) -> bool {
        match c {
            ',' => self == Self::Point,
            '.' => self == Self::Comma,
            _ => matches!(c, ' ' | '\'' | '’' | '\u{a0}' | '\u{202f}' | '\u{2009}'),
        }
    }

    /// Detects the decimal separator from sample cells. If the cells leave the separator ambiguous, as `1.234` does,
    /// the error is one of the ambiguous cells.
    pub(super) fn detect<'a>(
        cells: impl Iterator<Item = &'a str>,
        separator: Option<u8>,
    ) -> Result<Self, &'a str> {
        let mut ambiguous = None;
        for cell in cells {
            let signs: Vec<char> = cell.chars().filter(|c| matches!(c, '.' | ',')).collect();
            let shown = match signs[..] {
                [] => continue,
                [only] => {
                    let (head, tail) = cell.trim().split_once(only).unwrap_or_default();
                    let head = head.trim_start_matches(['-', '+']);
                    let thousands =
                        (1..=3).contains(&head.len()) && !head.starts_with('0') && tail.len() == 3;
                    // Comma-separated files and Parquet do not use a point as the thousands separator.
                    if thousands && !(only == '.' && separator.is_none_or(|it| it == b',')) {
                        ambiguous = ambiguous.or(Some(cell));
                        continue;
                    }
                    only
                }
                // A repeated character is the thousands separator. Of two different ones, the last is the decimal
                // separator.
                ['.', .., '.'] => ',',
                [',', .., ','] => '.',
                [.., last] => last,
            };
            return Ok(if shown == '.' { Self::Point } else { Self::Comma });
        }
        ambiguous.map_or(Ok(Self::Point), |cell| Err(cell.trim()))
    }
}

impl FromStr for DecimalSign {
    type Err = InvalidOption;

    fn from_str(text: &str) -> Result<Self, InvalidOption> {
        match text {
            "." | "point" => Ok(Self::Point),
            "," | "comma" => Ok(Self::Comma),
            _ => Err(InvalidOption("write point or comma".to_owned())),
        }
    }
}

/// An exact decimal number: `digits` divided by 10^`scale`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ExactDecimal {
    pub digits: i128,
    pub scale: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NumberError {
    #[error("is not a number")]
    Malformed,
    /// A rounded number such as `1.70407E+12`, which spreadsheets save when a value does not fit its cell.
    #[error("has lost its last digits, as happens in spreadsheets")]
    RoundedBySpreadsheet,
}

impl ExactDecimal {
    pub fn read(text: &str, sign: DecimalSign) -> Result<Self, NumberError> {
        Self::read_plain(text, sign).map_or_else(|| Self::read_any(text, sign, false), Ok)
    }

    /// Parses a price or quantity. Scientific notation as programs write it (`2e+06`) is exact and accepted. The form
    /// that spreadsheets write (`1.23457E+06`) has been rounded and is rejected.
    pub fn read_amount(text: &str, sign: DecimalSign) -> Result<Self, NumberError> {
        Self::read_plain(text, sign).map_or_else(|| Self::read_any(text, sign, true), Ok)
    }

    /// Parses the common case quickly: up to 19 characters, all digits except for one decimal separator.
    #[inline]
    fn read_plain(text: &str, sign: DecimalSign) -> Option<Self> {
        if !(1..=19).contains(&text.len()) {
            return None;
        }
        let (mut digits, mut scale) = (0_u64, None);
        for (at, byte) in text.bytes().enumerate() {
            match byte {
                b'0'..=b'9' => digits = digits * 10 + u64::from(byte - b'0'),
                _ if byte == sign.char() as u8 && scale.is_none() && at > 0 => {
                    scale = Some(text.len() - at - 1)
                }
                _ => return None,
            }
        }
        Some(Self { digits: digits.into(), scale: scale.unwrap_or(0) as u32 })
    }

    fn read_any(text: &str, sign: DecimalSign, is_amount: bool) -> Result<Self, NumberError> {
        let text = text.trim();
        let is_lower_case = text.contains('e');
        let (text, exponent) = match text.split_once(['e', 'E']) {
            Some((text, exponent)) => {
                (text, exponent.parse::<i16>().map_err(|_| NumberError::Malformed)?)
            }
            None => (text, 0),
        };
        let (is_negative, text) = match text.strip_prefix(['-', '−']) {
            Some(text) => (true, text),
            None => (false, text.strip_prefix('+').unwrap_or(text)),
        };
        let (whole, part) = text.split_once(sign.char()).unwrap_or((text, ""));
        let (mut digits, mut scale) = (0_i128, 0);
        let more = |digits: i128, digit: u32| {
            digits.checked_mul(10).and_then(|it| it.checked_add(digit.into()))
        };
        let (mut between, mut run) = (None, 0);
        for c in whole.chars() {
            if let Some(digit) = c.to_digit(10) {
                digits = more(digits, digit).ok_or(NumberError::Malformed)?;
                run += 1;
                continue;
            }
            let fits = match between {
                None => sign.is_thousands_separator(c) && (1..=3).contains(&run),
                Some(before) => c == before && run == 3,
            };
            if !fits {
                return Err(NumberError::Malformed);
            }
            (between, run) = (Some(c), 0);
        }
        if whole.is_empty() && part.is_empty() || between.is_some() && run != 3 {
            return Err(NumberError::Malformed);
        }
        for c in part.chars() {
            let digit = c.to_digit(10).ok_or(NumberError::Malformed)?;
            if scale < FRACTION_DIGITS_MAX {
                let Some(finer) = more(digits, digit) else { continue };
                (digits, scale) = (finer, scale + 1);
            }
        }
        let scale = match u32::try_from(exponent) {
            Ok(up) if up > scale && is_amount && (is_lower_case || scale == 0) => {
                digits = Self { digits, scale }.in_units(up).ok_or(NumberError::Malformed)?;
                0
            }
            Ok(up) => scale.checked_sub(up).ok_or(NumberError::RoundedBySpreadsheet)?,
            Err(_) => scale + u32::from(exponent.unsigned_abs()),
        };
        Ok(Self { digits: if is_negative { -digits } else { digits }, scale })
    }

    /// Returns the value in units of 10^-`scale`, or `None` on overflow. Finer digits are truncated, as for live
    /// trades.
    #[inline]
    pub fn in_units(self, scale: u32) -> Option<i128> {
        match self.scale.checked_sub(scale) {
            Some(0) => Some(self.digits),
            Some(finer) => Some(POWERS_OF_TEN.get(finer as usize).map_or(0, |by| self.digits / by)),
            None => {
                let factor = *POWERS_OF_TEN.get((scale - self.scale) as usize)?;
                match (i64::try_from(self.digits), i64::try_from(factor)) {
                    // This product cannot overflow, and the check costs more than the multiplication.
                    (Ok(digits), Ok(factor)) => Some(i128::from(digits) * i128::from(factor)),
                    _ => self.digits.checked_mul(factor),
                }
            }
        }
    }

    /// Returns the value as an integer, or `None` if it has a fractional part.
    pub fn as_integer(self) -> Option<i128> {
        let whole = self.in_units(0)?;
        (whole * POWERS_OF_TEN.get(self.scale as usize)? == self.digits).then_some(whole)
    }

    /// Returns the value in the table's units of 10^-18, or `None` if it does not fit `DECIMAL(38,18)`.
    pub fn to_table_units(self) -> Option<i128> {
        let most = POWERS_OF_TEN[38];
        self.in_units(SCALE.into()).filter(|it| (-most..most).contains(it))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const ONE: i128 = 1_000_000_000_000_000_000;

    #[test]
    fn all_number_notations_parse_to_the_same_value() {
        use DecimalSign::{Comma, Point};
        let units = |read: Result<ExactDecimal, _>| read.map(ExactDecimal::to_table_units);
        for (text, sign, value) in [
            ("45281.1", Point, 452_811 * ONE / 10),
            ("45,281.10", Point, 452_811 * ONE / 10),
            ("45.281,1", Comma, 452_811 * ONE / 10),
            ("45 281,1", Comma, 452_811 * ONE / 10),
            ("45'281.1", Point, 452_811 * ONE / 10),
            ("1,234,567", Point, 1_234_567 * ONE),
            ("1.5e-05", Point, 15 * ONE / 1_000_000),
            ("4.52811E+4", Point, 452_811 * ONE / 10),
            ("-.5", Point, -ONE / 2),
            ("0.0000000000000000019", Point, 1),
        ] {
            assert_eq!(units(ExactDecimal::read(text, sign)), Ok(Some(value)), "{text}");
        }
        for text in
            ["", "-", ".", "1.2.3", "12,34.5", "1234,567", "1,23", "1,234 567", "x", "NaN", "0x1"]
        {
            assert_eq!(ExactDecimal::read(text, Point), Err(NumberError::Malformed), "{text}");
        }
        assert_eq!(
            ExactDecimal::read_amount("1.70407E+12", Point),
            Err(NumberError::RoundedBySpreadsheet)
        );
        assert_eq!(units(ExactDecimal::read_amount("2.5e+06", Point)), Ok(Some(2_500_000 * ONE)));
        assert_eq!(units(ExactDecimal::read("99999999999999999999999", Point)), Ok(None));
    }

    #[test]
    fn decimal_separator_is_detected_or_reported_as_ambiguous() {
        use DecimalSign::{Comma, Point};
        let of = |cells: &[&'static str], separator| {
            DecimalSign::detect(cells.iter().copied(), Some(separator))
        };
        assert_eq!(of(&["1.234", "0,5"], b';'), Ok(Comma));
        assert_eq!(of(&["1.234", "45281.1"], b';'), Ok(Point));
        assert_eq!(of(&["1.234.567"], b';'), Ok(Comma));
        assert_eq!(of(&["1,234.5"], b','), Ok(Point));
        assert_eq!(of(&["1.234"], b','), Ok(Point));
        assert_eq!(of(&["12", "1.234", "1"], b';'), Err("1.234"));
        assert_eq!(of(&["1,234"], b','), Err("1,234"));
        assert_eq!(of(&["12"], b';'), Ok(Point));
    }

    proptest! {
        #[test]
        fn digits_are_kept(whole in 0_u64..u64::MAX, part in 0_u32..1_000_000, comma: bool, grouped: bool) {
            let sign = if comma { DecimalSign::Comma } else { DecimalSign::Point };
            let mut text = whole.to_string();
            if grouped {
                for at in (1..text.len()).rev().filter(|at| (text.len() - at) % 3 == 0).collect::<Vec<_>>() {
                    text.insert(at, if comma { '.' } else { ',' });
                }
            }
            text.push(sign.char());
            text.push_str(&format!("{part:06}"));
            let read = ExactDecimal::read(&text, sign).unwrap();
            prop_assert_eq!(read.in_units(6), Some(i128::from(whole) * 1_000_000 + i128::from(part)));
        }
    }
}
