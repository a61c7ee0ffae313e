//! The schedule of a pair's trades, past and future, as a pure function of a seed.
//!
//! Trade `k` happens at a fixed time on a grid that starts at [`EPOCH_US`], at a price that is a function of that time.
//! A restarted simulator therefore knows every trade that it published without storing anything, never reuses an id,
//! and gives all subscribers and REST pages the same trades.
//!
//! Invariants, for a given seed and rate:
//! 1. Ids are 1, 2, 3, … in order of time, and no two trades share a microsecond.
//! 2. A trade's time, price, quantity and side depend only on its id.
//! 3. The book and the trades use the same mid price at any given time.
//!
//! A different seed or rate gives a different history, so both must stay the same across restarts. Pauses, surges, tick
//! size changes and id changes (`numbering.rs`) are injected faults, which a restart forgets.

use super::whole::PairTraits;
use std::ops::Range;
use std::time::Duration;

/// 2025-01-01T00:00:00Z, the start of every trade schedule.
pub const EPOCH_US: u64 = 1_735_689_600_000_000;
/// The end of a pause that lasts until further notice.
pub const NEVER_US: u64 = u64::MAX / 2;

/// Trades are generated in blocks of four. One block in eight is a sweep, in which one taker trades through four price
/// levels.
const TRADES_PER_BLOCK: u64 = 4;
const SWEEP_ONE_IN: u64 = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SimulatedTrade {
    /// The trade's position in the schedule.
    pub number: u64,
    /// The number of times that the venue's ids had restarted before this trade.
    pub series: u32,
    /// The venue's trade id. It equals `number` unless a fault has changed the numbering.
    pub id: u64,
    pub at_us: u64,
    /// The nanosecond part of the trade's time, in addition to `at_us`. Only Kraken's REST API shows it.
    pub nanos: u64,
    /// The price as a fixed-point integer with `price_decimals` decimals.
    pub price: i64,
    /// The pair's precision when the trade happened.
    pub price_decimals: u8,
    /// The quantity as a fixed-point integer with the pair's quantity decimals.
    pub qty: i64,
    /// Whether the taker was the buyer.
    pub buy: bool,
    /// Whether the taker sent a market order instead of a limit order.
    pub is_market_order: bool,
}

impl SimulatedTrade {
    pub fn at_ns(&self) -> u64 {
        self.at_us * 1_000 + self.nanos
    }
}

/// The prices in ticks at which a taker sells and buys.
#[derive(Clone, Copy, Debug)]
pub struct TouchPrices {
    pub bid: i64,
    pub ask: i64,
    pub decimals: u8,
}

/// The trades of one pair at one venue.
#[derive(Clone, Debug)]
pub struct TradeSchedule {
    seed: u64,
    /// The duration of a block of trades, or `None` if the pair never trades.
    block_us: Option<u64>,
    walk: PriceWalk,
    price_decimals: u8,
    traits: Option<PairTraits>,
    /// Periods without trading, sorted and disjoint. Each one postpones all later trades.
    pauses: Vec<Range<u64>>,
    /// Periods without pauses in which the schedule runs faster, in order, each with its factor.
    surges: Vec<(Range<u64>, u64)>,
    /// Periods in which prices have one decimal less.
    large_tick_periods: Vec<Range<u64>>,
    /// The time from which prices are 1,000 times as high.
    repriced_at_us: Option<u64>,
}

impl TradeSchedule {
    /// Creates a schedule with a mean interval of `every` between trades, but at least 100 µs.
    pub fn new(seed: u64, every: Option<Duration>, walk: PriceWalk, price_decimals: u8) -> Self {
        let block_us = every.map(|every| TRADES_PER_BLOCK * (every.as_micros() as u64).max(100));
        Self {
            seed,
            block_us,
            walk,
            price_decimals,
            traits: None,
            pauses: Vec::new(),
            surges: Vec::new(),
            large_tick_periods: Vec::new(),
            repriced_at_us: None,
        }
    }

    /// Applies the spread, trade sizes and listing time of `traits`.
    pub fn with_traits(mut self, traits: PairTraits) -> Self {
        if traits.listed_at_us > EPOCH_US {
            self.pause(EPOCH_US..traits.listed_at_us);
        }
        Self { traits: Some(traits), ..self }
    }

    /// Ends the current pause at `us`.
    pub fn resume(&mut self, us: u64) {
        if let Some(last) = self.pauses.last_mut() {
            last.end = last.end.min(us).max(last.start);
        }
    }

