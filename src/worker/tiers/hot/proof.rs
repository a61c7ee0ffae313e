//! Computes the time up to which the event log is known to have every trade. Also passes what the venues reveal about
//! their trade ids to the coverage ledger and the feeds.

use super::HotTier;
use crate::ingest::feed::{Fact, Via};
use crate::ingest::model::{Source, VenueId};
use crate::ingest::region_updates::Update;
use crate::ingest::sequence::ResumePoint;
use crate::storage::event_log::EventLog;
use crate::storage::fenced_log::proofs::SourceProof;
use crate::tiers::quality;
use cryptorun_core::types::time::{Millis, WallTime};
use std::collections::BTreeMap;

impl HotTier {
    /// Returns the id and time up to which the event log is known to have every trade of a source.
    pub fn completeness_proof(&self, source: &Source) -> SourceProof {
        let (received, now) = (self.ledger.received(source), self.config.session.reader_time());
        self.ledger.id_evidence(source).extend_proof(SourceProof::default(), &received, None, now)
    }

    /// Returns how far the time up to which one of a venue's pairs is known to be complete may fall behind before the
    /// pair counts as overdue.
    pub fn overdue_after(&self, venue: VenueId) -> Millis {
        let feed = self.config.feeds.get(&venue);
        quality::overdue_after(feed.map_or(0, |feed| feed.report.borrow().symbols.len()))
    }

    /// Returns whether `proven_to`, the time up to which a source is known to be complete, is too far in the past.
    pub fn is_overdue(&self, source: &Source, proven_to: WallTime) -> bool {
        self.config.session.age_of(proven_to) > self.overdue_after(source.venue)
    }

    /// Records what a venue told this or another region: a source's latest trade, skipped ids or a numbering restart.
    /// Ignores a time that is too far in the future. Returns whether the information was new.
    pub(crate) fn record_venue_fact(&self, source: &Source, fact: Fact) -> bool {
        let is_plausible = match fact {
            Fact::Latest(latest) => {
                quality::is_plausible_time(latest.to_us, self.config.session.cluster_time())
            }
            Fact::NotIssued(_) | Fact::NotRecorded(_) | Fact::SeriesBegan(_) => true,
        };
        is_plausible && self.ledger.record_venue_fact(source, fact)
    }

    pub(crate) async fn send_venue_fact_to_feed(&self, source: Source, fact: Fact) {
        self.send_to_feed(source.venue, &Via::Log, Update::Evidence { source, fact }).await;
    }

    /// Returns each source's feed resume point, according to the event log.
    pub(crate) fn resume_points(&self) -> BTreeMap<Source, ResumePoint> {
        self.log.as_ref().map(EventLog::all_resume_points).unwrap_or_default()
    }

    /// Returns the last stored trade and the gaps of each source that a feed follows.
    pub(crate) fn feed_positions(&self) -> BTreeMap<Source, ResumePoint> {
        let mut positions = self.resume_points();
        positions.retain(|source, _| {
            let feed = self.config.feeds.get(&source.venue);
            feed.is_some_and(|feed| feed.pairs.borrow().contains_key(&source.symbol))
        });
        positions
    }
}
