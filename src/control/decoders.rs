//! This crate's decoders by name, for the fuzzer in `chaos/fuzz`.

use crate::peer_rpc::{PeerReply, PeerRequest};
use crate::settings::{read_cluster_text, read_node_text, read_sources_text};
use cryptorun_core::types::codec::get_named;
use cryptorun_platform::decoders::Decoder;

pub const ALL: &[(&str, Decoder)] = &[
    ("forwarded", decode_peer_message),
    ("cluster_yaml", |bytes| {
        decode_as_text(bytes, |text| drop(read_cluster_text("fuzz.yaml", text, None)))
    }),
    ("node_yaml", |bytes| decode_as_text(bytes, |text| drop(read_node_text("fuzz.yaml", text)))),
    ("sources_yaml", |bytes| {
        decode_as_text(bytes, |text| drop(read_sources_text("fuzz.yaml", text)))
    }),
];

fn decode_peer_message(bytes: &[u8]) {
    let _ = get_named::<PeerRequest>(bytes);
    let _ = get_named::<PeerReply>(bytes);
}

fn decode_as_text(bytes: &[u8], read: fn(&str)) {
    if let Ok(text) = std::str::from_utf8(bytes) {
        read(text);
    }
}
