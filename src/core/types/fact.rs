//! Declares facts: enums whose variants carry values, and whose sentences are rendered last.

/// Declares an enum with one sentence for each variant. The sentence is a format string over the variant's fields.
///
/// Logs and stores keep the variant and its values. JSON has the sentence, so a client receives every fact as the
/// variant `Text`, which also holds a user's own words and the sentences that earlier releases stored.
macro_rules! facts {
    ($(
        $(#[$doc:meta])*
        $name:ident {
            $($variant:ident $({ $($field:ident: $type:ty),* })? => $sentence:literal $(, $argument:expr)*;)*
        }
    )*) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        #[serde(remote = "Self")]
        pub enum $name {
            $($variant $({ $($field: $type),* })?,)*
            Text(String),
        }

        impl $name {
            /// Returns the sentence with untrusted text as it came. `Display` prints it as one line.
            pub fn raw(&self) -> String {
                match self {
                    $(Self::$variant $({ $($field),* })? => format!($sentence $(, $argument)*),)*
                    Self::Text(text) => text.clone(),
                }
            }
        }

        impl From<String> for $name {
            fn from(text: String) -> Self {
                Self::Text(text)
            }
        }

        impl From<&str> for $name {
            fn from(text: &str) -> Self {
                Self::Text(text.to_owned())
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(&$crate::types::text::one_line(&self.raw()))
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                if to.is_human_readable() { to.serialize_str(&self.raw()) } else { Self::serialize(self, to) }
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                match from.is_human_readable() {
                    true => <String as serde::Deserialize>::deserialize(from).map(Self::Text),
                    false => Self::deserialize(from),
                }
            }
        }

        #[cfg(feature = "openapi")]
        impl utoipa::PartialSchema for $name {
            fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
                <String as utoipa::PartialSchema>::schema()
            }
        }

        #[cfg(feature = "openapi")]
        impl utoipa::ToSchema for $name {}
    )*};
}

pub(crate) use facts;

/// Joins facts into one sentence.
pub fn clauses(facts: impl IntoIterator<Item = impl ToString>) -> String {
    facts.into_iter().map(|it| it.to_string()).collect::<Vec<_>>().join("; ")
}

/// Renders a part of a sentence if its value is present.
pub(crate) fn optional<T>(value: &Option<T>, part: impl FnOnce(&T) -> String) -> String {
    value.as_ref().map(part).unwrap_or_default()
}
