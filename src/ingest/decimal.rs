//! Parses decimal text into fixed point: an integer at the scale that the instrument declares.
//!
//! `0.00005100` at scale 8 is 5 100. A binary float would lose digits that checksums and sums depend on, so no float is
//! used between the socket and a candle.
//!
//! Invariants:
//!  1. `render(parse_fixed(t, s)?, s)` is the same number as `t`, with exactly `s` decimals.
//!  2. A number that does not fit its scale is an error and is never rounded. The known precision is then out of date,
//!     which the caller must handle.

pub use cryptorun_core::types::decimal::render;

/// The maximum scale: 10^18 is the largest power of ten that fits an `i64`.
pub const SCALE_MAX: u8 = 18;

/// The maximum length of a number. No market uses longer ones, and the limit bounds the work per price level.
const TEXT_MAX: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecimalError {
    #[error("not a decimal number: {text:?}")]
    NotANumber { text: String },
    #[error("{text} has more than the {scale} decimals its instrument declares")]
    NeedsRounding { text: String, scale: u8 },
    #[error("{text} at {scale} decimals does not fit 64 bits")]
    Overflow { text: String, scale: u8 },
    #[error("a scale of {scale} is above {SCALE_MAX}")]
    ScaleTooLarge { scale: u8 },
}

/// Reads `text` (JSON number syntax, exponent included) as an integer of `10^-scale` units.
pub fn parse_fixed(text: &str, scale: u8) -> Result<i64, DecimalError> {
    if scale > SCALE_MAX {
        return Err(DecimalError::ScaleTooLarge { scale });
    }
    if let Some(number) = parse_plain(text, scale) {
        return Ok(number);
    }
    let not_a_number = || DecimalError::NotANumber { text: truncate_for_error(text) };
    let overflow = || DecimalError::Overflow { text: truncate_for_error(text), scale };

    let parts = split_decimal(text).ok_or_else(not_a_number)?;
    let digits = parts.whole.bytes().chain(parts.fraction.bytes());
    // The number of leading digits that form the fixed-point integer. Any digit after them must be zero.
    let keep = parts.whole.len() as i64 + parts.exponent + i64::from(scale);

    let mut mantissa: i64 = 0;
    let mut taken: i64 = 0;
    for digit in digits {
        let value = i64::from(digit - b'0');
        if taken < keep {
            mantissa = mantissa
                .checked_mul(10)
                .and_then(|m| m.checked_sub(value)) // Accumulate negatively, because `-i64::MIN` overflows.
                .ok_or_else(overflow)?;
        } else if value != 0 {
            return Err(DecimalError::NeedsRounding { text: truncate_for_error(text), scale });
        }
        taken += 1;
    }
    // Append the trailing zeros that the text omits: `45281` at one decimal is 452 810.
    while taken < keep && mantissa != 0 {
        mantissa = mantissa.checked_mul(10).ok_or_else(overflow)?;
        taken += 1;
    }
    if parts.negative { Ok(mantissa) } else { mantissa.checked_neg().ok_or_else(overflow) }
}

/// Reads a non-negative number as an integer of `10^-18` units, the scale of the history tables. Finer digits, which
/// only a venue's floating-point sums have, are dropped.
pub fn parse_wide(text: &str) -> Option<i128> {
    let parts = split_decimal(text).filter(|parts| !parts.negative)?;
    let keep = parts.whole.len() as i64 + parts.exponent + i64::from(SCALE_MAX);
    let digits = parts.whole.bytes().chain(parts.fraction.bytes()).chain(std::iter::repeat(b'0'));
    digits.take(usize::try_from(keep).unwrap_or(0)).try_fold(0_i128, |number, digit| {
        number.checked_mul(10)?.checked_add((digit - b'0').into())
    })
}

/// Parses the common case quickly: a few digits with an optional decimal point. Returns `None` for anything else.
fn parse_plain(text: &str, scale: u8) -> Option<i64> {
    const TEXT_MAX: usize = 18; // 18 digits always fit an `i64`.
    let (mut number, mut point) = (0i64, None);
    if text.len() > TEXT_MAX {
        return None;
    }
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            b'0'..=b'9' => number = number * 10 + i64::from(byte - b'0'),
            b'.' if point.is_none() && at > 0 => point = Some(at + 1),
            _ => return None,
        }
    }
    let decimals = match point {
        Some(first) => text.len().checked_sub(first).filter(|decimals| *decimals > 0)?,
        None if text.is_empty() => return None,
        None => 0,
    };
    let missing = usize::from(scale).checked_sub(decimals)?;
    number.checked_mul(10i64.checked_pow(u32::try_from(missing).ok()?)?)
}

/// Converts a number to a finer scale. Returns `None` on overflow, or for a coarser scale, which would round.
pub fn rescale(mantissa: i128, from: u8, to: u8) -> Option<i128> {
    let steps = to.checked_sub(from)?;
    mantissa.checked_mul(10i128.checked_pow(u32::from(steps))?)
}

/// Returns the number of decimal places in `text`, for venues that declare precision by an example number.
pub fn count_decimals(text: &str) -> Option<u8> {
    let parts = split_decimal(text)?;
    u8::try_from(parts.fraction.len() as i64 - parts.exponent.min(0)).ok()
}

