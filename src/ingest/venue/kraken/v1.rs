//! Parses Kraken v1 book frames, only to replay recordings. Live sessions use v2.
//!
//! v1 writes numbers as strings, so the text is exact. The checksum is in updates (`c`), never in snapshots. An update
//! may have its two sides in separate objects.

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::decimal::{DecimalError, parse_fixed};
use crate::model::BookLevel;

/// A v1 book message for one pair, with its numbers as text.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct V1BookFrame {
    pub pair: String,
    pub snapshot: bool,
    /// (price, volume) pairs, in message order.
    pub asks: Vec<(String, String)>,
    pub bids: Vec<(String, String)>,
    pub checksum: Option<u32>,
}

/// A snapshot, or an update with Kraken's field names: asks `a`, bids `b` and checksum `c`.
#[derive(Deserialize)]
struct BookPayload {
    #[serde(rename = "as")]
    snapshot_asks: Option<Vec<Vec<String>>>,
    #[serde(rename = "bs")]
    snapshot_bids: Option<Vec<Vec<String>>>,
    a: Option<Vec<Vec<String>>>,
    b: Option<Vec<Vec<String>>>,
    c: Option<String>,
}

impl V1BookFrame {
    /// Parses a frame. Returns `None` if it is not a valid book message.
    pub fn read(frame: &[u8]) -> Option<Self> {
        let items: Vec<&RawValue> = serde_json::from_slice(frame).ok()?;
        let [_channel_id, parts @ .., name, pair] = items.as_slice() else { return None };
        let name: String = serde_json::from_str(name.get()).ok()?;
        if !name.starts_with("book-") {
            return None;
        }
        let pair = serde_json::from_str(pair.get()).ok()?;
        let mut book = Self { pair, ..Self::default() };
        for part in parts {
            let part: BookPayload = serde_json::from_str(part.get()).ok()?;
            book.snapshot |= part.snapshot_asks.is_some() || part.snapshot_bids.is_some();
            for levels in [part.snapshot_asks, part.a].into_iter().flatten() {
                book.asks.extend(price_volume_pairs(levels)?);
            }
            for levels in [part.snapshot_bids, part.b].into_iter().flatten() {
                book.bids.extend(price_volume_pairs(levels)?);
            }
            if let Some(text) = part.c {
                book.checksum = Some(text.parse().ok()?);
            }
        }
        Some(book)
    }
}

/// Parses (price, volume) texts into levels at the pair's precision.
pub fn parse_levels(
    texts: &[(String, String)],
    price_scale: u8,
    qty_scale: u8,
) -> Result<Vec<BookLevel>, DecimalError> {
    let level = |(price, qty): &(String, String)| {
        Ok(BookLevel { price: parse_fixed(price, price_scale)?, qty: parse_fixed(qty, qty_scale)? })
    };
    texts.iter().map(level).collect()
}

fn price_volume_pairs(levels: Vec<Vec<String>>) -> Option<Vec<(String, String)>> {
    let pair = |level: Vec<String>| {
        let mut fields = level.into_iter();
        Some((fields.next()?, fields.next()?))
    };
    levels.into_iter().map(pair).collect()
}
