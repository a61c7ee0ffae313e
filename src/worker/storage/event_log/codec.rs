//! The encoding of event log records: little-endian, exact length, and one version for all kinds.
//!
//! The segment log stores a record's kind, and this module defines its body. Kind numbers are never reused.

use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use std::collections::BTreeMap;

use cryptorun_platform::segments::LogOffset;

use super::LogSummary;
use crate::ingest::feed::{BookGap, FeedEvent, FeedGap, Via};
use crate::ingest::model::{IdRange, Side, Source, Symbol, Trade, VenueId};
use crate::ingest::sequence::{MissingIds, ResumePoint, TradeIdAndTime};

pub const VERSION: u8 = 1;

pub const TRADE: u8 = 1;
pub const WATERMARK: u8 = 2;
pub const GAP_OPENED: u8 = 3;
pub const GAP_CLOSED: u8 = 4;
pub const GAP_LOST: u8 = 5;
/// The record kind of a trade that is stored with the route by which it arrived: the live feed, the venue's history API
/// or another region.
pub const TRADE_VIA: u8 = 6;
/// The record kind of the summary at the start of each segment, which holds the consumers' positions and where each
/// feed resumes.
pub const SUMMARY: u8 = 16;
/// The record kind that says that a consumer has processed all events before a position.
pub const ACKNOWLEDGED: u8 = 17;
/// The record kind that is written only to check that the disk accepts writes.
pub const DISK_PROBE: u8 = 18;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EventCodecError {
    #[error("a record of kind {kind} ends too early")]
    Truncated { kind: u8 },
    #[error("a record of kind {kind} has {bytes} bytes too many")]
    TrailingBytes { kind: u8, bytes: usize },
    #[error("a record of kind {kind} holds an unknown {field}")]
    Unknown { kind: u8, field: &'static str },
    #[error("records of version {version} are not known here; a newer program wrote them")]
    UnsupportedVersion { version: u8 },
}

/// Returns the record kind for an event, or `None` if such events are not stored.
pub fn kind_of(event: &FeedEvent) -> Option<u8> {
    Some(match event {
        FeedEvent::Trade(_, Via::Log) => TRADE,
        FeedEvent::Trade(..) => TRADE_VIA,
        FeedEvent::Watermark { .. } => WATERMARK,
        FeedEvent::GapOpened { .. } => GAP_OPENED,
        FeedEvent::GapClosed { .. } => GAP_CLOSED,
        FeedEvent::GapLost { .. } => GAP_LOST,
        FeedEvent::Evidence { .. } => return None,
    })
}

/// Encodes an event as the body of a record of `kind`.
pub fn write_event(event: &FeedEvent, kind: u8, to: &mut Vec<u8>) {
    match event {
        FeedEvent::Trade(trade, via) => {
            write_source(&trade.source, to);
            to.extend_from_slice(&trade.id.0.to_le_bytes());
            to.extend_from_slice(&trade.at_us.0.to_le_bytes());
            to.extend_from_slice(&trade.price.to_le_bytes());
            to.extend_from_slice(&trade.qty.to_le_bytes());
            to.extend_from_slice(&[trade.price_scale, trade.qty_scale]);
            to.push(match trade.taker {
                Side::Buy => 0,
                Side::Sell => 1,
            });
            if kind == TRADE_VIA {
                write_via(via, to);
            }
        }
        FeedEvent::Watermark { source, at_us } => {
            write_source(source, to);
            to.extend_from_slice(&at_us.0.to_le_bytes());
        }
        FeedEvent::GapOpened { source, gap } | FeedEvent::GapClosed { source, gap } => {
            write_source(source, to);
            match gap {
                FeedGap::Trades(ids) => {
                    to.push(0);
                    write_ids(*ids, to);
                }
                FeedGap::Book(BookGap::ChecksumMismatch) => to.push(1),
                FeedGap::Book(BookGap::Unreadable) => to.push(2),
                FeedGap::Book(BookGap::Crossed) => to.push(3),
                FeedGap::Book(BookGap::NoSnapshot) => to.push(4),
                FeedGap::Book(BookGap::SequenceGap) => to.push(5),
            }
        }
        FeedEvent::GapLost { source, ids } => {
            write_source(source, to);
            write_ids(*ids, to);
        }
        FeedEvent::Evidence { .. } => {}
    }
}

/// Decodes an event. Returns `None` for the log's internal records.
pub fn read_event(
    kind: u8,
    version: u8,
    body: &[u8],
) -> Result<Option<FeedEvent>, EventCodecError> {
    if version != VERSION {
        return Err(EventCodecError::UnsupportedVersion { version });
    }
    let mut from = Reader { kind, rest: body };
    let event = match kind {
        TRADE | TRADE_VIA => {
            let trade = Trade {
                source: from.source()?,
                id: TradeId(from.u64()?),
                at_us: Micros(from.u64()?),
                price: from.u64()?.cast_signed(),
                qty: from.u64()?.cast_signed(),
                price_scale: from.u8()?,
                qty_scale: from.u8()?,
                taker: match from.u8()? {
                    0 => Side::Buy,
                    1 => Side::Sell,
                    _ => return Err(from.unknown_value_error("side")),
                },
            };
            let via = if kind == TRADE_VIA { from.via()? } else { Via::Log };
            FeedEvent::Trade(trade, via)
        }
        WATERMARK => FeedEvent::Watermark { source: from.source()?, at_us: Micros(from.u64()?) },
        GAP_OPENED => FeedEvent::GapOpened { source: from.source()?, gap: from.gap()? },
        GAP_CLOSED => FeedEvent::GapClosed { source: from.source()?, gap: from.gap()? },
        GAP_LOST => FeedEvent::GapLost { source: from.source()?, ids: from.ids()? },
        SUMMARY | ACKNOWLEDGED | DISK_PROBE => return Ok(None),
        _ => return Err(from.unknown_value_error("kind")),
    };
    from.expect_end()?;
    Ok(Some(event))
}

pub fn write_summary(summary: &LogSummary, to: &mut Vec<u8>) {
    write_count(summary.acknowledged.len(), to);
    for (consumer, position) in &summary.acknowledged {
        write_acknowledged(consumer, *position, to);
    }
    write_count(summary.resume_points.len(), to);
    for (source, resume) in &summary.resume_points {
        write_source(source, to);
        to.extend_from_slice(&resume.last.id.0.to_le_bytes());
        to.extend_from_slice(&resume.last.at_us.0.to_le_bytes());
        write_count(resume.missing.len(), to);
        for missing in &resume.missing {
            write_ids(missing.ids, to);
            to.extend_from_slice(&missing.since_us.0.to_le_bytes());
        }
    }
}

pub fn read_summary(body: &[u8]) -> Result<LogSummary, EventCodecError> {
    let mut from = Reader { kind: SUMMARY, rest: body };
    let acknowledged = (0..from.u32()?).map(|_| from.acknowledged()).collect::<Result<_, _>>()?;
    let mut resume_points = BTreeMap::new();
    for _ in 0..from.u32()? {
        let source = from.source()?;
        let last = TradeIdAndTime { id: TradeId(from.u64()?), at_us: Micros(from.u64()?) };
        let mut missing = Vec::new();
        for _ in 0..from.u32()? {
            missing.push(MissingIds { ids: from.ids()?, since_us: Micros(from.u64()?) });
        }
        resume_points.insert(source, ResumePoint { last, missing });
    }
    from.expect_end()?;
    Ok(LogSummary { acknowledged, resume_points })
}

pub fn write_acknowledged(consumer: &str, position: LogOffset, to: &mut Vec<u8>) {
    write_text(consumer, to);
    to.extend_from_slice(&position.segment.to_le_bytes());
    to.extend_from_slice(&position.offset.to_le_bytes());
}

pub fn read_acknowledged(body: &[u8]) -> Result<(String, LogOffset), EventCodecError> {
    let mut from = Reader { kind: ACKNOWLEDGED, rest: body };
    let acknowledged = from.acknowledged()?;
    from.expect_end()?;
    Ok(acknowledged)
}

fn write_source(source: &Source, to: &mut Vec<u8>) {
    to.push(source.venue.code());
    write_text(source.symbol.as_str(), to);
}

fn write_via(via: &Via, to: &mut Vec<u8>) {
    match via {
        Via::Log => {} // A trade with an unknown route is stored as a `TRADE` record, which has no route field.
        Via::Feed => to.push(1),
        Via::History => to.push(2),
        Via::Region(region) => {
            to.push(3);
            write_text(region.as_str(), to);
        }
    }
}

/// Writes text with a one-byte length. Symbols and consumer names are checked on creation to be under 256 bytes.
fn write_text(text: &str, to: &mut Vec<u8>) {
    let bytes = &text.as_bytes()[..text.len().min(usize::from(u8::MAX))];
    to.push(bytes.len() as u8);
    to.extend_from_slice(bytes);
}

fn write_ids(ids: IdRange, to: &mut Vec<u8>) {
    to.extend_from_slice(&ids.first.0.to_le_bytes());
    to.extend_from_slice(&ids.last.0.to_le_bytes());
}

fn write_count(count: usize, to: &mut Vec<u8>) {
    to.extend_from_slice(&(count as u32).to_le_bytes());
}

struct Reader<'a> {
    kind: u8,
    rest: &'a [u8],
}

