//! Parses venue timestamps into microseconds since 1970. Finer digits are truncated, not rounded.

use cryptorun_core::types::market_time::Micros;

/// Parses an RFC 3339 time with up to nine decimals, such as `2023-09-24T14:10:23.799685Z`.
pub fn rfc3339_us(text: &str) -> Option<Micros> {
    text.parse::<jiff::Timestamp>().ok()?.as_microsecond().try_into().ok().map(Micros)
}

/// Parses decimal seconds since 1970, such as `1616663618.1234567`.
pub fn unix_seconds_us(text: &str) -> Option<Micros> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    if whole.is_empty() || whole.len() > 12 || fraction.is_empty() {
        return None;
    }
    parse_digits(whole.as_bytes())?
        .checked_mul(1_000_000)?
        .checked_add(fraction_to_micros(fraction.as_bytes())?)
        .map(Micros)
}

fn parse_digits(digits: &[u8]) -> Option<u64> {
    digits.iter().try_fold(0u64, |sum, digit| {
        let value = digit.is_ascii_digit().then(|| u64::from(digit - b'0'))?;
        sum.checked_mul(10)?.checked_add(value)
    })
}

/// Converts a fraction of a second to microseconds. Digits after the sixth are validated but ignored.
fn fraction_to_micros(digits: &[u8]) -> Option<u64> {
    if !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let kept = &digits[..digits.len().min(6)];
    Some(parse_digits(kept)? * 10u64.pow(6 - kept.len() as u32))
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::types::time::WallTime;
    use proptest::prelude::*;

    #[test]
    fn known_timestamps_parse_correctly() {
        assert_eq!(rfc3339_us("1970-01-01T00:00:00.000000Z"), Some(Micros(0)));
        assert_eq!(rfc3339_us("2000-02-29T12:00:00Z"), Some(Micros(951_825_600_000_000)));
        assert_eq!(rfc3339_us("2026-07-10T00:00:00.123456Z"), Some(Micros(1_783_641_600_123_456)));
        assert_eq!(rfc3339_us("1970-01-01T01:00:01+01:00"), Some(Micros(1_000_000)));
        // Nanoseconds are truncated, and tenths are scaled up.
        assert_eq!(rfc3339_us("1970-01-01T00:00:00.0000019Z"), Some(Micros(1)));
        assert_eq!(rfc3339_us("1970-01-01T00:00:01.5Z"), Some(Micros(1_500_000)));
        assert_eq!(unix_seconds_us("1616663618.1234567"), Some(Micros(1_616_663_618_123_456)));
        assert_eq!(unix_seconds_us("1616663618"), Some(Micros(1_616_663_618_000_000)));
    }

    #[test]
    fn invalid_timestamps_are_rejected() {
        for text in [
            "",
            "2026-02-29T00:00:00Z",
            "2026-13-01T00:00:00Z",
            "2026-01-01T24:00:00Z",
            "2026-01-01T00:00:00",
            "2026-01-01T00:00:00.Z",
            "0001-01-01T00:00:00Z",
        ] {
            assert_eq!(rfc3339_us(text), None, "{text:?}");
        }
        for text in ["", ".5", "1.", "1e3", "-1", "99999999999999999999"] {
            assert_eq!(unix_seconds_us(text), None, "{text:?}");
        }
    }

    proptest! {
        #[test]
        fn formatted_times_parse_back(ms in 0u64..8_640_000_000_000) {
            prop_assert_eq!(rfc3339_us(&WallTime(ms).to_string()), Some(Micros(ms * 1000)));
        }

        #[test]
        fn arbitrary_text_never_panics(text in "\\PC{0,40}") {
            let _ = (rfc3339_us(&text), unix_seconds_us(&text));
        }
    }
}
