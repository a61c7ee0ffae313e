//! Column definitions for exported trades, candles, factors, funding and coverage.

use super::ExportCell::{
    Boolean, Decimal, Float, Integer, OptionalBoolean, OptionalDecimal, OptionalTime, Text, Time,
};
use super::{Column, ExportCell, ExportRow};
use crate::interval::Interval;
use crate::responses::FactorRow;
use crate::series::{IntervalCandle, MinuteSum};
use crate::tables::funding::{FundingRow, MatchedContract};
use crate::tables::trades::synthetic_ids::is_synthetic_id;
use crate::tables::trades::{TableTrade, Taker};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::{DataVerdict, Quality};
use cryptorun_core::types::symbol::Symbol;
use cryptorun_core::wire::{IdSpan, MissingTrades, SourceCoverage};

impl ExportRow for TableTrade {
    const COLUMNS: &'static [Column<Self>] = &[
        ("venue", |it| Text(&it.venue)),
        ("symbol", |it| Text(it.symbol.as_str())),
        ("id", |it| Integer(Some(it.id).filter(|id| !is_synthetic_id(*id)).map(u64::from))),
        ("time", |it| Time(it.at_us)),
        ("price", |it| Decimal(it.price)),
        ("quantity", |it| Decimal(it.quantity)),
        ("taker", |it| Text(it.taker.as_str())),
    ];

    fn example() -> Self {
        let symbol = Symbol::parse_exact("A/B").expect("A/B is a symbol");
        let (id, at_us, price, quantity) = Default::default();
        Self { venue: "".into(), symbol, id, at_us, price, quantity, taker: Taker::Unknown }
    }
}

impl ExportRow for IntervalCandle {
    const COLUMNS: &'static [Column<Self>] = &[
        ("venue", |it| Text(&it.candle.venue)),
        ("symbol", |it| Text(it.candle.symbol.as_str())),
        ("interval", |it| Text(it.interval.as_str())),
        ("time", |it| Time(it.candle.open_us)),
        ("open", |it| Decimal(it.candle.open)),
        ("high", |it| Decimal(it.candle.high)),
        ("low", |it| Decimal(it.candle.low)),
        ("close", |it| Decimal(it.candle.close)),
        ("volume", |it| Decimal(it.candle.volume)),
        ("quote_volume", |it| OptionalDecimal(it.candle.quote_volume)),
        ("trades", |it| Integer(it.candle.trades)),
        ("closed", |it| Boolean(it.closed)),
        ("complete", |it| Boolean(it.candle.complete)),
        ("revision", |it| Integer(Some(it.candle.revision.into()))),
        ("quality", |it| Text(it.verdict.quality().as_str())),
        ("reason", |it| Text(it.verdict.reason())),
        ("taker_buy_volume", |it| OptionalDecimal(it.candle.taker_buy_volume)),
        ("origin", |it| Text(it.candle.origin.as_str())),
        ("price_break", |it| Boolean(it.price_break)),
    ];

    fn example() -> Self {
        let candle = MinuteSum::of(&TableTrade::example()).finish(|_| false);
        Self::new(Interval::Minute, candle, true, DataVerdict::default())
    }
}

