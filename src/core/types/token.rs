//! The fencing token: what a writer shows and a sink compares.

use std::fmt;
use std::str::FromStr;

/// Shown with every write. A sink turns away any token lower than the highest it has seen.
///
/// Ordered by incarnation, then epoch: a cluster restored from a backup outranks its past.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token {
    /// Raised by every restore from a backup; at least the Unix second of that restore.
    pub incarnation: u32,
    /// Opened by every reserve, never used twice.
    pub epoch: u64,
}

impl Token {
    /// The token before any: below every token that was ever reserved.
    pub const NONE: Self = Self { incarnation: 0, epoch: 0 };

    /// Returns the token as one integer with the same order, `incarnation · 2³¹ + epoch`, which fits a signed 64-bit
    /// column. Returns `None` from epoch 2³¹ on.
    pub fn to_integer(self) -> Option<i64> {
        let epoch = i32::try_from(self.epoch).ok()?;
        Some(i64::from(self.incarnation) << 31 | i64::from(epoch))
    }

    /// The next epoch of the same incarnation.
    pub fn next(self) -> Self {
        Self { epoch: self.epoch + 1, ..self }
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.incarnation, self.epoch)
    }
}

impl FromStr for Token {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        text.split_once('.')
            .and_then(|(i, e)| Some(Self { incarnation: i.parse().ok()?, epoch: e.parse().ok()? }))
            .ok_or_else(|| format!("'{text}' is not a token like 0.3"))
    }
}

crate::types::text::text_serde!(Token);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incarnation_outranks_epoch() {
        let old = Token { incarnation: 0, epoch: 900 };
        let restored = Token { incarnation: 1, epoch: 1 };
        assert!(restored > old && old.next() > old && old > Token::NONE);
        assert_eq!("1.1".parse(), Ok(restored));
    }

    #[test]
    fn integers_keep_the_order_of_tokens() {
        let integer = |text: &str| text.parse::<Token>().unwrap().to_integer();
        let ordered = ["0.9", "0.10", "0.2147483647", "1.1", "4294967295.2147483647"].map(integer);
        assert!(ordered.is_sorted_by(|a, b| a < b), "{ordered:?}");
        assert_eq!((ordered[0], ordered[4]), (Some(9), Some(i64::MAX)));
        assert_eq!(integer("0.2147483648"), None);
    }
}
