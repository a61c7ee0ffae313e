//! The bincode encoding of messages between workers, and of the proofs in a record.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub fn encode(message: &impl Serialize) -> Bytes {
    // Serializing these message types cannot fail.
    bincode::serde::encode_to_vec(message, bincode::config::standard()).unwrap_or_default().into()
}

pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let config = bincode::config::standard().with_limit::<BYTES_MAX>();
    match bincode::serde::decode_from_slice(bytes, config) {
        Ok((message, read)) if read == bytes.len() => Ok(message),
        Ok((_, read)) => Err(format!("{} bytes too many", bytes.len() - read)),
        Err(error) => Err(error.to_string()),
    }
}

/// Size limit for decoding a message, well below the 16 MiB frame limit.
const BYTES_MAX: usize = 8 << 20;
