//! A text table that adapts to the terminal's width. It truncates free-text columns first, and falls back to blocks of
//! `title value` lines if the rows still do not fit.

use super::text::one_line;
use crate::terminal::TerminalInfo;

const COLUMN_GAP: usize = 2;
/// Minimum width of a truncated column, enough to tell its values apart.
const MIN_TRUNCATED_WIDTH: usize = 12;

const WARN_COLOUR: &str = "[33m";
const BAD_COLOUR: &str = "[1;31m";
const RESET_COLOUR: &str = "[0m";
/// The colour sequences that the CLI emits, without the leading escape character.
pub const COLOURS: [&str; 3] = [WARN_COLOUR, BAD_COLOUR, RESET_COLOUR];

/// The severity colour of a cell. The cell's text must convey the same meaning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Tone {
    #[default]
    Plain,
    /// Needs attention.
    Warn,
    /// Needs action.
    Bad,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cell {
    pub text: String,
    pub tone: Tone,
}

impl Cell {
    /// Creates a cell with a tone. Newlines and control characters in `text` are escaped.
    pub fn toned(text: impl ToString, tone: Tone) -> Self {
        Self { text: one_line(&text.to_string()), tone }
    }
}

/// A value that a table can show: a [`Cell`], or anything displayable as a cell without colour.
pub trait ToCell {
    fn to_cell(&self) -> Cell;
}

impl ToCell for Cell {
    fn to_cell(&self) -> Cell {
        self.clone()
    }
}

impl<T: ToString> ToCell for T {
    fn to_cell(&self) -> Cell {
        Cell::toned(self.to_string(), Tone::Plain)
    }
}

impl<T: ToString> From<T> for Cell {
    fn from(text: T) -> Self {
        Self::toned(text, Tone::Plain)
    }
}

#[derive(Debug)]
pub struct Table {
    titles: Vec<String>,
    is_column_truncatable: Vec<bool>,
    rows: Vec<Vec<Cell>>,
}

impl Table {
    /// Creates a table whose columns are never truncated.
    pub fn new(titles: &[&str]) -> Self {
        let titles: Vec<String> = titles.iter().map(ToString::to_string).collect();
        Self { is_column_truncatable: vec![false; titles.len()], titles, rows: Vec::new() }
    }

    /// Adds a column that is never truncated.
    pub fn column(mut self, title: impl ToString) -> Self {
        self.titles.push(title.to_string());
        self.is_column_truncatable.push(false);
        self
    }

    /// Adds a free-text column, which may be truncated.
    pub fn text_column(mut self, title: impl ToString) -> Self {
        self.titles.push(title.to_string());
        self.is_column_truncatable.push(true);
        self
    }

    /// Adds a row, which must have one cell per column.
    pub fn row(&mut self, values: &[&dyn ToCell]) {
        self.push(values.iter().map(|value| (**value).to_cell()).collect());
    }

    /// Like [`Self::row`], for a row that was built cell by cell.
    pub fn push(&mut self, cells: Vec<Cell>) {
        debug_assert_eq!(cells.len(), self.titles.len(), "one cell a column");
        self.rows.push(cells);
    }

    /// Renders the table, with a newline after each line.
    pub fn draw(&self, terminal: &TerminalInfo) -> String {
        let mut widths: Vec<usize> = self.titles.iter().map(|t| char_count(t)).collect();
        for row in &self.rows {
            for (width, cell) in widths.iter_mut().zip(row) {
                *width = (*width).max(char_count(&cell.text));
            }
        }
        let room = terminal.width.unwrap_or(usize::MAX);
        if !self.shrink_to_fit(&mut widths, room) {
            return self.draw_as_blocks(terminal);
        }
        let mut text = String::new();
        let titles: Vec<Cell> = self.titles.iter().map(Cell::from).collect();
        for row in std::iter::once(&titles).chain(&self.rows) {
            let mut line = String::new();
            let mut pending = 0;
            for (cell, &width) in row.iter().zip(&widths) {
                line.extend(std::iter::repeat_n(' ', pending));
                let shown = shorten(&cell.text, width);
                pending = width - char_count(&shown) + COLUMN_GAP;
                line.push_str(&colourize(&shown, cell.tone, terminal));
            }
            text.push_str(line.trim_end());
            text.push('\n');
        }
        text
    }

    /// Shrinks the free-text columns, widest first, to fit `room`. Returns whether the table fits.
    fn shrink_to_fit(&self, widths: &mut [usize], room: usize) -> bool {
        let gaps = COLUMN_GAP * widths.len().saturating_sub(1);
        loop {
            let total = widths.iter().sum::<usize>() + gaps;
            let Some(over) = total.checked_sub(room).filter(|over| *over > 0) else {
                return true;
            };
            let widest = (0..widths.len())
                .filter(|&i| self.is_column_truncatable[i] && widths[i] > MIN_TRUNCATED_WIDTH)
                .max_by_key(|&i| widths[i]);
            let Some(i) = widest else { return false };
            widths[i] -= over.min(widths[i] - MIN_TRUNCATED_WIDTH);
        }
    }

    fn draw_as_blocks(&self, terminal: &TerminalInfo) -> String {
        let title = self.titles.iter().map(|t| char_count(t)).max().unwrap_or(0);
        let mut text = String::new();
        for (n, row) in self.rows.iter().enumerate() {
            if n > 0 {
                text.push('\n');
            }
            for (name, cell) in self.titles.iter().zip(row).filter(|(_, c)| !c.text.is_empty()) {
                let pad = " ".repeat(title - char_count(name) + COLUMN_GAP);
                let shown = colourize(&cell.text, cell.tone, terminal);
                text.push_str(&format!("{name}{pad}{shown}\n"));
            }
        }
        text
    }
}

fn char_count(text: &str) -> usize {
    text.chars().count()
}

fn shorten(text: &str, width: usize) -> String {
    if char_count(text) <= width {
        return text.to_owned();
    }
    let mut short: String = text.chars().take(width.saturating_sub(1)).collect();
    short.push('…');
    short
}

/// Wraps text in its tone's colour, if colour is enabled.
pub fn colourize(text: &str, tone: Tone, terminal: &TerminalInfo) -> String {
    match (terminal.colour, tone) {
        (true, Tone::Warn) => format!("\x1b{WARN_COLOUR}{text}\x1b{RESET_COLOUR}"),
        (true, Tone::Bad) => format!("\x1b{BAD_COLOUR}{text}\x1b{RESET_COLOUR}"),
        _ => text.to_owned(),
    }
}
