//! Price breaks: large steps after which a name may belong to another asset, or to another unit of it.
//!
//! A step between two consecutive prices is a break only if trading was interrupted there. The interruption is either
//! known, or shows as a pause that is far longer than the pair's usual ones. Any other step is a real move.

use crate::break_decisions::BreakVerdict;
use crate::interval::Interval;
use crate::series::IntervalCandle;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::{DataVerdict, is_large_step};
use cryptorun_core::types::time::WallTime;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// A pause is taken for a halt if it lasts this long, and is this many times as long as every pause between the
/// candles before it.
const HALT_MIN_US: Micros = Micros::mins(10);
const HALT_FACTOR: u64 = 4;
/// The least and the most candles that show a pair's usual pauses.
const USUAL_CANDLES: Range<usize> = 6..24;
/// Nothing is known about a gap between parts of a history, so a step across it is a break only from this factor.
const GAP_STEP_MIN: i128 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum BreakCause {
    Delisting,
    /// The venue restarted the pair's trade ids.
    NewIds,
    Halt,
    /// The pair had no trades for far longer than usual.
    Pause,
    /// The step lies between two parts of fetched or imported history.
    Gap,
}

/// A time in which the venue is known to have interrupted a pair.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interruption {
    pub cause: BreakCause,
    pub times_us: Range<Micros>,
}

/// `GET /v1/data/breaks`: a price break, and the decision about it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PriceBreak {
    pub venue: String,
    pub symbol: String,
    /// The start of the first candle with a new price.
    pub time: WallTime,
    /// Absent, like the prices, if only a user's decision marks the break.
    pub cause: Option<BreakCause>,
    pub price_before: Option<f64>,
    pub price_after: Option<f64>,
    /// Absent until a user decides. Factors across the break are null meanwhile.
    pub verdict: Option<BreakVerdict>,
    pub decided_by: Option<String>,
}

/// A break in a source's candles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundBreak {
    pub cause: BreakCause,
    /// The first candle with a new price.
    pub times_us: Range<Micros>,
    pub prices: [i128; 2],
}

/// The evidence about one source besides its candles.
pub struct BreakEvidence<'a> {
    pub interruptions: &'a [Interruption],
    /// The time from which the source was recorded live.
    pub live_from_us: Micros,
    /// As in [`crate::factors::GapVerdict`].
    pub gap_verdict: &'a dyn Fn(Interval, Range<Micros>, bool) -> DataVerdict,
}

impl Interruption {
    pub fn at(cause: BreakCause, at_us: Micros) -> Self {
        Self { cause, times_us: at_us..at_us.saturating_add(Micros(1)) }
    }
}

impl PriceBreak {
    /// Returns the name by which the tables know the source.
    pub fn source(&self) -> String {
        format!("{}:{}", self.venue, self.symbol)
    }
}

impl BreakCause {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Delisting => "delisting",
            Self::NewIds => "new ids",
            Self::Halt => "halt",
            Self::Pause => "pause",
            Self::Gap => "gap",
        }
    }
}

impl BreakEvidence<'_> {
    /// Returns the break between `candles[index]` and the candle before it.
    pub fn before(&self, candles: &[IntervalCandle], index: usize) -> Option<FoundBreak> {
        let (earlier, later) = (&candles[index.checked_sub(1)?], &candles[index]);
        let prices = [earlier.candle.close, later.candle.open];
        if !is_large_step(prices[0], prices[1]) {
            return None;
        }
        let (pause, times_us) = (earlier.times_us().end..later.candle.open_us, later.times_us());
        let cause =
            self.interruption_within(earlier.candle.open_us..times_us.end).or_else(|| {
                let is_linked = earlier.links_gaps() || later.links_gaps();
                match (self.gap_verdict)(later.interval, pause.clone(), is_linked).voids_values() {
                    _ if pause.end.saturating_sub(pause.start) < HALT_MIN_US => None,
                    true => {
                        let is_extreme =
                            prices[0].max(prices[1]) / GAP_STEP_MIN >= prices[0].min(prices[1]);
                        (is_extreme && pause.start <= self.live_from_us).then_some(BreakCause::Gap)
                    }
                    false => is_unusual(&pause, &candles[..index]).then_some(BreakCause::Pause),
                }
            })?;
        Some(FoundBreak { cause, times_us, prices })
    }

    /// Returns the break between a candle's open and its close.
    pub fn within(&self, candle: &IntervalCandle) -> Option<FoundBreak> {
        let (prices, times_us) = ([candle.candle.open, candle.candle.close], candle.times_us());
        let is_large = is_large_step(prices[0], prices[1]);
        let cause = is_large.then(|| self.interruption_within(times_us.clone()))??;
        Some(FoundBreak { cause, times_us, prices })
    }

    fn interruption_within(&self, times: Range<Micros>) -> Option<BreakCause> {
        let overlaps =
            |it: &&Interruption| it.times_us.start < times.end && times.start < it.times_us.end;
        self.interruptions.iter().filter(overlaps).map(|it| it.cause).min()
    }
}

fn is_unusual(pause: &Range<Micros>, earlier: &[IntervalCandle]) -> bool {
    let usual = &earlier[earlier.len().saturating_sub(USUAL_CANDLES.end)..];
    let pauses =
        usual.windows(2).map(|two| two[1].candle.open_us.saturating_sub(two[0].times_us().end));
    usual.len() >= USUAL_CANDLES.start
        && pause.end - pause.start
            > pauses.max().unwrap_or(Micros::ZERO).saturating_mul(HALT_FACTOR)
}
