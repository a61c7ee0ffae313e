//! Renders the detected file formats and the result of an import.

use super::Report;
use crate::Failure;
use crate::output::screen::Screen;
use cryptorun_archive::import::candle_collect::CandleOmissions;
use cryptorun_archive::import::numbers::DecimalSign;
use cryptorun_archive::import::reading::{FileReport, ImportProblem};
use cryptorun_archive::import::table::DetectedFormat;
use cryptorun_view::render::table::Table;
use cryptorun_view::render::text::{format_time, one_line};
use std::collections::BTreeMap;
use std::fmt::Write;

/// The number of files that a dry run describes, and of refused files that an error lists.
const FILES_SHOWN_MAX: usize = 20;

pub fn report(report: &Report, screen: &Screen) -> String {
    let mut text = String::new();
    if report.dry_run {
        let mut files: Vec<&FileReport> = report.files.iter().collect();
        if files.len() > FILES_SHOWN_MAX {
            files.sort_by_key(|it| it.refusals.is_empty());
        }
        files.iter().take(FILES_SHOWN_MAX).for_each(|it| append_file_summary(&mut text, it));
        if let Some(more) = files.get(FILES_SHOWN_MAX..).filter(|it| !it.is_empty()) {
            let refused = more.iter().filter(|it| !it.refusals.is_empty()).count();
            let _ = writeln!(
                text,
                "{} more files, {refused} with refusals; -o json describes all\n",
                more.len()
            );
        }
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
            (it.conflicting, "they contradict stored rows".to_owned()),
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
    append_candle_omissions(&mut text, &report.files);
    if let Some(id) = &report.id {
        let _ = writeln!(text, "imported as {id}; to undo it: cryptorun cold revert {id}");
    }
    if report.dry_run {
        text.push_str("nothing was written\n");
    }
    text
}

/// Returns one line for each reason why files are left out.
pub fn skipped_files(files: &[FileReport]) -> Vec<String> {
    let mut by_reason = BTreeMap::<&str, Vec<&FileReport>>::new();
    for (file, refusal) in files.iter().filter_map(|it| Some((it, it.refusals.last()?))) {
        by_reason.entry(&refusal.why).or_default().push(file);
    }
    by_reason
        .into_iter()
        .map(|(why, files)| one_line(&format!("skipped {}: {why}", name_files(&files))))
        .collect()
}

fn name_files(files: &[&FileReport]) -> String {
    match files {
        [] => String::new(),
        [only] => only.file.clone(),
        [first, more @ ..] => format!("{} and {} more", first.file, more.len()),
    }
}

/// Describes the candles that were left out and the holes, summed over all files.
fn append_candle_omissions(text: &mut String, files: &[FileReport]) {
    let mut line = |count: &dyn Fn(&FileReport, &CandleOmissions) -> u64, what: &str| {
        let count = |file: &FileReport| file.left_out.as_ref().map_or(0, |it| count(file, it));
        let affected: Vec<&FileReport> = files.iter().filter(|file| count(file) > 0).collect();
        if !affected.is_empty() {
            let sum: u64 = files.iter().map(count).sum();
            let _ = writeln!(text, "{}: {what}: {sum}", one_line(&name_files(&affected)));
        }
    };
    line(&|_, it| it.without_trades, "left out, candles without trades");
    line(&|_, it| it.unfinished, "left out, candles that were unfinished when the file was saved");
    line(&|_, it| it.contradictory, "left out, candles that contradict each other");
    line(&|file, _| file.unsupported, "left out, candles of an unsupported interval");
    line(&|_, it| it.holes, "holes that stay unknown, since data may be missing");
    let holes = files
        .iter()
        .filter_map(|file| Some((file, file.left_out.as_ref()?.longest_hole.as_ref()?)));
    if let Some((file, hole)) = holes.max_by_key(|(_, it)| it.end.0 - it.start.0) {
        let (name, start, end) =
            (one_line(&file.file), format_time(hole.start), format_time(hole.end));
        let _ = writeln!(text, "  the longest is from {start} to {end}, in {name}");
        text.push_str("  if nothing was traded in such holes, import with --quiet-holes\n");
    }
}

fn append_file_summary(text: &mut String, file: &FileReport) {
    let kind = file.understood.as_ref().map_or("rows", |it| it.kind.as_str());
    let _ = writeln!(text, "{}: {} {kind}", one_line(&file.file), file.rows);
    if let Some(DetectedFormat { format, separator, decimal, columns, unit, interval, .. }) =
        &file.understood
    {
        let decimal = match decimal {
            DecimalSign::Point => "point",
            DecimalSign::Comma => "comma",
        };
        let form = match separator {
            Some(',') => "text, separated by commas".to_owned(),
            Some('\t') => "text, separated by tabs".to_owned(),
            Some(sign) => format!("text, separated by {sign}"),
            None => (*format).to_owned(),
        };
        let columns = columns.iter().map(|(role, name)| format!("{role} = {}", one_line(name)));
        let columns: Vec<String> = columns.collect();
        let unit = unit.map_or("written out".to_owned(), |unit| format!("counted in {unit}"));
        let _ = writeln!(text, "  form     {form}, decimal {decimal}");
        let _ = writeln!(text, "  columns  {}", columns.join(", "));
        let _ = writeln!(text, "  times    {unit}");
        if let Some(interval) = interval {
            let _ = writeln!(text, "  interval {interval}");
        }
    }
    for (name, row) in [("first", &file.first), ("last", &file.last)] {
        if let Some(row) = row {
            let _ = writeln!(text, "  {name:<7}  {row}");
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
    let refused: Vec<&FileReport> = files.iter().filter(|file| !file.is_readable(skips)).collect();
    for file in refused.iter().take(FILES_SHOWN_MAX) {
        for ImportProblem { line, why, hint: fix } in &file.refusals {
            let line = line.map(|line| format!(":{line}")).unwrap_or_default();
            let _ = write!(text, "{}{line}: {}\n  ", one_line(&file.file), one_line(why));
            hint = hint.or(fix.clone());
        }
        if file.refused > file.refusals.len() as u64 {
            let _ = write!(text, "{}: {} rows like these\n  ", one_line(&file.file), file.refused);
        }
    }
    if refused.len() > FILES_SHOWN_MAX {
        let _ = write!(text, "{} more files are refused\n  ", refused.len() - FILES_SHOWN_MAX);
    }
    text.push_str("nothing was imported");
    let skip = "skip such rows with --skip-unreadable, or see how the file is read with --dry-run";
    Failure::usage_hint(text, hint.unwrap_or_else(|| skip.to_owned()))
}
