//! Reads import files: one pass to validate them, and a second to send their rows.

use crate::Failure;
use bytes::Bytes;
use cryptorun_archive::file::SCALE;
use cryptorun_archive::import::batch::{Group, encode};
use cryptorun_archive::import::collect::{
    CollectError, Collector, IdRuns, OrderDetector, RowOrder,
};
use cryptorun_archive::import::files::{ImportFile, is_by_pair, list_import_files};
use cryptorun_archive::import::rows::{DetectedFormat, ImportReader, ImportRow};
use cryptorun_archive::import::{ImportError, ImportOptions};
use cryptorun_archive::trades::TableTrade;
use cryptorun_core::types::decimal::render;
use cryptorun_core::types::time::WallTime;
use glob::Pattern;
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;

/// Maximum number of unreadable rows reported individually; the rest are only counted.
const MAX_REPORTED_ERRORS: usize = 10;
/// Reading stops after this many unreadable rows, unless `--skip-unreadable` is given.
const UNREADABLE_MAX: u64 = 100_000;

/// Selects the archive members and rows to import.
#[derive(Clone)]
pub struct InputFilter {
    /// Patterns for the archive members to read; all members if empty.
    pub members: Vec<Pattern>,
    pub skips_unreadable: bool,
}

impl InputFilter {
    fn selects(&self, part: &ImportFile) -> bool {
        let Some(path) = part.path_in_archive.as_deref().filter(|_| !self.members.is_empty())
        else {
            return true;
        };
        let name = path.rsplit('/').next().unwrap_or(path);
        self.members.iter().any(|it| it.matches(path) || it.matches(name))
    }
}

/// Result of validating one file.
#[derive(Clone, Debug, Default, Serialize)]
pub struct FileReport {
    pub file: String,
    #[serde(skip)]
    pub source: Option<ValidatedInput>,
    /// The format that was detected in the file.
    pub understood: Option<DetectedFormat>,
    pub rows: u64,
    /// The first row, as it would be stored.
    pub first: Option<RowPreview>,
    pub last: Option<RowPreview>,
    /// Number of unreadable rows.
    pub refused: u64,
    pub refusals: Vec<ImportProblem>,
    #[serde(skip)]
    pub repeated: BTreeMap<String, u64>,
    #[serde(skip)]
    pub is_empty: bool,
}

#[derive(Clone, Debug, Serialize)]
pub struct ImportProblem {
    /// Line number; `None` if the error concerns the whole file.
    pub line: Option<u64>,
    /// The error message.
    pub why: String,
    pub hint: Option<String>,
}

/// A trade as it would be stored in the table, formatted for display.
#[derive(Clone, Debug, Serialize)]
pub struct RowPreview {
    pub source: String,
    /// The trade id; `None` if it is derived from the time.
    pub id: Option<u64>,
    pub time: String,
    pub price: String,
    pub quantity: String,
    pub taker: &'static str,
}

/// A validated file or archive member, ready to be sent.
#[derive(Clone, Debug)]
pub struct ValidatedInput {
    path: PathBuf,
    import_file: ImportFile,
    order: Option<RowOrder>,
}

