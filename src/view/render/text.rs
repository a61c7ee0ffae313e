//! Words, moments and spans as an operator would say them.

use cryptorun_core::types::time::{Millis, WallTime};
use std::borrow::Cow;

/// Nothing to show.
pub const NONE: &str = "–";
const SIGNIFICANT_DIGITS: i32 = 6;

/// Text in which nothing hides. A reason or a name is anybody's text: what would move the cursor, turn
/// the order of letters or take no room stands there by its number, `\u{1b}`.
pub fn visible(text: &str) -> Cow<'_, str> {
    if !text.chars().any(is_hidden) {
        return Cow::Borrowed(text);
    }
    let show = |c: char| match is_hidden(c) {
        true => c.escape_default().to_string(),
        false => c.to_string(),
    };
    Cow::Owned(text.chars().map(show).collect())
}

/// The same on one line: nobody writes a second one in our name.
pub fn one_line(text: &str) -> String {
    visible(text).replace('\n', "\\n").replace('\t', "\\t")
}

/// Whether a terminal would obey a character or show nothing for it. Lines and tabs are ours as well.
pub fn is_hidden(c: char) -> bool {
    let obeyed = c.is_control() && !matches!(c, '\n' | '\t');
    let turns = matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let breaks = matches!(c, '\u{2028}' | '\u{2029}');
    // Joiners stay: scripts and emoji are made with them.
    let nothing = matches!(c, '\u{ad}' | '\u{180e}' | '\u{200b}' | '\u{2060}'..='\u{2064}' | '\u{feff}' | '\u{e0000}'..='\u{e007f}');
    obeyed || turns || breaks || nothing
}

/// A moment to the second; the full figure stands in `-o json`.
pub fn moment(at: WallTime) -> String {
    WallTime(at.0 / 1000 * 1000).to_string()
}

/// A value, or the sign for none.
pub fn or_none(value: Option<impl ToString>) -> String {
    value.map_or_else(|| NONE.to_owned(), |v| v.to_string())
}

/// `0.39 s`, `840 ms`: for what was measured, finer than [`Millis`] says it.
pub fn measured(ms: u64) -> String {
    match ms {
        0..10 => format!("{ms} ms"),
        10..10_000 => format!("{}.{:02} s", ms / 1000, ms % 1000 / 10),
        _ => Millis(ms).to_string(),
    }
}

/// Writes a price with a fixed number of significant digits.
pub fn price(value: f64) -> String {
    let whole_digits =
        if value > 0.0 { value.log10().floor() as i32 + 1 } else { SIGNIFICANT_DIGITS };
    format!("{value:.*}", (SIGNIFICANT_DIGITS - whole_digits).clamp(0, 18) as usize)
}

/// Writes a relative change, such as `+1.25%`.
pub fn change(ratio: f64) -> String {
    format!("{:+.2}%", ratio * 100.0)
}

/// Words in a sentence: `a, b and c`.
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
    fn what_a_terminal_would_obey_is_shown() {
        let forged = "ok\r\u{1b}[2Kdenied \u{202e}neb\u{202c} \u{9b}31m\u{200b}";
        let shown = "ok\\r\\u{1b}[2Kdenied \\u{202e}neb\\u{202c} \\u{9b}31m\\u{200b}";
        assert_eq!(visible(forged), shown);
        assert_eq!(one_line("a\nP-3 done"), "a\\nP-3 done");
        for plain in ["für Ana → 数据\n\tok", "👩\u{200d}💻"] {
            assert!(matches!(visible(plain), Cow::Borrowed(_)), "{plain}");
        }
    }
}
