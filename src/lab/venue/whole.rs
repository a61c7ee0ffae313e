//! The pairs of a whole market, and the pairs that are listed while the simulator runs.
//!
//! A pair's traits depend only on its rank, so they do not change with the number of pairs.
//!
//! | rank | mean time between trades | daily turnover at Kraken | half of the spread |
//! |---|---|---|---|
//! | 0 | 3 s | $400 million | under 1 bp |
//! | 200 | 53 s | $140,000 | 4 to 12 bp |
//! | 300 | 78 s | $80,000 | 6 to 18 bp |
//! | 600 | 76 min | $900 | 12 to 36 bp |

use super::candles::DAY_US;
use super::pair::{PAIRS_MAX, Pair};
use super::profile::{Activity, PairListingStatus, PairProfile, Realism};
use super::schedule::{EPOCH_US, seeded_hash};
use crate::protocol::Exchange;
use std::sync::LazyLock;
use std::time::Duration;

const FIRST_QUIET_RANK: u64 = 300;
/// The pairs before this rank trade at every venue.
const FIRST_MISSING_RANK: usize = 20;
/// The pairs before this rank have books of 1,000 levels.
const FIRST_SHALLOW_RANK: u64 = 6;
/// When the suspended and delisted pairs stopped trading. It is fixed so that a restart does not change their history.
pub const HALTED_AT_US: u64 = EPOCH_US + 300 * DAY_US;

/// This pair is listed shortly before that time, so that one day has both a listing and delistings.
const LISTED_BEFORE_HALT_RANK: u64 = 25;

/// One US dollar, in the unit of the prices below.
const DOLLAR: i64 = 100_000_000;
const STABLECOINS: [&str; 5] = ["USDT", "USDC", "DAI", "PYUSD", "TUSD"];
/// The most traded currencies, and their central prices in tenths of a cent.
#[rustfmt::skip]
const KNOWN_CURRENCIES: [(&str, i64); 56] = [
    ("BTC", 60_000_000), ("ETH", 3_000_000), ("SOL", 150_000), ("XRP", 2_100), ("USDT", 1_000), ("DOGE", 160),
    ("ADA", 620), ("USDC", 1_000), ("SUI", 2_900), ("LINK", 15_000), ("LTC", 88_000), ("AVAX", 24_000),
    ("XLM", 280), ("DOT", 4_300), ("BCH", 420_000), ("TRX", 250), ("XMR", 230_000), ("UNI", 7_400),
    ("AAVE", 210_000), ("NEAR", 2_800), ("HBAR", 170), ("ATOM", 4_600), ("TAO", 340_000), ("ALGO", 210),
    ("ARB", 410), ("FIL", 2_700), ("DAI", 1_000), ("INJ", 12_000), ("ZEC", 45_000), ("ETC", 19_000),
    ("ICP", 5_300), ("APT", 5_100), ("CRV", 640), ("FET", 730), ("OP", 760), ("TIA", 2_400),
    ("SEI", 240), ("POL", 230), ("ONDO", 880), ("RENDER", 3_900), ("GRT", 95), ("STX", 720),
    ("LDO", 930), ("XTZ", 640), ("SAND", 290), ("MANA", 280), ("PYUSD", 1_000), ("COMP", 44_000),
    ("SNX", 690), ("KSM", 15_500), ("FLOW", 390), ("MINA", 220), ("CHZ", 42), ("GALA", 17),
    ("BAT", 140), ("TUSD", 1_000),
];

/// The pairs in order of turnover, each with the central price of its base currency in dollars.
static RANKING: LazyLock<Vec<(Pair, i64)>> =
    LazyLock::new(|| (0..PAIRS_MAX).map(ranked_pair).collect());

