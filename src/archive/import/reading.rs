//! Parses the files of an import, stages their rows, and reports what was read or refused.

use super::batching::StagedRows;
use super::preview::RowPreview;
use crate::import::candle_collect::{CandleCollector, CandleOmissions};
use crate::import::candle_rows::{CandleReader, CandleState};
use crate::import::collect::{CollectError, Collector};
use crate::import::columns::{ColumnRole, RowKind};
use crate::import::files::{ImportFile, is_by_pair, list_import_files};
use crate::import::rows::{ImportReader, ImportRow};
use crate::import::table::{DetectedFormat, ImportTable};
use crate::import::{ImportError, ImportErrorKind, ImportOptions};
use glob::Pattern;
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::Path;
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

/// Result of reading one file.
#[derive(Clone, Debug, Default, Serialize)]
pub struct FileReport {
    pub file: String,
    /// The format that was detected in the file.
    pub understood: Option<DetectedFormat>,
    /// The number of trades, or of finished candles with trades.
    pub rows: u64,
    /// The first row, as it would be stored.
    pub first: Option<RowPreview>,
    pub last: Option<RowPreview>,
    /// Number of unreadable rows.
    pub refused: u64,
    pub refusals: Vec<ImportProblem>,
    #[serde(skip)]
    pub repeated: BTreeMap<String, u64>,
    /// The candles that are not imported; `None` for trades.
    pub left_out: Option<CandleOmissions>,
    /// The number of candles whose interval is not supported.
    pub unsupported: u64,
    /// Whether the import can go on without this file, although it is refused.
    #[serde(skip)]
    pub is_skippable: bool,
}

#[derive(Clone, Debug, Serialize)]
pub struct ImportProblem {
    /// Line number; `None` if the error concerns the whole file.
    pub line: Option<u64>,
    /// The error message.
    pub why: String,
    pub hint: Option<String>,
}

impl FileReport {
    /// Returns whether the file can be imported. If `skips` is set (`--skip-unreadable`), unreadable rows are allowed
    /// as long as one row is readable.
    pub fn is_readable(&self, skips: bool) -> bool {
        self.refusals.iter().all(|it| skips && it.line.is_some() && self.rows > 0)
    }

    /// Records a row's error, or returns the error if the file cannot be read further.
    fn record_unreadable_row(
        &mut self,
        error: ImportError,
        filter: &InputFilter,
    ) -> Result<(), ImportError> {
        if error.line.is_none() {
            return Err(error);
        }
        self.record_error(error);
        if self.refused == UNREADABLE_MAX && !filter.skips_unreadable {
            return Err(ImportError::for_whole_file(format!(
                "reading stopped after {UNREADABLE_MAX} unreadable rows"
            )));
        }
        Ok(())
    }

    fn record_error(&mut self, refused: ImportError) {
        self.refused += u64::from(refused.line.is_some());
        // Errors with the same hint are fixed by the same option, so only the first of them is reported.
        let is_duplicate =
            self.refusals.iter().any(|it| it.hint.is_some() && it.hint == refused.hint);
        if refused.line.is_none() || self.refusals.len() < MAX_REPORTED_ERRORS && !is_duplicate {
            let ImportError { line, reason, hint, .. } = refused;
            self.refusals.push(ImportProblem { line, why: reason, hint });
        }
    }
}

