//! `cold export`: writes trades or candles to a CSV, Parquet or Arrow file, or candles to freqtrade's data folder.

use crate::commands::selection::{CopyArgs, SourceArgs, download_rows, time_params};
use crate::output::line_file::file_error;
use crate::{CommandResult, Context, Exit, Failure};
use bytes::Bytes;
use clap::Args;
use cryptorun_archive::export::freqtrade::{FreqtradeCounts, FreqtradeExport};
use cryptorun_archive::file::FileError;
use cryptorun_archive::interval::Interval;
use cryptorun_core::model::scope::Tier;
use cryptorun_core::types::time::WallTime;
use cryptorun_view::args::parse_time_or_age;
use futures_util::StreamExt;
use indicatif::{HumanBytes, ProgressBar};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

#[derive(Clone, Debug, Args)]
pub struct Export {
    #[command(flatten)]
    sources: SourceArgs,
    /// Export candles of this interval instead of trades, such as 1m, 15m, 2h or 1d
    #[arg(long, value_parser = Interval::parse_any)]
    interval: Option<Interval>,
    /// Start: a time, a date, or a span such as 7d [default: the beginning]
    #[arg(long, value_name = "TIME", value_parser = parse_time_or_age)]
    since: Option<WallTime>,
    /// End of the time range, exclusive
    #[arg(long, value_name = "TIME", value_parser = parse_time_or_age)]
    until: Option<WallTime>,
    /// Export the tables as they were at this time
    #[arg(long, value_name = "TIME", value_parser = parse_time_or_age)]
    at: Option<WallTime>,
    /// File format; freqtrade writes one Feather file of candles per venue and symbol [default: parquet if --out ends in .parquet, arrow for .arrows, otherwise csv]
    #[arg(long, value_parser = ["csv", "parquet", "arrow", "freqtrade"])]
    format: Option<String>,
    /// Write prices and quantities as floating-point numbers instead of exact decimals
    #[arg(long)]
    float: bool,
    /// File to write, or the folder for freqtrade; a file appears only when it is complete [default: standard output]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Scope group, such as global in cold/global
    #[arg(long, default_value = "global")]
    group: String,
    #[command(flatten)]
    copy: CopyArgs,
}

impl Export {
    /// Returns the path to write, or `None` for standard output.
    fn out_path(&self) -> Option<&Path> {
        self.out.as_deref().filter(|path| *path != Path::new("-"))
    }
}

pub async fn run(args: Export, context: &mut Context) -> CommandResult {
    let out = args.out_path();
    let extension = out.and_then(Path::extension).and_then(|it| it.to_str());
    let format =
        args.format.as_deref().unwrap_or(match extension.map(str::to_lowercase).as_deref() {
            Some("parquet") => "parquet",
            Some("arrows") => "arrow",
            _ => "csv",
        });
    if format == "freqtrade" {
        return export_for_freqtrade(Export { float: true, ..args }, context).await;
    }
    if format != "csv" && out.is_none() && context.screen.terminal.stdout_terminal {
        let name = if format == "arrow" { "Arrow" } else { "Parquet" };
        return Err(Failure::usage_hint(
            format!("{name} cannot be written to a terminal"),
            "name a file with --out",
        ));
    }
    let cannot_write =
        |error: io::Error| file_error("write", out.unwrap_or(Path::new("-")), &error);
    let mut file = out.map(Output::create).transpose().map_err(cannot_write)?;
    let written = download(&args, format, context, |chunk, context| {
        match &mut file {
            Some(file) => file.write(&chunk).map_err(cannot_write)?,
            None => context.screen.write_bytes(&chunk)?,
        }
        Ok(())
    })
    .await?;
    if let Some((file, path)) = file.zip(out) {
        file.finish(path).map_err(cannot_write)?;
        let size = HumanBytes(written);
        context.screen.print_stderr(format_args!("wrote {size} to {}", path.display()));
    }
    Ok(Exit::Done)
}

