//! Updates that other regions send to a feed: missing trades, information about which trade ids exist, and watermarks
//! for use while the feed is disconnected.

use super::feed::Fact;
use super::model::{Source, Symbol, Trade};
use cryptorun_core::types::region::RegionName;
use std::collections::BTreeSet;
use tokio::sync::mpsc;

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
    /// Returns the part of the update that concerns these symbols, if any.
    fn filter_by_symbols(&self, symbols: &BTreeSet<Symbol>) -> Option<Self> {
        let own = |trades: &[Trade]| {
            let own = trades.iter().filter(|trade| symbols.contains(&trade.source.symbol));
            let own: Vec<Trade> = own.cloned().collect();
            (!own.is_empty()).then_some(own)
        };
        match self {
            Self::Trades(trades) => own(trades).map(Self::Trades),
            Self::Repaired(trades) => own(trades).map(Self::Repaired),
            Self::Complete { source, .. } | Self::Evidence { source, .. } => {
                symbols.contains(&source.symbol).then(|| self.clone())
            }
        }
    }
}

/// Routes region updates to the connections that carry the affected pairs.
pub struct UpdateRouter(Vec<(BTreeSet<Symbol>, mpsc::Sender<RegionUpdate>)>);

impl UpdateRouter {
    pub fn new(all: impl Iterator<Item = (Vec<Symbol>, mpsc::Sender<RegionUpdate>)>) -> Self {
        Self(all.map(|(symbols, sender)| (symbols.into_iter().collect(), sender)).collect())
    }

    pub async fn send(&self, RegionUpdate { region, update }: &RegionUpdate) {
        for (symbols, sender) in &self.0 {
            if let Some(update) = update.filter_by_symbols(symbols) {
                drop(sender.send(RegionUpdate { region: region.clone(), update }).await);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_util::{symbol, trade};

    #[tokio::test]
    async fn each_connection_receives_only_its_own_pairs() {
        let ((own, mut own_receiver), (others, mut other_receiver)) =
            (mpsc::channel(2), mpsc::channel(2));
        let all = [(vec![symbol("BTC/USD")], own), (vec![symbol("ETH/USD")], others)];
        let region = RegionName::from("us-west-2");
        let sent = RegionUpdate { region, update: Update::Trades(vec![trade(7)]) };
        UpdateRouter::new(all.into_iter()).send(&sent).await;
        assert_eq!(own_receiver.recv().await, Some(sent));
        assert!(other_receiver.try_recv().is_err());
    }
}
