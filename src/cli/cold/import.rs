//! `cold import`: trades that somebody has in files, into the table that the writer of a scope keeps.
//!
//! Files are read twice: to their end before anything is sent, so that one that is not understood changes nothing,
//! and then in batches. The writer decides what of a batch is new, so whatever was cut off is done again by the same
//! line.

mod reading;
mod summary;

use super::{READ_WITHIN, scope};
use crate::Ended;
use crate::client::query;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use bytes::Bytes;
use clap::Args;
use cryptorun_archive::import::ImportOptions;
use cryptorun_archive::import::columns::{ColumnOverrides, SideOf};
use cryptorun_archive::import::numbers::DecimalSign;
use cryptorun_archive::import::source::{self, Venue};
use cryptorun_archive::import::times::{DayOrder, Unit, Zone};
use cryptorun_core::scope::ScopeId;
use cryptorun_core::symbol::Symbol;
use cryptorun_core::wire::ImportedRows;
use indicatif::{ProgressBar, ProgressStyle};
use reading::{FileReport, Source, check, send};
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};

/// How long somebody else may take to become the writer, once an import is under way.
const PATIENCE: Duration = Duration::from_secs(120);
const AGAIN: Duration = Duration::from_secs(1);
/// Batches that are read before they are sent.
const AHEAD: usize = 2;
const DRAW_EVERY: Duration = Duration::from_millis(200);

#[derive(Clone, Debug, Args)]
pub struct Import {
    /// CSV or Parquet files, optionally compressed with gzip, zip or zstd
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Venue and symbol for files that do not name them: kraken:BTC/USD, or only kraken
    #[arg(long, value_name = "VENUE[:PAIR]", value_parser = source::read)]
    source: Option<(Venue, Option<Symbol>)>,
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
    unit: Option<Unit>,
    /// Time zone of times without one: UTC, or an offset such as +01:00
    #[arg(long, allow_hyphen_values = true)]
    zone: Option<Zone>,
    /// Order of dates such as 01/02/2026: day-first or month-first
    #[arg(long, value_name = "ORDER")]
    dates: Option<DayOrder>,
    /// Meaning of the side column: taker or maker
    #[arg(long, value_name = "WHOSE")]
    side: Option<SideOf>,
    /// Ignore trade ids and identify trades by their time
    #[arg(long)]
    without_ids: bool,
    /// Skip unreadable rows instead of refusing the import
    #[arg(long)]
    skip_unreadable: bool,
    /// Group of the scope
    #[arg(long, default_value = "global")]
    group: String,
}

fn separator(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [sign] if !sign.is_ascii_alphanumeric() => Ok(*sign),
        _ => Err("write one character, or tab".to_owned()),
    }
}

/// What came of an import, or would.
#[derive(Serialize)]
struct Report {
    dry_run: bool,
    files: Vec<FileReport>,
    sources: Vec<ImportedRows>,
}

pub async fn run(args: Import, context: &mut Context) -> Ended {
    let (venue, symbol) = args.source.clone().map_or((None, None), |(a, b)| (Some(a), b));
    let said = Arc::new(ImportOptions {
        venue,
        symbol,
        columns: args.columns.clone(),
        separator: args.separator,
        decimal: args.decimal,
        unit: args.unit,
        zone: args.zone,
        days: args.dates,
        side: args.side,
        without_ids: args.without_ids,
    });
    let mut files = Vec::new();
    for path in &args.files {
        let (path, said, done) = (path.clone(), Arc::clone(&said), Arc::new(AtomicU64::new(0)));
        let bar = bar("reading", &path, context);
        let read = spawn_blocking({
            let (path, done) = (path.clone(), Arc::clone(&done));
            move || check(&path, &said, &done)
        });
        let read = watched(read, &bar, &done).await;
        files.extend(read.map_err(|_| damaged(&path))?);
    }
    let is_refused = |file: &FileReport| !file.is_readable(args.skip_unreadable);
    if files.iter().any(is_refused) {
        if !args.dry_run {
            return Err(summary::refused(&files, args.skip_unreadable));
        }
        let report = Report { dry_run: true, files, sources: Vec::new() };
        context.show(&report, summary::report)?;
        return Ok(Exit::Usage);
    }
    let mut sources = BTreeMap::new();
    let mut writer = Writer { scope: scope(&args.group), is_dry: args.dry_run, at: None };
    let mut ended = Ok(Exit::Done);
    for source in files.iter().filter_map(|file| file.source.clone()) {
        if let Err(failure) = import(source, &said, &mut writer, &mut sources, context).await {
            ended = Err(failure);
            break;
        }
    }
    let has_written = !args.dry_run && sources.values().any(|it| it.new > 0);
    // What was understood, and what is done, is shown whatever came of the rest.
    if ended.is_ok() || args.dry_run || !sources.is_empty() {
        let sources = sources.into_values().collect();
        context.show(&Report { dry_run: args.dry_run, files, sources }, summary::report)?;
    }
    if ended.is_err() && has_written {
        context.screen.say("imported rows are kept; run the same command again to import the rest");
    }
    ended
}

