//! Converts the records and commands that releases up to 0.5.0 stored into today's types. No other module knows them.
//!
//! A stored value is read by its frozen layout (`layouts.txt`) into a tree with named fields, and then into today's
//! type. So today's types may gain, lose and reorder fields; only a changed meaning needs a step in `fields`.

mod fields;
mod layout;
mod replay;
mod sentences;
#[cfg(test)]
mod tests;

pub use replay::{Converted, Replay};

use crate::model::record::Record;
use layout::Reader;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The reason why stored data cannot be converted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MigrateError {
    #[error("a stored {0} does not have the layout of any release")]
    Layout(String),
    #[error("a stored {layout} is invalid: {why}")]
    Value { layout: String, why: String },
    #[error("audit entry {0} is missing or damaged")]
    Audit(u64),
    #[error(
        "the signature in log entry {0} was accepted, but its statement cannot be rebuilt without the state store"
    )]
    Signature(u64),
}

/// Converts the body of a record's frame: a tag and the record.
pub fn record(body: &[u8]) -> Result<Record, MigrateError> {
    from_json("Record", Reader::new(body).tagged("Record", 1)?)
}

/// Converts a value that an earlier release wrote as JSON. `layout` is the name of its type in that release. Today's
/// JSON is read unchanged.
pub fn from_json<T: DeserializeOwned>(layout: &str, mut value: Value) -> Result<T, MigrateError> {
    layout::visit(layout, &mut value, fields::upgrade);
    serde_json::from_value(value)
        .map_err(|error| MigrateError::Value { layout: layout.to_owned(), why: error.to_string() })
}