impl Reader<'_> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], EventCodecError> {
        let (bytes, rest) =
            self.rest.split_first_chunk().ok_or(EventCodecError::Truncated { kind: self.kind })?;
        self.rest = rest;
        Ok(*bytes)
    }

    fn u8(&mut self) -> Result<u8, EventCodecError> {
        Ok(self.take::<1>()?[0])
    }

    fn u32(&mut self) -> Result<u32, EventCodecError> {
        Ok(u32::from_le_bytes(self.take()?))
    }

    fn u64(&mut self) -> Result<u64, EventCodecError> {
        Ok(u64::from_le_bytes(self.take()?))
    }

    fn text(&mut self) -> Result<&str, EventCodecError> {
        let len = usize::from(self.u8()?);
        let short = EventCodecError::Truncated { kind: self.kind };
        let (bytes, rest) = self.rest.split_at_checked(len).ok_or(short)?;
        self.rest = rest;
        let kind = self.kind;
        std::str::from_utf8(bytes).map_err(|_| EventCodecError::Unknown { kind, field: "text" })
    }

    fn source(&mut self) -> Result<Source, EventCodecError> {
        let venue =
            VenueId::from_code(self.u8()?).ok_or_else(|| self.unknown_value_error("venue"))?;
        let symbol = Symbol::parse_exact(self.text()?).ok();
        Ok(Source { venue, symbol: symbol.ok_or_else(|| self.unknown_value_error("symbol"))? })
    }

    fn via(&mut self) -> Result<Via, EventCodecError> {
        Ok(match self.u8()? {
            1 => Via::Feed,
            2 => Via::History,
            3 => Via::Region(self.text()?.into()),
            _ => return Err(self.unknown_value_error("way")),
        })
    }

    fn ids(&mut self) -> Result<IdRange, EventCodecError> {
        let ids = IdRange { first: TradeId(self.u64()?), last: TradeId(self.u64()?) };
        if ids.first > ids.last { Err(self.unknown_value_error("id range")) } else { Ok(ids) }
    }

    fn gap(&mut self) -> Result<FeedGap, EventCodecError> {
        Ok(match self.u8()? {
            0 => FeedGap::Trades(self.ids()?),
            1 => FeedGap::Book(BookGap::ChecksumMismatch),
            2 => FeedGap::Book(BookGap::Unreadable),
            3 => FeedGap::Book(BookGap::Crossed),
            4 => FeedGap::Book(BookGap::NoSnapshot),
            5 => FeedGap::Book(BookGap::SequenceGap),
            _ => return Err(self.unknown_value_error("gap")),
        })
    }

    fn acknowledged(&mut self) -> Result<(String, LogOffset), EventCodecError> {
        let consumer = self.text()?.to_owned();
        Ok((consumer, LogOffset { segment: self.u64()?, offset: self.u64()? }))
    }

    fn unknown_value_error(&self, field: &'static str) -> EventCodecError {
        EventCodecError::Unknown { kind: self.kind, field }
    }

    fn expect_end(self) -> Result<(), EventCodecError> {
        match self.rest.len() {
            0 => Ok(()),
            bytes => Err(EventCodecError::TrailingBytes { kind: self.kind, bytes }),
        }
    }
}
