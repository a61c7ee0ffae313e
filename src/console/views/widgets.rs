//! HTML components shared by all views. Every state has an icon or a label in addition to its colour.

use crate::cache::Reading;
use crate::page::{PageAddress, ViewKind};
use cryptorun_core::model::promotion::{Promotion, PromotionId};
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::StatementStatus;
use cryptorun_view::render::table::{Cell, Tone};
use cryptorun_view::render::text::{format_time, is_hidden};
use maud::{Markup, PreEscaped, html};
use std::fmt::Display;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DisplaySeverity {
    Neutral,
    Good,
    Busy,
    Warn,
    Bad,
}

impl DisplaySeverity {
    pub fn class(self) -> &'static str {
        match self {
            Self::Neutral => "neutral",
            Self::Good => "good",
            Self::Busy => "busy",
            Self::Warn => "warn",
            Self::Bad => "bad",
        }
    }

    pub fn icon(self) -> &'static str {
        match self {
            Self::Neutral => "–",
            Self::Good => "✓",
            Self::Busy => "…",
            Self::Warn => "!",
            Self::Bad => "✗",
        }
    }
}

impl From<Tone> for DisplaySeverity {
    fn from(tone: Tone) -> Self {
        match tone {
            Tone::Plain => Self::Good,
            Tone::Warn => Self::Warn,
            Tone::Bad => Self::Bad,
        }
    }
}

pub fn badge(severity: DisplaySeverity, text: impl Display) -> Markup {
    html! { span class={ "badge " (severity.class()) } { span aria-hidden="true" { (severity.icon()) " " } (text) } }
}

/// Renders a cell of a CLI table, as a badge if it needs attention.
pub fn cell(cell: &Cell) -> Markup {
    match cell.tone {
        Tone::Plain => html! { (cell.text) },
        tone => badge(tone.into(), &cell.text),
    }
}

/// Renders the CLI command that is equivalent to a panel or button.
pub fn command(line: impl Display) -> Markup {
    html! { p.command { span { "CLI" } code { (line) } } }
}

pub fn panel(id: &str, title: &str, body: Markup) -> Markup {
    html! { section.panel id=(id) { h2 { (title) } (body) } }
}

/// Renders a table whose rows become labelled blocks on a narrow screen.
pub fn table<T: Display>(
    id: &str,
    titles: &[T],
    rows: impl IntoIterator<Item = Vec<Markup>>,
) -> Markup {
    html! {
        table.rows id=(id) {
            thead { tr { @for title in titles { th scope="col" { (title) } } } }
            tbody {
                @for row in rows {
                    tr { @for (title, value) in titles.iter().zip(row) { td data-label=(title) { div { (value) } } } }
                }
            }
        }
    }
}

pub fn select<T: Display>(
    label: &str,
    name: &str,
    options: impl IntoIterator<Item = T>,
    chosen: &str,
) -> Markup {
    labelled_select(label, name, options.into_iter().map(|it| (it.to_string(), it)), chosen)
}

/// Renders a choice between values that each have a text.
pub fn labelled_select<V: AsRef<str>, T: Display>(
    label: &str,
    name: &str,
    options: impl IntoIterator<Item = (V, T)>,
    chosen: &str,
) -> Markup {
    html! {
        label {
            span { (label) }
            select name=(name) {
                @for (value, text) in options { option value=(value.as_ref()) selected[value.as_ref() == chosen] { (text) } }
            }
        }
    }
}

/// Renders the field of a page's parameter, with what is wrong with its value.
pub fn field(
    page: &PageAddress,
    label: &str,
    name: &str,
    example: &str,
    error: Option<String>,
) -> Markup {
    html! {
        label.short.invalid[error.is_some()] id={ "field-" (name) } {
            span { (label) }
            input name=(name) value=[page.get(name)] placeholder={ "e.g. " (example) } maxlength="40" aria-invalid=[error.as_ref().map(|_| "true")];
            @if let Some(error) = error { small role="alert" { (error) } }
        }
    }
}

/// Returns a count with its unit, such as `1 pair` or `2 pairs`.
pub fn count_of(count: usize, unit: &str) -> String {
    format!("{count} {unit}{}", if count == 1 { "" } else { "s" })
}

/// The part of a long list that a page's parameter `page` selects.
pub struct Pager<'a> {
    page: &'a PageAddress,
    number: usize,
    pages: usize,
    size: usize,
}

impl<'a> Pager<'a> {
    pub fn new(page: &'a PageAddress, count: usize, size: usize) -> Self {
        let pages = count.div_ceil(size).max(1);
        let number = page.get("page").and_then(|it| it.parse().ok()).unwrap_or(1).clamp(1, pages);
        Self { page, number, pages, size }
    }

