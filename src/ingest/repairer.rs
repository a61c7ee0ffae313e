//! Decides how the missing trades of one source are recovered. There is no I/O here.
//!
//! - **Source.** An id that a reachable event log holds is searched for there. The venue is asked for all others, and
//!   for those that a search did not find.
//! - **Order.** Lower ids come first, and a short hole never waits for a long one.
//! - **Backoff.** Each id has its own, so a hole that cannot be filled delays no other.
//! - **Verdict.** An id is lost once the venue has omitted it [`OMISSIONS_UNTIL_UNLISTED`] times, and every region has
//!   then responded that it lacks the id too.

mod waits;

use crate::history::ListedTrades;
use crate::ids::IdSet;
use crate::model::{IdRange, Trade};
use crate::sequence::SHORT_GAP_MAX_US;
use cryptorun_core::types::market_time::Micros;
use cryptorun_platform::backoff::exponential_delay;
use cryptorun_platform::clock::BootTime;
use std::ops::RangeInclusive;
use std::time::Duration;
use waits::Waits;

/// The wait between attempts; doubled each time, up to the maximum.
pub(crate) const RETRY_WAIT: Duration = Duration::from_secs(1);
pub(crate) const RETRY_WAIT_MAX: Duration = Duration::from_secs(30);

/// The venue has not issued an id once this many responses list its neighbours with nothing in between. One response is
/// not enough, because the venue may fill in its list out of order.
const OMISSIONS_UNTIL_NOT_ISSUED: usize = 3;
/// The venue no longer lists an id once this many responses list later trades, but not the trades on both sides of it.
const OMISSIONS_UNTIL_UNLISTED: usize = 5;

/// Every venue lists this many trades in one response.
const SMALLEST_PAGE: u64 = 100;
/// Short holes share a request if they lie within this many ids.
const SHARED_REQUEST_IDS_MAX: u64 = 1_000;

/// The delays that depend on where the trades are missing.
#[derive(Debug, Clone, Copy, Default)]
pub struct Patience {
    /// The wait before the first search for an id that no event log is known to hold.
    pub before_search: Duration,
    /// How long a recovered trade may take to be stored, before it is fetched again.
    pub for_storing: Duration,
}

/// A request for one page of the venue's history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VenueRequest {
    pub ids: IdRange,
    pub times_us: RangeInclusive<Micros>,
    /// The ids in `ids` that are missing.
    wanted: IdSet,
    is_long: bool,
}

#[derive(Debug, Default)]
pub struct Repairer {
    patience: Patience,
    missing: IdSet,
    /// The missing ids that a reachable event log is said to hold.
    held: IdSet,
    /// The missing ids that a search did not find.
    searched: IdSet,
    /// At index `n`, the ids that more than `n` of the venue's responses have omitted.
    omitted: [IdSet; OMISSIONS_UNTIL_UNLISTED],
    storing: Waits,
    searches: Waits,
    requests: Waits,
    /// Whether a request for a short hole, and one for a long hole, is under way.
    is_requested: [bool; 2],
}

impl Repairer {
    pub fn new(patience: Patience) -> Self {
        Self { patience, ..Self::default() }
    }

    /// Replaces the missing ids. `held` has the ids of the event logs that can be searched.
    pub fn set_missing(&mut self, now: BootTime, missing: IdSet, held: &IdSet) {
        let new = missing.without(&self.missing).without(held);
        self.searches.set(new, now + self.patience.before_search);
        self.held = missing.within(held);
        for ids in self.omitted.iter_mut().chain([&mut self.searched]) {
            *ids = ids.within(&missing);
        }
        for waits in [&mut self.storing, &mut self.searches, &mut self.requests] {
            waits.keep(&missing);
        }
        self.missing = missing;
    }

    /// Returns the missing ids whose trades are not on their way to being stored.
    pub fn wanted(&self, now: BootTime) -> IdSet {
        self.storing.due(now, &self.missing)
    }

    /// Returns the ids that the venue no longer lists. Another region may still have them.
    pub fn unlisted(&self) -> &IdSet {
        &self.omitted[OMISSIONS_UNTIL_UNLISTED - 1]
    }