async fn export_for_freqtrade(args: Export, context: &mut Context) -> CommandResult {
    let Some((folder, interval)) = args.out_path().zip(args.interval) else {
        return Err(Failure::usage_hint(
            "--format freqtrade needs an interval and a folder",
            "for example: --interval 1h --out user_data/data",
        ));
    };
    let to_failure = |error| match error {
        FileError::Disk(error) => file_error("write", folder, &error),
        other => Failure::check_hint(
            format!("cannot convert the worker's candles: {other}"),
            "run it again, or use another copy with --region",
        ),
    };
    let mut export =
        FreqtradeExport::create(folder, interval).map_err(|error| to_failure(error.into()))?;
    download(&args, "arrow", context, |chunk, _| export.write(chunk).map_err(to_failure)).await?;
    let FreqtradeCounts { files, candles, incomplete, before_breaks } =
        export.finish().map_err(to_failure)?;
    if files == 0 {
        return Err(Failure::check_hint(
            format!("no file was written, because the selection has no closed {interval} candle"),
            "check --since and --until, or get history with: cryptorun cold fetch",
        ));
    }
    let noun = if files == 1 { "file" } else { "files" };
    context.screen.print_stderr(format_args!(
        "wrote {candles} candles to {files} {noun} in {}",
        folder.display()
    ));
    if before_breaks > 0 {
        context.screen.print_stderr(format_args!(
            "{before_breaks} candles before price breaks are left out; to get them, end the export earlier with --until"
        ));
    }
    if incomplete > 0 {
        context.screen.print_stderr(format_args!(
            "{incomplete} of them may lack trades; --format csv shows which, in the column complete"
        ));
    }
    Ok(Exit::Done)
}

/// Passes each chunk of the worker's response to `write`, and returns the number of bytes.
async fn download(
    args: &Export,
    format: &str,
    context: &mut Context,
    mut write: impl FnMut(Bytes, &mut Context) -> Result<(), Failure>,
) -> Result<u64, Failure> {
    let (worker, group) =
        args.copy.connect(Tier::Cold, &super::parse_cold_scope(&args.group).group, context).await?;
    let rows = args
        .interval
        .map_or("trades?".to_owned(), |it| format!("candles?interval={}&", it.as_str()));
    let since = args.since.or(Some(WallTime(0)));
    let times = time_params([("since", since), ("until", args.until), ("at", args.at)]);
    let numbers = if args.float { "&numbers=float" } else { "" };
    let path =
        format!("/v1/data/{rows}{group}{}{times}&format={format}{numbers}", args.sources.query());
    let mut chunks = download_rows(&worker, &path, context).await?;
    let shows_progress = context.screen.terminal.stderr_terminal
        && (args.out_path().is_some() || !context.screen.terminal.stdout_terminal);
    let (bar, mut written) =
        (if shows_progress { ProgressBar::new_spinner() } else { ProgressBar::hidden() }, 0);
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|cause| {
            Failure::check_hint(
                format!("the export is incomplete, after {}: {cause}", HumanBytes(written)),
                "the worker's log has the cause; run it again, or use another copy with --region",
            )
        })?;
        written += chunk.len() as u64;
        write(chunk, context)?;
        bar.set_message(HumanBytes(written).to_string());
    }
    bar.finish_and_clear();
    Ok(written)
}

enum Output {
    /// A temporary file, renamed to the target when the export is complete.
    Staged(NamedTempFile),
    /// A device or a pipe, written directly.
    Direct(std::fs::File),
}

impl Output {
    fn create(path: &Path) -> io::Result<Self> {
        if path.metadata().is_ok_and(|it| !it.is_file()) {
            return std::fs::File::create(path).map(Self::Direct);
        }
        let folder =
            path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
        tempfile::Builder::new()
            .permissions(std::fs::Permissions::from_mode(0o666))
            .tempfile_in(folder)
            .map(Self::Staged)
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Staged(file) => file.write_all(bytes),
            Self::Direct(file) => file.write_all(bytes),
        }
    }

    fn finish(self, path: &Path) -> io::Result<()> {
        if let Self::Staged(file) = self {
            file.persist(path)?;
        }
        Ok(())
    }
}