/// Sends a file's rows, batch by batch.
async fn import(
    source: Source,
    said: &Arc<ImportOptions>,
    writer: &mut Writer,
    sources: &mut BTreeMap<String, ImportedRows>,
    context: &mut Context,
) -> Result<(), Failure> {
    let verb = if writer.is_dry { "comparing" } else { "importing" };
    let (bar, done) = (bar(verb, source.path(), context), Arc::new(AtomicU64::new(0)));
    let (to, mut batches) = mpsc::channel::<Bytes>(AHEAD);
    let path = source.path().to_owned();
    let read = spawn_blocking({
        let (said, done) = (Arc::clone(said), Arc::clone(&done));
        move || send(&source, &said, &done, &|batch| to.blocking_send(batch).is_ok())
    });
    while let Some(batch) = batches.recv().await {
        bar.set_position(done.load(Ordering::Relaxed));
        for told in writer.send(batch, context).await? {
            match sources.get_mut(&told.source) {
                Some(all) => add(all, &told),
                None => drop(sources.insert(told.source.clone(), told)),
            }
        }
    }
    watched(read, &bar, &done).await.map_err(|_| damaged(&path))?.map_err(Failure::usage)
}

fn add(all: &mut ImportedRows, more: &ImportedRows) {
    all.new += more.new;
    all.known += more.known;
    all.overlapping += more.overlapping;
    all.overlapping_from = all.overlapping_from.into_iter().chain(more.overlapping_from).min();
}

/// The worker that writes the table, wherever the scope goes meanwhile.
struct Writer {
    scope: ScopeId,
    is_dry: bool,
    at: Option<(String, ScopeId)>,
}

impl Writer {
    async fn send(
        &mut self,
        batch: Bytes,
        context: &mut Context,
    ) -> Result<Vec<ImportedRows>, Failure> {
        let (begun, is_under_way) = (Instant::now(), self.at.is_some());
        let mut has_said = false;
        loop {
            let failure = match self.try_send(batch.clone(), context).await {
                Ok(told) => return Ok(told),
                Err(failure) => failure,
            };
            let may_end = match &failure {
                Failure::Refused(problem) => problem.name() == "not_the_writer",
                Failure::Unreachable { .. } | Failure::Check { .. } => is_under_way,
                _ => false,
            };
            if !may_end || begun.elapsed() > PATIENCE {
                return Err(failure);
            }
            if !std::mem::replace(&mut has_said, true) {
                context.screen.say(format_args!("{failure}; waiting for the writer"));
            }
            self.at = None;
            sleep(AGAIN).await;
        }
    }

    async fn try_send(
        &mut self,
        batch: Bytes,
        context: &mut Context,
    ) -> Result<Vec<ImportedRows>, Failure> {
        let (worker, scope) = match &self.at {
            Some(at) => at.clone(),
            None => crate::warm::worker(&self.scope, None, context).await?,
        };
        let dry_run = if self.is_dry { "&dry_run=true" } else { "" };
        let path = format!("/v1/cold/import?scope={}{dry_run}", query(&scope.to_string()));
        let client = context.client.at(&worker).within(READ_WITHIN);
        let told: Vec<ImportedRows> = client.send(&path, batch).await?;
        if !self.is_dry && told.iter().any(|it| it.new > 0) {
            context.client.changed().store(true, Ordering::Relaxed);
        }
        self.at = Some((worker, scope));
        Ok(told)
    }
}

fn bar(verb: &'static str, file: &std::path::Path, context: &Context) -> ProgressBar {
    let size = file.metadata().map_or(0, |about| about.len());
    if !context.screen.facts.stderr_terminal {
        return ProgressBar::hidden();
    }
    let style = "{prefix} {msg} {bytes} of {total_bytes}, {eta} left";
    let style =
        ProgressStyle::with_template(style).unwrap_or_else(|_| ProgressStyle::default_bar());
    let name = crate::screen::visible(&file.display().to_string()).into_owned();
    ProgressBar::new(size).with_style(style).with_prefix(verb).with_message(name)
}

/// Waits for a thread that reads a file, and draws how far it is.
async fn watched<T>(
    mut read: JoinHandle<T>,
    bar: &ProgressBar,
    done: &AtomicU64,
) -> Result<T, tokio::task::JoinError> {
    loop {
        if let Ok(read) = timeout(DRAW_EVERY, &mut read).await {
            bar.finish_and_clear();
            return read;
        }
        bar.set_position(done.load(Ordering::Relaxed));
    }
}

/// The reader of Parquet panics on bytes that no writer wrote.
fn damaged(path: &std::path::Path) -> Failure {
    Failure::usage(format!("{} is damaged", path.display()))
}
