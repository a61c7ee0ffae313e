//! `cold import`: imports trades from files into a cold scope's table, through the scope's holder.
//!
//! Each file is read twice: first in full, so that an unreadable file changes nothing, and then to send it in batches.
//! The holder decides which rows are new, so running the same command again completes an interrupted import.

mod reading;
mod summary;
mod writer;

pub use writer::ColdHolderClient;

use super::parse_cold_scope;
use crate::{CommandResult, Context, Exit, Failure};
use bytes::Bytes;
use clap::Args;
use cryptorun_archive::import::ImportOptions;
use cryptorun_archive::import::batch::{FUTURE_TOLERANCE_US, format_import_id};
use cryptorun_archive::import::collect::IdRuns;
use cryptorun_archive::import::columns::{ColumnOverrides, SidePerspective};
use cryptorun_archive::import::numbers::DecimalSign;
use cryptorun_archive::import::source::{self, VenueName};
use cryptorun_archive::import::times::{DayOrder, TimestampUnit, Zone};
use cryptorun_core::types::symbol::Symbol;
use cryptorun_core::wire::ImportedRows;
use cryptorun_platform::clock::{Clock, SystemClock};
use cryptorun_platform::random::{OsRandom, Random};
use cryptorun_view::client::query;
use indicatif::{ProgressBar, ProgressStyle};
use reading::{FileReport, InputFilter, ValidatedInput, send_batches, validate_file};
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

/// Number of batches buffered ahead of the upload.
const READ_AHEAD_BATCHES: usize = 1;
/// Maximum number of file names recorded with an import.
const MAX_LISTED_FILES: usize = 3;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Debug, Args)]
pub struct Import {
    /// CSV, Parquet or freqtrade's JSON files, optionally compressed with gzip, zip or zstd; - for standard input
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Venue and symbol for files that do not name them: kraken:BTC/USD, or only kraken
    #[arg(long, value_name = "VENUE[:PAIR]", value_parser = source::parse_source_option)]
    source: Option<(VenueName, Option<Symbol>)>,
    /// Read only the members of a zip archive that match, such as '*USD.csv'; may be repeated
    #[arg(long = "member", value_name = "PATTERN")]
    members: Vec<glob::Pattern>,
    /// Show how the files are read and what would be imported
    #[arg(long)]
    dry_run: bool,
    /// Column roles: time,price,-,quantity by position, or price=NAME,id=4
    #[arg(long, value_name = "ROLES")]
    columns: Option<ColumnOverrides>,
    /// Column separator: a character, or tab
    #[arg(long, value_name = "SIGN", value_parser = separator)]
    separator: Option<u8>,
    /// Decimal separator: point or comma
    #[arg(long, value_name = "SIGN")]
    decimal: Option<DecimalSign>,
    /// Unit of numeric times: s, ms, us or ns
    #[arg(long)]
    unit: Option<TimestampUnit>,
    /// Time zone of times without one: UTC, an offset such as +01:00, or a name such as Europe/Berlin
    #[arg(long, allow_hyphen_values = true)]
    zone: Option<Zone>,
    /// Order of dates such as 01/02/2026: day-first or month-first
    #[arg(long, value_name = "ORDER")]
    dates: Option<DayOrder>,
    /// Meaning of the side column: taker or maker
    #[arg(long, value_name = "WHOSE")]
    side: Option<SidePerspective>,
    /// Ignore trade ids and identify trades by their time
    #[arg(long)]
    without_ids: bool,
    /// Skip unreadable rows instead of refusing the import
    #[arg(long)]
    skip_unreadable: bool,
    /// Skip rows that contradict stored trades instead of stopping the import
    #[arg(long)]
    skip_conflicts: bool,
    /// Scope group, such as global in cold/global
    #[arg(long, default_value = "global")]
    group: String,
}

fn separator(text: &str) -> Result<u8, Failure> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [sign] if !sign.is_ascii_alphanumeric() => Ok(*sign),
        _ => Err(Failure::usage("write one character, or tab")),
    }
}

