//! Pages through a pair's trades of a time range, without I/O.
//!
//! A walk jumps over the ids that are already stored. It therefore needs no durable position: after a restart, a new
//! walk reaches the place of the previous one in a few requests.

use crate::ids::IdSet;
use crate::model::Trade;
use crate::venue::{Paging, TradeCursor, TradePage};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use std::ops::Range;

/// A search by time stops bisecting at this span, and pages forwards.
const SEARCH_SPAN_MIN_US: Micros = Micros::SECOND;

#[derive(Clone, Debug)]
pub struct TradeWalk {
    times_us: Range<Micros>,
    /// The part of `times_us` that is still ahead.
    left_us: Range<Micros>,
    position: Position,
}

const NO_IDS: Range<TradeId> = TradeId::ZERO..TradeId::ZERO;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Position {
    Start,
    /// Paging forwards from `cursor`. No id below `wanted` is needed.
    Forwards {
        cursor: TradeCursor,
        wanted: TradeId,
    },
    /// Searching by time for the id `wanted`, which is after `early` and probably before `late_us`.
    SearchingId {
        early: TradeCursor,
        late_us: Micros,
        wanted: TradeId,
    },
    /// Searching by id for the end of the time range: ids below `low` are before it, and ids from `high` are not.
    SearchingEnd {
        low: TradeId,
        high: TradeId,
    },
    /// Paging backwards through the ids below `below`.
    Backwards {
        below: TradeId,
    },
    Done,
    /// The venue's list does not reach back to the start of the time range.
    Truncated,
}

impl TradeWalk {
    pub fn new(times_us: Range<Micros>) -> Self {
        Self { left_us: times_us.clone(), times_us, position: Position::Start }
    }

    pub fn is_done(&self) -> bool {
        matches!(self.position, Position::Done | Position::Truncated)
    }

    /// Returns whether the venue no longer lists the oldest trades of the time range.
    pub fn is_truncated(&self) -> bool {
        self.position == Position::Truncated
    }

    /// Returns how many thousandths of the time range are left, which is zero only at the end.
    pub fn thousandths_left(&self) -> u64 {
        let length = |times: &Range<Micros>| times.end.saturating_sub(times.start);
        match self.is_done() {
            true => 0,
            false => {
                (length(&self.left_us).0 / length(&self.times_us).0.div_ceil(1_000).max(1)).max(1)
            }
        }
    }

    /// Returns the page to request next, or `None` for the pair's latest trades.
    pub(super) fn cursor(&self, paging: Paging) -> Option<TradeCursor> {
        let at = |at_us| TradeCursor { at_us, id: None };
        let below = |id: TradeId| paging.cursor_up_to(id.saturating_sub(1), Micros::ZERO);
        match self.position {
            Position::Start if matches!(paging, Paging::Backwards(_)) => None,
            Position::Start | Position::Done | Position::Truncated => Some(at(self.times_us.start)),
            Position::Forwards { cursor, .. } => Some(cursor),
            Position::SearchingId { early, late_us, .. } => {
                let span_us = late_us.saturating_sub(early.at_us);
                Some(if span_us < SEARCH_SPAN_MIN_US {
                    early
                } else {
                    at(early.at_us + span_us / 2)
                })
            }
            Position::SearchingEnd { low, high } => Some(below(low.midpoint(high))),
            Position::Backwards { below: id } => Some(below(id)),
        }
    }

    /// Takes the response to [`Self::cursor`], and returns its wanted trades. Returns `None` if the venue's cursor does
    /// not advance.
    pub(super) fn advance(
        &mut self,
        paging: Paging,
        page: TradePage,
        stored: &IdSet,
    ) -> Option<Vec<Trade>> {
        let (position, ids) = match paging {
            Paging::Backwards(size) => self.step_backwards(size, &page, stored),
            Paging::ByTime | Paging::Forwards(_) => self.step_forwards(paging, &page, stored)?,
        };
        self.position = position;
        let mut trades = page.trades;
        trades.retain(|it| {
            ids.contains(&it.id) && self.times_us.contains(&it.at_us) && !stored.contains(it.id)
        });
        Some(trades)
    }

    /// Returns the next position, and the ids to take from the page.
    fn step_forwards(
        &mut self,
        paging: Paging,
        page: &TradePage,
        stored: &IdSet,
    ) -> Option<(Position, Range<TradeId>)> {
        let from = self.cursor(paging)?;
        let (wanted, late_us) = match self.position {
            Position::SearchingId { early, wanted, .. }
                if from != early && page.trades.first().is_none_or(|first| first.id > wanted) =>
            {
                return Some((
                    Position::SearchingId { early, late_us: from.at_us, wanted },
                    NO_IDS,
                ));
            }
            Position::SearchingId { wanted, late_us, .. } => (wanted, late_us),
            Position::Forwards { wanted, .. } => (wanted, self.times_us.end),
            _ => (TradeId::ZERO, self.times_us.end),
        };
        let ids = wanted..TradeId::MAX;
        let last = page.trades.last().filter(|last| last.at_us < self.times_us.end);
        let Some((last, next)) = last.zip(page.next) else { return Some((Position::Done, ids)) };
        if next <= from {
            return None;
        }
        self.left_us.start = last.at_us.max(self.left_us.start);
        let following = last.id.saturating_add(1);
        let wanted =
            stored.range_containing(following).map_or(following, |run| run.last.saturating_add(1));
        let position = match paging {
            Paging::ByTime if wanted - following >= page.trades.len() as u64 => {
                let late_us = if late_us > next.at_us { late_us } else { self.times_us.end };
                Position::SearchingId { early: next, late_us, wanted }
            }
            Paging::ByTime => Position::Forwards { cursor: next, wanted },
            _ => Position::Forwards { cursor: TradeCursor { id: Some(wanted), ..next }, wanted },
        };
        Some((position, ids))
    }

    /// Returns the next position, and the ids to take from the page.
    fn step_backwards(
        &mut self,
        size: u64,
        page: &TradePage,
        stored: &IdSet,
    ) -> (Position, Range<TradeId>) {
        let until_us = self.times_us.end;
        let first = page.trades.first();
        let search = |low: TradeId, high: TradeId| match high.since(low) <= size {
            true => Position::Backwards { below: high },
            false => Position::SearchingEnd { low, high },
        };
        let below = match (self.position, first) {
            (Position::Start, None) => return (Position::Done, NO_IDS),
            (Position::Start, Some(first)) if first.at_us >= until_us => {
                return (search(TradeId::ZERO, first.id), NO_IDS);
            }
            (Position::SearchingEnd { low, high }, first) => {
                let middle = low.midpoint(high);
                match first {
                    Some(first) if first.at_us >= until_us => {
                        return (search(low, first.id.min(middle)), NO_IDS);
                    }
                    _ if page.trades.iter().all(|it| it.at_us < until_us) => {
                        return (search(middle, high), NO_IDS);
                    }
                    _ => TradeId::MAX,
                }
            }
            (Position::Backwards { below }, _) => below,
            _ => TradeId::MAX,
        };
        let Some(first) = first.filter(|first| first.id < below) else {
            return (if below > TradeId(1) { Position::Truncated } else { Position::Done }, NO_IDS);
        };
        self.left_us.end = first.at_us.min(self.left_us.end);
        let run = stored.range_containing(first.id.saturating_sub(1));
        let next = run.map_or(first.id, |run| run.first);
        let is_done = first.at_us < self.times_us.start || next <= TradeId(1);
        (
            if is_done { Position::Done } else { Position::Backwards { below: next } },
            TradeId::ZERO..below,
        )
    }
}