    /// Stops trading during `span`, which must not begin before an earlier pause.
    pub fn pause(&mut self, span: Range<u64>) {
        match self.pauses.last_mut().filter(|last| span.start <= last.end) {
            Some(last) => last.end = last.end.max(span.end),
            None => self.pauses.push(span),
        }
    }

    /// Multiplies the rate of trades from `us` on, for `length_us`. All later trades happen earlier.
    pub fn surge(&mut self, us: u64, length_us: u64, factor: u64) {
        let start = self.without_pauses(us);
        self.surges.push((start..start + length_us, factor.max(1)));
    }

    fn without_pauses(&self, us: u64) -> u64 {
        let begun = self.pauses.iter().filter(|pause| pause.start <= us);
        us - begun.map(|it| it.end.min(us.saturating_add(1)) - it.start).sum::<u64>()
    }

    /// Returns when a time of the undisturbed schedule is reached.
    fn hastened(&self, us: u64) -> u64 {
        self.surges.iter().fold(us, |us, (span, factor)| {
            let within = us.saturating_sub(span.start).min((span.end - span.start) * factor);
            us - within + within / factor
        })
    }

    /// Returns the last time of the undisturbed schedule that is reached by `us`.
    fn unhastened(&self, us: u64) -> u64 {
        self.surges.iter().rev().fold(us, |us, (span, factor)| {
            us + (us + 1).min(span.end).saturating_sub(span.start) * (factor - 1)
        })
    }

    /// Makes the tick ten times as large during `span`.
    pub fn enlarge_tick(&mut self, span: Range<u64>) {
        self.large_tick_periods.push(span);
    }

    /// Multiplies all prices from `us` on by 1,000. Returns false if that has been done before.
    pub fn reprice(&mut self, us: u64) -> bool {
        *self.repriced_at_us.get_or_insert(us) == us
    }

    pub fn touch(&self, us: u64) -> TouchPrices {
        self.touch_with(us, &mut self.walk.cursor())
    }

    /// Returns when trade `id` happens, or `u64::MAX` if never. Ids start at 1.
    pub fn at_us(&self, id: u64) -> u64 {
        let Some(block_us) = self.block_us else { return u64::MAX };
        let mut at = self.unpaused_at_us(block_us, id);
        for pause in &self.pauses {
            if at >= pause.start {
                at = at.saturating_add(pause.end - pause.start);
            }
        }
        at
    }

    pub fn trade(&self, id: u64) -> SimulatedTrade {
        self.trade_with(id, &mut self.walk.cursor())
    }

    /// Returns consecutive trades, at a fraction of the cost of calling [`Self::trade`] for each.
    pub fn trades(&self, ids: Range<u64>) -> impl Iterator<Item = SimulatedTrade> {
        let mut cursor = self.walk.cursor();
        ids.map(move |id| self.trade_with(id, &mut cursor))
    }

    /// Returns the id of the last trade at or before time `us`, or 0 if there is none.
    pub fn last_trade_at(&self, us: u64) -> u64 {
        let us = self.without_pauses(us);
        let (Some(since), Some(block_us)) =
            (self.unhastened(us).checked_sub(EPOCH_US), self.block_us)
        else {
            return 0;
        };
        let first = since / block_us * TRADES_PER_BLOCK + 1;
        let ids = (first..first + TRADES_PER_BLOCK)
            .take_while(|id| self.unpaused_at_us(block_us, *id) <= us);
        ids.last().unwrap_or(first - 1)
    }

    fn trade_with(&self, id: u64, cursor: &mut PriceCursor) -> SimulatedTrade {
        let (block, place) = block_and_offset(id);
        let sweep = self.is_sweep(block);
        let at_us = self.at_us(id);
        let leader =
            if sweep { seeded_hash(self.seed, 4, block) } else { seeded_hash(self.seed, 5, id) };
        let buy = leader & 1 == 1;
        let reach = if sweep { place as i64 } else { 0 };
        let touch = self.touch_with(at_us, cursor);
        let draw = seeded_hash(self.seed, 6, id);
        // Choose the quantity's order of magnitude first and then its value, which gives many small trades and few
        // large ones.
        let size = 1i64 << (12 + draw % 16);
        SimulatedTrade {
            number: id,
            series: 0,
            id,
            at_us,
            nanos: seeded_hash(self.seed, 12, id) % 1_000,
            price: if buy { touch.ask + reach } else { touch.bid - reach },
            price_decimals: touch.decimals,
            qty: self.scale_qty(size + ((draw >> 8) as i64 & (size - 1)), at_us),
            buy,
            is_market_order: sweep || leader & 6 == 0,
        }
    }

