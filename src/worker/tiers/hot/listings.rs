//! Asks the venues for their pairs and turnovers on behalf of a user's request.

use super::HotTier;
use crate::ingest::history::{HistoryError, TradeHistory};
use crate::ingest::model::{Symbol, VenueId};
use crate::ingest::tickers::{Turnovers, VenueMarket};
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The longest wait for a venue. It is shorter than a client's timeout, so that one venue cannot hide the others.
const VENUE_TIMEOUT: Duration = Duration::from_secs(5);
const TIMED_OUT: &str = "the venue is slow, or its request limit is used up; try again";

impl HotTier {
    /// Returns the pairs that each venue of the scopes currently lists.
    pub async fn pairs(&self) -> BTreeMap<VenueId, Result<BTreeSet<Symbol>, HistoryError>> {
        let markets = read_markets(self.used_histories(), false).await.into_iter();
        markets
            .map(|(venue, market)| (venue, market.map(VenueMarket::into_trading_pairs)))
            .collect()
    }

    /// Returns the turnovers of each venue of the scopes that reports them in time.
    pub async fn turnovers(&self) -> BTreeMap<VenueId, Turnovers> {
        let markets = read_markets(self.used_histories(), true).await.into_iter();
        markets.filter_map(|(venue, it)| Some((venue, it.ok()?.turnovers?.ok()?))).collect()
    }

    /// Returns a venue's whole list, also if no scope uses the venue.
    pub async fn market(&self, venue: VenueId) -> Result<VenueMarket, HistoryError> {
        let market = tokio::time::timeout(VENUE_TIMEOUT, self.config.history.market(venue, false));
        market.await.unwrap_or(Err(HistoryError::Unavailable(TIMED_OUT)))
    }

    fn used_histories(&self) -> Histories {
        let mut used = self.config.histories.clone();
        used.retain(|venue, _| self.uses_venue(*venue));
        used
    }
}

type Histories = BTreeMap<VenueId, Arc<dyn TradeHistory>>;

async fn read_markets(
    histories: Histories,
    with_turnover: bool,
) -> Vec<(VenueId, Result<VenueMarket, HistoryError>)> {
    let mut requests = Vec::new();
    for (venue, history) in histories {
        requests.push(async move {
            let market = tokio::time::timeout(VENUE_TIMEOUT, history.market(venue, with_turnover));
            (venue, market.await.unwrap_or(Err(HistoryError::Unavailable(TIMED_OUT))))
        });
    }
    join_all(requests).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingest::history::ListedTrades;
    use crate::ingest::model::{IdRange, Source, Trade};
    use cryptorun_core::types::market_time::Micros;
    use std::ops::RangeInclusive;
    use tokio::time::{Instant, sleep};

    struct RespondsAfter(Duration);

    #[async_trait::async_trait]
    impl TradeHistory for RespondsAfter {
        async fn trades(
            &self,
            _: &Source,
            _: Micros,
            _: Micros,
        ) -> Result<Vec<Trade>, HistoryError> {
            unreachable!()
        }

        async fn trades_by_id(
            &self,
            _: &Source,
            _: IdRange,
            _: RangeInclusive<Micros>,
        ) -> Result<ListedTrades, HistoryError> {
            unreachable!()
        }

        async fn market(&self, _: VenueId, _: bool) -> Result<VenueMarket, HistoryError> {
            sleep(self.0).await;
            Ok(VenueMarket { pairs: BTreeMap::new(), turnovers: None })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_venue_does_not_hide_the_others_from_a_client() {
        let mut histories = Histories::new();
        for (venue, seconds) in [(VenueId::Kraken, 1), (VenueId::Binance, 15)] {
            histories.insert(venue, Arc::new(RespondsAfter(Duration::from_secs(seconds))));
        }
        let begun = Instant::now();
        let markets = BTreeMap::from_iter(read_markets(histories, true).await);
        assert!(begun.elapsed() < cryptorun_client::api::ATTEMPT);
        assert!(markets[&VenueId::Kraken].is_ok());
        assert_eq!(markets[&VenueId::Binance].as_ref().unwrap_err().to_string(), TIMED_OUT);
    }
}
