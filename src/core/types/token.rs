//! The fencing token, which writers present and sinks compare.

use crate::types::parse::ParseError;
use std::fmt;
use std::str::FromStr;

/// A fencing token, sent with every write. A sink rejects any token lower than the highest that it has seen.
///
/// Tokens are ordered by incarnation, then epoch, so the tokens of a restored cluster are above its earlier tokens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token {
    /// Raised by every restore from a backup, to at least the Unix time of that restore in seconds.
    pub incarnation: u32,
    /// Incremented by every reservation, and never reused.
    pub epoch: u64,
}

impl Token {
    /// The initial token, which is lower than every reserved token.
    pub const NONE: Self = Self { incarnation: 0, epoch: 0 };

    /// Returns the token as one integer with the same order, `incarnation · 2³¹ + epoch`, which fits a signed 64-bit
    /// column. Returns `None` from epoch 2³¹ on.
    pub fn to_integer(self) -> Option<i64> {
        let epoch = i32::try_from(self.epoch).ok()?;
        Some(i64::from(self.incarnation) << 31 | i64::from(epoch))
    }

    /// Returns the token of the next epoch in the same incarnation.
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
    /// `String`, because `cryptorun-client` has released this signature.
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        text.split_once('.')
            .and_then(|(i, e)| Some(Self { incarnation: i.parse().ok()?, epoch: e.parse().ok()? }))
            .ok_or_else(|| ParseError::malformed(text, "a token like 0.3").into())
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
