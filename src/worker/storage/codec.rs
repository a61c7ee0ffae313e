//! The bincode encoding of messages between workers, and of the per-source completeness information (`Proofs`) in a log
//! record.

use bytes::Bytes;
use cryptorun_platform::net::ServiceError;
use serde::Serialize;
use serde::de::DeserializeOwned;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    #[error("{0} bytes too many")]
    TrailingBytes(usize),
    #[error("{0}")]
    Malformed(String),
}

impl From<CodecError> for ServiceError {
    fn from(error: CodecError) -> Self {
        Self(error.to_string())
    }
}

pub fn encode(message: &impl Serialize) -> Bytes {
    // Serializing these message types cannot fail.
    bincode::serde::encode_to_vec(message, bincode::config::standard()).unwrap_or_default().into()
}

pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let config = bincode::config::standard().with_limit::<BYTES_MAX>();
    match bincode::serde::decode_from_slice(bytes, config) {
        Ok((message, read)) if read == bytes.len() => Ok(message),
        Ok((_, read)) => Err(CodecError::TrailingBytes(bytes.len() - read)),
        Err(error) => Err(CodecError::Malformed(error.to_string())),
    }
}

/// Size limit for decoding a message, well below the 16 MiB frame limit.
const BYTES_MAX: usize = 8 << 20;
