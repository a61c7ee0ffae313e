//! The table of `warm scan`, which hides its least important columns until it fits the terminal.

use cryptorun_archive::responses::FactorRow;
use cryptorun_view::render::table::{Cell, Table};
use cryptorun_view::render::text::{NONE, format_age, format_time, or_none};
use cryptorun_view::scan::columns::{COLUMNS, Column, LOWER_BOUND};
use cryptorun_view::scan::{ESTIMATE_LEGEND, input_cell};
use cryptorun_view::terminal::TerminalInfo;

const COLUMN_GAP: usize = 2;

pub struct Layout {
    /// The columns of the sort order and the filters, which are never hidden.
    pub required: Vec<&'static Column>,
    /// The columns of `--columns`.
    pub chosen: Option<Vec<&'static Column>>,
    pub shows_time: bool,
}

/// A title with its cells.
struct Cells {
    title: String,
    cells: Vec<Cell>,
    /// The factor, if the column may be hidden.
    optional: Option<&'static Column>,
}

impl Cells {
    fn new(title: &str, rows: &[FactorRow], cell: impl Fn(&FactorRow) -> Cell) -> Self {
        Self { title: title.to_uppercase(), cells: rows.iter().map(cell).collect(), optional: None }
    }

    fn width(&self) -> usize {
        self.cells.iter().map(|it| it.text.chars().count()).fold(self.title.len(), usize::max)
    }
}

pub fn draw(rows: &[FactorRow], layout: &Layout, terminal: &TerminalInfo) -> String {
    let mut columns = Vec::new();
    columns.extend(
        layout.shows_time.then(|| Cells::new("as of", rows, |it| format_time(it.as_of).into())),
    );
    columns.push(Cells::new("venue", rows, |it| (&it.venue).into()));
    columns.push(Cells::new("symbol", rows, |it| (&it.symbol).into()));
    let is_required = |column: &Column| layout.required.iter().any(|it| it.name == column.name);
    let usual = || COLUMNS.iter().filter(|it| it.priority > 0 || is_required(it)).collect();
    for column in layout.chosen.clone().unwrap_or_else(usual) {
        let cells = Cells::new(column.name, rows, |it| or_none(column.cell(it)).into());
        let is_optional = layout.chosen.is_none() && !is_required(column);
        columns.push(Cells { optional: is_optional.then_some(column), ..cells });
    }
    if rows.iter().any(|it| !it.is_current()) {
        let age = |it: &FactorRow| format_age(it.time.unwrap_or(it.as_of).since(it.as_of)).into();
        columns.push(Cells::new("age", rows, age));
    }
    columns.push(Cells::new("input", rows, input_cell));
    let hidden = hide_until_it_fits(&mut columns, terminal.width.unwrap_or(usize::MAX));

    let mut table = Table::new(&Vec::from_iter(columns.iter().map(|it| it.title.as_str())));
    (0..rows.len())
        .for_each(|row| table.push(columns.iter().map(|it| it.cells[row].clone()).collect()));
    // Chosen columns stay side by side even if the terminal wraps them.
    let width = terminal.width.filter(|_| layout.chosen.is_none());
    table.draw(&TerminalInfo { width, ..*terminal }) + &legend(&columns, &hidden)
}

/// Removes columns, and returns their names. Columns without any value go first.
fn hide_until_it_fits(columns: &mut Vec<Cells>, room: usize) -> Vec<&'static str> {
    let mut hidden = Vec::new();
    while columns.iter().map(|it| it.width() + COLUMN_GAP).sum::<usize>() - COLUMN_GAP > room {
        let optional =
            columns.iter().enumerate().filter_map(|(index, it)| Some((index, it.optional?)));
        let has_values = |index: usize| columns[index].cells.iter().any(|it| it.text != NONE);
        let Some((index, column)) =
            optional.min_by_key(|(index, it)| (has_values(*index), it.priority))
        else {
            break;
        };
        hidden.push(column.name);
        columns.remove(index);
    }
    hidden
}

fn legend(columns: &[Cells], hidden: &[&str]) -> String {
    let shows = |title: &str, fits: &dyn Fn(&str) -> bool| {
        let titled = columns.iter().filter(|it| it.title.starts_with(title));
        titled.flat_map(|it| &it.cells).any(|it| fits(&it.text))
    };
    let has_value = |text: &str| text != NONE;
    let units = [
        (shows("SPREAD", &has_value), "SPREAD is in basis points"),
        (columns.iter().any(|it| it.title == "FUNDING"), "FUNDING is per hour"),
        (shows("DEPTH", &has_value), "DEPTH is the thinner side (±2 %, or as its title says)"),
        (shows("DEPTH", &|it| it.starts_with(LOWER_BOUND)), "≥: the book ends sooner"),
    ];
    let units: Vec<&str> = units.into_iter().filter(|it| it.0).map(|it| it.1).collect();
    let lines = [
        (!units.is_empty()).then(|| units.join(" · ")),
        shows("", &|it| it.starts_with('~')).then(|| ESTIMATE_LEGEND.to_owned()),
        shows("INPUT", &|it| it.ends_with('*'))
            .then(|| "*: revised, since an input was stored or changed after that time".to_owned()),
        (!hidden.is_empty()).then(|| {
            format!("hidden: {}; see --columns, or -o csv for all factors", hidden.join(", "))
        }),
    ];
    lines.into_iter().flatten().map(|line| line + "\n").collect()
}
