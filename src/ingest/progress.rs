//! Logs the progress of a feed's backfill.
//!
//! After a restart, hundreds of symbols may lack minutes of trades. The log shows operators how many are left.

use cryptorun_platform::boxed;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::feed::FeedReport;

const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The number of symbols with gaps, and the total number of missing trades.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RepairProgress {
    pub symbols: usize,
    pub trades: u64,
}

impl RepairProgress {
    pub fn of(report: &FeedReport) -> Self {
        let lacking = report.symbols.values().map(|symbol| symbol.ids_missing);
        lacking.filter(|trades| *trades > 0).fold(Self::default(), |sum, trades| Self {
            symbols: sum.symbols + 1,
            trades: sum.trades + trades,
        })
    }
}

/// Logs the progress periodically while trades are missing, until `stop` is cancelled.
#[boxed]
pub async fn run(venue: String, report: watch::Receiver<Arc<FeedReport>>, stop: CancellationToken) {
    let mut before = RepairProgress::default();
    while stop.run_until_cancelled(tokio::time::sleep(LOG_INTERVAL)).await.is_some() {
        let now = RepairProgress::of(&report.borrow());
        let RepairProgress { symbols, trades } = now;
        if now != RepairProgress::default() {
            tracing::info!(venue, symbols, trades, "backfilling missed trades");
        } else if before != now {
            tracing::info!(venue, "backfill complete");
        }
        before = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::feed::SymbolReport;
    use crate::test_util::symbol;

    #[test]
    fn progress_counts_symbols_with_gaps_and_missing_trades() {
        let lacks = |ids_missing| SymbolReport { ids_missing, ..SymbolReport::default() };
        let symbols = [("BTC/USD", 0), ("ETH/USD", 40), ("SOL/USD", 2)];
        let symbols = symbols.map(|(name, missing)| (symbol(name), lacks(missing))).into();
        let report = FeedReport { symbols, ..FeedReport::default() };
        assert_eq!(RepairProgress::of(&report), RepairProgress { symbols: 2, trades: 42 });
        assert_eq!(RepairProgress::of(&FeedReport::default()), RepairProgress::default());
    }
}