/// How a pair's prices, trade sizes and book differ from those of other pairs.
#[derive(Clone, Copy, Debug)]
pub struct PairTraits {
    /// The amplitude of the slowest price movement, in thousandths of the central price.
    pub swing_permille: i64,
    /// The distance from the mid price to the best bid and ask, in millionths.
    pub half_spread_ppm: i64,
    /// The distance between two levels of the book, in millionths of the mid price.
    pub level_gap_ppm: i64,
    /// The mean quantity of a trade, in the pair's smallest unit.
    pub mean_qty: i64,
    pub listed_at_us: u64,
}

pub fn listing_status(exchange: Exchange, rank: usize) -> PairListingStatus {
    match (rank + 3 * exchange as usize) % 60 {
        // Its dollar pairs take the place of the ranking's own pairs of USDT.
        _ if exchange == Exchange::BinanceCom && RANKING[rank].0.symbol.contains("USDT") => {
            PairListingStatus::Absent
        }
        _ if rank < FIRST_MISSING_RANK => PairListingStatus::Trading,
        0 => PairListingStatus::Absent,
        1 => PairListingStatus::Delisted,
        2 => PairListingStatus::Suspended,
        _ => PairListingStatus::Trading,
    }
}

pub fn profile(exchange: Exchange, rank: usize, realism: Realism) -> PairProfile {
    let ((pair, price), listing_status) = (RANKING[rank], listing_status(exchange, rank));
    let has_usdc = realism.quotes && exchange == Exchange::Okx;
    let pair = match has_usdc && pair.quote == "USD" && !STABLECOINS.contains(&pair.base) {
        true => Pair::new(pair.base, "USDC", price),
        false if exchange == Exchange::BinanceCom && pair.quote == "USD" => {
            Pair::new(pair.base, "USDT", price)
        }
        false => pair,
    };
    let (rank, draw) = (rank as u64, name_hash(pair.symbol));
    let quiet = rank.saturating_sub(FIRST_QUIET_RANK);
    let trade_ms = 3_000 + 250 * rank.min(FIRST_QUIET_RANK) + 50 * quiet * quiet;
    let levels = if rank < FIRST_SHALLOW_RANK { 1_000 } else { 120 + draw % 181 };
    let book_ms = if realism.books { 1_000 / 14 } else { 250 + 20 * rank + 50 * quiet };
    let activity = Activity {
        book_every: Some(Duration::from_millis(book_ms)),
        trade_every: Some(Duration::from_millis(trade_ms)),
        levels: levels as usize,
    };
    // Turnover falls with the rank to the power of 1.5, and faster among the quiet pairs.
    let turnover = 6_400_000_000 / ((rank + 1) * (256 * (rank + 1)).isqrt()) * 10 / (10 + quiet);
    let eighths = match exchange {
        Exchange::Kraken => 8,
        Exchange::Binance => 1,
        Exchange::Coinbase => 16,
        Exchange::Okx => 4,
        Exchange::BinanceCom => 80,
    };
    let trade_cents = turnover * eighths * trade_ms / (8 * 864_000);
    let is_listed_later = rank >= 40 && rank % 10 == 5;
    let traits = PairTraits {
        swing_permille: swing_permille(pair.base),
        half_spread_ppm: (2 * rank * (100 + (draw >> 8) % 200) / 100) as i64,
        level_gap_ppm: if rank == 0 { 15 } else { (50_000 / levels) as i64 },
        mean_qty: quantity(&pair, price, trade_cents),
        listed_at_us: match rank {
            LISTED_BEFORE_HALT_RANK => HALTED_AT_US - DAY_US / 2,
            _ => EPOCH_US + u64::from(is_listed_later) * ((draw >> 16) % 450) * DAY_US,
        },
    };
    PairProfile { pair, activity, listing_status, traits: Some(traits) }
}