impl ExportRow for FactorRow {
    const COLUMNS: &'static [Column<Self>] = &[
        ("venue", |it| Text(&it.venue)),
        ("symbol", |it| Text(&it.symbol)),
        ("as_of", |it| Time(it.as_of.micros())),
        ("price", |it| Float(Some(it.price))),
        ("return_1h", |it| Float(it.return_1h)),
        ("return_4h", |it| Float(it.return_4h)),
        ("return_12h", |it| Float(it.return_12h)),
        ("return_24h", |it| Float(it.return_24h)),
        ("return_7d", |it| Float(it.return_7d)),
        ("rsi", |it| Float(it.rsi)),
        ("atr", |it| Float(it.atr)),
        ("vwap", |it| Float(it.vwap)),
        ("relative_volume", |it| Float(it.relative_volume)),
        ("complete", |it| Boolean(it.complete)),
        ("quality", |it| quality(it.quality)),
        ("reason", |it| Text(&it.reason)),
        ("staleness", |it| Integer(Some(it.staleness.0))),
        ("status", |it| Text(&it.status)),
        ("turnover_24h", |it| Float(it.turnover_24h)),
        ("spread_bps", |it| Float(it.spread_bps)),
        ("spread_mean_bps", |it| Float(it.spread_mean_bps)),
        ("bid_depth_0_5", |it| Float(it.bid_depth_0_5)),
        ("ask_depth_0_5", |it| Float(it.ask_depth_0_5)),
        ("bid_depth_1", |it| Float(it.bid_depth_1)),
        ("ask_depth_1", |it| Float(it.ask_depth_1)),
        ("bid_depth_2", |it| Float(it.bid_depth_2)),
        ("ask_depth_2", |it| Float(it.ask_depth_2)),
        ("depth_complete_0_5", |it| OptionalBoolean(it.depth_complete_0_5)),
        ("depth_complete_1", |it| OptionalBoolean(it.depth_complete_1)),
        ("depth_complete_2", |it| OptionalBoolean(it.depth_complete_2)),
        ("last_trade", |it| OptionalTime(it.last_trade.map(|at| at.micros()))),
        ("origin", |it| Text(it.origin.as_str())),
        ("revised", |it| Boolean(it.revised)),
        ("time", |it| OptionalTime(it.time.map(|at| at.micros()))),
        ("in_universe", |it| OptionalBoolean(it.in_universe)),
        ("current", |it| OptionalBoolean(it.current)),
        ("known_at", |it| OptionalTime(it.known_at.map(|at| at.micros()))),
        ("price_quality", |it| quality(it.qualities.price_quality)),
        ("return_1h_quality", |it| quality(it.qualities.return_1h_quality)),
        ("return_4h_quality", |it| quality(it.qualities.return_4h_quality)),
        ("return_12h_quality", |it| quality(it.qualities.return_12h_quality)),
        ("return_24h_quality", |it| quality(it.qualities.return_24h_quality)),
        ("return_7d_quality", |it| quality(it.qualities.return_7d_quality)),
        ("rsi_quality", |it| quality(it.qualities.rsi_quality)),
        ("atr_quality", |it| quality(it.qualities.atr_quality)),
        ("vwap_quality", |it| quality(it.qualities.vwap_quality)),
        ("relative_volume_quality", |it| quality(it.qualities.relative_volume_quality)),
        ("turnover_24h_quality", |it| quality(it.qualities.turnover_24h_quality)),
        ("return_5m", |it| Float(it.return_5m)),
        ("return_15m", |it| Float(it.return_15m)),
        ("relative_volume_15m", |it| Float(it.relative_volume_15m)),
        ("relative_volume_1h", |it| Float(it.relative_volume_1h)),
        ("return_5m_quality", |it| quality(it.qualities.return_5m_quality)),
        ("return_15m_quality", |it| quality(it.qualities.return_15m_quality)),
        ("relative_volume_15m_quality", |it| quality(it.qualities.relative_volume_15m_quality)),
        ("relative_volume_1h_quality", |it| quality(it.qualities.relative_volume_1h_quality)),
        ("funding_rate", |it| Float(it.funding_rate)),
        ("funding_z", |it| Float(it.funding_z)),
        ("funding_venues", |it| Integer(Some(it.funding_venues))),
        ("open_interest_change_24h", |it| Float(it.open_interest_change_24h)),
        ("reconstructed", |it| Boolean(it.reconstructed)),
    ];

    fn example() -> Self {
        Self::default()
    }
}

pub struct RateRow(pub FundingRow);
pub struct OpenInterestRow(pub FundingRow);

