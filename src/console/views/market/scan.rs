//! The scan: the pairs that pass the user's filters, ranked by one factor. The worker filters and sorts.

use crate::cache::Reading;
use crate::monitor::NodeSnapshot;
use crate::page::PageAddress;
use crate::sources::market::{ScopeCopy, matches_search, warm_scopes};
use crate::views::incidents::down_venues;
use crate::views::widgets::{
    Pager, cell, command, count_of, field, labelled_select, other_parameters, render_reading,
    seconds, select, time_of_day,
};
use cryptorun_archive::responses::{DataFactors, FactorRow};
use cryptorun_view::args::shell_quote;
use cryptorun_view::client::query;
use cryptorun_view::render::text::NONE;
use cryptorun_view::scan::columns::{COLUMNS, Column, parse_sort};
use cryptorun_view::scan::{self, Filter, ORDERS, STATUSES, default_order, input_cell};
use maud::{Markup, html};

const ROWS_PER_PAGE: usize = 50;
const ANY_STATUS: &str = "any";
const CURRENT: &str = "current";
/// The labels of [`ORDERS`].
const ORDER_LABELS: [&str; 3] = ["highest", "lowest", "largest move"];
/// These columns are shown only while they rank the pairs.
const RARE_COLUMNS: [&str; 3] = ["spread_now", "depth_0_5", "depth_1"];
const LAST_COLUMNS: [&str; 2] = ["atr", "vwap"];
/// Each filter with its label, its option of `warm scan`, and an example.
const FILTERS: [(Filter, &str, &str, &str); 4] = [
    (scan::MIN_TURNOVER, "Turnover ≥", "--min-turnover", "250k"),
    (scan::MAX_SPREAD, "Spread ≤", "--max-spread", "20bps"),
    (scan::MIN_DEPTH, "Depth ≥", "--min-depth", "10k"),
    (scan::TRADED_WITHIN, "Traded within", "--traded-within", "15m"),
];

/// The filters and the order in a page's address.
pub struct ScanChoices<'a> {
    page: &'a PageAddress,
    sort: &'static Column,
    order: &'static str,
    status: &'static str,
}

impl<'a> ScanChoices<'a> {
    pub fn of(page: &'a PageAddress) -> Self {
        let sort = page.get("sort").and_then(|it| parse_sort(it).ok());
        let sort = sort.and_then(|it| Column::of_field(&it)).unwrap_or(Column::default_sort());
        let order = ORDERS.into_iter().find(|it| page.get("order") == Some(it));
        let status = statuses().find(|it| page.get("status") == Some(it)).unwrap_or(CURRENT);
        Self { page, sort, order: order.unwrap_or(default_order(sort.field)), status }
    }

    /// Returns the parameters of the worker's request.
    pub fn parameters(&self) -> String {
        let filters = self.filters().map(|(name, value, ..)| format!("&{name}={}", query(&value)));
        format!("sort={}&order={}{}", self.sort.field, self.order, String::from_iter(filters))
    }

