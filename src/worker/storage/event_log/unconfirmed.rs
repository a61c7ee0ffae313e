//! Trades that a replica has read from its event log and that its copy of the scope does not hold yet.
//!
//! A replica keeps these events so that it can write them if it becomes the holder.

use crate::ingest::ids::SourceIds;
use crate::ingest::model::Trade;
use cryptorun_platform::segments::LogOffset;
use std::collections::VecDeque;

/// The maximum number of runs (groups of consecutive events) that are tracked. At this limit, new events extend the
/// newest run instead of starting another.
const RUNS_MAX: usize = 10_000;

/// The events whose trades the lease holder has not stored yet, grouped into runs of consecutive events, oldest first.
/// Each run has its end offset and the ids of its trades that are not stored.
#[derive(Default)]
pub struct UnconfirmedTrades {
    runs: VecDeque<(LogOffset, SourceIds)>,
    /// Whether new events extend the newest run of events instead of starting another. Each call to `confirm` clears
    /// this.
    is_last_run_open: bool,
}

impl UnconfirmedTrades {
    pub fn add<'a>(&mut self, end: LogOffset, trades: impl Iterator<Item = &'a Trade>) {
        if self.runs.is_empty() || !self.is_last_run_open && self.runs.len() < RUNS_MAX {
            self.runs.push_back((end, SourceIds::new()));
        }
        self.is_last_run_open = true;
        let Some((position, ids)) = self.runs.back_mut() else { return };
        *position = end;
        for trade in trades {
            ids.entry(trade.source.clone()).or_default().insert(trade.id);
        }
    }

    /// Forgets the trades whose ids are in `stored`. Returns the log offset before which every trade is now stored, or
    /// `None` if that offset has not advanced.
    pub fn confirm(&mut self, stored: &SourceIds) -> Option<LogOffset> {
        self.is_last_run_open = false;
        for (_, run) in &mut self.runs {
            run.retain(|source, ids| {
                *ids = stored.get(source).map_or(ids.clone(), |stored| ids.without(stored));
                !ids.is_empty()
            });
        }
        let removed = std::iter::from_fn(|| self.runs.pop_front_if(|(_, ids)| ids.is_empty()));
        removed.last().map(|it| it.0)
    }

    /// Drops the leading runs that are too old, and returns the end offset of the last one dropped.
    pub fn drop_too_old(&mut self, is_too_old: impl Fn(LogOffset) -> bool) -> Option<LogOffset> {
        let removed = std::iter::from_fn(|| self.runs.pop_front_if(|(end, _)| is_too_old(*end)));
        removed.last().map(|it| it.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingest::ids::IdSet;
    use crate::ingest::test_util::trade;
    use cryptorun_core::types::trade_id::TradeId;

    #[test]
    fn events_are_confirmed_only_up_to_the_first_trade_that_is_not_stored() {
        let at = |offset| LogOffset { segment: 0, offset };
        let stored = |ids: IdSet| SourceIds::from([(trade(0).source, ids)]);
        let mut unconfirmed = UnconfirmedTrades::default();
        for id in 1..=3 {
            unconfirmed.add(at(id * 10), [trade(id)].iter());
            assert_eq!(unconfirmed.confirm(&SourceIds::new()), None);
        }
        let without_second =
            IdSet::span(TradeId(1), TradeId(3)).without(&IdSet::span(TradeId(2), TradeId(2)));
        assert_eq!(unconfirmed.confirm(&stored(without_second)), Some(at(10)));
        assert_eq!(unconfirmed.confirm(&stored(IdSet::span(TradeId(2), TradeId(2)))), Some(at(30)));
    }
}
