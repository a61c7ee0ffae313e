//! The error for text that does not name a value.

/// The reason why text could not be parsed into an id, a name or a time.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// The text does not have the syntax that `expected` describes.
    #[error("'{text}' is not {expected}")]
    Malformed { text: String, expected: &'static str },
    /// The text is none of the known names. The list in `known` may end with a suggestion.
    #[error("no {kind} '{text}'; known: {known}")]
    UnknownName { kind: &'static str, text: String, known: String },
    #[error("'{0}' has no time zone: add Z for UTC, or an offset like +01:00")]
    MissingTimeZone(String),
    #[error("'{0}' is no trouble of a region")]
    UnknownFault(String),
}

impl ParseError {
    pub(crate) fn malformed(text: &str, expected: &'static str) -> Self {
        Self::Malformed { text: text.to_owned(), expected }
    }

    pub(crate) fn unknown_name(kind: &'static str, text: &str, known: &str) -> Self {
        Self::UnknownName { kind, text: text.to_owned(), known: known.to_owned() }
    }
}

/// Lets `?` convert the error to a `String`, which the released API of `cryptorun-client` uses as the parse error of
/// `ScopeId`, `Tier` and `Token`.
impl From<ParseError> for String {
    fn from(error: ParseError) -> Self {
        error.to_string()
    }
}
