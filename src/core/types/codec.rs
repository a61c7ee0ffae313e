//! Values as bytes, the same in every program: what the log keeps, what nodes forward, and by what a
//! command is known again. A name in the source is in none of them.

use serde::Serialize;
use serde::de::DeserializeOwned;

use bincode::config::{Configuration, Fixint, Limit, LittleEndian, NoLimit};

/// The largest thing that is decoded: decoding may not claim more memory.
pub const VALUE_MAX: usize = 15 << 20;

const CONFIG: Configuration<LittleEndian, Fixint, NoLimit> =
    bincode::config::standard().with_little_endian().with_fixed_int_encoding();
const READ: Configuration<LittleEndian, Fixint, Limit<VALUE_MAX>> = bincode::config::standard()
    .with_little_endian()
    .with_fixed_int_encoding()
    .with_limit::<VALUE_MAX>();

/// Bytes that are no such value, or a value that has no bytes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// They end too early, or hold what the type has no place for.
    #[error("body does not decode: {why}")]
    Body {
        /// In the decoder's words.
        why: String,
    },
    /// There are more than the value takes.
    #[error("{bytes} bytes after the end")]
    Trailing {
        /// How many.
        bytes: usize,
    },
    /// It has a tag that this program does not know.
    #[error("{what} {tag} is not known to this program; it was written by a newer one")]
    Newer {
        /// What sort of thing.
        what: &'static str,
        /// Its tag.
        tag: u16,
    },
    /// Its type cannot be written.
    #[error("value does not encode: {why}")]
    Encode {
        /// In the encoder's words.
        why: String,
    },
}

/// Writes a value after what is in `out`.
///
/// # Errors
/// Its type has no fixed shape.
pub fn put<T: Serialize>(out: &mut Vec<u8>, value: &T) -> Result<(), CodecError> {
    bincode::serde::encode_into_std_write(value, out, CONFIG)
        .map(drop)
        .map_err(|error| CodecError::Encode { why: error.to_string() })
}

/// Reads a value that fills `bytes`.
///
/// # Errors
/// They are not exactly one.
pub fn get<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let (value, used) = bincode::serde::decode_from_slice(bytes, READ)
        .map_err(|error| CodecError::Body { why: error.to_string() })?;
    match bytes.len() - used {
        0 => Ok(value),
        bytes => Err(CodecError::Trailing { bytes }),
    }
}
