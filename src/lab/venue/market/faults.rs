//! Starts and ends the faults that change a venue's market for all clients.

use super::listing::{BookSource, ListedPair};
use super::{MarketEvent, SimulatedMarket, State};
use crate::protocol::{PairFault, VenueFault};
use crate::venue::pair::PairName;
use crate::venue::profile::PairListingStatus;
use cryptorun_core::types::symbol::SymbolError;
use std::sync::Arc;

/// The reason that a fault cannot be injected.
#[derive(Debug, thiserror::Error)]
pub enum FaultError {
    #[error("the venue does not trade {0} now")]
    NotTrading(String),
    #[error("the book of {0} is a recording; its tick is fixed")]
    RecordedBook(String),
    #[error("the price of {0} is a recording, or has been multiplied already")]
    FixedPrice(String),
    #[error("{0} is not an HTTP error status")]
    NotAnErrorStatus(u16),
    #[error(transparent)]
    Symbol(#[from] SymbolError),
    #[error("cannot delist {0}: the venue does not list it")]
    NotListed(String),
    #[error("cannot list another pair: the venue has {0}; restart it to forget the listings")]
    TooManyPairs(usize),
}

impl SimulatedMarket {
    /// Forwards a fault to every session, in order with the market events.
    pub fn relay_fault(&self, fault: VenueFault) {
        self.publish(MarketEvent::Fault(Arc::new(fault)));
    }

    /// Stops all trading for `ms`. The order books keep changing.
    pub fn pause_trades(&self, ms: u64) {
        let mut state = self.lock();
        let now_us = self.advance_locked(&mut state);
        state.pairs.iter_mut().for_each(|listed| pause(listed, now_us, ms));
    }

    pub fn begin_surge(&self, factor: u8, ms: u64) {
        let mut state = self.lock();
        let now_us = self.advance_locked(&mut state);
        for listed in &mut state.pairs {
            listed.schedule.surge(now_us + 1, end_us(0, ms), factor.into());
            listed.next_trade_us = listed.schedule.at_us(listed.last_published_trade + 1);
        }
    }

    pub fn begin_maintenance(&self, ms: u64) {
        let mut state = self.lock();
        let now_us = self.advance_locked(&mut state);
        state.pairs.iter_mut().for_each(|listed| pause(listed, now_us, ms));
        state.maintenance_until_us = state.maintenance_until_us.max(Some(end_us(now_us, ms)));
        self.publish(MarketEvent::Maintenance(true));
    }

    /// Starts a fault of one pair.
    pub fn begin_pair_fault(
        &self,
        symbol: &str,
        fault: PairFault,
        ms: u64,
    ) -> Result<(), FaultError> {
        let mut state = self.lock();
        let now_us = self.advance_locked(&mut state);
        let listed = find_trading_pair(&mut state, symbol)?;
        let until_us = end_us(now_us, ms);
        match fault {
            PairFault::Suspend
            | PairFault::Delist
            | PairFault::Redenominate
            | PairFault::ReuseTicker => {
                if matches!(fault, PairFault::Redenominate | PairFault::ReuseTicker) {
                    if matches!(listed.source, BookSource::Recorded(_))
                        || !listed.schedule.reprice(until_us)
                    {
                        return Err(FaultError::FixedPrice(symbol.to_owned()));
                    }
                    self.publish_book(listed.clear_book(now_us));
                }
                if fault == PairFault::ReuseTicker {
                    listed.numbering.restart(listed.last_published_trade + 1);
                }
                pause(listed, now_us, ms);
                listed.faults.halt = Some((listed.listing_status, until_us));
                listed.listing_status = match fault {
                    PairFault::Delist | PairFault::ReuseTicker => PairListingStatus::Delisted,
                    _ => PairListingStatus::Suspended,
                };
                self.publish(MarketEvent::Listing(listed.pair, listed.listing_status));
            }
            PairFault::Refuse => listed.faults.refused_until_us = until_us,
            PairFault::FarBid => listed.faults.far_bid_until_us = until_us,
            PairFault::BadBook => listed.faults.bad_book_until_us = until_us,
            PairFault::BadRow => {
                listed.faults.bad_rows.insert(listed.last_published_trade + 1);
            }
            PairFault::SilentTrades => listed.faults.silent_period_us = now_us + 1..until_us,
            PairFault::RestartIds => listed.numbering.restart(listed.last_published_trade + 1),
            PairFault::ForgetHistory => {
                listed.faults.oldest_listed = listed.last_published_trade;
                if listed.faults.silent_period_us.contains(&now_us) {
                    let first =
                        listed.schedule.last_trade_at(listed.faults.silent_period_us.start - 1) + 1;
                    listed.faults.bad_rows.extend(first..listed.last_published_trade);
                }
            }
            PairFault::TickSize if matches!(listed.source, BookSource::Recorded(_)) => {
                return Err(FaultError::RecordedBook(symbol.to_owned()));
            }
            PairFault::TickSize => {
                listed.schedule.enlarge_tick(now_us + 1..until_us);
                listed.faults.large_tick_until_us = listed.faults.large_tick_until_us.max(until_us);
                self.apply_tick_size(listed, now_us + 1);
            }
        }
        Ok(())
    }

