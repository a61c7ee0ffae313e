//! Renders the detected file formats and the result of an import.

use super::Report;
use super::reading::{FileReport, ImportProblem, RowPreview};
use crate::Failure;
use crate::output::screen::Screen;
use cryptorun_archive::import::numbers::DecimalSign;
use cryptorun_archive::import::rows::DetectedFormat;
use cryptorun_view::render::table::Table;
use cryptorun_view::render::text::{format_time, one_line};
use std::fmt::Write;

pub fn report(report: &Report, screen: &Screen) -> String {
    let mut text = String::new();
    if report.dry_run {
        report.files.iter().for_each(|it| append_file_summary(&mut text, it));
    }
    if !report.sources.is_empty() {
        let mut table = Table::new(&["SOURCE", "NEW", "KNOWN", "LEFT OUT"]);
        for it in &report.sources {
            let skipped = it.overlapping + it.conflicting + it.repeated;
            table.row(&[&it.source, &it.new, &it.known, &skipped]);
        }
        text.push_str(&table.draw(&screen.terminal));
    }
    for it in &report.sources {
        let from = it.overlapping_from.map(format_time).unwrap_or_default();
        for (count, reason) in [
            (
                it.overlapping,
                format!(
                    "from {from} on, the table has trades of the same time, and only one side has ids"
                ),
            ),
            (it.conflicting, "they contradict stored trades".to_owned()),
            (it.repeated, "their file has them twice".to_owned()),
        ] {
            if count > 0 {
                let _ = writeln!(text, "{}: {count} rows left out: {reason}", it.source);
            }
        }
    }
    for file in report.files.iter().filter(|it| it.refused > 0 && !report.dry_run) {
        let first = file.refusals.first().map(format_import_problem).unwrap_or_default();
        let _ = writeln!(
            text,
            "{}: {} unreadable rows left out, such as {first}",
            one_line(&file.file),
            file.refused
        );
    }
    if let Some(id) = &report.id {
        let _ = writeln!(text, "imported as {id}; to undo it: cryptorun cold revert {id}");
    }
    if report.dry_run {
        text.push_str("nothing was written\n");
    }
    text
}

fn append_file_summary(text: &mut String, file: &FileReport) {
    let _ = writeln!(text, "{}: {} rows", one_line(&file.file), file.rows);
    if let Some(DetectedFormat { separator, decimal, columns, unit }) = &file.understood {
        let decimal = match decimal {
            DecimalSign::Point => "point",
            DecimalSign::Comma => "comma",
        };
        let form = match separator {
            Some(',') => "text, separated by commas".to_owned(),
            Some('\t') => "text, separated by tabs".to_owned(),
            Some(sign) => format!("text, separated by {sign}"),
            None => "Parquet".to_owned(),
        };
        let columns = columns.iter().map(|(role, name)| format!("{role} = {}", one_line(name)));
        let columns: Vec<String> = columns.collect();
        let unit = unit.map_or("written out".to_owned(), |unit| format!("counted in {unit}"));
        let _ = writeln!(text, "  form     {form}, decimal {decimal}");
        let _ = writeln!(text, "  columns  {}", columns.join(", "));
        let _ = writeln!(text, "  times    {unit}");
    }
    for (name, row) in [("first", &file.first), ("last", &file.last)] {
        if let Some(RowPreview { source, id, time, price, quantity, taker }) = row {
            let id = id.map_or("no number".to_owned(), |id| format!("number {id}"));
            let _ = writeln!(
                text,
                "  {name:<7}  {time}  {source}  price {price}, quantity {quantity}, taker {taker}, {id}"
            );
        }
    }
    if file.refused > 0 {
        let _ = writeln!(text, "  refused  {} rows", file.refused);
    }
    for it in &file.refusals {
        let _ = writeln!(text, "  {}", format_import_problem(it));
    }
    text.push('\n');
}

fn format_import_problem(ImportProblem { line, why, hint }: &ImportProblem) -> String {
    let line = line.map(|line| format!("line {line}: ")).unwrap_or_default();
    let hint = hint.as_ref().map(|hint| format!(" ({hint})")).unwrap_or_default();
    one_line(&format!("{line}{why}{hint}"))
}

/// Returns the error that lists the unreadable files and rows that prevented the import.
pub fn unreadable_input_error(files: &[FileReport], skips: bool) -> Failure {
    let mut text = String::new();
    let mut hint = None;
    for file in files.iter().filter(|file| !file.is_readable(skips)) {
        for ImportProblem { line, why, hint: fix } in &file.refusals {
            let line = line.map(|line| format!(":{line}")).unwrap_or_default();
            let _ = write!(text, "{}{line}: {}\n  ", one_line(&file.file), one_line(why));
            hint = hint.or(fix.clone());
        }
        if file.refused > file.refusals.len() as u64 {
            let _ = write!(text, "{}: {} rows like these\n  ", one_line(&file.file), file.refused);
        }
    }
    text.push_str("nothing was imported");
    let skip = "skip such rows with --skip-unreadable, or see how the file is read with --dry-run";
    Failure::usage_hint(text, hint.unwrap_or_else(|| skip.to_owned()))
}
