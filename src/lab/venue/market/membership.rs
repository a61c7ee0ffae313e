//! Lists and delists pairs while the market runs. A restart forgets both.

use super::listing::ListedPair;
use super::{FaultError, MarketEvent, SimulatedMarket, State};
use crate::venue::pair::{PAIRS_MAX, PairName};
use crate::venue::profile::PairListingStatus;
use crate::venue::schedule::NEVER_US;
use crate::venue::whole::new_listing;
use cryptorun_core::types::symbol::Symbol;

/// The maximum number of pairs in a market, including those that were listed while it ran.
const LISTED_PAIRS_MAX: usize = 2 * PAIRS_MAX;

impl SimulatedMarket {
    /// Opens trading in a new, suspended or delisted pair. Does nothing if the pair is trading.
    pub fn list(&self, symbol: &Symbol) -> Result<(), FaultError> {
        let mut state = self.lock();
        let now_us = self.advance_locked(&mut state);
        let index = match state.position(PairName::Symbol(symbol.as_str())) {
            Some(index) if state.pairs[index].listing_status == PairListingStatus::Trading => {
                return Ok(());
            }
            Some(index) => {
                state.pairs[index].schedule.resume(now_us + 1);
                index
            }
            None if state.pairs.len() >= LISTED_PAIRS_MAX => {
                return Err(FaultError::TooManyPairs(LISTED_PAIRS_MAX));
            }
            None => {
                let index = state.pairs.len();
                let profile = new_listing(symbol.base(), symbol.quote(), now_us + 1);
                let place = (self.exchange, index);
                state.pairs.push(ListedPair::new(place, profile, self.seed, None, now_us));
                index
            }
        };
        self.set_listing_status(&mut state, index, PairListingStatus::Trading);
        Ok(())
    }

    /// Ends trading in a pair. Does nothing if the venue does not list the pair.
    pub fn delist(&self, symbol: &Symbol) {
        let mut state = self.lock();
        let now_us = self.advance_locked(&mut state);
        if let Some(index) = state.listed(PairName::Symbol(symbol.as_str())) {
            state.pairs[index].schedule.pause(now_us + 1..NEVER_US);
            self.set_listing_status(&mut state, index, PairListingStatus::Delisted);
        }
    }

    fn set_listing_status(&self, state: &mut State, index: usize, status: PairListingStatus) {
        let listed = &mut state.pairs[index];
        (listed.listing_status, listed.faults.halt) = (status, None);
        listed.next_trade_us = listed.schedule.at_us(listed.last_published_trade + 1);
        self.publish(MarketEvent::Listing(listed.pair, status));
    }
}
