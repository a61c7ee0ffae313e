//! Filters, sorts and limits the factor rows of one time.

use super::{ApiResult, FactorsQuery, parameters, problem};
use crate::query::factors::STATUSES;
use cryptorun_archive::export::{ExportCell, ExportRow};
use cryptorun_archive::responses::FactorRow;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_platform::settings::{parse_amount, parse_duration};
use serde::Deserialize;

type Cell = fn(&FactorRow) -> ExportCell<'_>;

/// The sort keys that are not numeric columns. A depth is that of the thinner side.
const DERIVED_KEYS: [(&str, Cell); 4] = [
    ("depth_0_5", |it| ExportCell::Float(thinner(it.bid_depth_0_5, it.ask_depth_0_5))),
    ("depth_1", |it| ExportCell::Float(thinner(it.bid_depth_1, it.ask_depth_1))),
    ("depth_2", |it| ExportCell::Float(thinner(it.bid_depth_2, it.ask_depth_2))),
    ("last_trade", |it| ExportCell::Float(it.last_trade.map(|at| at.0 as f64))),
];

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Order {
    #[default]
    Desc,
    Asc,
    /// Sorts by absolute value, largest first.
    Abs,
}

/// A row passes a condition only if it has the value in question.
#[derive(Default)]
pub struct RowFilter {
    min_turnover: Option<f64>,
    statuses: Vec<&'static str>,
    /// The longest time since a row's `last_trade`.
    traded_within: Option<Millis>,
    max_spread_bps: Option<f64>,
    min_depth: Option<f64>,
    sort: Option<(Cell, Order)>,
    limit: Option<usize>,
}

impl RowFilter {
    pub fn new(q: &FactorsQuery) -> ApiResult<Self> {
        let invalid = |name: &str, why: &dyn std::fmt::Display| {
            problem(400, "malformed_query", format!("{name}: {why}"))
        };
        let amount = |name, text: &Option<String>| {
            text.as_deref().map(parse_amount).transpose().map_err(|error| invalid(name, &error))
        };
        let status = |name: &str| {
            let known = STATUSES.into_iter().find(|it| it.eq_ignore_ascii_case(name));
            known.ok_or_else(|| {
                invalid("status", &format!("must be one of {}", STATUSES.join(", ")))
            })
        };
        if q.max_spread_bps.is_some_and(|it| it.is_nan() || it < 0.0) {
            return Err(invalid("max_spread_bps", &"must be a number that is not negative"));
        }
        let traded_within = q.traded_within.as_deref().map(parse_duration).transpose();
        // A past row has only the start of its last trade's minute.
        let unknown_ms = q.as_of.as_ref().or(q.since.as_ref()).map_or(0, |_| Millis::mins(1).0);
        Ok(Self {
            min_turnover: amount("min_turnover", &q.min_turnover)?,
            statuses: parameters::split_list(q.status.as_deref())
                .map(status)
                .collect::<Result<_, _>>()?,
            traded_within: traded_within
                .map_err(|error| invalid("traded_within", &error))?
                .map(|it| Millis(Millis::from(it).0.saturating_add(unknown_ms))),
            max_spread_bps: q.max_spread_bps,
            min_depth: amount("min_depth", &q.min_depth)?,
            sort: q.sort.as_deref().map(sort_key).transpose()?.map(|key| (key, q.order)),
            limit: q.limit,
        })
    }

    pub fn needs_books(&self) -> bool {
        self.max_spread_bps.or(self.min_depth).is_some()
    }

    /// Returns the rows to serve for the time `now`. Rows that are not current come last.
    pub fn apply(&self, rows: impl Iterator<Item = FactorRow>, now: WallTime) -> Vec<FactorRow> {
        let rank = |row: &FactorRow| match self.sort.map(|(key, order)| (key(row), order)) {
            Some((ExportCell::Float(Some(value)), Order::Asc)) => value,
            Some((ExportCell::Float(Some(value)), Order::Desc)) => -value,
            Some((ExportCell::Float(Some(value)), Order::Abs)) => -value.abs(),
            _ => f64::INFINITY,
        };
        let mut rows: Vec<_> = rows.filter(|it| self.passes(it, now)).map(Some).collect();
        // Rows are large, so only their indexes are sorted.
        let mut order: Vec<_> =
            rows.iter().flatten().map(|it| (!it.is_current(), rank(it))).zip(0..).collect();
        order.sort_by(|(a, _), (b, _)| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)));
        order
            .into_iter()
            .take(self.limit.unwrap_or(usize::MAX))
            .filter_map(|(_, index): (_, usize)| rows[index].take())
            .collect()
    }

    fn passes(&self, row: &FactorRow, now: WallTime) -> bool {
        let at_least =
            |least: Option<f64>, value: Option<f64>| least.is_none_or(|it| value >= Some(it));
        let silence = row.last_trade.map(|at| now.since(at));
        at_least(self.min_turnover, row.turnover_24h)
            && at_least(self.min_depth, thinner(row.bid_depth_2, row.ask_depth_2))
            && self
                .max_spread_bps
                .is_none_or(|most| row.spread_mean_bps.is_some_and(|it| it <= most))
            && self.traded_within.is_none_or(|most| silence.is_some_and(|it| it <= most))
            && (self.statuses.is_empty() || self.statuses.contains(&row.status.as_str()))
    }
}

fn thinner(bid: Option<f64>, ask: Option<f64>) -> Option<f64> {
    Some(bid?.min(ask?))
}

fn sort_key(name: &str) -> ApiResult<Cell> {
    let example = FactorRow::default();
    let keys = || {
        let columns = FactorRow::COLUMNS.iter().copied();
        columns
            .filter(|(_, cell)| matches!(cell(&example), ExportCell::Float(_)))
            .chain(DERIVED_KEYS)
    };
    keys().find(|it| it.0.eq_ignore_ascii_case(name)).map(|it| it.1).ok_or_else(|| {
        let known: Vec<&str> = keys().map(|it| it.0).collect();
        problem(400, "unknown_factor", format!("sort must be one of {}", known.join(", ")))
    })
}