/// Result of an import or a dry run.
#[derive(Serialize)]
struct Report {
    dry_run: bool,
    /// The import's id; `None` if nothing was stored.
    id: Option<String>,
    files: Vec<FileReport>,
    sources: Vec<ImportedRows>,
}

pub async fn run(args: Import, context: &mut Context) -> CommandResult {
    let (venue, symbol) = args.source.clone().map_or((None, None), |(a, b)| (Some(a), b));
    let options = Arc::new(ImportOptions {
        venue,
        symbol,
        columns: args.columns.clone(),
        separator: args.separator,
        decimal_sign: args.decimal,
        timestamp_unit: args.unit,
        zone: args.zone.clone(),
        day_order: args.dates,
        side_perspective: args.side,
        without_ids: args.without_ids,
        latest_us: Some(SystemClock.wall().0 * 1000 + FUTURE_TOLERANCE_US),
    });
    let (mut files, mut runs) = (Vec::new(), IdRuns::default());
    let filter =
        InputFilter { members: args.members.clone(), skips_unreadable: args.skip_unreadable };
    for path in &args.files {
        let (path, options, done) =
            (path.clone(), Arc::clone(&options), Arc::new(AtomicU64::new(0)));
        let bar = progress_bar("reading", &path, context);
        let read = spawn_blocking({
            let (path, filter, done) = (path.clone(), filter.clone(), Arc::clone(&done));
            move || validate_file(&path, &options, &filter, &done)
        });
        let read = join_with_progress(read, &bar, &done).await;
        let (reports, ids) = read.map_err(|_| damaged_file_error(&path))?;
        files.extend(reports);
        runs.append(ids);
    }
    // Skip empty files unless all are empty: a history archive from a venue has an empty file for each pair without
    // trades.
    if files.iter().any(|file| !file.is_empty) {
        for file in files.extract_if(.., |file| file.is_empty) {
            context.screen.print_stderr(format_args!("{} is empty and is skipped", file.file));
        }
    }
    let is_refused = |file: &FileReport| !file.is_readable(args.skip_unreadable);
    if files.iter().any(is_refused) {
        if !args.dry_run {
            return Err(summary::unreadable_input_error(&files, args.skip_unreadable));
        }
        let report = Report { dry_run: true, id: None, files, sources: Vec::new() };
        context.show(&report, summary::report)?;
        return Ok(Exit::Usage);
    }
    if let (Err(reused), false) = (runs.check(), args.skip_conflicts) {
        return Err(Failure::usage_hint(
            format!("{reused}; nothing was imported"),
            "--skip-conflicts keeps the first of them",
        ));
    }
    let (id, mut sources, mut result) =
        (format_import_id(OsRandom.next_u64()), BTreeMap::new(), Ok(()));
    let (mut writer, parameters) =
        (ColdHolderClient::new(parse_cold_scope(&args.group)), import_query_parameters(&args, &id));
    for source in files.iter().filter_map(|file| file.source.clone()) {
        result = import(source, &options, (&mut writer, &parameters), &mut sources, context).await;
        if result.is_err() {
            break;
        }
    }
    for (source, repeated) in files.iter().flat_map(|file| &file.repeated) {
        sources.entry(source.clone()).and_modify(|it| it.repeated += repeated);
    }
    let id = (!args.dry_run && sources.values().any(|it| it.new > 0)).then_some(id);
    if result.is_ok() && !args.dry_run {
        result = writer.post_until_done("imports/finish", "", context).await;
    }
    context.client.changed().fetch_or(id.is_some(), Ordering::Relaxed);
    // Show the files that were read and the rows that were stored, even if the rest of the import failed.
    if result.is_ok() || args.dry_run || !sources.is_empty() {
        let sources = sources.into_values().collect();
        let report = Report { dry_run: args.dry_run, id: id.clone(), files, sources };
        context.show(&report, summary::report)?;
    }
    if let (Err(_), Some(id)) = (&result, id) {
        context.screen.print_stderr(format_args!(
            "the import is incomplete: run it again to add the rest, or: cryptorun cold revert {id}"
        ));
    }
    result.map(|()| Exit::Done)
}

