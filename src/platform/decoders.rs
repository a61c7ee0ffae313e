//! Fuzz targets for every decoder in this crate, listed by name for `chaos/fuzz`.
//!
//! Each decoder must accept arbitrary bytes without panicking, and values that can be encoded again must round-trip.
//! Some targets compute valid checksums first, because random input would otherwise be rejected immediately.

use crate::framed::wire::FrameReader;
use crate::identity::SpiffeId;
use crate::segments::decoders::{segment, segment_batches};
use crate::settings::{Reader, parse_address, parse_duration, parse_listen, parse_size};
use futures_util::FutureExt as _;

/// A fuzz target. It accepts any bytes and panics only if the decoder has a bug.
pub type Decoder = fn(&[u8]);

pub const ALL: &[(&str, Decoder)] = &[
    ("segment", segment),
    ("segment_batches", segment_batches),
    ("framed", framed),
    ("yaml", yaml),
    ("identity", identity),
];

fn framed(bytes: &[u8]) {
    let mut reader = FrameReader::new(bytes);
    // Reads from memory are always ready, so `now_or_never` suffices.
    while let Some(Ok(Some(_))) = reader.next().now_or_never() {}
}

fn yaml(bytes: &[u8]) {
    let _ = Reader::decode("fuzz.yaml", bytes);
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let _ = (parse_address(text), parse_listen(text));
    let _ = (parse_duration(text), parse_size(text));
}

fn identity(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if let Ok(id) = text.parse::<SpiffeId>() {
        assert_eq!(id.to_string().parse(), Ok(id));
    }
}