    pub fn part_of<'b, T>(&self, all: &'b [T]) -> &'b [T] {
        all.chunks(self.size).nth(self.number - 1).unwrap_or_default()
    }

    /// Renders links that scroll to the element `anchor`.
    pub fn render(&self, anchor: &str) -> Markup {
        let Self { page, number, pages, .. } = *self;
        let turn = |number: usize, label: &str| html! { a.button id={ "page-" (label) } href={ (page.with("page", number).link()) "#" (anchor) } { (label) } };
        html! {
            div.pager #pager {
                @if pages > 1 { span.muted { "Page " (number) " of " (pages) } }
                @if number > 1 { (turn(number - 1, "Previous")) }
                @if number < pages { (turn(number + 1, "Next")) }
            }
        }
    }
}

/// Renders hidden fields that keep a page's parameters when a form is sent, except the `replaced` ones.
pub fn other_parameters(page: &PageAddress, replaced: &[&str]) -> Markup {
    let kept = page
        .query
        .iter()
        .filter(|(name, value)| !value.is_empty() && !replaced.contains(&name.as_str()));
    html! { @for (name, value) in kept { input type="hidden" name=(name) value=(value); } }
}

/// Renders links that each set the query parameter `name`.
pub fn choices(
    page: &PageAddress,
    label: &str,
    name: &str,
    options: &[&str],
    chosen: &str,
) -> Markup {
    html! {
        div.choices role="group" aria-label=(label) {
            span.muted aria-hidden="true" { (label) }
            @for option in options {
                a href=(page.with(name, option).link()) aria-current=[(*option == chosen).then_some("true")] { (option) }
            }
        }
    }
}

/// Renders a cached value, with a warning if it is stale. Without a value, renders the error or a loading placeholder.
pub fn render_reading<V>(
    id: &str,
    reading: &Reading<V>,
    body: impl FnOnce(&V) -> Markup,
) -> Markup {
    let (is_old, error) = (reading.is_stale(), reading.error.as_deref());
    html! {
        div.reading.old[is_old && reading.value.is_some()] id=(id) aria-busy=[reading.is_pending().then_some("true")] {
            @match (&reading.value, error) {
                (None, None) => p.muted { "Loading…" },
                (None, Some(error)) => p { (badge(DisplaySeverity::Warn, "Unavailable")) " " (error) },
                (Some(value), _) => {
                    @if is_old { (stale_label(reading.age(), error.unwrap_or("the update is overdue"))) }
                    div id={ (id) "-value" } { (body(value)) }
                }
            }
        }
    }
}

pub fn stale_label(age: Duration, cause: &str) -> Markup {
    html! { p.old-label { (badge(DisplaySeverity::Warn, format_args!("Old data: from {} ago", seconds(age)))) " " (cause) } }
}

/// Formats a duration, rounded down to whole seconds so that the text changes only once a second.
pub fn seconds(span: Duration) -> String {
    match span.as_secs() {
        seconds @ ..10 => format!("{seconds} s"),
        seconds => Millis::secs(seconds).to_string(),
    }
}

pub fn time(at: WallTime) -> Markup {
    let text = format_time(at);
    html! { time datetime=(text) { (text.replace('T', " ").replace('Z', " UTC")) } }
}

/// Returns the time of day in UTC, such as `14:02:31`.
pub fn time_of_day(at: WallTime) -> String {
    format_time(at).get(11..19).unwrap_or_default().to_owned()
}

pub fn promotion_link(id: PromotionId) -> Markup {
    html! { a href=(PageAddress::new(ViewKind::Promotion).with("id", id).link()) { (id) } }
}

/// Renders the texts that an approver signs, if there are any.
pub fn folded_statements(statements: &[&StatementStatus]) -> Markup {
    html! {
        @if let Some(first) = statements.first() {
            details id={ (first.request) "-statement" } {
                summary { @if statements.len() == 1 { "Full statement" } @else { "Full statements" } }
                @for it in statements { pre.statement { (exact_text(&it.statement.0)) } }
            }
        }
    }
}

/// Renders the row of a `dl` that lists changes to the roster, if there are any.
pub fn roster_changes(lines: &[String]) -> Markup {
    html! { @if !lines.is_empty() { dt { "Roster" } dd.roster { @for line in lines { code { (line) } } } } }
}

/// Renders a text that a script signs, and that therefore must not change. An invisible character is written as a
/// character reference, and the style sheet shows its code.
fn exact_text(text: &str) -> Markup {
    html! {
        @for part in text.split_inclusive(is_hidden) {
            (part.trim_end_matches(is_hidden))
            @if let Some(hidden) = part.chars().last().filter(|c| is_hidden(*c)) {
                span data-code=(hidden.escape_unicode()) { (PreEscaped(format!("&#{};", u32::from(hidden)))) }
            }
        }
    }
}

/// Describes a promotion, such as `failover of warm/global, us-east-1 → us-west-2`.
pub fn describe_promotion(promotion: &Promotion) -> Markup {
    let Promotion { kind, scope, from, to, .. } = promotion;
    html! { (kind) " of " (scope) ", " span.whole { (from) " → " (to) } }
}