    /// Returns the rows that match the search: the current ones, unless the user has asked for a status.
    pub fn shown<'b>(&self, rows: &'b [FactorRow]) -> Vec<&'b FactorRow> {
        self.found(rows).filter(|it| self.status != CURRENT || it.is_current()).collect()
    }

    pub fn render(
        &self,
        snapshot: &NodeSnapshot,
        copy: &ScopeCopy,
        factors: &Reading<DataFactors>,
    ) -> Markup {
        let filters =
            self.filters().map(|(.., option, text)| format!(" {option} {}", shell_quote(text)));
        let all = if self.status == ANY_STATUS { " --all" } else { "" };
        let options = format!(
            " --order {}{}{all} {}",
            self.order,
            String::from_iter(filters),
            copy.options()
        );
        html! {
            section.panel #scan {
                h2.unseen { "Scan" }
                (self.form(snapshot, copy))
                (render_reading("factors", factors, |it| {
                    let age = seconds(it.origin.staleness.to_duration() + factors.age());
                    self.results(it, &age, &down_venues(snapshot, &it.origin.region))
                }))
                (command(format_args!("cryptorun warm scan --sort {}{options}", self.sort.name)))
            }
        }
    }

    fn form(&self, snapshot: &NodeSnapshot, copy: &ScopeCopy) -> Markup {
        let (page, filters) = (self.page, FILTERS.map(|it| it.0.parameter));
        let own = [&filters[..], &["search", "status", "order", "group", "page"]].concat();
        let groups: Vec<_> = warm_scopes(snapshot).map(|it| &it.scope.group).collect();
        html! {
            form.controls #scan-form action="./market" autocomplete="off" {
                (other_parameters(page, &own))
                label.short { span { "Search" } input type="search" name="search" value=[page.get("search")]; }
                @for (filter, label, _, example) in FILTERS {
                    @let error = page.get(filter.parameter).and_then(|it| (filter.parse)(it).err());
                    (field(page, label, filter.parameter, example, error.map(|it| format!("Not applied: {it}"))))
                }
                (select("Status", "status", statuses(), self.status))
                (labelled_select("First", "order", ORDERS.into_iter().zip(ORDER_LABELS), self.order))
                @if groups.len() > 1 { (select("Group", "group", groups, &copy.scope.group)) }
                button.unseen tabindex="-1" { "Filter" }
            }
        }
    }

    fn results(&self, factors: &DataFactors, age: &str, down: &[&str]) -> Markup {
        let (origin, rows) = (&factors.origin, self.shown(&factors.rows));
        let hidden = self.found(&factors.rows).count() - rows.len();
        let pager = Pager::new(self.page, rows.len(), ROWS_PER_PAGE);
        html! {
            p.muted #scan-state {
                strong #count { (count_of(rows.len(), "pair")) }
                @if let Some(minute) = origin.finished_to { " · minute of " span #minute { (time_of_day(minute)) } " UTC" }
                " · " (origin.region) " (" (origin.authority) ")"
                @if let Some(to) = origin.proven_to.filter(|_| !rows.is_empty()) { " · " (age) " old · complete to " (time_of_day(to)) }
            }
            @if hidden > 0 {
                p.muted #scan-hidden {
                    "Hidden without current data: " (count_of(hidden, "pair")) ". "
                    a href=(self.page.with("status", ANY_STATUS).link()) { "Show them" }
                }
            }
            @if !rows.is_empty() {
                (self.table(pager.part_of(&rows), down))
                (pager.render("scan-rows"))
                p.muted #legend {
                    (scan::ESTIMATE_LEGEND) ". Spread is in basis points, and funding is per hour. "
                    "Depth is the thinner side within 2 %; ≥: the book ends sooner."
                }
            } @else if self.page.get("search").is_some() && !factors.rows.is_empty() {
                p { "No pair matches the search." }
            } @else if self.filters().next().is_some() {
                p { "No pair passes the filters. A pair also fails one while that factor is unknown." }
            } @else if hidden == 0 {
                p { "No pair has a closed candle yet. The first closes within a minute of a trade." }
            }
        }
    }

    fn table(&self, rows: &[&FactorRow], down: &[&str]) -> Markup {
        let is_sort = |it: &Column| it.name == self.sort.name;
        let mut columns: Vec<_> =
            COLUMNS.iter().filter(|it| is_sort(it) || !RARE_COLUMNS.contains(&it.name)).collect();
        columns.sort_by_key(|it| LAST_COLUMNS.contains(&it.name));
        let (direction, reversed) = match self.order {
            "desc" => ("descending", "asc"),
            "asc" => ("ascending", "desc"),
            _ => ("other", "desc"),
        };
        let first_page = self.page.with("page", "");
        let link = |it: &Column| match is_sort(it) {
            true => first_page.with("order", reversed).link(),
            false => first_page.with("sort", it.name).link(),
        };
        html! {
            div.scrolls #scan-rows tabindex="0" role="region" aria-label="Factors by pair" {
                table.numbers #scan-table {
                    thead { tr {
                        th scope="col" { "Pair" span.ranked { (self.sort.name) } }
                        @for it in &columns {
                            th scope="col" id={ "title-" (it.name) } aria-sort=[is_sort(it).then_some(direction)] { a href=(link(it)) { (it.name.replace('_', " ")) } }
                        }
                        th scope="col" { "input" }
                    } }
                    tbody { @for row in rows {
                        @let chart = self.page.with("symbol", &row.symbol).with("venue", &row.venue);
                        @let is_down = down.contains(&row.venue.as_str());
                        tr.stale[is_down || !row.is_current()] id={ "pair-" (row.venue) "-" (row.symbol) } {
                            th scope="row" {
                                a href={ (chart.link()) "#chart" } aria-current=[(chart.query == self.page.query).then_some("true")] { (row.symbol) }
                                " " span.muted { (row.venue) }
                                span.ranked aria-hidden="true" { (self.sort.cell(row).as_deref().unwrap_or(NONE)) }
                            }
                            @for it in &columns { (factor(it, row)) }
                            td title=(row.reason) { @if is_down { "venue unreachable" } @else { (cell(&input_cell(row))) } }
                        }
                    } }
                }
            }
        }
    }

    fn found<'b>(&self, rows: &'b [FactorRow]) -> impl Iterator<Item = &'b FactorRow> {
        let search = self.page.get("search");
        rows.iter().filter(move |row| search.is_none_or(|it| matches_search(&row.symbol, it)))
    }

    /// Returns each valid filter's parameter and value, and its option and text on the command line.
    fn filters(&self) -> impl Iterator<Item = (&'static str, String, &'static str, &str)> {
        let typed = FILTERS.into_iter().filter_map(|(filter, _, option, _)| {
            let text = self.page.get(filter.parameter)?;
            Some((filter.parameter, (filter.parse)(text).ok()?, option, text))
        });
        let status = Some(self.status).filter(|it| STATUSES.contains(it));
        typed.chain(status.map(|it| ("status", it.to_owned(), "--status", it)))
    }
}

fn statuses() -> impl Iterator<Item = &'static str> {
    [CURRENT, ANY_STATUS].into_iter().chain(STATUSES)
}

fn factor(column: &Column, row: &FactorRow) -> Markup {
    let text = column.cell(row).unwrap_or(NONE.to_owned());
    let class = [('+', "up"), ('-', "down")].into_iter().find(|it| text.contains(it.0));
    html! { td class=[class.map(|it| it.1)] { (text) } }
}