fn import_query_parameters(args: &Import, id: &str) -> String {
    let names = args.files.iter().take(MAX_LISTED_FILES);
    let names = names.map(|it| it.file_name().unwrap_or_default().to_string_lossy());
    let unlisted = args.files.len().saturating_sub(MAX_LISTED_FILES);
    let more = (unlisted > 0).then(|| format!("{unlisted} more").into());
    let name = query(&names.chain(more).collect::<Vec<_>>().join(", "));
    let flags = [("&skip_conflicts=true", args.skip_conflicts), ("&dry_run=true", args.dry_run)];
    let flags: String = flags.iter().filter(|it| it.1).map(|it| it.0).collect();
    format!("&id={id}&name={name}{flags}")
}

/// Sends a file's rows in batches.
async fn import(
    source: ValidatedInput,
    options: &Arc<ImportOptions>,
    (writer, parameters): (&mut ColdHolderClient, &str),
    sources: &mut BTreeMap<String, ImportedRows>,
    context: &mut Context,
) -> Result<(), Failure> {
    let (bar, done) =
        (progress_bar("sending", source.path(), context), Arc::new(AtomicU64::new(0)));
    let (to, mut batches) = mpsc::channel::<Bytes>(READ_AHEAD_BATCHES);
    let path = source.path().to_owned();
    let read = spawn_blocking({
        let (options, done) = (Arc::clone(options), Arc::clone(&done));
        move || send_batches(&source, &options, &done, &|batch| to.blocking_send(batch).is_ok())
    });
    while let Some(batch) = batches.recv().await {
        bar.set_position(done.load(Ordering::Relaxed));
        for counts in writer.post::<Vec<ImportedRows>>("import", parameters, batch, context).await?
        {
            match sources.get_mut(&counts.source) {
                Some(all) => add_counts(all, &counts),
                None => drop(sources.insert(counts.source.clone(), counts)),
            }
        }
    }
    join_with_progress(read, &bar, &done).await.map_err(|_| damaged_file_error(&path))?
}

fn add_counts(all: &mut ImportedRows, more: &ImportedRows) {
    all.new += more.new;
    all.known += more.known;
    all.overlapping += more.overlapping;
    all.conflicting += more.conflicting;
    all.overlapping_from = all.overlapping_from.into_iter().chain(more.overlapping_from).min();
}

fn progress_bar(verb: &'static str, file: &std::path::Path, context: &Context) -> ProgressBar {
    let size = file.metadata().map_or(0, |about| about.len());
    if !context.screen.terminal.stderr_terminal {
        return ProgressBar::hidden();
    }
    let style = "{prefix} {msg} {bytes} of {total_bytes}, {eta} left";
    let style =
        ProgressStyle::with_template(style).unwrap_or_else(|_| ProgressStyle::default_bar());
    let name =
        cryptorun_view::render::text::escape_hidden(&file.display().to_string()).into_owned();
    ProgressBar::new(size).with_style(style).with_prefix(verb).with_message(name)
}

/// Waits for a file-reading thread while updating the progress bar.
async fn join_with_progress<T>(
    mut read: JoinHandle<T>,
    bar: &ProgressBar,
    done: &AtomicU64,
) -> Result<T, tokio::task::JoinError> {
    loop {
        if let Ok(read) = timeout(PROGRESS_INTERVAL, &mut read).await {
            bar.finish_and_clear();
            return read;
        }
        bar.set_position(done.load(Ordering::Relaxed));
    }
}

/// Returns the error for a reading thread that panicked. The Parquet reader panics on corrupt input.
fn damaged_file_error(path: &std::path::Path) -> Failure {
    Failure::usage(format!("{} is damaged", path.display()))
}
