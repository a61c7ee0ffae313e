//! The crate's decoders by name, used as fuzz targets by `chaos/fuzz`.

use crate::app::settings::read_worker_text;
use crate::ingest::decimal::parse_fixed;
use crate::ingest::model::{Instrument, PairStatus, Symbol, VenueId};
use crate::ingest::settings::VenueSettings;
use crate::ingest::venue::VenueEvent;
use crate::ingest::venue::kraken::v1::V1BookFrame;
use crate::replication::protocol;
use crate::storage::event_log;
use crate::storage::fenced_log::journal::JournalEntry;
use crate::storage::fenced_log::record::{decode_header, with_checksum};
use crate::storage::fenced_log::{fork, log};
use crate::tiers::warm::batch::{self, CandleBatch};
use bytes::Bytes;
use cryptorun_archive::import;
use cryptorun_platform::decoders::Decoder;

pub const ALL: &[(&str, Decoder)] = &[
    ("batch", read_batch),
    ("batch_log", replay_batch_log),
    ("fork", read_fork),
    ("queue", event_log::decode_any),
    ("import", read_import),
    ("worker_wire", decode_worker_messages),
    ("kraken", decode_kraken),
    ("kraken_rest", |bytes| decode_rest_responses(VenueId::Kraken, bytes)),
    ("binance", |bytes| decode_stream_frames(VenueId::Binance, bytes)),
    ("binance_rest", |bytes| decode_rest_responses(VenueId::Binance, bytes)),
    ("coinbase", |bytes| decode_stream_frames(VenueId::Coinbase, bytes)),
    ("coinbase_rest", |bytes| decode_rest_responses(VenueId::Coinbase, bytes)),
    ("okx", |bytes| decode_stream_frames(VenueId::Okx, bytes)),
    ("okx_rest", |bytes| decode_rest_responses(VenueId::Okx, bytes)),
    ("worker_yaml", parse_worker_yaml),
];

fn read_batch(bytes: &[u8]) {
    if let Ok(batch) = CandleBatch::decode(bytes) {
        assert_eq!(batch.encode(), bytes, "two encodings of one batch");
        assert_eq!(decode_header(bytes), Ok(batch.header));
    }
    if let Ok(row) = batch::decode_row(bytes) {
        assert_eq!(batch::encode_row(&row), bytes, "two encodings of one row");
    }
}

fn read_import(bytes: &[u8]) {
    if let Ok(groups) = import::batch::decode(bytes) {
        assert_eq!(import::batch::decode(&import::batch::encode(&groups)).as_ref(), Ok(&groups));
    }
}

/// Splits the input into log entries (kind, length, body) and replays them.
fn replay_batch_log(bytes: &[u8]) {
    let mut entries = Vec::new();
    let mut rest = bytes;
    while let Some((&[kind, low, high], after)) = rest.split_first_chunk() {
        let (body, after) =
            after.split_at(usize::from(u16::from_le_bytes([low, high])).min(after.len()));
        entries.push((kind % 8, Bytes::copy_from_slice(body)));
        rest = after;
    }
    log::replay_any(&entries);
    if let Ok(note) = JournalEntry::decode(bytes) {
        assert_eq!(JournalEntry::decode(&note.encode()), Ok(note));
    }
}

fn read_fork(bytes: &[u8]) {
    let _ = fork::decode_fork_file(bytes);
    let _ = fork::decode_fork_file(&with_checksum(bytes.to_vec()));
}

fn decode_worker_messages(bytes: &[u8]) {
    let body = Bytes::copy_from_slice(bytes);
    let _ = protocol::decode_request::<protocol::PositionRequest>(&body);
    let _ = protocol::decode_request::<protocol::FetchRequest>(&body);
    let _ = protocol::decode_request::<protocol::TailRequest>(&body);
    let _ = protocol::decode_request::<protocol::RowsRequest>(&body);
    let _ = protocol::decode_response(&body).and_then(|(_, blocks)| protocol::decode_page(blocks));
}

fn decode_kraken(bytes: &[u8]) {
    decode_stream_frames(VenueId::Kraken, bytes);
    for frame in bytes.split(|byte| *byte == b'\n') {
        let _ = V1BookFrame::read(frame);
        let _ = std::str::from_utf8(frame).map(|text| parse_fixed(text, 8));
    }
}

fn btc() -> Instrument {
    let symbol = Symbol::parse_exact("BTC/USD").unwrap_or_else(|error| panic!("{error}"));
    Instrument { symbol, price_scale: 8, qty_scale: 8, status: PairStatus::Trading }
}

/// Decodes each input line as a WebSocket frame of one venue session.
fn decode_stream_frames(venue: VenueId, bytes: &[u8]) {
    let (mut venue, mut events) = (VenueSettings::of(venue).adapter(), Vec::new());
    venue.set_instrument(btc());
    for frame in bytes.split(|byte| *byte == b'\n') {
        let _ = venue.decode(frame, &mut events);
        for event in events.drain(..) {
            if let VenueEvent::Instrument(instrument) = event {
                venue.set_instrument(instrument);
            }
        }
    }
}

/// Decodes each input line as a REST response of one venue session.
fn decode_rest_responses(venue: VenueId, bytes: &[u8]) {
    let (mut venue, btc) = (VenueSettings::of(venue).adapter(), btc());
    let symbol = btc.symbol.clone();
    venue.set_instrument(btc);
    for body in bytes.split(|byte| *byte == b'\n') {
        let _ = venue.decode_trades(&symbol, body);
        let _ = venue.decode_book(&symbol, body);
        let instruments = venue.decode_instruments(&symbol, body).unwrap_or_default();
        instruments.into_iter().for_each(|instrument| venue.set_instrument(instrument));
    }
}

fn parse_worker_yaml(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let _ = read_worker_text("fuzz.yaml", text);
}
