//! The scan panel of the data page: the pairs that pass the user's filters, ranked by one factor.
//!
//! The worker filters and sorts, so the panel's cost does not grow with the number of pairs.

use super::charts::{self, TimeAxis};
use super::widgets::{other_parameters, select};
use crate::page::PageAddress;
use cryptorun_archive::responses::{DataCandle, FactorRow};
use cryptorun_view::args::shell_quote;
use cryptorun_view::client::query;
use cryptorun_view::render::text::{NONE, format_age, format_amount, format_change, format_price};
use maud::{Markup, html};

const ROWS_SHOWN: usize = 20;
const ANY_STATUS: &str = "any";
const CURRENT: &str = "current";
const STATUSES: [&str; 7] =
    [CURRENT, ANY_STATUS, "trading", "halted", "delisted", "unfollowed", "imported"];
/// The orders with their names in the API.
const ORDERS: [(&str, &str); 3] = [("largest move", "abs"), ("highest", "desc"), ("lowest", "asc")];

/// A filter's label, its parameter in the page and the API, its option of `warm scan`, and an example.
const FILTERS: [[&str; 4]; 4] = [
    ["Turnover at least", "min_turnover", "--min-turnover", "250k"],
    ["Spread at most (bps)", "max_spread_bps", "--max-spread", "20"],
    ["Depth at least", "min_depth", "--min-depth", "10k"],
    ["Traded within", "traded_within", "--traded-within", "15m"],
];

/// A column's title, its field in the API, and its cell.
type Column = (&'static str, &'static str, fn(&FactorRow) -> Markup);

const COLUMNS: [Column; 12] = [
    ("Price", "price", |it| number(Some(it.price), format_price)),
    ("1h", "return_1h", |it| change(it.return_1h)),
    ("4h", "return_4h", |it| change(it.return_4h)),
    ("12h", "return_12h", |it| change(it.return_12h)),
    ("24h", "return_24h", |it| change(it.return_24h)),
    ("7d", "return_7d", |it| change(it.return_7d)),
    ("RSI", "rsi", |it| number(it.rsi, |rsi| format!("{rsi:.0}"))),
    ("Rel. volume", "relative_volume", |it| number(it.relative_volume, |it| format!("{it:.2}"))),
    ("Turnover", "turnover_24h", |it| number(it.turnover_24h, format_amount)),
    ("Spread", "spread_mean_bps", |it| number(it.spread_mean_bps, format_amount)),
    ("Depth ±2 %", "depth_2", depth),
    ("Last trade", "last_trade", |it| {
        html! { td { @match it.last_trade_age() { Some(age) => { (format_age(age)) " ago" }, None => (NONE) } } }
    }),
];

/// The filters and the order in a page's address.
pub struct ScanChoices<'a> {
    page: &'a PageAddress,
    sort: &'static str,
    order: (&'static str, &'static str),
}

impl<'a> ScanChoices<'a> {
    pub fn of(page: &'a PageAddress) -> Self {
        let mut fields = COLUMNS.iter().map(|it| it.1);
        let sort = fields.find(|it| page.get("sort") == Some(it)).unwrap_or("return_24h");
        let order = ORDERS.into_iter().find(|it| page.get("order") == Some(it.0));
        Self { page, sort, order: order.unwrap_or(default_order(sort)) }
    }

    /// Returns the parameters of the worker's request. The worker validates the filters.
    pub fn parameters(&self) -> String {
        let filters: String =
            self.filters().map(|(name, _, value)| format!("&{name}={}", query(value))).collect();
        format!("sort={}&order={}&limit={ROWS_SHOWN}{filters}", self.sort, self.order.1)
    }

    /// Returns the equivalent arguments of `cryptorun warm`.
    pub fn arguments(&self) -> String {
        let filters: String = self
            .filters()
            .map(|(_, option, value)| format!(" {option} {}", shell_quote(value)))
            .collect();
        let all = if self.page.get("status") == Some(ANY_STATUS) { " --all" } else { "" };
        format!(
            "scan --sort {} --order {}{filters}{all}",
            self.sort.trim_start_matches("return_"),
            self.order.1
        )
    }

