//! The SSH wire encoding (RFC 4251), for the parts of a signature that `ssh-key` leaves as bytes.

/// Takes `count` bytes from the front of `input`.
pub fn take<'a>(input: &mut &'a [u8], count: usize) -> Option<&'a [u8]> {
    input.split_off(..count)
}

/// Takes a length-prefixed string from the front of `input`.
pub fn take_string<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = u32::from_be_bytes(take(input, 4)?.try_into().ok()?);
    take(input, usize::try_from(length).ok()?)
}

/// Encodes each part as a length-prefixed string.
pub fn strings<const N: usize>(parts: [&[u8]; N]) -> Vec<u8> {
    let prefix = |part: &[u8]| u32::try_from(part.len()).unwrap_or(u32::MAX).to_be_bytes();
    parts.into_iter().flat_map(|part| [&prefix(part), part].concat()).collect()
}

/// Removes the leading zeros of a big-endian integer.
pub fn magnitude(integer: &[u8]) -> &[u8] {
    &integer[integer.iter().take_while(|byte| **byte == 0).count()..]
}

/// Converts the two integers of an ECDSA signature to `width` bytes each.
pub fn fixed_width_pair(mut input: &[u8], width: usize) -> Option<Vec<u8>> {
    let mut pair = Vec::new();
    for _ in 0..2 {
        let integer = magnitude(take_string(&mut input)?);
        pair.resize(pair.len() + width.checked_sub(integer.len())?, 0);
        pair.extend_from_slice(integer);
    }
    input.is_empty().then_some(pair)
}