    /// Leaves `ids` ids unused before the pair's next trade.
    pub fn skip_ids(&self, symbol: &str, ids: u32) -> Result<(), FaultError> {
        let mut state = self.lock();
        self.advance_locked(&mut state);
        let listed = find_trading_pair(&mut state, symbol)?;
        listed.numbering.skip(listed.last_published_trade + 1, ids.into());
        Ok(())
    }

    /// Ends the faults that have expired. Call this before publishing the trades up to `now_us`, so that clients learn
    /// of a change, such as a new tick size, before they receive trades that it affects.
    pub(super) fn end_faults(&self, state: &mut State, now_us: u64) {
        if state.maintenance_until_us.take_if(|until_us| *until_us <= now_us).is_some() {
            self.publish(MarketEvent::Maintenance(false));
        }
        for listed in &mut state.pairs {
            if let Some((listing_status, _)) =
                listed.faults.halt.take_if(|(_, until)| *until <= now_us)
            {
                listed.listing_status = listing_status;
                self.publish(MarketEvent::Listing(listed.pair, listing_status));
            }
            if (1..=now_us).contains(&listed.faults.large_tick_until_us) {
                listed.faults.large_tick_until_us = 0;
                self.apply_tick_size(listed, now_us);
            }
        }
    }

    /// Replaces the order book with a new book that uses the tick size in effect at `at_us`.
    fn apply_tick_size(&self, listed: &mut ListedPair, at_us: u64) {
        self.publish_book(listed.clear_book(at_us));
        listed.pair.price_decimals = listed.schedule.touch(at_us).decimals;
        self.publish(MarketEvent::Listing(listed.pair, listed.listing_status));
        self.publish_book(listed.step_book(at_us));
    }
}

fn find_trading_pair<'a>(
    state: &'a mut State,
    symbol: &str,
) -> Result<&'a mut ListedPair, FaultError> {
    let listed = state.position(PairName::Symbol(symbol)).map(|index| &mut state.pairs[index]);
    let listed = listed.filter(|it| it.listing_status == PairListingStatus::Trading);
    listed.ok_or_else(|| FaultError::NotTrading(symbol.to_owned()))
}

fn pause(listed: &mut ListedPair, now_us: u64, ms: u64) {
    listed.schedule.pause(now_us + 1..end_us(now_us, ms));
    listed.next_trade_us = listed.schedule.at_us(listed.last_published_trade + 1);
}

/// Returns a fault's end time. The duration is clamped to between a millisecond and about 30 years.
fn end_us(now_us: u64, ms: u64) -> u64 {
    now_us + ms.clamp(1, 1_000_000_000_000) * 1_000
}