/// Reads a file or its selected archive members into `staged`.
pub fn read_file(
    path: &Path,
    options: &ImportOptions,
    filter: &InputFilter,
    staged: &mut StagedRows,
    done: &AtomicU64,
) -> Vec<FileReport> {
    let report = |file: String| FileReport { file, ..FileReport::default() };
    let selected = list_import_files(path).and_then(|mut all| {
        let is_by_pair = is_by_pair(&all, options);
        all.retain(|import_file| filter.selects(import_file));
        if all.is_empty() && !filter.members.is_empty() {
            return Err(ImportError::for_whole_file("no member matches --member")
                .hint("list its members with unzip -l"));
        }
        Ok((all, is_by_pair))
    });
    let (all, is_by_pair) = match selected {
        Ok(selected) => selected,
        Err(refused) => {
            let mut none = report(path.display().to_string());
            none.record_error(refused);
            return vec![none];
        }
    };
    let is_one_of_many = all.len() > 1;
    let of = |import_file: ImportFile| {
        let (mut report, groups_before) = (report(import_file.name.clone()), staged.group_count);
        let read = import_file.read(done, |body| {
            let table = ImportTable::open(body, &import_file.name, options)?;
            if !table.has_column(ColumnRole::Symbol) {
                import_file.check_pair(options, is_by_pair)?;
            }
            match table.kind() {
                RowKind::Trades => {
                    scan_trades(ImportReader::new(table)?, filter, &mut report, staged)
                }
                RowKind::Candles => {
                    let rows = CandleReader::new(table, import_file.saved_us)?;
                    scan_candles(rows, options, filter, &mut report, staged)
                }
            }
        });
        if let Err(mut refused) = read {
            let lacks_pair = is_one_of_many && refused.kind == ImportErrorKind::UnknownPair;
            // A venue's archive has an empty file for each pair without trades, and files of all its intervals.
            report.is_skippable = lacks_pair && filter.skips_unreadable
                || matches!(
                    refused.kind,
                    ImportErrorKind::Empty | ImportErrorKind::UnsupportedInterval
                );
            // Rows that are staged cannot be left out.
            report.is_skippable &= staged.group_count == groups_before;
            if is_one_of_many {
                let skip =
                    if lacks_pair { ", or skip those like it with --skip-unreadable" } else { "" };
                let own = refused.hint.map(|hint| format!("; for this one alone, {hint}"));
                refused.hint = Some(format!(
                    "select members with --member PATTERN{skip}{}",
                    own.unwrap_or_default()
                ));
            }
            report.record_error(refused);
        }
        report
    };
    all.into_iter().map(of).collect()
}

/// Stages all trades, and records their counts and errors in `report`.
fn scan_trades(
    mut rows: ImportReader<'_>,
    filter: &InputFilter,
    report: &mut FileReport,
    staged: &mut StagedRows,
) -> Result<(), ImportError> {
    let is_numbered = rows.has_ids();
    let (mut collector, mut last) = (Collector::new(is_numbered), None);
    report.understood = Some(rows.detected_format());
    while let Some(row) = rows.next() {
        let trade = match row {
            Ok(ImportRow { trade, .. }) => trade,
            Err(error) => {
                report.record_unreadable_row(error, filter)?;
                continue;
            }
        };
        if report.rows == 0 {
            report.understood = Some(rows.detected_format());
            report.first = Some(RowPreview::of_trade(&trade, is_numbered));
        }
        report.rows += 1;
        staged.add_trades(collector.add(&trade).map_err(to_import_error)?)?;
        last = Some(trade);
    }
    report.last = last.as_ref().map(|trade| RowPreview::of_trade(trade, is_numbered));
    staged.add_trades(collector.finish().map_err(to_import_error)?)?;
    report.repeated = collector.repeated_rows;
    Ok(())
}

/// Stages all candles, and records their counts and errors in `report`.
fn scan_candles(
    mut rows: CandleReader<'_>,
    options: &ImportOptions,
    filter: &InputFilter,
    report: &mut FileReport,
    staged: &mut StagedRows,
) -> Result<(), ImportError> {
    let (mut collector, mut last, mut unsupported) = (CandleCollector::new(options), None, None);
    report.understood = Some(rows.detected_format());
    for row in &mut rows {
        match row {
            Ok(row) => {
                if row.state == CandleState::Traded {
                    report.first.get_or_insert_with(|| RowPreview::of_candle(&row.candle));
                    report.rows += 1;
                    last = Some(row.candle.clone());
                }
                staged.add_candles(collector.add(row)?)?;
            }
            Err(error) if error.kind == ImportErrorKind::UnsupportedInterval => {
                report.unsupported += 1;
                unsupported = Some(error);
            }
            Err(error) => {
                report.record_unreadable_row(error, filter)?;
                collector.skip_row();
            }
        }
    }
    let last_groups = collector.flush()?;
    report.understood = Some(rows.detected_format());
    if let Some(error) = unsupported.filter(|_| report.rows == 0) {
        return Err(ImportError { line: None, ..error });
    }
    staged.add_candles(last_groups)?;
    report.last = last.as_ref().map(RowPreview::of_candle);
    (report.left_out, report.repeated) = (Some(collector.omissions), collector.repeated_rows);
    Ok(())
}

fn to_import_error(reason: CollectError) -> ImportError {
    ImportError::for_whole_file(reason.to_string())
}