/// Puts the columns of a kind of funding row between those that both kinds have.
macro_rules! funding_columns {
    ($($own:expr),+ $(,)?) => {
        &[
            ("venue", |it| Text(&it.0.contract.venue)),
            ("symbol", |it| Text(it.0.contract.symbol.as_str())),
            ("time", |it| Time(it.0.at_us)),
            ("known_at", |it| Time(it.0.known_us)),
            ("interval_seconds", |it| Integer(Some(it.0.interval_seconds))),
            $($own,)+
            ("contract", |it| Text(&it.0.contract.name)),
            ("pairs", |it| Text(&it.0.contract.pairs)),
        ]
    };
}

impl ExportRow for RateRow {
    const COLUMNS: &'static [Column<Self>] = funding_columns![
        ("rate", |it| Float(it.0.rate)),
        ("rate_per_hour", |it| Float(it.0.rate_per_hour())),
    ];

    fn example() -> Self {
        let TableTrade { venue, symbol, .. } = TableTrade::example();
        let (name, pairs, at_us, known_us, interval_seconds, rate, open_interest, price) =
            Default::default();
        let contract = MatchedContract { venue, symbol, name, pairs }.into();
        Self(FundingRow { contract, at_us, known_us, interval_seconds, rate, open_interest, price })
    }
}

impl ExportRow for OpenInterestRow {
    const COLUMNS: &'static [Column<Self>] = funding_columns![
        ("predicted_rate", |it| Float(it.0.rate)),
        ("open_interest", |it| Float(it.0.open_interest)),
        ("price", |it| Float(it.0.price)),
    ];

    fn example() -> Self {
        Self(RateRow::example().0)
    }
}

/// A source's coverage in one scope, with counts in place of the lists of missing trades.
#[derive(Default)]
pub struct CoverageRow {
    region: String,
    scope: String,
    venue: String,
    symbol: String,
    state: String,
    expected: Option<IdSpan>,
    missing_trades: u64,
    lost_trades: u64,
    confirmed_to_us: Micros,
    staleness_ms: Option<u64>,
    quality: Option<Quality>,
}

impl From<SourceCoverage> for CoverageRow {
    fn from(coverage: SourceCoverage) -> Self {
        let count =
            |all: &[MissingTrades]| all.iter().map(|it| it.ids.last - it.ids.first + 1).sum();
        Self {
            region: coverage.region.to_string(),
            scope: coverage.scope.to_string(),
            venue: coverage.venue,
            symbol: coverage.symbol,
            state: coverage.state.to_string(),
            expected: coverage.expected,
            missing_trades: count(&coverage.holes),
            lost_trades: count(&coverage.lost),
            confirmed_to_us: coverage.confirmed_to.micros(),
            staleness_ms: coverage.staleness.map(|it| it.0),
            quality: coverage.quality,
        }
    }
}

impl ExportRow for CoverageRow {
    const COLUMNS: &'static [Column<Self>] = &[
        ("region", |it| Text(&it.region)),
        ("scope", |it| Text(&it.scope)),
        ("venue", |it| Text(&it.venue)),
        ("symbol", |it| Text(&it.symbol)),
        ("state", |it| Text(&it.state)),
        ("first_id", |it| Integer(it.expected.map(|ids| ids.first))),
        ("last_id", |it| Integer(it.expected.map(|ids| ids.last))),
        ("missing_trades", |it| Integer(Some(it.missing_trades))),
        ("lost_trades", |it| Integer(Some(it.lost_trades))),
        ("confirmed_to", |it| Time(it.confirmed_to_us)),
        ("staleness", |it| Integer(it.staleness_ms)),
        ("quality", |it| quality(it.quality)),
    ];

    fn example() -> Self {
        Self::default()
    }
}

fn quality(quality: Option<Quality>) -> ExportCell<'static> {
    Text(quality.map_or("", Quality::as_str))
}
