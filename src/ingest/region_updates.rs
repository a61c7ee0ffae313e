//! Updates that other regions send to a feed: missing trades, information about which trade ids exist, and watermarks
//! for use while the feed is disconnected.

use super::feed::Fact;
use super::model::{Source, Trade};
use super::sequence::FollowedPairs;
use cryptorun_core::types::region::RegionName;

/// The capacity of a feed's update channel. Senders block when it is full.
pub const UPDATES_MAX: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegionUpdate {
    pub region: RegionName,
    pub update: Update,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Update {
    Trades(Vec<Trade>),
    /// Trades that are missing or wrong in the event log. They are stored even if the feed has already seen them.
    Repaired(Vec<Trade>),
    /// The region has sent all trades of the source up to and including `at_us`.
    Complete {
        source: Source,
        at_us: u64,
    },
    /// Information about which trade ids exist, which another region obtained from the venue.
    Evidence {
        source: Source,
        fact: Fact,
    },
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
            Self::Repaired(trades) => own(trades).map(Self::Repaired),
            Self::Complete { source, .. } | Self::Evidence { source, .. } => {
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
