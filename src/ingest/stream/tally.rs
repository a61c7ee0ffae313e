//! Compares a pair's recent trades with the count of trades in the venue's ticker.
//!
//! A ticker's count has an arbitrary origin, so it must first be linked to a trade. A link is proposed when the ticker's
//! last price and quantity are those of exactly one recent trade. It takes effect once the next trade id or the pair's
//! own list has shown that no other trade could have been meant. From then on, each count must name a trade whose price
//! and quantity are the ticker's.

use crate::model::Trade;
use crate::tickers::TradeCount;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use std::collections::VecDeque;

/// Trades are remembered for this long after a newer one, and up to this number.
const REMEMBERED_US: Micros = Micros::mins(2);
const TRADES_MAX: usize = 128;
/// A ticker's day of 24 hours is relied on for this long.
const QUIET_DAY_US: Micros = Micros::hours(23);

#[derive(Debug, Default)]
pub(crate) struct Tally {
    /// Consecutive trades, which end with the pair's last one.
    trades: VecDeque<CountedTrade>,
    link: Option<Link>,
    /// A link that holds once the pair's trades are known up to this time.
    proposed: Option<(Link, Micros)>,
}

#[derive(Debug)]
struct CountedTrade {
    id: TradeId,
    at_us: Micros,
    price: i128,
    /// `None` if the trade has several fills, since the ticker shows only the last one.
    qty: Option<i128>,
    /// The number of fills since the tally began, including this trade's.
    total: u64,
}

/// The ticker showed `count` at the time `at_us`, when the tally was at `total`.
#[derive(Clone, Copy, Debug)]
struct Link {
    count: u64,
    total: u64,
    at_us: Micros,
}

/// The result of comparing a ticker with a pair's trades.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reading {
    /// The ticker has exactly the known trades up to some point.
    Agrees {
        /// The time of the ticker's last trade, if its count has followed the stream up to that trade.
        counted_us: Option<Micros>,
        /// The time of the first known trade that the ticker lacks.
        lacks_us: Option<Micros>,
    },
    /// The ticker counts more trades than are known.
    Ahead,
    Unlinked,
}

/// The times that a comparison needs.
#[derive(Clone, Copy)]
pub(crate) struct TickerTimes {
    /// The time of the response, and a time that the response certainly precedes.
    pub at_us: Micros,
    pub before_us: Micros,
    /// Whether counts start from zero at midnight.
    pub restarts_daily: bool,
}

impl Tally {
    /// Adds the trade that directly follows the others. A trade with an unknown number of fills begins a new tally.
    pub fn add(&mut self, trade: &Trade, fills: Option<u64>) {
        if fills.is_none() {
            *self = Self::default();
        }
        let total = self.trades.back().map_or(0, |it| it.total.saturating_add(fills.unwrap_or(0)));
        let (id, at_us, price) = (trade.id, trade.at_us, trade.wide_price());
        let qty = (fills == Some(1)).then(|| trade.wide_qty());
        self.trades.push_back(CountedTrade { id, at_us, price, qty, total });
        let is_old = |it: &CountedTrade| at_us.saturating_sub(it.at_us) > REMEMBERED_US;
        while self.trades.len() > TRADES_MAX || self.trades.get(1).is_some_and(is_old) {
            self.trades.pop_front();
        }
    }

    pub fn is_empty(&self) -> bool {
        self.trades.is_empty()
    }

    pub fn unlink(&mut self) {
        (self.link, self.proposed) = (None, None);
    }

    /// Returns the time of the oldest remembered trade above `id`.
    pub fn first_time_after(&self, id: TradeId) -> Option<Micros> {
        self.trades.iter().find(|it| it.id > id).map(|it| it.at_us)
    }

    /// Compares a ticker with the trades. `confirmed_to_us` is the time up to which the pair had no later trade.
    pub fn compare(
        &mut self,
        ticker: TradeCount,
        times: TickerTimes,
        confirmed_to_us: Micros,
    ) -> Reading {
        let last_us = self.trades.back().map(|it| it.at_us);
        let known_to_us = confirmed_to_us.max(last_us.unwrap_or(Micros::ZERO));
        let TradeCount::Counted { count, price, qty } = ticker else {
            let is_recent = |at_us: &Micros| times.at_us.saturating_sub(*at_us) < QUIET_DAY_US;
            return match is_recent(&known_to_us) {
                true => Reading::Agrees { counted_us: None, lacks_us: last_us.filter(is_recent) },
                false => Reading::Unlinked,
            };
        };
        if let Some((link, _)) = self.proposed.take_if(|(_, until_us)| *until_us <= known_to_us) {
            self.link = Some(link);
        }
        let is_last = |it: &CountedTrade| it.price == price && it.qty.is_none_or(|it| it == qty);
        let after_midnight = self.link_at_midnight(times, known_to_us);
        for link in after_midnight.into_iter().chain(self.link) {
            if let reading @ Reading::Agrees { .. } = self.read(link, count, is_last) {
                (self.link, self.proposed) = (Some(link), None);
                return reading;
            }
        }
        let reading = self.link.map_or(Reading::Unlinked, |link| self.read(link, count, is_last));
        self.link = self.link.filter(|_| reading == Reading::Ahead);
        let mut matching = self.trades.iter().filter(|it| is_last(it));
        let unique = matching.next().filter(|_| matching.next().is_none());
        let link = unique.map(|it| Link { count, total: it.total, at_us: times.at_us });
        let origin = |link: Link| link.count.wrapping_sub(link.total);
        if link.is_some() && self.proposed.map(|(it, _)| origin(it)) != link.map(origin) {
            self.proposed = link.map(|link| (link, times.before_us));
        }
        reading
    }

    fn read(&self, link: Link, count: u64, is_last: impl Fn(&CountedTrade) -> bool) -> Reading {
        let Some(added) = count.checked_sub(link.count) else { return Reading::Unlinked };
        let total = link.total.saturating_add(added);
        let index = self.trades.partition_point(|it| it.total < total);
        match self.trades.get(index) {
            None => Reading::Ahead,
            Some(trade) if trade.total == total && is_last(trade) => Reading::Agrees {
                counted_us: (added > 0).then_some(trade.at_us),
                lacks_us: self.trades.get(index + 1).map(|next| next.at_us),
            },
            // The ticker is behind all remembered trades. If it shows one of them, only its count is wrong.
            Some(oldest)
                if index == 0 && oldest.total > total && !self.trades.iter().any(&is_last) =>
            {
                Reading::Agrees { counted_us: None, lacks_us: Some(oldest.at_us) }
            }
            Some(_) => Reading::Unlinked,
        }
    }

    /// Returns the link that follows from a restart of the count, for a pair that was known until shortly before it.
    fn link_at_midnight(&self, times: TickerTimes, known_to_us: Micros) -> Option<Link> {
        let at_us = times.at_us / Micros::DAY * Micros::DAY;
        let is_due = times.restarts_daily
            && self.link?.at_us < at_us + REMEMBERED_US
            && at_us.saturating_sub(known_to_us) < REMEMBERED_US;
        let last = self.trades.iter().rfind(|it| it.at_us < at_us).filter(|_| is_due)?;
        Some(Link { count: 0, total: last.total, at_us })
    }
}
