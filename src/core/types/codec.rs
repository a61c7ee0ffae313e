//! The binary encodings of values.
//!
//! Records and commands are stored as CBOR with named fields and variants, so that a type can gain a field.
//! Hashes, keys, audit entries and the changes of a report use bincode, which is shorter and has fixed positions.

use cbor4ii::core::dec::Read;
use cbor4ii::core::utils::SliceReader;
use serde::Serialize;
use serde::de::DeserializeOwned;

use bincode::config::{Configuration, Fixint, Limit, LittleEndian, NoLimit};

/// The maximum number of bytes that the decoder may allocate for one value.
pub const VALUE_MAX: usize = 15 << 20;

const CONFIG: Configuration<LittleEndian, Fixint, NoLimit> =
    bincode::config::standard().with_little_endian().with_fixed_int_encoding();
const DECODE_CONFIG: Configuration<LittleEndian, Fixint, Limit<VALUE_MAX>> =
    bincode::config::standard()
        .with_little_endian()
        .with_fixed_int_encoding()
        .with_limit::<VALUE_MAX>();

/// A failure to decode or encode a value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValueCodecError {
    /// The input is truncated, or is not valid for the type.
    #[error("body does not decode: {why}")]
    Body {
        /// The decoder's error message.
        why: String,
    },
    /// Bytes remain after the value.
    #[error("{bytes} bytes after the end")]
    Trailing { bytes: usize },
    /// The value's type cannot be encoded.
    #[error("value does not encode: {why}")]
    Encode {
        /// The encoder's error message.
        why: String,
    },
}

/// Appends the encoding of a value to `out`.
///
/// # Errors
/// Fails if the type has no fixed binary layout.
pub fn put<T: Serialize>(out: &mut Vec<u8>, value: &T) -> Result<(), ValueCodecError> {
    bincode::serde::encode_into_std_write(value, out, CONFIG)
        .map(drop)
        .map_err(|error| ValueCodecError::Encode { why: error.to_string() })
}

/// Works like [`put`], with named fields.
pub fn put_named<T: Serialize + ?Sized>(
    out: &mut Vec<u8>,
    value: &T,
) -> Result<(), ValueCodecError> {
    cbor4ii::serde::to_writer(out, &value)
        .map_err(|error| ValueCodecError::Encode { why: error.to_string() })
}

/// Decodes the result of [`put_named`]. Facts contain other facts, so the reader limits the depth of recursion.
pub fn get_named<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ValueCodecError> {
    let mut from = cbor4ii::serde::Deserializer::new(SliceReader::new(bytes));
    let value = T::deserialize(&mut from)
        .map_err(|error| ValueCodecError::Body { why: error.to_string() })?;
    match from.into_inner().fill(bytes.len()).map_or(0, |rest| rest.as_ref().len()) {
        0 => Ok(value),
        bytes => Err(ValueCodecError::Trailing { bytes }),
    }
}

/// Decodes a value.
///
/// # Errors
/// Fails unless `bytes` holds exactly one valid value.
pub fn get<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ValueCodecError> {
    let (value, used) = bincode::serde::decode_from_slice(bytes, DECODE_CONFIG)
        .map_err(|error| ValueCodecError::Body { why: error.to_string() })?;
    match bytes.len() - used {
        0 => Ok(value),
        bytes => Err(ValueCodecError::Trailing { bytes }),
    }
}
