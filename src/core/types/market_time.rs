//! The units of time in market data: venues date trades in microseconds, and candles cover minutes.

use crate::types::time::{Millis, WallTime};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::{Add, AddAssign, Div, Mul, Range, Rem, Sub, SubAssign};
use std::time::Duration;

/// Microseconds: a time since the Unix epoch, or a span.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Micros(pub u64);

impl Micros {
    pub const ZERO: Self = Self(0);
    pub const SECOND: Self = Self::secs(1);
    pub const MINUTE: Self = Self::mins(1);
    pub const HOUR: Self = Self::hours(1);
    pub const DAY: Self = Self::days(1);
    pub const MAX: Self = Self(u64::MAX);

    pub const fn secs(secs: u64) -> Self {
        Self(secs * 1_000_000)
    }

    pub const fn mins(mins: u64) -> Self {
        Self::secs(mins * 60)
    }

    pub const fn hours(hours: u64) -> Self {
        Self::mins(hours * 60)
    }

    pub const fn days(days: u64) -> Self {
        Self::hours(days * 24)
    }

    /// Returns the millisecond that contains this time.
    pub const fn wall(self) -> WallTime {
        WallTime(self.0 / 1000)
    }

    /// Returns the minute that contains this time.
    pub const fn minute(self) -> Minute {
        Minute(self.0 / Self::MINUTE.0)
    }

    /// Returns the first minute that begins at or after this time.
    pub const fn next_whole_minute(self) -> Minute {
        Minute(self.0.div_ceil(Self::MINUTE.0))
    }

    pub const fn to_duration(self) -> Duration {
        Duration::from_micros(self.0)
    }

    /// Returns the number as SQLite and Arrow store it.
    pub const fn cast_signed(self) -> i64 {
        self.0.cast_signed()
    }

    /// Returns the start of `times`, and each time within it that is a whole number of steps later.
    pub fn steps(times: Range<Self>, step: Self) -> impl Iterator<Item = Self> {
        (times.start.0..times.end.0)
            .step_by(usize::try_from(step.0).unwrap_or(usize::MAX))
            .map(Self)
    }

    /// Rounds down to a multiple of `step`.
    #[must_use]
    pub const fn floor(self, step: Self) -> Self {
        Self(self.0 - self.0 % step.0)
    }

    #[must_use]
    pub const fn next_multiple_of(self, step: Self) -> Self {
        Self(self.0.next_multiple_of(step.0))
    }

    pub const fn is_multiple_of(self, step: Self) -> bool {
        self.0.is_multiple_of(step.0)
    }

    pub const fn div_ceil(self, step: Self) -> u64 {
        self.0.div_ceil(step.0)
    }

    #[must_use]
    pub const fn abs_diff(self, other: Self) -> Self {
        Self(self.0.abs_diff(other.0))
    }

    #[must_use]
    pub const fn saturating_add(self, span: Self) -> Self {
        Self(self.0.saturating_add(span.0))
    }

    #[must_use]
    pub const fn saturating_sub(self, other: Self) -> Self {
        Self(self.0.saturating_sub(other.0))
    }

    #[must_use]
    pub const fn saturating_mul(self, factor: u64) -> Self {
        Self(self.0.saturating_mul(factor))
    }

    pub fn checked_add(self, span: Self) -> Option<Self> {
        self.0.checked_add(span.0).map(Self)
    }

    pub fn checked_sub(self, other: Self) -> Option<Self> {
        self.0.checked_sub(other.0).map(Self)
    }
}

impl WallTime {
    pub const fn micros(self) -> Micros {
        Micros(self.0.saturating_mul(1000))
    }
}

impl Millis {
    pub const fn micros(self) -> Micros {
        Micros(self.0.saturating_mul(1000))
    }
}

impl From<Duration> for Micros {
    /// Saturates at [`Micros::MAX`].
    fn from(span: Duration) -> Self {
        Self(u64::try_from(span.as_micros()).unwrap_or(u64::MAX))
    }
}

/// The number of a minute since the Unix epoch.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Minute(pub u64);

impl Minute {
    pub const ZERO: Self = Self(0);
    pub const MAX: Self = Self(u64::MAX);

    pub const fn start(self) -> Micros {
        Micros::MINUTE.saturating_mul(self.0)
    }

    pub const fn end(self) -> Micros {
        self.start().saturating_add(Micros::MINUTE)
    }

    pub fn each(minutes: Range<Self>) -> impl DoubleEndedIterator<Item = Self> {
        (minutes.start.0..minutes.end.0).map(Self)
    }

    #[must_use]
    pub const fn saturating_sub(self, minutes: u64) -> Self {
        Self(self.0.saturating_sub(minutes))
    }

    pub fn checked_sub(self, minutes: u64) -> Option<Self> {
        self.0.checked_sub(minutes).map(Self)
    }

    /// Returns the first minute of the interval of this length that contains this minute.
    #[must_use]
    pub const fn floor(self, minutes: u64) -> Self {
        Self(self.0 - self.0 % minutes)
    }

    #[must_use]
    pub const fn next_multiple_of(self, minutes: u64) -> Self {
        Self(self.0.next_multiple_of(minutes))
    }

    /// Returns the minutes since `earlier`, or zero if that is later.
    pub const fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

operators! {
    Add::add(a: Micros, b: Micros) -> Micros = Micros(a.0 + b.0);
    Sub::sub(a: Micros, b: Micros) -> Micros = Micros(a.0 - b.0);
    Rem::rem(a: Micros, b: Micros) -> Micros = Micros(a.0 % b.0);
    Div::div(a: Micros, b: Micros) -> u64 = a.0 / b.0;
    Div::div(a: Micros, b: u64) -> Micros = Micros(a.0 / b);
    Mul::mul(a: Micros, b: u64) -> Micros = Micros(a.0 * b);
    Mul::mul(a: u64, b: Micros) -> Micros = Micros(a * b.0);
    Add::add(a: Minute, b: u64) -> Minute = Minute(a.0 + b);
    Sub::sub(a: Minute, b: u64) -> Minute = Minute(a.0 - b);
}

impl AddAssign for Micros {
    fn add_assign(&mut self, span: Self) {
        *self = *self + span;
    }
}

impl SubAssign for Micros {
    fn sub_assign(&mut self, span: Self) {
        *self = *self - span;
    }
}

plain_number!(Micros, Minute);
