//! Measures how many candles are complete one minute after they close, compared with the venues' own trade lists.

use crate::candle_check::MINUTE_MS;
use crate::verdict::check;
use crate::world::World;
use cryptorun_archive::responses::{DataCandle, DataCandles};
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_lab::probe::Result;
use cryptorun_lab::protocol::Exchange;
use cryptorun_platform::clock::{Clock, SystemClock};
use futures_util::future::try_join_all;
use std::ops::Range;
use tokio::time::sleep;

const COMPLETE_WITHIN: Millis = Millis::secs(60);
/// Candles are requested this long before they are due to be complete, so that the response arrives before that
/// deadline.
const READ_MARGIN: Millis = Millis::secs(1);
const MIN_TIMELY_PERCENT: usize = 99;
/// A pair with at most this many trades in a minute counts as quiet.
const QUIET_TRADES_MAX: u64 = 4;

/// Counts of the checked candles. Each candle counts once per region.
#[derive(Default)]
pub struct Timeliness {
    candles: usize,
    quiet_pair_candles: usize,
    late_candles: Vec<String>,
}

impl Timeliness {
    /// Checks the candles of every minute that both starts and is due to be complete within the next `span`.
    pub(super) async fn measure(world: &World, span: Millis) -> Result<Self> {
        let (begun, mut counted) = (SystemClock.wall(), Self::default());
        for start in (begun.0.next_multiple_of(MINUTE_MS)..).step_by(MINUTE_MS as usize) {
            let due = WallTime(start + MINUTE_MS + COMPLETE_WITHIN.0 - READ_MARGIN.0);
            if due.since(begun) > span {
                break;
            }
            sleep(due.since(SystemClock.wall()).to_duration()).await;
            counted.count_minute(world, WallTime(start)..WallTime(start + MINUTE_MS)).await?;
        }
        Ok(counted)
    }

    async fn count_minute(&mut self, world: &World, minute: Range<WallTime>) -> Result {
        let Range { start, end } = &minute;
        let path = format!("/v1/data/candles?interval=1m&since={start}&until={end}");
        let reads = world.lab.sites.iter().map(|site| world.get::<DataCandles>(site, &path));
        let responses = try_join_all(reads).await?;
        for venue in Exchange::OF_DEMO.map(Exchange::name) {
            for symbol in world.options.symbols() {
                let trades =
                    world.venue.listed_trades((venue, symbol), &minute).await?.len() as u64;
                let is_right = |row: &DataCandle| {
                    (row.venue.as_str(), row.symbol.as_str(), row.trades)
                        == (venue, symbol, Some(trades))
                        && row.complete
                };
                for response in responses.iter().filter(|_| trades > 0) {
                    self.candles += 1;
                    self.quiet_pair_candles += usize::from(trades <= QUIET_TRADES_MAX);
                    if !response.rows.iter().any(is_right) {
                        let region = &response.origin.region;
                        self.late_candles.push(format!("{venue} {symbol} {start} in {region}"));
                    }
                }
            }
        }
        Ok(())
    }

    pub fn check(&self) {
        let Self { candles, quiet_pair_candles, late_candles } = self;
        let name = format!(
            "{MIN_TIMELY_PERCENT} % of closed candles are complete within {COMPLETE_WITHIN}"
        );
        let timely = candles - late_candles.len();
        let examples = &late_candles[..late_candles.len().min(6)];
        let evidence = format!(
            "{timely} of {candles}, {quiet_pair_candles} of quiet pairs; late: {examples:?}"
        );
        check(
            &name,
            *quiet_pair_candles > 0 && 100 * timely >= MIN_TIMELY_PERCENT * candles,
            evidence,
        );
    }
}
