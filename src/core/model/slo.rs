//! The service level objectives: targets, warning and critical levels, and recovery limits.

use crate::model::scope::Tier;
use crate::types::time::Millis;
use serde::{Deserialize, Serialize};

/// Parts per million in one percent.
const PERCENT: u64 = 10_000;

/// A service level objective.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Objective {
    /// Time from a trade's first announcement by any region until it is stored here.
    HotLag,
    /// Share of a feed's trades that is missing.
    HotGaps,
    /// Age of a copy's newest batch.
    WarmLag,
    /// Share of candle reads that the cache serves.
    CacheHits,
    /// Age of a copy's newest table commit.
    ColdLag,
    /// Share of history files that is missing or was recently found damaged.
    Integrity,
    /// Round trip between two regions.
    RoundTrip,
    /// Difference between two clocks.
    ClockSkew,
    /// Share of a venue's pairs whose candles have a recent proof.
    FreshPairs,
}

/// The unit of an objective's values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SloUnit {
    /// Milliseconds; less is better.
    Millis,
    /// Parts per million; less is better.
    Share,
    /// Parts per million; more is better.
    SuccessShare,
}

/// An objective's limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thresholds {
    /// The tier that the objective applies to, or `None` for all tiers.
    pub tier: Option<Tier>,
    pub name: &'static str,
    /// The unit of `target`, `warning` and `critical`.
    pub unit: SloUnit,
    /// A breach ends when the value is back within this limit.
    pub target: u64,
    /// A breach begins when the value is worse than this limit.
    pub warning: u64,
    /// A breach is critical when the value is worse than this limit.
    pub critical: u64,
    /// How long a breach may last.
    pub max_breach_duration: Option<Millis>,
}

impl Objective {
    /// All objectives, in display order.
    pub const ALL: [Self; 9] = [
        Self::HotLag,
        Self::HotGaps,
        Self::WarmLag,
        Self::CacheHits,
        Self::ColdLag,
        Self::Integrity,
        Self::RoundTrip,
        Self::ClockSkew,
        Self::FreshPairs,
    ];

    /// Returns the objective for the age of a tier's copies, if they hold data.
    pub fn of_data_age(tier: Tier) -> Option<Self> {
        match tier {
            Tier::Warm => Some(Self::WarmLag),
            Tier::Cold => Some(Self::ColdLag),
            Tier::Hot | Tier::App => None,
        }
    }

    /// Returns the name in metrics and JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::HotLag => "hot_lag",
            Self::HotGaps => "hot_gaps",
            Self::WarmLag => "warm_lag",
            Self::CacheHits => "cache_hits",
            Self::ColdLag => "cold_lag",
            Self::Integrity => "integrity",
            Self::RoundTrip => "round_trip",
            Self::ClockSkew => "clock_skew",
            Self::FreshPairs => "fresh_pairs",
        }
    }

    pub fn thresholds(self) -> Thresholds {
        use Tier::{Cold, Hot, Warm};
        let row = |tier, name, unit, [target, warning, critical]: [u64; 3], recovery_s: u64| {
            let max_breach_duration = (recovery_s > 0).then(|| Millis::secs(recovery_s));
            Thresholds { tier, name, unit, target, warning, critical, max_breach_duration }
        };
        let (time, share) = (SloUnit::Millis, SloUnit::Share);
        match self {
            Self::HotLag => row(Some(Hot), "replication lag", time, [500, 1_000, 5_000], 30),
            Self::HotGaps => row(Some(Hot), "gaps of a feed", share, [0, 1_000, PERCENT], 60),
            Self::WarmLag => {
                row(Some(Warm), "batch sync lag", time, [60_000, 90_000, 300_000], 120)
            }
            Self::CacheHits => {
                let levels = [90 * PERCENT, 85 * PERCENT, 70 * PERCENT];
                row(Some(Warm), "cache hits", SloUnit::SuccessShare, levels, 300)
            }
            Self::ColdLag => {
                row(Some(Cold), "file sync lag", time, [300_000, 600_000, 1_800_000], 3_600)
            }
            Self::Integrity => row(Some(Cold), "integrity errors", share, [0, 100, 1_000], 86_400),
            Self::FreshPairs => {
                let levels = [95 * PERCENT, 90 * PERCENT, 70 * PERCENT];
                row(Some(Warm), "fresh pairs", SloUnit::SuccessShare, levels, 0)
            }
            Self::RoundTrip => row(None, "round trip", time, [150, 200, 500], 0),
            Self::ClockSkew => row(None, "clock skew", time, [100, 500, 1_000], 60),
        }
    }
}

impl Thresholds {
    /// Returns whether `value` is worse than `limit`.
    pub fn is_worse_than(&self, value: u64, limit: u64) -> bool {
        if self.unit == SloUnit::SuccessShare { value < limit } else { value > limit }
    }

    pub fn is_within_target(&self, value: u64) -> bool {
        !self.is_worse_than(value, self.target)
    }

    /// Returns the level of a value.
    pub fn level(&self, value: u64) -> Level {
        match value {
            value if self.is_worse_than(value, self.critical) => Level::Crit,
            value if self.is_worse_than(value, self.warning) => Level::Warn,
            _ => Level::Ok,
        }
    }
}

/// Returns `part` of `all` in parts per million. The result is rounded up, so that a nonzero `part` never gives zero.
pub fn parts_per_million(part: u64, all: u64) -> u64 {
    part.saturating_mul(100 * PERCENT).div_ceil(all.max(part).max(1))
}

/// Measures how long breaches of one objective last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecoveryTimer {
    breached_at: Option<Millis>,
    last_breach_duration: Option<Millis>,
}

impl RecoveryTimer {
    /// Records a sample. `now` is a reading of a monotonic clock.
    pub fn sample(&mut self, thresholds: &Thresholds, value: u64, now: Millis) {
        if thresholds.is_worse_than(value, thresholds.warning) {
            self.breached_at.get_or_insert(now);
        } else if thresholds.is_within_target(value) {
            self.last_breach_duration = self.breached_for(now).or(self.last_breach_duration);
            self.breached_at = None;
        }
    }

    /// Returns how long the current breach has lasted.
    pub fn breached_for(&self, now: Millis) -> Option<Millis> {
        self.breached_at.map(|at| Millis(now.0.saturating_sub(at.0)))
    }

    /// Returns how long the last finished breach lasted.
    pub fn last_recovery(&self) -> Option<Millis> {
        self.last_breach_duration
    }
}

/// The state of a metric against its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Level {
    /// Not past the warning threshold. The value may still miss the target.
    Ok,
    /// Past the warning threshold.
    Warn,
    /// Past the critical threshold.
    Crit,
}

impl std::fmt::Display for Level {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Ok => "ok",
            Self::Warn => "WARN",
            Self::Crit => "CRIT",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn breach_lasts_from_warning_until_back_within_target() {
        let (thresholds, mut timer) = (Objective::HotLag.thresholds(), RecoveryTimer::default());
        for (second, value) in [(1, 900), (2, 1_500), (5, 900)] {
            timer.sample(&thresholds, value, Millis::secs(second));
        }
        assert_eq!(timer.breached_for(Millis::secs(6)), Some(Millis::secs(4)));
        assert_eq!(timer.last_recovery(), None);
        timer.sample(&thresholds, 400, Millis::secs(9));
        assert_eq!(timer.breached_for(Millis::secs(9)), None);
        assert_eq!(timer.last_recovery(), Some(Millis::secs(7)));
    }
}
