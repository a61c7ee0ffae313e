//! Determines how far each source's data is proven complete, which means that no trade is missing. All API routes,
//! streams, checks and metrics use this result.
//!
//! Only the next trade id or a response from the venue proves a time range complete; network frames, log records and
//! epochs never do. The coverage ledger collects this [`IdEvidence`]. The lease holder's prover applies the
//! evidence to the scope's ids, and writes the resulting proof into each record. A reader's [`Timeline`] then gives the
//! reason why a time range is not proven complete.

mod external;
#[cfg(test)]
mod tests;
mod timeline;

pub use external::{ExternalCover, minutes_of, times_of, whole_intervals};
pub use timeline::{Bridge, Hole, ImportDoubts, Timeline, overdue_after, times_between};

use crate::ingest::feed::Latest;
use crate::ingest::ids::IdSet;
use crate::ingest::model::IdRange;
use crate::ingest::sequence::TradeIdAndTime;
use crate::storage::fenced_log::proofs::SourceProof;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::types::trade_id::TradeId;
use std::collections::BTreeMap;

/// A venue timestamp that is further than this ahead of the cluster's time is ignored. The time up to which data counts
/// as complete never moves back, so one wrong timestamp would hide every later outage.
const FUTURE_TOLERANCE: Millis = Millis::secs(10);

/// This region's knowledge of one source's trade ids, independent of any tier.
#[derive(Clone, Debug, Default)]
pub struct IdEvidence {
    pub not_issued: IdSet,
    pub lost: IdSet,
    /// The ids in `lost` that are from a time when no scope followed the source.
    pub not_recorded: IdSet,
    pub venue_latest: Option<Latest>,
    /// The times of some trades by id, beginning with the first that any region received live.
    pub times_us: BTreeMap<TradeId, Micros>,
}

impl IdEvidence {
    /// Extends `proof`, the id and time up to which no trade is missing, over the stored ids in `held` that follow its
    /// last id without a gap. `newest` is the last trade in `held`, if its time is known.
    ///
    /// While a proof has no `last_id`, its time may be just the start of recording or a watermark, which says nothing
    /// about earlier trades. That time is therefore replaced with the time of the first trade that the proof covers,
    /// even if the trade is earlier. If all trades in `held` precede the first known live trade, the proof's time is
    /// capped at the time of `newest`.
    pub fn extend_proof(
        &self,
        proof: SourceProof,
        held: &IdSet,
        newest: Option<TradeIdAndTime>,
        now: WallTime,
    ) -> SourceProof {
        let last_id = self.contiguous_end(proof.last_id, held);
        let venue_latest = self.venue_latest.filter(|latest| match latest.last_id {
            Some(_) => latest.last_id <= last_id,
            None => last_id.is_none() && self.times_us.is_empty(),
        });
        let known =
            last_id.and_then(|id| self.times_us.range(..=id).next_back()).map(|(_, at_us)| *at_us);
        let linked = newest.filter(|it| Some(it.id) <= last_id).map(|it| it.at_us);
        let times = [venue_latest.map(|it| it.to_us), known, linked].into_iter().flatten();
        let evidence_to = times.filter(|at_us| is_plausible_time(*at_us, now)).max();
        let proven_to = match (proof.last_id, evidence_to.map(|at_us| at_us.wall())) {
            (None, None) => {
                let held_to = newest.map_or(proof.proven_to, |it| it.at_us.wall());
                return SourceProof { proven_to: proof.proven_to.min(held_to), ..proof };
            }
            (None, Some(evidence_to)) if last_id.is_some() => evidence_to,
            (_, evidence_to) => proof.proven_to.max(evidence_to.unwrap_or_default()),
        };
        let is_halted =
            venue_latest.map_or(proof.is_halted, |it| it.is_halted && it.last_id == last_id);
        SourceProof { last_id, proven_to, is_halted, ..proof }
    }

    /// Returns the ids in `held` from the first trade that was received live. Earlier ids are imported history, which
    /// may have gaps.
    pub fn live_ids(&self, held: &IdSet) -> IdSet {
        let first = self.times_us.first_key_value().map_or(TradeId::ZERO, |(id, _)| *id);
        held.within(&IdSet::span(first, TradeId::VENUE_MAX))
    }

    /// Returns the last id of the contiguous run that follows `from`, or that starts at the first live id if `from` is
    /// `None`. Skipped and lost ids do not break a run.
    fn contiguous_end(&self, from: Option<TradeId>, held: &IdSet) -> Option<TradeId> {
        let mut settled = self.live_ids(held);
        let first_live = self.times_us.first_key_value().map_or(TradeId::ZERO, |(id, _)| *id);
        let next = from.map(|id| id.saturating_add(1).max(first_live)).or(settled.first())?;
        settled.insert_all(&self.not_issued);
        settled.insert_all(&self.lost);
        settled.range_containing(next).map(|run| run.last).or(from)
    }
}

/// Returns whether a venue timestamp is at most [`FUTURE_TOLERANCE`] ahead of `now`.
pub fn is_plausible_time(at_us: Micros, now: WallTime) -> bool {
    at_us.wall() <= now + FUTURE_TOLERANCE
}

/// Returns whether a candle with the trades in `ids` has every trade of its interval, which ends at `end_us`.
///
/// The stored ids in `held` must include the trade before the candle. They must also include the trade after it, unless
/// the candle is the newest and `proven_to`, the time up to which no trade is missing, has reached its end. The time
/// between a complete candle and its stored neighbours therefore had no trades.
pub fn is_complete(
    ids: IdRange,
    end_us: Micros,
    held: &IdSet,
    not_issued: &IdSet,
    proven_to: WallTime,
) -> bool {
    let before = ids.first.saturating_sub(1);
    let first =
        not_issued.range_containing(before).map_or(before, |run| run.first.saturating_sub(1));
    let after = ids.last.saturating_add(1);
    let last = match held.last() == Some(ids.last) && proven_to.micros() >= end_us {
        true => ids.last,
        false => not_issued.range_containing(after).map_or(after, |run| run.last.saturating_add(1)),
    };
    held.missing_in(IdRange { first, last }).into_iter().all(|ids| not_issued.contains_all(ids))
}