struct DecimalParts<'a> {
    negative: bool,
    whole: &'a str,
    fraction: &'a str,
    exponent: i64,
}

fn split_decimal(text: &str) -> Option<DecimalParts<'_>> {
    if text.len() > TEXT_MAX {
        return None;
    }
    let (negative, rest) = text.strip_prefix('-').map_or((false, text), |rest| (true, rest));
    let (number, exponent) = match rest.find(['e', 'E']) {
        Some(at) => (&rest[..at], exponent(&rest[at + 1..])?),
        None => (rest, 0),
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let all_digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
    let dangling_point = number.contains('.') && fraction.is_empty();
    if whole.is_empty() || dangling_point || !all_digits(whole) || !all_digits(fraction) {
        return None;
    }
    Some(DecimalParts { negative, whole, fraction, exponent })
}

/// Parses an exponent of at most three digits. A longer exponent would make the number zero or out of range for every
/// instrument.
fn exponent(text: &str) -> Option<i64> {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    if digits.is_empty() || digits.len() > 3 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    text.strip_prefix('+').unwrap_or(text).parse().ok()
}

/// Truncates untrusted text for use in an error message.
fn truncate_for_error(text: &str) -> String {
    text.chars().take(TEXT_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn trailing_zeros_and_leading_zeros_change_nothing() {
        assert_eq!(parse_fixed("0.00005100", 8), Ok(5_100));
        assert_eq!(parse_fixed("45281", 1), Ok(452_810));
        assert_eq!(parse_fixed("45281.0000", 1), Ok(452_810));
        assert_eq!(parse_fixed("007.5", 1), Ok(75));
        assert_eq!(parse_fixed("-0.5", 1), Ok(-5));
        assert_eq!(parse_fixed("0", 8), Ok(0));
        assert_eq!(parse_fixed("301727260.79999999", 8), Ok(30_172_726_079_999_999));
    }

    #[test]
    fn exponents_are_read_exactly() {
        assert_eq!(parse_fixed("1e-05", 8), Ok(1_000));
        assert_eq!(parse_fixed("5.1E-5", 8), Ok(5_100));
        assert_eq!(parse_fixed("1.25e2", 1), Ok(1_250));
        assert_eq!(parse_fixed("12e-9", 8), Err(needs_rounding("12e-9", 8)));
        assert_eq!(parse_fixed("0e999", 8), Ok(0));
    }

    #[test]
    fn a_number_that_needs_rounding_is_refused() {
        assert_eq!(parse_fixed("0.123456789", 8), Err(needs_rounding("0.123456789", 8)));
        assert_eq!(parse_fixed("1.05", 1), Err(needs_rounding("1.05", 1)));
    }

    #[test]
    fn the_largest_number_fits_and_the_next_does_not() {
        assert_eq!(parse_fixed("9223372036854775807", 0), Ok(i64::MAX));
        assert_eq!(parse_fixed("-9223372036854775808", 0), Ok(i64::MIN));
        assert!(matches!(
            parse_fixed("9223372036854775808", 0),
            Err(DecimalError::Overflow { .. })
        ));
        assert!(matches!(parse_fixed("1e30", 8), Err(DecimalError::Overflow { .. })));
        assert_eq!(parse_fixed("1", 19), Err(DecimalError::ScaleTooLarge { scale: 19 }));
    }

    #[test]
    fn malformed_text_is_rejected_as_not_a_number() {
        for text in ["", "-", ".", "1.", ".5", "0.-10000", "1e", "1e+", "NaN", "1_0", "+1", "१"] {
            assert!(
                matches!(parse_fixed(text, 8), Err(DecimalError::NotANumber { .. })),
                "{text:?} was parsed as a number"
            );
        }
    }

    #[test]
    fn declared_decimals_are_counted_on_the_text() {
        assert_eq!(count_decimals("0.00005100"), Some(8));
        assert_eq!(count_decimals("12"), Some(0));
        assert_eq!(count_decimals("1.5e-3"), Some(4));
    }

    fn needs_rounding(text: &str, scale: u8) -> DecimalError {
        DecimalError::NeedsRounding { text: text.into(), scale }
    }

    proptest! {
        #[test]
        fn rendered_decimal_round_trips(mantissa: i64, scale in 0..=SCALE_MAX) {
            let text = render(i128::from(mantissa), scale);
            prop_assert_eq!(parse_fixed(&text, scale), Ok(mantissa));
        }

        #[test]
        fn arbitrary_text_never_panics(text in "\\PC{0,80}", scale: u8) {
            let _ = parse_fixed(&text, scale);
            let _ = count_decimals(&text);
        }

        #[test]
        fn a_finer_scale_is_the_same_number(mantissa in -1_000_000_000i64..1_000_000_000, from in 0u8..9) {
            let finer = rescale(i128::from(mantissa), from, 9);
            let text = render(i128::from(mantissa), from);
            prop_assert_eq!(finer, parse_fixed(&text, 9).ok().map(i128::from));
        }
    }
}