    pub fn form(&self) -> Markup {
        let own = FILTERS.iter().map(|it| it[1]).chain(["status", "order"]);
        html! {
            form.controls #scan-form action="./data#scan" {
                (other_parameters(self.page, &Vec::from_iter(own)))
                @for [label, name, _, example] in FILTERS {
                    label.short { span { (label) } input name=(name) value=[self.page.get(name)] placeholder={ "such as " (example) } maxlength="20"; }
                }
                (select("Status", "status", STATUSES, self.page.get("status").unwrap_or(CURRENT)))
                (select("First", "order", ORDERS.map(|it| it.0), self.order.0))
                button { "Filter" }
            }
        }
    }

    /// Returns the rows to show: the current ones, unless the user has asked for a status.
    pub fn shown<'b>(&self, rows: &'b [FactorRow]) -> Vec<&'b FactorRow> {
        let shows_all = self.page.get("status").is_some_and(|it| it != CURRENT);
        rows.iter().filter(|it| shows_all || it.is_current()).collect()
    }

    /// Draws the table, with each pair's trend from the `candles` on `axis`.
    pub fn table(&self, all: &[FactorRow], candles: &[DataCandle], axis: TimeAxis) -> Markup {
        let rows = self.shown(all);
        let hidden = html! {
            p.muted #scan-hidden {
                "Pairs without current data are hidden. "
                a href={ (self.page.with("status", ANY_STATUS).link()) "#scan" } { "Show them" }
            }
        };
        let has_hidden = rows.len() < all.len();
        if rows.is_empty() {
            return match self.filters().next() {
                _ if has_hidden => hidden,
                Some(_) => {
                    html! { p.muted { "No pair passes the filters. A pair also fails one while that factor is unknown." } }
                }
                None => html! { p.muted { "No pair has a closed candle yet." } },
            };
        }
        let direction = if self.order.1 == "asc" { "ascending" } else { "descending" };
        html! {
            div.scrolls tabindex="0" role="region" aria-label="Factors by pair" {
                table.numbers #scan-table {
                    thead { tr {
                        th scope="col" { "Pair" }
                        th scope="col" { "Trend" }
                        @for (title, field, _) in COLUMNS {
                            th scope="col" aria-sort=[(field == self.sort).then_some(direction)] {
                                a href={ (self.page.with("sort", field).with("order", "").link()) "#scan" } { (title) }
                            }
                        }
                    } }
                    tbody { @for it in rows {
                        tr {
                            td {
                                a href={ (self.page.with("symbol", &it.symbol).with("venue", &it.venue).link()) "#chart" } { (it.symbol) }
                                " " span.muted { (it.venue) @if !matches!(it.status.as_str(), "" | "trading") { ", " (it.status) } @else if !it.is_current() { ", not current" } }
                                @if !it.complete { " " span title=(it.reason) { "~" } span.unseen { " not proven complete" } }
                            }
                            td { (charts::price_trend(it, candles, axis)) }
                            @for (_, _, cell) in COLUMNS { (cell(it)) }
                        }
                    } }
                }
            }
            @if has_hidden { (hidden) }
            p.muted {
                "Choose a title to sort by it. Trend and turnover cover 24 hours, the spread is the mean of 60 seconds in basis "
                "points, and depth is the thinner side. ≥ marks a book that ends within the band, and ~ input that is "
                "estimated or not proven complete; point at it for the reason."
            }
        }
    }

    /// Returns the parameter, the option and the value of each filter that is set.
    fn filters(&self) -> impl Iterator<Item = (&'static str, &'static str, &str)> {
        let status = self.page.get("status").filter(|it| ![CURRENT, ANY_STATUS].contains(it));
        let typed = FILTERS
            .into_iter()
            .filter_map(|[_, name, option, _]| Some((name, option, self.page.get(name)?)));
        typed.chain(status.map(|it| ("status", "--status", it)))
    }
}

fn default_order(field: &str) -> (&'static str, &'static str) {
    let [largest_move, highest, lowest] = ORDERS;
    match field {
        "spread_mean_bps" => lowest,
        _ if field.starts_with("return_") => largest_move,
        _ => highest,
    }
}

fn number(value: Option<f64>, format: fn(f64) -> String) -> Markup {
    html! { td { (value.map_or(NONE.to_owned(), format)) } }
}

fn change(ratio: Option<f64>) -> Markup {
    let class = ratio.filter(|it| *it != 0.0).map(|it| if it < 0.0 { "down" } else { "up" });
    html! { td class=[class] { (ratio.map_or(NONE.to_owned(), format_change)) } }
}

fn depth(row: &FactorRow) -> Markup {
    let Some((bid, ask)) = row.bid_depth_2.zip(row.ask_depth_2) else {
        return number(None, format_amount);
    };
    html! {
        td title={ "bids " (format_amount(bid)) ", asks " (format_amount(ask)) } {
            @if row.depth_complete_2 != Some(true) { "≥" }
            (format_amount(bid.min(ask)))
        }
    }
}
