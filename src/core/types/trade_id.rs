//! The id of a trade within its source.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::{Add, AddAssign, Sub};

/// A trade's id as it is stored. Venues count up by one, so ids can be stepped by a number of trades.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TradeId(pub u64);

impl TradeId {
    pub const ZERO: Self = Self(0);
    pub const MAX: Self = Self(u64::MAX);
    /// Venues' ids fit a signed column. Higher ids are made up for imported trades that have none.
    pub const VENUE_MAX: Self = Self(i64::MAX.cast_unsigned());

    #[must_use]
    pub const fn saturating_add(self, trades: u64) -> Self {
        Self(self.0.saturating_add(trades))
    }

    #[must_use]
    pub const fn saturating_sub(self, trades: u64) -> Self {
        Self(self.0.saturating_sub(trades))
    }

    #[must_use]
    pub const fn wrapping_add(self, trades: u64) -> Self {
        Self(self.0.wrapping_add(trades))
    }

    #[must_use]
    pub const fn wrapping_sub(self, trades: u64) -> Self {
        Self(self.0.wrapping_sub(trades))
    }

    pub fn checked_add(self, trades: u64) -> Option<Self> {
        self.0.checked_add(trades).map(Self)
    }

    pub fn checked_sub(self, trades: u64) -> Option<Self> {
        self.0.checked_sub(trades).map(Self)
    }

    /// Returns how far this id is above `earlier`, or zero if it is not.
    pub const fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    pub const fn abs_diff(self, other: Self) -> u64 {
        self.0.abs_diff(other.0)
    }

    #[must_use]
    pub const fn midpoint(self, other: Self) -> Self {
        Self(self.0.midpoint(other.0))
    }

    /// Returns the number as SQLite and Arrow store it.
    pub const fn cast_signed(self) -> i64 {
        self.0.cast_signed()
    }
}

operators! {
    Add::add(a: TradeId, b: u64) -> TradeId = TradeId(a.0 + b);
    Sub::sub(a: TradeId, b: u64) -> TradeId = TradeId(a.0 - b);
    Sub::sub(a: TradeId, b: TradeId) -> u64 = a.0 - b.0;
}

impl AddAssign<u64> for TradeId {
    fn add_assign(&mut self, trades: u64) {
        self.0 += trades;
    }
}

impl PartialEq<u64> for TradeId {
    fn eq(&self, number: &u64) -> bool {
        self.0 == *number
    }
}

plain_number!(TradeId);