    fn touch_with(&self, us: u64, cursor: &mut PriceCursor) -> TouchPrices {
        let (mut mid, mut decimals) = (cursor.mid(us / 1_000), self.price_decimals);
        if self.repriced_at_us.is_some_and(|at_us| at_us <= us) {
            mid *= 1_000;
        }
        if self.large_tick_periods.iter().any(|span| span.contains(&us)) {
            (mid, decimals) = (mid / 10, decimals - 1);
        }
        let half_spread = match &self.traits {
            Some(traits) => mid * traits.half_spread_ppm / 1_000_000,
            None => 0,
        };
        TouchPrices { bid: mid - half_spread, ask: mid + 1 + half_spread, decimals }
    }

    /// Scales a drawn quantity to the pair's mean, and to the activity of the hour. About one hour a day is five times
    /// as active as usual, at all venues at once.
    fn scale_qty(&self, drawn: i64, at_us: u64) -> i64 {
        /// The mean of `drawn` times the mean of `activity`.
        const MEAN_PRODUCT: i64 = 25_165_000 * 18;
        let Some(traits) = &self.traits else { return drawn };
        let draw = seeded_hash(self.walk.seed, 13, at_us / 3_600_000_000);
        let activity = (8 + draw % 16) as i64 * if (draw >> 8).is_multiple_of(24) { 5 } else { 1 };
        let share = ((drawn * activity) << 20) / MEAN_PRODUCT;
        1 + ((share as i128 * traits.mean_qty as i128) >> 20) as i64
    }

    fn unpaused_at_us(&self, block_us: u64, id: u64) -> u64 {
        let (block, place) = block_and_offset(id);
        let start = EPOCH_US + block * block_us;
        if self.is_sweep(block) {
            return self.hastened(
                start + seeded_hash(self.seed, 2, block) % (block_us - TRADES_PER_BLOCK),
            ) + place;
        }
        let quarter = block_us / TRADES_PER_BLOCK;
        self.hastened(start + place * quarter + seeded_hash(self.seed, 3, id) % quarter)
    }

    fn is_sweep(&self, block: u64) -> bool {
        seeded_hash(self.seed, 1, block).is_multiple_of(SWEEP_ONE_IN)
    }
}

/// The mid price as a function of time.
///
/// It sums layers of noise whose amplitude grows with the square root of their period. The result resembles a random
/// walk over short periods, but stays bounded.
#[derive(Clone, Debug)]
pub struct PriceWalk {
    seed: u64,
    central_price: i64,
    /// The amplitude of the slowest layer, in ticks.
    swing: i64,
    /// The layers, each given as log2 of its period in milliseconds, slowest last.
    levels: &'static [u32],
}

impl PriceWalk {
    /// Creates a price series that stays within about ±6 % of `anchor`, with periods from 256 ms to three days.
    pub fn new(seed: u64, anchor: i64) -> Self {
        let levels =
            &[8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 28];
        let central_price = anchor.max(10_000);
        Self { seed, central_price, swing: central_price / 60, levels }
    }

    /// Creates a price series that stays within twice `swing_permille` of `anchor`, with periods from 16 s to 50 days.
    pub fn trending(seed: u64, anchor: i64, swing_permille: i64) -> Self {
        let levels = &[14, 16, 18, 20, 22, 24, 26, 28, 30, 32];
        Self { seed, central_price: anchor, swing: anchor * swing_permille / 1_000, levels }
    }

    pub fn cursor(&self) -> PriceCursor {
        let slowest = self.levels.last().copied().unwrap_or_default();
        let layer = |&level: &u32| {
            let below = slowest - level;
            let half_step = if below % 2 == 1 { 181 } else { 256 }; // The factor 181/256 approximates 1/√2.
            let reach = (self.swing * half_step / 256) >> (below / 2);
            NoiseLayer { level, reach, cell: u64::MAX, from: 0, to: 0 }
        };
        let layers = self.levels.iter().map(layer).collect();
        PriceCursor { seed: self.seed, central_price: self.central_price, layers }
    }
}

/// Evaluates a [`PriceWalk`]. It keeps each layer's current cell, so that nearby times need few hashes.
pub struct PriceCursor {
    seed: u64,
    central_price: i64,
    layers: Vec<NoiseLayer>,
}

struct NoiseLayer {
    level: u32,
    reach: i64,
    cell: u64,
    /// The values at the start and the end of the cell, within ±1024.
    from: i64,
    to: i64,
}