impl ValidatedInput {
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl FileReport {
    /// Returns whether the file can be imported. If `skips` is set (`--skip-unreadable`), unreadable rows are allowed
    /// as long as one row is readable.
    pub fn is_readable(&self, skips: bool) -> bool {
        self.refusals.iter().all(|it| skips && it.line.is_some() && self.rows > 0)
    }

    fn record_error(&mut self, refused: ImportError) {
        self.refused += u64::from(refused.line.is_some());
        // Errors with the same hint are fixed by the same option, so only the first of them is reported.
        let is_duplicate =
            self.refusals.iter().any(|it| it.hint.is_some() && it.hint == refused.hint);
        if refused.line.is_none() || self.refusals.len() < MAX_REPORTED_ERRORS && !is_duplicate {
            let ImportError { line, reason, hint } = refused;
            self.refusals.push(ImportProblem { line, why: reason, hint });
        }
    }
}

/// Validates a file or its selected archive members, and collects the ranges of trade ids.
pub fn validate_file(
    path: &Path,
    options: &ImportOptions,
    filter: &InputFilter,
    done: &AtomicU64,
) -> (Vec<FileReport>, IdRuns) {
    let mut runs = IdRuns::default();
    let report = |file: String| FileReport { file, ..FileReport::default() };
    let selected = list_import_files(path).and_then(|mut all| {
        let is_by_pair = is_by_pair(&all, options);
        all.retain(|import_file| filter.selects(import_file));
        if all.is_empty() && !filter.members.is_empty() {
            let hint = Some("list its members with unzip -l".to_owned());
            let reason = "no member matches --member".to_owned();
            return Err(ImportError { line: None, reason, hint });
        }
        Ok((all, is_by_pair))
    });
    let (all, is_by_pair) = match selected {
        Ok(selected) => selected,
        Err(refused) => {
            let mut none = report(path.display().to_string());
            none.record_error(refused);
            return (vec![none], runs);
        }
    };
    let is_one_of_many = all.len() > 1;
    let of = |import_file: ImportFile| {
        let mut report = report(import_file.name.clone());
        let read = import_file.read(done, |body| {
            let rows = ImportReader::open(body, &import_file.name, options)?;
            if !rows.has_pair_column() {
                import_file.check_pair(options, is_by_pair)?;
            }
            scan_rows(rows, filter, &mut report, &mut runs)
        });
        match read {
            Ok(order) => {
                report.source = Some(ValidatedInput { path: path.to_owned(), import_file, order })
            }
            Err(mut refused) => {
                report.is_empty = refused.is_empty_file();
                if is_one_of_many {
                    let own = refused.hint.map(|hint| format!("; for this one alone, {hint}"));
                    refused.hint = Some(format!(
                        "select members with --member PATTERN{}",
                        own.unwrap_or_default()
                    ));
                }
                report.record_error(refused);
            }
        }
        report
    };
    (all.into_iter().map(of).collect(), runs)
}

/// Reads all rows and records their counts and errors in `report`. For rows without trade ids, returns the order in
/// which they are sorted by time.
fn scan_rows(
    mut rows: ImportReader<'_>,
    filter: &InputFilter,
    report: &mut FileReport,
    runs: &mut IdRuns,
) -> Result<Option<RowOrder>, ImportError> {
    let (mut order_detector, mut last) = (OrderDetector::default(), None);
    let is_numbered = rows.has_ids();
    let mut numbers = is_numbered.then(|| Collector::new(None));
    report.understood = Some(rows.detected_format());
    while let Some(row) = rows.next() {
        let trade = match row {
            Ok(ImportRow { trade, .. }) => trade,
            Err(refused) if refused.line.is_none() => return Err(refused),
            Err(refused) => {
                report.record_error(refused);
                if report.refused == UNREADABLE_MAX && !filter.skips_unreadable {
                    let reason = format!("reading stopped after {UNREADABLE_MAX} unreadable rows");
                    return Err(ImportError { line: None, reason, hint: None });
                }
                continue;
            }
        };
        if report.rows == 0 {
            report.understood = Some(rows.detected_format());
            report.first = Some(RowPreview::of(&trade, is_numbered));
        }
        report.rows += 1;
        match &mut numbers {
            Some(numbers) => {
                let batches = numbers.add(trade.clone()).map_err(to_import_error)?;
                batches.iter().flatten().for_each(|group| runs.add(group));
            }
            None => order_detector.add(&trade).map_err(to_import_error)?,
        }
        last = Some(trade);
    }
    report.last = last.as_ref().map(|trade| RowPreview::of(trade, is_numbered));
    match numbers {
        Some(mut numbers) => numbers.finish().map(|batches| {
            batches.iter().flatten().for_each(|group| runs.add(group));
            report.repeated = numbers.repeated_rows;
            None
        }),
        None => order_detector.order().map(Some),
    }
    .map_err(to_import_error)
}

/// Reads a validated file again and passes its rows in batches to the callback `to`. Stops early if the callback
/// returns false.
pub fn send_batches(
    source: &ValidatedInput,
    options: &ImportOptions,
    done: &AtomicU64,
    to: &dyn Fn(Bytes) -> bool,
) -> Result<(), Failure> {
    let ValidatedInput { import_file, order, .. } = source;
    let out = |batches: Vec<Vec<Group>>| batches.iter().all(|batch| to(encode(batch).into()));
    let read = import_file.read(done, |body| {
        let mut collector = Collector::new(*order);
        for row in ImportReader::open(body, &import_file.name, options)? {
            let trade = match row {
                Ok(ImportRow { trade, .. }) => trade,
                Err(refused) if refused.line.is_none() => return Err(refused),
                Err(_) => continue, // The validation pass has already reported this unreadable row.
            };
            if !out(collector.add(trade).map_err(to_import_error)?) {
                return Ok(());
            }
        }
        out(collector.finish().map_err(to_import_error)?);
        Ok(())
    });
    read.map_err(|refused| Failure::usage(format!("{}: {refused}", import_file.name)))
}

fn to_import_error(reason: CollectError) -> ImportError {
    ImportError { line: None, reason: reason.to_string(), hint: None }
}

impl RowPreview {
    fn of(trade: &TableTrade, is_numbered: bool) -> Self {
        Self {
            source: trade.source(),
            id: is_numbered.then_some(trade.id),
            time: time(trade.at_us),
            price: format_amount(trade.price),
            quantity: format_amount(trade.quantity),
            taker: trade.taker.as_str(),
        }
    }
}

fn time(at_us: u64) -> String {
    let second = WallTime(at_us / 1_000_000 * 1_000).to_string();
    match at_us % 1_000_000 {
        0 => second,
        part => {
            let part = format!("{part:06}");
            format!("{}.{}Z", second.trim_end_matches('Z'), part.trim_end_matches('0'))
        }
    }
}

/// Formats an amount without trailing zeros.
fn format_amount(value: i128) -> String {
    render(value, SCALE).trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_shown_as_they_are_stored() {
        assert_eq!(format_amount(45_281_100_000_000_000_000_000), "45281.1");
        assert_eq!(
            (format_amount(5), format_amount(0)),
            ("0.000000000000000005".to_owned(), "0".to_owned())
        );
        assert_eq!(time(1_767_323_045_000_000), "2026-01-02T03:04:05Z");
        assert_eq!(time(1_767_323_045_012_300), "2026-01-02T03:04:05.0123Z");
    }
}
