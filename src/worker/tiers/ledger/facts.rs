//! A venue fact is something that a venue revealed about a source: its latest
//! trade, ids that it skipped, or the start of a new id series (a restart of its trade numbering).

use crate::ingest::feed::{Fact, Latest};
use crate::ingest::ids::IdSet;
use crate::ingest::model::{Source, Trade};
use crate::ingest::sequence::TradeIdAndTime;
use crate::ingest::series;
use cryptorun_archive::breaks::{BreakCause, Interruption};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use serde::{Deserialize, Serialize};

const INTERRUPTIONS_MAX: usize = 64;

/// Information from the venue about one source: its latest trade, skipped ids and restarts of the trade numbering.
/// Changes are numbered, so that another region can request only newer ones.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct SourceVenueFacts {
    pub not_issued: IdSet,
    /// The ids from times when the source was not followed, which are not fetched.
    #[serde(default, skip_serializing_if = "IdSet::is_empty")]
    pub not_recorded: IdSet,
    /// The first trade after the venue last restarted its trade numbering, or `None` if it never did.
    pub series: Option<TradeIdAndTime>,
    /// The most recent halts and restarts of the numbering, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    interruptions: Vec<Interruption>,
    #[serde(skip)]
    pub latest: Option<Latest>,
    #[serde(skip)]
    numbering_change: u64,
    #[serde(skip)]
    latest_change: u64,
}

/// The response to a `VENUE_FACTS` request for what a worker has learned from the venues. The request carries the
/// `change` number of the previous response, or 0 to get everything.
#[derive(Serialize, Deserialize)]
pub(crate) struct VenueFactsPage {
    pub change: u64,
    pub facts: Vec<(Source, Fact)>,
}

impl SourceVenueFacts {
    /// Records what the venue revealed (its latest trade, skipped ids or a numbering restart) as change number
    /// `change`. Returns whether the information was new.
    pub fn apply(&mut self, fact: Fact, change: u64) -> bool {
        match fact {
            Fact::Latest(latest) if Some(latest) > self.latest => {
                if latest.is_halted && latest.last_id.is_some() {
                    let continues =
                        self.latest.is_some_and(|it| it.is_halted && it.last_id == latest.last_id);
                    self.note_interruption(BreakCause::Halt, latest.to_us, continues);
                }
                (self.latest, self.latest_change) = (Some(latest), change);
                return true;
            }
            Fact::NotIssued(ids) if ids.first <= ids.last && !self.not_issued.contains_all(ids) => {
                self.not_issued.insert_range(ids);
            }
            Fact::NotRecorded(ids)
                if ids.first <= ids.last && !self.not_recorded.contains_all(ids) =>
            {
                self.not_recorded.insert_range(ids);
            }
            // If two first trades are reported for the same restart of the numbering, the earlier trade is correct.
            Fact::SeriesBegan(first)
                if self.series.is_none_or(|known| series_rank(first) > series_rank(known)) =>
            {
                if let Some(earlier) = self.series.replace(first) {
                    self.note_interruption(BreakCause::NewIds, earlier.at_us, false);
                }
            }
            _ => return false,
        }
        self.numbering_change = change;
        true
    }

    /// Returns the halts and the restarts of the numbering that this region knows of.
    pub fn interruptions(&self) -> impl Iterator<Item = Interruption> {
        let renumbered = self.series.map(|first| Interruption::at(BreakCause::NewIds, first.at_us));
        self.interruptions.iter().cloned().chain(renumbered)
    }

    fn note_interruption(&mut self, cause: BreakCause, at_us: Micros, continues: bool) {
        match self.interruptions.last_mut().filter(|last| continues && last.cause == cause) {
            Some(last) => last.times_us.end = at_us.saturating_add(Micros(1)),
            None => self.interruptions.push(Interruption::at(cause, at_us)),
        }
        self.interruptions.drain(..self.interruptions.len().saturating_sub(INTERRUPTIONS_MAX));
    }

    /// Returns the latest trade, skipped ids and numbering restart that changed after change number `change`. Returns
    /// all of them if `change` is 0.
    pub fn changed_since(&self, change: u64) -> impl Iterator<Item = Fact> {
        let numbering =
            self.not_issued.ranges().map(Fact::NotIssued).chain(self.series.map(Fact::SeriesBegan));
        let numbering = numbering.chain(self.not_recorded.ranges().map(Fact::NotRecorded));
        let latest = self.latest.filter(|_| self.latest_change > change).map(Fact::Latest);
        numbering.filter(move |_| change == 0 || self.numbering_change > change).chain(latest)
    }

    /// Returns whether a trade happened after the venue restarted its numbering, but has an id of the old numbering.
    /// This happens when a worker starts with an empty event log and cannot learn of the restart from another region.
    pub fn is_misnumbered(&self, trade: TradeIdAndTime) -> bool {
        self.series.is_some_and(|first| {
            trade.id.0 < series::offset(first.id) && trade.at_us >= first.at_us
        })
    }

    /// If `trade` is the first after a restart of the venue's numbering, returns that restart and the ids that it
    /// skipped, in case a crash lost the feed's own record of them. `last` is the highest id received before. The id
    /// after `last` still counts as missing until another region or the venue settles whether it exists.
    pub fn facts_implied_by_trade(&self, last: Option<TradeId>, trade: &Trade) -> Vec<Fact> {
        let known = self.series.map(|first| first.id).max(last).map(series::offset);
        let is_later_series = Some(series::offset(trade.id)) > known;
        let Some(last) = last.filter(|_| is_later_series) else { return Vec::new() };
        let unused = IdSet::span(last + 2, trade.id - 1);
        unused
            .ranges()
            .map(Fact::NotIssued)
            .chain([Fact::SeriesBegan(trade.id_and_time())])
            .collect()
    }
}

fn series_rank(first: TradeIdAndTime) -> impl Ord {
    (series::offset(first.id), std::cmp::Reverse(first.id))
}
