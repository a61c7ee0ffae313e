//! Stores a checksum as the first field of a JSON object.

use cryptorun_core::types::position::Hash;
use std::io;

const CHECKSUM_FIELD: &str = "{\"checksum\":\"";

/// Prepends a checksum field to a serialized JSON object, which must have at least one field.
pub fn add_checksum(object: &[u8]) -> Vec<u8> {
    let fields = object.get(1..).unwrap_or_default();
    [format!("{CHECKSUM_FIELD}{}\",", Hash::of(fields)).as_bytes(), fields].concat()
}

/// Returns the object, or an error if its checksum does not match. An object without a checksum is accepted.
pub fn verify(object: &[u8]) -> io::Result<&[u8]> {
    let Some(rest) = object.strip_prefix(CHECKSUM_FIELD.as_bytes()) else { return Ok(object) };
    let mut parts = rest.splitn(2, |byte| *byte == b',');
    let (stored, fields) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    match stored == format!("{}\"", Hash::of(fields)).as_bytes() {
        true => Ok(object),
        false => Err(io::Error::new(io::ErrorKind::InvalidData, "its checksum is wrong")),
    }
}
