//! The factors that a scan can show, with their names on the command line.

use super::ESTIMATED;
use crate::failure::Failure;
use crate::render::text::{format_age, format_amount, format_change, format_price};
use cryptorun_archive::responses::FactorRow;

/// Precedes a depth that is a lower bound, because the book did not reach the edge of its band.
pub const LOWER_BOUND: char = '≥';

#[derive(Debug)]
pub struct Column {
    /// The name in options. In capitals, it is the column's title.
    pub name: &'static str,
    /// The name in the API.
    pub field: &'static str,
    /// In a narrow terminal, the columns with the lowest priority are hidden first. With 0, a column is shown only on
    /// request.
    pub priority: u8,
    text: fn(&FactorRow) -> Option<String>,
}

#[derive(Clone, Debug)]
pub struct ColumnList(pub Vec<&'static Column>);

const fn column(
    name: &'static str,
    field: &'static str,
    priority: u8,
    text: fn(&FactorRow) -> Option<String>,
) -> Column {
    Column { name, field, priority, text }
}

pub static COLUMNS: [Column; 24] = [
    column("price", "price", 13, |it| Some(format_price(it.price))),
    column("5m", "return_5m", 0, |it| it.return_5m.map(format_change)),
    column("15m", "return_15m", 0, |it| it.return_15m.map(format_change)),
    column("1h", "return_1h", 10, |it| it.return_1h.map(format_change)),
    column("4h", "return_4h", 5, |it| it.return_4h.map(format_change)),
    column("12h", "return_12h", 3, |it| it.return_12h.map(format_change)),
    column("24h", "return_24h", 12, |it| it.return_24h.map(format_change)),
    column("7d", "return_7d", 7, |it| it.return_7d.map(format_change)),
    column("rsi", "rsi", 6, |it| it.rsi.map(|rsi| format!("{rsi:.0}"))),
    column("atr", "atr", 2, |it| it.atr.map(format_price)),
    column("vwap", "vwap", 1, |it| it.vwap.map(format_price)),
    column("rvol", "relative_volume", 4, |it| it.relative_volume.map(format_ratio)),
    column("rvol_15m", "relative_volume_15m", 0, |it| it.relative_volume_15m.map(format_ratio)),
    column("rvol_1h", "relative_volume_1h", 0, |it| it.relative_volume_1h.map(format_ratio)),
    column("turnover", "turnover_24h", 11, |it| it.turnover_24h.map(format_amount)),
    column("spread", "spread_mean_bps", 9, |it| it.spread_mean_bps.map(format_amount)),
    column("spread_now", "spread_bps", 0, |it| it.spread_bps.map(format_amount)),
    column("depth_0_5", "depth_0_5", 0, |it| {
        depth(it.bid_depth_0_5, it.ask_depth_0_5, it.depth_complete_0_5)
    }),
    column("depth_1", "depth_1", 0, |it| {
        depth(it.bid_depth_1, it.ask_depth_1, it.depth_complete_1)
    }),
    column("depth", "depth_2", 8, |it| depth(it.bid_depth_2, it.ask_depth_2, it.depth_complete_2)),
    column("funding", "funding_rate", 0, |it| {
        it.funding_rate.map(|rate| format!("{:+.4}%", 100.0 * rate))
    }),
    column("funding_z", "funding_z", 0, |it| it.funding_z.map(|score| format!("{score:+.1}"))),
    column("oi_24h", "open_interest_change_24h", 0, |it| {
        it.open_interest_change_24h.map(format_change)
    }),
    column("last_trade", "last_trade", 0, |it| {
        it.last_trade_age().map(|age| format_age(age) + " ago")
    }),
];

impl Column {
    pub fn default_sort() -> &'static Self {
        Self::of_field("return_24h").unwrap_or(&COLUMNS[0])
    }

    /// Formats a row's value. An estimate begins with `~`.
    pub fn cell(&self, row: &FactorRow) -> Option<String> {
        let mut doubts = row.doubts();
        let is_estimated =
            doubts.any(|(reason, of)| reason == ESTIMATED && of.contains(&self.field));
        (self.text)(row).map(|text| if is_estimated { format!("~{text}") } else { text })
    }

    /// Returns the column of a field. One side's depth is represented by the column of its band.
    pub fn of_field(field: &str) -> Option<&'static Self> {
        let field = field.trim_start_matches("bid_").trim_start_matches("ask_");
        COLUMNS.iter().find(|it| it.field == field)
    }
}

/// Converts a `--sort` value, such as `24h` or `rvol`, to the name of a field.
pub fn parse_sort(text: &str) -> Result<String, Failure> {
    let name = text.trim().to_lowercase().replace(['-', '.'], "_");
    match COLUMNS.iter().find(|it| it.name == name) {
        Some(column) => Ok(column.field.to_owned()),
        None if Column::of_field(&name).is_some() => Ok(name),
        None => Err(Failure::usage(format!(
            "the factors are {}",
            Vec::from_iter(COLUMNS.iter().map(|it| it.name)).join(", ")
        ))),
    }
}

pub fn parse_list(text: &str) -> Result<ColumnList, Failure> {
    if text.trim().eq_ignore_ascii_case("all") {
        return Ok(ColumnList(COLUMNS.iter().collect()));
    }
    let fields = text.split(',').map(parse_sort).collect::<Result<Vec<_>, _>>()?;
    Ok(ColumnList(fields.iter().filter_map(|it| Column::of_field(it)).collect()))
}

fn format_ratio(ratio: f64) -> String {
    format!("{ratio:.2}")
}

/// Formats the depth of the thinner side.
fn depth(bid: Option<f64>, ask: Option<f64>, is_complete: Option<bool>) -> Option<String> {
    let amount = format_amount(bid?.min(ask?));
    Some(if is_complete == Some(true) { amount } else { format!("{LOWER_BOUND}{amount}") })
}