impl PriceCursor {
    /// Returns the mid price in ticks.
    pub fn mid(&mut self, ms: u64) -> i64 {
        let (seed, mut sum) = (self.seed, 0i64);
        for layer in &mut self.layers {
            let (level, cell) = (layer.level, ms >> layer.level);
            if cell != layer.cell {
                let noise =
                    |cell| (seeded_hash(seed, 64 + level as u64, cell) % 2_049) as i64 - 1_024;
                (layer.cell, layer.from, layer.to) = (cell, noise(cell), noise(cell + 1));
            }
            let within = (ms - (cell << level)) as i64;
            sum += (layer.from + (((layer.to - layer.from) * within) >> level)) * layer.reach;
        }
        self.central_price + (sum >> 10)
    }
}

fn block_and_offset(id: u64) -> (u64, u64) {
    let index = id.saturating_sub(1);
    (index / TRADES_PER_BLOCK, index % TRADES_PER_BLOCK)
}

/// Hashes `seed`, `stream` and `number` with SplitMix64's finalizer.
pub fn seeded_hash(seed: u64, stream: u64, number: u64) -> u64 {
    let mut z = seed
        .wrapping_add(stream.wrapping_mul(0xd6e8_feb8_6659_fd93))
        .wrapping_add(number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schedule(rate: u32) -> TradeSchedule {
        TradeSchedule::new(7, Some(Duration::from_secs(1) / rate), PriceWalk::new(7, 600_000), 1)
    }

    #[test]
    fn a_pause_postpones_later_trades_and_skips_no_id() {
        let (plain, mut paused) = (schedule(5), schedule(5));
        let first = plain.last_trade_at(EPOCH_US + 1_000_000_000);
        // The first pause begins exactly at a trade.
        let pauses = [0..3_000_000, 5_000_000..9_000_000]
            .map(|it| plain.at_us(first + 10) + it.start..plain.at_us(first + 10) + it.end);
        pauses.iter().for_each(|pause| paused.pause(pause.clone()));
        for id in first..first + 100 {
            let at = paused.at_us(id);
            assert!(pauses.iter().all(|pause| !pause.contains(&at)), "id {id}");
            assert_eq!((paused.last_trade_at(at - 1), paused.last_trade_at(at)), (id - 1, id));
        }
        assert_eq!(paused.trade(first + 9), plain.trade(first + 9));
        assert_eq!(paused.at_us(first + 99), plain.at_us(first + 99) + 7_000_000);
    }

    #[test]
    fn trade_times_increase_and_last_at_finds_each_trade() {
        for rate in [1, 5, 333, 10_000] {
            let schedule = schedule(rate);
            let first = schedule.last_trade_at(EPOCH_US + 40_000_000_000_000);
            for id in first..first + 2_000 {
                let at = schedule.at_us(id);
                assert!(at < schedule.at_us(id + 1), "rate {rate}, id {id}");
                assert_eq!(schedule.last_trade_at(at), id, "rate {rate}");
                assert_eq!(schedule.last_trade_at(at - 1), id - 1, "rate {rate}");
            }
        }
        assert_eq!(schedule(5).last_trade_at(EPOCH_US - 1), 0);
    }

    #[test]
    fn rate_is_kept_over_a_day() {
        let schedule = schedule(5);
        let day = 86_400 * 1_000_000;
        assert_eq!(
            schedule.last_trade_at(EPOCH_US + 2 * day) - schedule.last_trade_at(EPOCH_US + day),
            432_000
        );
    }

    #[test]
    fn price_wanders_but_neither_jumps_nor_leaves_its_band() {
        let mut walk = PriceWalk::new(3, 600_000).cursor();
        let start = EPOCH_US / 1_000;
        let (mut low, mut high) = (i64::MAX, i64::MIN);
        for second in 0..200_000u64 {
            let mid = walk.mid(start + second * 1_000);
            low = low.min(mid);
            high = high.max(mid);
            assert!((mid - walk.mid(start + second * 1_000 + 20)).abs() < 60);
        }
        assert!(low > 560_000 && high < 640_000, "{low}..{high}");
        assert!(high - low > 2_000, "hardly moves: {low}..{high}");
    }

    #[test]
    fn a_sweep_is_one_taker_through_neighbouring_prices() {
        let schedule = schedule(5);
        let block = (1_000..).find(|block| schedule.is_sweep(*block)).unwrap_or_default();
        let trades: Vec<_> = (block * 4 + 1..=block * 4 + 4).map(|id| schedule.trade(id)).collect();
        assert!(trades.iter().all(|trade| trade.buy == trades[0].buy && trade.is_market_order));
        assert_eq!(trades[3].at_us - trades[0].at_us, 3);
    }
}