/// Returns the profile of a pair that begins to trade at `now_us`, as busily as new listings do.
pub fn new_listing(base: &str, quote: &str, now_us: u64) -> PairProfile {
    let price = invented_price(base);
    let (pair, second) = (Pair::new(base, quote, price), Duration::from_secs(1));
    let traits = PairTraits {
        swing_permille: swing_permille(base),
        half_spread_ppm: 500,
        level_gap_ppm: 300,
        mean_qty: quantity(&pair, price, 200_000),
        listed_at_us: now_us,
    };
    let activity =
        Activity { book_every: Some(2 * second), trade_every: Some(3 * second), levels: 150 };
    PairProfile { pair, activity, listing_status: PairListingStatus::Trading, traits: Some(traits) }
}

pub fn name_hash(name: &str) -> u64 {
    name.bytes().fold(0, |hash, byte| seeded_hash(hash, 14, byte.into()))
}

/// Returns the pair of a rank. Every sixteenth pair quotes a known currency in something other than dollars.
fn ranked_pair(rank: usize) -> (Pair, i64) {
    let (round, place) = (rank / 16, rank % 16);
    if place != 8 {
        let (base, price) = currency(rank - round - usize::from(place > 8));
        return (Pair::new(&base, "USD", price), price);
    }
    let (base, price) = currency(round / 3);
    let (quote, quoted) = match round % 3 {
        0 => ("EUR", price / 100 * 92),
        1 if base != "USDT" => ("USDT", price),
        // A cheaper currency would have too few digits in BTC.
        _ if base != "BTC" && price >= 6 * DOLLAR => ("BTC", price / 60_000),
        1 => ("CHF", price / 100 * 88),
        _ => ("GBP", price / 100 * 79),
    };
    (Pair::new(&base, quote, quoted), price)
}

/// Returns a currency's name and central price. Those after the known ones are invented.
fn currency(number: usize) -> (String, i64) {
    if let Some((name, price)) = KNOWN_CURRENCIES.get(number) {
        return ((*name).to_owned(), price * (DOLLAR / 1_000));
    }
    let syllables: [&[&str]; 4] = [
        &["B", "D", "K", "L", "S", "T", "V"],
        &["A", "E", "I", "O", "U"],
        &["L", "N", "R", "T", "V", "Z"],
        &["IA", "ON", "EX", "YN", "IS", "UM"],
    ];
    // There are 1,260 names. The factor shares no divisor with that number, so no name repeats.
    let (mut rest, mut name) = (number * 611, String::new());
    for choices in syllables {
        name.push_str(choices[rest % choices.len()]);
        rest /= choices.len();
    }
    let price = invented_price(&name);
    (name, price)
}

/// Returns a price between $0.001 and $100.
fn invented_price(name: &str) -> i64 {
    let draw = name_hash(name);
    (100 + (draw % 900) as i64) * 10i64.pow(3 + ((draw >> 16) % 5) as u32)
}

fn swing_permille(base: &str) -> i64 {
    match base {
        _ if STABLECOINS.contains(&base) => 1,
        "BTC" => 160,
        _ => 200 + (name_hash(base) >> 32) as i64 % 180,
    }
}

/// Returns the quantity, in the pair's smallest unit, that costs `cents` at `price`.
fn quantity(pair: &Pair, price: i64, cents: u64) -> i64 {
    let units = 10i128.pow(pair.qty_decimals.into());
    (i128::from(cents.max(100)) * i128::from(DOLLAR / 100) * units / i128::from(price)) as i64
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::types::symbol::Symbol;
    use std::collections::BTreeSet;

    #[test]
    fn every_pair_has_its_own_valid_names() {
        let pairs = || RANKING.iter().map(|it| it.0);
        let joined = |it: Pair| format!("{}{}", it.base, it.quote);
        assert_eq!(pairs().map(joined).collect::<BTreeSet<_>>().len(), PAIRS_MAX);
        assert_eq!(pairs().map(|it| it.rest_key).collect::<BTreeSet<_>>().len(), PAIRS_MAX);
        for pair in pairs() {
            assert_eq!(pair.symbol.parse::<Symbol>().unwrap().as_str(), pair.symbol);
            assert!(pair.base != pair.quote && pair.central_price >= 10_000, "{pair:?}");
        }
    }
}
