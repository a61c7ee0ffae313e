//! Tests with damaged input: dropped updates are detected, damaged frames are quarantined, and nothing panics.

use crate::test_util::{instrument, symbol};
use proptest::prelude::*;

use super::replay::{Recording, events, kraken};
use super::samples;
use crate::book::Book;
use crate::venue::{BookMessage, ChecksumResult, VenueAdapter, VenueEvent};

/// Drops each recorded update in turn, and checks whether the next frame's checksum detects it.
///
/// If the next update overwrites the dropped levels, the book is still correct (120 of 508 cases here). The detection
/// rate counts only the drops that leave a wrong book.
#[test]
#[ignore = "needs external files: recordings in CRYPTORUN_SAMPLES"]
fn a_dropped_update_is_noticed_by_the_next_checksum() {
    let text = samples::read("python-kraken-sdk/orderbook-v2.json.gz");
    let recording: Recording<'_> = serde_json::from_str(&text).expect("a recording");
    let mut venue = kraken();
    let messages: Vec<BookMessage> = std::iter::once(recording.init)
        .chain(recording.updates)
        .flat_map(|frame| events(&mut venue, frame.get()))
        .filter_map(|event| match event {
            VenueEvent::Book(message) => Some(message),
            _ => None,
        })
        .collect();

    let mut book = Book::new(10);
    book.load_snapshot(&messages[0].bids, &messages[0].asks);
    let (mut noticed, mut wrong, mut trials) = (0, 0, 0);
    for pair in messages[1..].windows(2) {
        let [dropped, next] = pair else { continue };
        let mut damaged = book.clone();
        damaged.apply(&next.bids, &next.asks);
        book.apply(&dropped.bids, &dropped.asks);
        let mut whole = book.clone();
        whole.apply(&next.bids, &next.asks);

        trials += 1;
        let claimed = next.checksum.expect("every frame carries one");
        let failed =
            venue.verify_checksum(&damaged, &symbol("BTC/USD"), claimed) != ChecksumResult::Passed;
        assert!(!failed || damaged != whole, "a false alarm: the book is as it should be");
        noticed += usize::from(failed);
        wrong += usize::from(damaged != whole);
    }
    assert_eq!((trials, wrong), (508, 388));
    assert!(noticed * 100 >= wrong * 99, "only {noticed} of {wrong} wrong books were noticed");
}

const FRAMES: [&str; 8] = [
    r#"{"channel":"book","type":"update","data":[{"symbol":"BTC/USD","bids":[{"price":45283.5,"qty":0.10000000}],"asks":[],"checksum":3310070434,"timestamp":"2023-10-06T17:35:55.440295Z"}]}"#,
    r#"{"channel":"trade","type":"update","data":[{"symbol":"BTC/USD","side":"sell","price":27000.5,"qty":0.00005100,"ord_type":"limit","trade_id":4665906,"timestamp":"2023-09-25T07:49:37.708706Z"}]}"#,
    r#"{"channel":"instrument","type":"snapshot","data":{"assets":[],"pairs":[{"symbol":"BTC/USD","status":"online","price_precision":1,"qty_precision":8}]}}"#,
    r#"{"method":"subscribe","result":{"channel":"book","depth":10,"snapshot":true,"symbol":"BTC/USD"},"success":true,"time_in":"2023-10-06T17:35:55.219022Z","time_out":"2023-10-06T17:35:55.219067Z"}"#,
    r#"{"error":"Currency pair not supported FOO/USD","method":"subscribe","success":false,"symbol":"FOO/USD","req_id":7}"#,
    r#"{"method":"pong","req_id":101,"time_in":"2023-09-24T14:10:23.799685Z","time_out":"2023-09-24T14:10:23.799703Z"}"#,
    r#"{"channel":"status","type":"update","data":[{"version":"2.0.0","system":"online","api_version":"v2","connection_id":12393906104898154338}]}"#,
    r#"{"channel":"heartbeat"}"#,
];

#[test]
fn each_known_frame_kind_is_recognised() {
    let kinds: Vec<String> = FRAMES
        .iter()
        .flat_map(|frame| events(&mut kraken(), frame))
        .map(|event| format!("{event:?}").split([' ', '(', '{']).next().unwrap_or("").to_owned())
        .collect();
    let expected = "Book Trades Instrument ListingComplete Time Subscribed Refused Time Heartbeat \
                    Status Heartbeat";
    assert_eq!(kinds.join(" "), expected);
    assert_eq!(events(&mut kraken(), r#"{"channel":"tomorrow","data":7}"#), [VenueEvent::Unknown]);
    assert_eq!(events(&mut kraken(), r#"{"channel":"ticker"}"#), [VenueEvent::Ignored]);
    assert_eq!(events(&mut kraken(), "{}"), [VenueEvent::Unknown]);
}

#[test]
fn a_frame_with_one_bad_number_yields_nothing() {
    let mut venue = kraken();
    for (frame, names) in [
        (FRAMES[1].replace("0.00005100", "-0.00005100"), "qty"),
        (FRAMES[1].replace("27000.5", "\"27000.5\""), "trade BTC/USD: price"),
        (FRAMES[1].replace("sell", "short"), "side"),
        (FRAMES[1].replace("2023-09-25T", "2023-09-31T"), "timestamp"),
        (FRAMES[1].replace("BTC/USD", "ETH/USD"), "precision is not known"),
        (FRAMES[0].replace("\"update\"", "\"delta\""), "type"),
        (FRAMES[0].replace("0.10000000", "-1.0"), "level"),
        ("{\"channel\":\"trade\"".into(), "not a json message"),
    ] {
        let mut out = vec![VenueEvent::Heartbeat];
        let error = venue.decode(frame.as_bytes(), &mut out).expect_err("it is damaged");
        assert!(error.to_string().contains(names), "{error} does not name {names}");
        assert_eq!(out, [VenueEvent::Heartbeat]);
    }
}

proptest! {
    #[test]
    fn arbitrary_bytes_never_panic(frame in prop::collection::vec(any::<u8>(), 0..300)) {
        let _ = kraken().decode(&frame, &mut Vec::new());
    }

    #[test]
    fn damaged_frames_never_panic_and_are_all_or_nothing(
        which in 0..FRAMES.len(),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>(), 0u8..3), 1..6),
    ) {
        let mut frame = FRAMES[which].as_bytes().to_vec();
        for (at, byte, how) in damage {
            if frame.is_empty() { break; }
            let at = at.index(frame.len());
            match how {
                0 => frame[at] = byte,
                1 => { frame.remove(at); }
                _ => frame.insert(at, byte),
            }
        }
        let mut venue = kraken();
        venue.set_instrument(instrument("ETH/USD", 2));
        let mut out = Vec::new();
        if venue.decode(&frame, &mut out).is_err() {
            prop_assert!(out.is_empty());
        }
    }
}
