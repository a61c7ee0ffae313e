//! Formats text, times, durations and numbers for display.

pub use cryptorun_core::types::text::{escape_hidden, is_hidden, one_line};
use cryptorun_core::types::time::{Millis, WallTime};

/// Placeholder for a missing value.
pub const NONE: &str = "–";
const SIGNIFICANT_DIGITS: i32 = 6;

/// Formats a time to the second. `-o json` has the full precision.
pub fn format_time(at: WallTime) -> String {
    WallTime(at.0 / 1000 * 1000).to_string()
}

/// Formats a value, or returns [`NONE`].
pub fn or_none(value: Option<impl ToString>) -> String {
    value.map_or_else(|| NONE.to_owned(), |v| v.to_string())
}

/// Formats a measured duration, such as `0.39 s`, with more precision than [`Millis`] displays.
pub fn format_measured_ms(ms: u64) -> String {
    match ms {
        0..10 => format!("{ms} ms"),
        10..10_000 => format!("{}.{:02} s", ms / 1000, ms % 1000 / 10),
        _ => Millis(ms).to_string(),
    }
}

/// Formats an age in a unit that suits it, from `40 s` to `17 days`.
pub fn format_age(age: Millis) -> String {
    match age.0 / 3_600_000 {
        0..2 => age.to_string(),
        hours @ 2..48 => format!("{hours} h"),
        hours => format!("{} days", hours / 24),
    }
}

/// Writes a price with a fixed number of significant digits.
pub fn format_price(value: f64) -> String {
    let whole_digits =
        if value > 0.0 { value.log10().floor() as i32 + 1 } else { SIGNIFICANT_DIGITS };
    format!("{value:.*}", (SIGNIFICANT_DIGITS - whole_digits).clamp(0, 18) as usize)
}

/// Writes an amount with three significant digits, such as `950`, `12.3k` or `1.50m`.
pub fn format_amount(value: f64) -> String {
    let units = [("t", 1e12), ("b", 1e9), ("m", 1e6), ("k", 1e3)];
    let (suffix, unit) = units.into_iter().find(|it| value >= it.1 * 0.9995).unwrap_or(("", 1.0));
    let scaled = value / unit;
    format!("{scaled:.*}{suffix}", usize::from(scaled < 99.95) + usize::from(scaled < 9.995))
}

/// Writes a relative change, such as `+1.25%`.
pub fn format_change(ratio: f64) -> String {
    format!("{:+.2}%", ratio * 100.0)
}

/// Joins items as `a, b and c`.
pub fn list<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    let items: Vec<String> = items.into_iter().map(|i| i.to_string()).collect();
    match items.as_slice() {
        [] => NONE.to_owned(),
        [one] => one.clone(),
        [most @ .., last] => format!("{} and {last}", most.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_and_invisible_characters_are_escaped() {
        let forged = "ok\r\u{1b}[2Kdenied \u{202e}neb\u{202c} \u{9b}31m\u{200b}";
        let shown = "ok\\r\\u{1b}[2Kdenied \\u{202e}neb\\u{202c} \\u{9b}31m\\u{200b}";
        assert_eq!(escape_hidden(forged), shown);
        assert_eq!(one_line("a\nP-3 done"), "a\\nP-3 done");
        for plain in ["für Ana → 数据\n\tok", "👩\u{200d}💻"] {
            assert!(matches!(escape_hidden(plain), std::borrow::Cow::Borrowed(_)), "{plain}");
        }
    }
}
