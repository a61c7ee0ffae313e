//! Updates that a feed gets from other regions and from repairs: missing trades, information about which trade ids
//! exist, and watermarks for use while the feed is disconnected.

use super::feed::{Fact, Via};
use super::ids::IdSet;
use super::intake::{Actions, Now};
use super::model::{Source, Symbol, Trade, VenueId};
use super::sequence::FollowedPairs;
use super::stream::Stream;
use cryptorun_core::types::market_time::Micros;
use std::collections::BTreeMap;

/// The capacity of a feed's update channel. Senders block when it is full.
pub const UPDATES_MAX: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegionUpdate {
    pub via: Via,
    pub update: Update,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Update {
    Trades(Vec<Trade>),
    /// Trades that are wrong in the event log. They are stored although the feed has already seen them.
    Corrected(Vec<Trade>),
    /// The feed need not wait for these ids any longer.
    Settled {
        source: Source,
        ids: IdSet,
    },
    /// The region has sent all trades of the source up to and including `at_us`.
    Complete {
        source: Source,
        at_us: Micros,
    },
    /// Information about which trade ids exist, which another region obtained from the venue.
    Evidence {
        source: Source,
        fact: Fact,
    },
}

impl RegionUpdate {
    /// Passes the update to those of a venue's streams that it concerns.
    pub fn apply(
        self,
        now: Now,
        venue: VenueId,
        streams: &mut BTreeMap<Symbol, Stream>,
        out: &mut Actions,
    ) {
        let mut with_stream = |source: &Source, apply: &mut dyn FnMut(&mut Stream)| {
            streams
                .get_mut(&source.symbol)
                .into_iter()
                .filter(|_| source.venue == venue)
                .for_each(apply);
        };
        let is_correction = matches!(self.update, Update::Corrected(_));
        match self.update {
            Update::Trades(trades) | Update::Corrected(trades) => {
                for trade in trades {
                    with_stream(&trade.source, &mut |it| match is_correction {
                        true => it.emit_backfilled(now.boot, trade.clone(), self.via.clone(), out),
                        false => it.backfill(now.boot, trade.clone(), self.via.clone(), out),
                    });
                }
            }
            Update::Settled { source, ids } => {
                with_stream(&source, &mut |it| it.on_settled(&ids, out))
            }
            Update::Complete { source, at_us } => {
                if let Some(at_us) = now.plausible_venue_time(at_us) {
                    with_stream(&source, &mut |it| it.on_region_watermark(now.boot, at_us, out));
                }
            }
            Update::Evidence { source, fact } => {
                with_stream(&source, &mut |it| it.on_region_evidence(now.boot, fact, out));
            }
        }
    }
}

impl Update {
    /// Returns the part of the update that concerns these pairs, if any.
    pub(crate) fn filter_by_pairs(&self, pairs: &FollowedPairs) -> Option<Self> {
        let own = |trades: &[Trade]| {
            let own = trades.iter().filter(|trade| pairs.contains_key(&trade.source.symbol));
            let own: Vec<Trade> = own.cloned().collect();
            (!own.is_empty()).then_some(own)
        };
        match self {
            Self::Trades(trades) => own(trades).map(Self::Trades),
            Self::Corrected(trades) => own(trades).map(Self::Corrected),
            Self::Complete { source, .. }
            | Self::Evidence { source, .. }
            | Self::Settled { source, .. } => {
                pairs.contains_key(&source.symbol).then(|| self.clone())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_util::{symbol, trade};

    #[test]
    fn each_connection_receives_only_its_own_pairs() {
        let only = |name| FollowedPairs::from([(symbol(name), Default::default())]);
        let update = Update::Trades(vec![trade(7)]);
        assert_eq!(update.filter_by_pairs(&only("BTC/USD")), Some(update.clone()));
        assert_eq!(update.filter_by_pairs(&only("ETH/USD")), None);
    }
}