    /// Keeps those of `trades` that are wanted, once each. The caller must store them.
    pub fn accept(&mut self, now: BootTime, trades: &mut Vec<Trade>) {
        let (wanted, mut accepted) = (self.wanted(now), IdSet::new());
        trades.retain(|trade| wanted.contains(trade.id) && accepted.insert(trade.id));
        self.storing.back_off(now, accepted, self.patience.for_storing.max(RETRY_WAIT));
    }

    /// Returns the ids to search the event logs for.
    pub fn next_search(&self, now: BootTime) -> IdSet {
        self.searches.due(now, &self.wanted(now))
    }

    /// Records the end of the search for `ids`, and returns the ids that are lost.
    pub fn on_searched(&mut self, now: BootTime, ids: &IdSet, have_all_responded: bool) -> IdSet {
        let not_found = ids.within(&self.wanted(now));
        let lost =
            if have_all_responded { not_found.within(self.unlisted()) } else { IdSet::new() };
        self.missing = self.missing.without(&lost);
        self.searched.insert_all(&not_found);
        self.searches.back_off(now, not_found, RETRY_WAIT);
        lost
    }

    /// Returns the next request to the venue, whose result must be passed to [`Self::on_listed`]. `times_us` gives the
    /// times between which the trades with some ids happened.
    pub fn next_request(
        &mut self,
        now: BootTime,
        times_us: impl Fn(IdRange) -> RangeInclusive<Micros>,
    ) -> Option<VenueRequest> {
        let unsearched = self.held.without(&self.searched);
        let due = self.requests.due(now, &self.wanted(now)).without(&unsearched);
        let is_long = |ids: IdRange| {
            ids.count() > SMALLEST_PAGE && {
                let times_us = times_us(ids);
                times_us.end().saturating_sub(*times_us.start()) > SHORT_GAP_MAX_US
            }
        };
        let free = |long: bool| {
            let mut holes = due.ranges();
            let is_free = !self.is_requested[usize::from(long)];
            Some((is_free.then(|| holes.find(|ids| is_long(*ids) == long))??, long))
        };
        let (first, long) = free(false).or_else(|| free(true))?;
        let later = due.ranges().filter(|ids| ids.first > first.last);
        let joined = later.map(|ids| IdRange { first: first.first, last: ids.last });
        let joined =
            joined.take_while(|ids| ids.count() <= SHARED_REQUEST_IDS_MAX && !is_long(*ids));
        let ids = joined.last().unwrap_or(first);
        self.is_requested[usize::from(long)] = true;
        let wanted = due.within(&IdSet::span(ids.first, ids.last));
        Some(VenueRequest { ids, times_us: times_us(ids), wanted, is_long: long })
    }

    /// Records the venue's response, which is empty if the request failed. Returns the ids that the venue has not
    /// issued. The listed trades must then be passed to [`Self::accept`].
    pub fn on_listed(
        &mut self,
        now: BootTime,
        request: &VenueRequest,
        listed: &ListedTrades,
    ) -> IdSet {
        self.is_requested[usize::from(request.is_long)] = false;
        if request.wanted.within(&listed.covered_ids).is_empty() {
            self.requests.back_off(now, request.wanted.clone(), RETRY_WAIT);
            return IdSet::new();
        }
        let mut omitted = request.wanted.within(&listed.covered_ids).within(&self.wanted(now));
        for trade in &listed.trades {
            omitted.remove(trade.id);
        }
        let mut not_issued = IdSet::new();
        for (count, before) in (1..).zip(&mut self.omitted) {
            let wait = exponential_delay(RETRY_WAIT, count as u32 - 1, RETRY_WAIT_MAX);
            self.requests.set(omitted.clone(), now + wait);
            match count {
                OMISSIONS_UNTIL_NOT_ISSUED => not_issued = omitted.within(&listed.skipped_ids),
                OMISSIONS_UNTIL_UNLISTED => self.searches.set(omitted.without(before), now),
                _ => {}
            }
            let again = omitted.within(before);
            before.insert_all(&omitted);
            omitted = again;
        }
        self.requests.set(omitted, now + RETRY_WAIT_MAX);
        self.missing = self.missing.without(&not_issued);
        not_issued
    }
}
