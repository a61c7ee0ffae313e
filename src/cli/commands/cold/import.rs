//! `cold import`: imports trades and candles from files into a cold scope's tables, through the scope's holder.
//!
//! Every file is parsed into batches before the first is sent, so that an unreadable file changes nothing.
//! The holder decides which rows are new, so running the same command again completes an interrupted import.

mod summary;
mod upload;
mod writer;

pub use writer::ColdHolderClient;

use super::parse_cold_scope;
use crate::{CommandResult, Context, Exit, Failure};
use clap::Args;
use cryptorun_archive::import::batch::{FUTURE_TOLERANCE_US, format_import_id};
use cryptorun_archive::import::batching::StagedRows;
use cryptorun_archive::import::columns::{ColumnOverrides, SidePerspective};
use cryptorun_archive::import::numbers::DecimalSign;
use cryptorun_archive::import::reading::{FileReport, InputFilter, read_file};
use cryptorun_archive::import::source::{self, VenueName};
use cryptorun_archive::import::times::{DayOrder, TimestampUnit, Zone};
use cryptorun_archive::import::volumes::VolumeUnit;
use cryptorun_archive::import::{ImportError, ImportOptions};
use cryptorun_archive::interval::Interval;
use cryptorun_core::types::symbol::Symbol;
use cryptorun_core::wire::ImportedRows;
use cryptorun_platform::clock::{Clock, SystemClock};
use cryptorun_platform::random::{OsRandom, Random};
use cryptorun_view::client::query;
use cryptorun_view::render::text::escape_hidden;
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;
use upload::Upload;

/// Maximum number of file names recorded with an import.
const MAX_LISTED_FILES: usize = 3;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Debug, Args)]
pub struct Import {
    /// CSV, JSON, Parquet or Feather files of trades or candles; text may be compressed with gzip, zip or zstd; - for standard input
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
    /// Interval of the candles, if the files do not show it: 1m, 5m, 15m, 30m, 1h, 4h, 12h, 1d or 1w
    #[arg(long)]
    interval: Option<Interval>,
    /// Take every hole between two candles of a file for a time without trades
    #[arg(long)]
    quiet_holes: bool,
    /// Column roles: time,price,-,quantity or time,open,high,low,close,volume by position, or price=NAME,id=4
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
    /// Currency that volumes and quantities count: base, or quote to convert them to the base asset
    #[arg(long, value_name = "UNIT")]
    volume: Option<VolumeUnit>,
    /// Ignore trade ids and identify trades by their time
    #[arg(long)]
    without_ids: bool,
    /// Skip unreadable rows instead of refusing the import
    #[arg(long)]
    skip_unreadable: bool,
    /// Skip rows that contradict stored ones instead of stopping the import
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
    /// The files that are left out, because they are empty, or their interval or pair is not known.
    skipped: Vec<FileReport>,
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
        volume_unit: args.volume,
        without_ids: args.without_ids,
        interval: args.interval,
        has_quiet_holes: args.quiet_holes,
        skips_conflicts: args.skip_conflicts,
        latest_us: Some(SystemClock.wall().micros() + FUTURE_TOLERANCE_US),
    });
    let (mut files, mut staged) = (Vec::new(), StagedRows::default());
    let filter =
        InputFilter { members: args.members.clone(), skips_unreadable: args.skip_unreadable };
    for path in &args.files {
        let (path, options, done) =
            (path.clone(), Arc::clone(&options), Arc::new(AtomicU64::new(0)));
        let (size, name) = (path.metadata().map_or(0, |it| it.len()), path.display().to_string());
        let bar = progress_bar("reading {msg} {bytes} of {total_bytes}, {eta} left", size, context)
            .with_message(escape_hidden(&name).into_owned());
        let read = spawn_blocking({
            let (path, filter, done) = (path.clone(), filter.clone(), Arc::clone(&done));
            move || (read_file(&path, &options, &filter, &mut staged, &done), staged)
        });
        let read = join_with_progress(read, &bar, &done).await;
        // The Parquet reader panics on corrupt input.
        let (reports, with_file) =
            read.map_err(|_| Failure::usage(format!("{name} is damaged")))?;
        files.extend(reports);
        staged = with_file;
    }
    let has_usable_file = files.iter().any(|file| !file.is_skippable);
    let skipped: Vec<FileReport> =
        files.extract_if(.., |file| has_usable_file && file.is_skippable).collect();
    summary::skipped_files(&skipped).into_iter().for_each(|line| context.screen.print_stderr(line));
    let is_refused = |file: &FileReport| !file.is_readable(args.skip_unreadable);
    if files.iter().any(is_refused) {
        if !args.dry_run {
            return Err(summary::unreadable_input_error(&files, args.skip_unreadable));
        }
        let report = Report { dry_run: true, id: None, files, skipped, sources: Vec::new() };
        context.show(&report, summary::report)?;
        return Ok(Exit::Usage);
    }
    if let (Err(reused), false) = (staged.check_ids(), args.skip_conflicts) {
        return Err(Failure::usage_hint(
            format!("{reused}; nothing was imported"),
            "--skip-conflicts keeps the first of them",
        ));
    }
    let id = format_import_id(OsRandom.next_u64());
    let rows = files.iter().map(|it| it.rows).sum();
    let mut upload = Upload::new(
        ColdHolderClient::new(parse_cold_scope(&args.group)),
        import_query_parameters(&args, &id),
        staged.into_batches().map_err(to_failure)?,
        progress_bar("sending {human_pos} of {human_len} rows, {eta} left", rows, context),
    );
    let mut result = upload.send_all(context).await;
    let Upload { mut writer, mut sources, .. } = upload;
    for (source, repeated) in files.iter().flat_map(|file| &file.repeated) {
        sources.entry(source.clone()).and_modify(|it| it.repeated += repeated);
    }
    // The earlier batches have the same fault, although nothing was stored to compare them with.
    let is_contradicted =
        matches!(&result, Err(Failure::Refused(it)) if it.name() == "contradicts_venue");
    if is_contradicted && !args.dry_run {
        let is_undone = sources.values().all(|it| it.new == 0)
            || writer
                .post_until_done("imports/revert", &format!("&id={id}"), context)
                .await
                .is_ok();
        if is_undone {
            context.screen.print_stderr("nothing was imported");
            sources.clear();
        }
    }
    if result.is_ok() && !args.dry_run {
        result = writer.post_until_done("imports/finish", &format!("&id={id}"), context).await;
    } else if !args.dry_run && !sources.is_empty() {
        writer.report_stop(&id, context).await;
    }
    let id = (!args.dry_run && sources.values().any(|it| it.new > 0)).then_some(id);
    context.client.changed().fetch_or(id.is_some(), Ordering::Relaxed);
    // Show the files that were read and the rows that were stored, even if the rest of the import failed.
    if result.is_ok() || args.dry_run || !sources.is_empty() {
        let sources = sources.into_values().collect();
        let report = Report { dry_run: args.dry_run, id: id.clone(), files, skipped, sources };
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

fn to_failure(ImportError { reason, hint, .. }: ImportError) -> Failure {
    Failure::Usage { message: reason, hint }
}

fn progress_bar(template: &str, length: u64, context: &Context) -> ProgressBar {
    if !context.screen.terminal.stderr_terminal {
        return ProgressBar::hidden();
    }
    let style =
        ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::new(length).with_style(style)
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
