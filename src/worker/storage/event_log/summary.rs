//! The event log's summary: consumers' positions and where each feed resumes.

use super::codec::{self, EventCodecError};
use crate::ingest::feed::{FeedEvent, FeedGap};
use crate::ingest::model::Source;
use crate::ingest::sequence::{MissingIds, ResumePoint, TradeIdAndTime};
use cryptorun_core::types::market_time::Micros;
use cryptorun_platform::segments::{LogOffset, SegmentRecord};
use std::collections::BTreeMap;

/// The state that must survive the deletion of old segments.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct LogSummary {
    /// For each consumer, the position before which all events are processed.
    pub acknowledged: BTreeMap<String, LogOffset>,
    pub resume_points: BTreeMap<Source, ResumePoint>,
}

impl LogSummary {
    /// Updates the summary from a stored record.
    pub(super) fn apply_record(&mut self, record: &SegmentRecord) -> Result<(), EventCodecError> {
        if let Some(event) = codec::read_event(record.kind, record.version, &record.body)? {
            self.apply_event(&event);
            return Ok(());
        }
        match record.kind {
            codec::SUMMARY => self.merge(codec::read_summary(&record.body)?),
            codec::ACKNOWLEDGED => {
                let (consumer, position) = codec::read_acknowledged(&record.body)?;
                self.acknowledged.insert(consumer, position);
            }
            _ => {}
        }
        Ok(())
    }

    /// Advances consumers to segment `first`. Segments can be deleted before the acknowledgements that allow it are
    /// synced, so a crash may leave positions in deleted segments.
    pub(super) fn skip_deleted(&mut self, first: u64) {
        let oldest = LogOffset { segment: first, offset: 0 };
        for at in self.acknowledged.values_mut() {
            *at = oldest.max(*at);
        }
    }

    /// Merges in a summary read from the log. The stored consumer positions are always current, and replace the ones in
    /// memory. A stored resume point can be older than the records before the summary, because events are summarized
    /// only after they are synced, so the resume point with the higher trade id is kept.
    fn merge(&mut self, stored_summary: Self) {
        self.acknowledged = stored_summary.acknowledged;
        for (source, resume) in stored_summary.resume_points {
            let known = self.resume_points.get(&source).map(|known| known.last.id);
            if known.is_none_or(|id| id <= resume.last.id) {
                self.resume_points.insert(source, resume);
            }
        }
    }

    pub(super) fn apply_event(&mut self, event: &FeedEvent) {
        match event {
            FeedEvent::Trade(trade, _) => {
                let seen = TradeIdAndTime { id: trade.id, at_us: trade.at_us };
                let first = ResumePoint { last: seen, missing: Vec::new() };
                self.resume_points.entry(trade.source.clone()).or_insert(first).add_trade(seen);
            }
            FeedEvent::GapOpened { source, gap: FeedGap::Trades(ids) } => {
                // A feed that stands in for another region's begins with a gap.
                let last = TradeIdAndTime { id: ids.first.saturating_sub(1), at_us: Micros::ZERO };
                let first = ResumePoint { last, missing: Vec::new() };
                let resume = self.resume_points.entry(source.clone()).or_insert(first);
                resume.remove_gap(*ids);
                resume.missing.push(MissingIds { ids: *ids, since_us: resume.last.at_us });
            }
            FeedEvent::GapClosed { source, gap: FeedGap::Trades(ids) } => {
                if let Some(resume) = self.resume_points.get_mut(source) {
                    resume.remove_gap(*ids);
                }
            }
            FeedEvent::GapOpened { gap: FeedGap::Book(_), .. }
            | FeedEvent::GapClosed { gap: FeedGap::Book(_), .. }
            | FeedEvent::GapLost { .. }
            | FeedEvent::Evidence { .. }
            | FeedEvent::Watermark { .. } => {}
        }
    }
}
