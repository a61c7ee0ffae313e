//! Computes how far the event log is proven complete, and passes venue facts to the ledger and the feeds.

use super::HotTier;
use crate::ingest::feed::Fact;
use crate::ingest::model::{Source, VenueId};
use crate::ingest::region_updates::Update;
use crate::ingest::sequence::ResumePoint;
use crate::storage::event_log::EventLog;
use crate::storage::fenced_log::proofs::SourceProof;
use crate::tiers::quality;
use cryptorun_core::types::time::{Millis, WallTime};
use std::collections::BTreeMap;

impl HotTier {
    /// Returns how far the event log holds every trade of a source.
    pub fn proof(&self, source: &Source) -> SourceProof {
        let (received, now) = (self.ledger.received(source), self.config.session.reader_time());
        self.ledger.evidence(source).extend(SourceProof::default(), &received, None, now)
    }

    /// Returns the age at which the event log's proof of one of a venue's pairs is overdue.
    pub fn overdue_after(&self, venue: VenueId) -> Millis {
        let feed = self.config.feeds.get(&venue);
        quality::overdue_after(feed.map_or(0, |feed| feed.report.borrow().symbols.len()))
    }

    /// Returns whether a source in the event log should have been proven beyond `proven_to` by now.
    pub fn is_overdue(&self, source: &Source, proven_to: WallTime) -> bool {
        self.config.session.reader_time().since(proven_to) > self.overdue_after(source.venue)
    }

    /// Records a plausible venue fact, received by this or another region. Returns whether the fact was new.
    pub(crate) fn record_fact(&self, source: &Source, fact: Fact) -> bool {
        let is_plausible = match fact {
            Fact::Latest(latest) => {
                quality::is_plausible(latest.to_us, self.config.session.cluster_time())
            }
            Fact::NotIssued(_) | Fact::SeriesBegan(_) => true,
        };
        is_plausible && self.ledger.record_fact(source, fact)
    }

    pub(crate) async fn send_fact_to_feed(&self, source: Source, fact: Fact) {
        self.send_to_feed(source.venue, self.region(), Update::Evidence { source, fact }).await;
    }

    /// Returns each source's feed resume point, according to the event log.
    pub(crate) fn resume_points(&self) -> BTreeMap<Source, ResumePoint> {
        self.log.as_ref().map(EventLog::all_resume_points).unwrap_or_default()
    }
}
