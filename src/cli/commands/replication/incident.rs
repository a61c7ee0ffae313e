//! `incident`: exports a window of recorded history to a folder, for offline replay.

use crate::{CommandResult, Context, Exit, Failure};
use clap::Args;
use cryptorun_core::wire::Incident as Recorded;
use cryptorun_platform::disk::private;
use cryptorun_view::args::TimeWindow;
use cryptorun_view::args::shell_quote;
use std::path::{Path, PathBuf};
use std::str::FromStr;

#[derive(Clone, Debug, Args)]
pub struct Incident {
    /// Time window, such as 2025-01-01T00:00:00Z/2025-01-01T06:00:00Z
    #[arg(long, value_name = "START/END", value_parser = TimeWindow::from_str)]
    window: TimeWindow,
    /// Output folder, which must not exist
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

pub async fn run(args: Incident, context: &mut Context) -> CommandResult {
    let Incident { window, out } = args;
    if out.exists() {
        return Err(Failure::usage_hint(
            format!("{} already exists", out.display()),
            "choose another name",
        ));
    }
    let path = format!("/v1/incident?since={}&until={}", window.start, window.end);
    let recorded: Recorded = context.client.get(&path).await?;
    if recorded.days.is_empty() {
        context.screen.print_stderr(format_args!(
            "no reports were recorded in {window}: nothing was written"
        ));
        return Ok(Exit::CheckFailed);
    }
    write(&recorded, &out)
        .map_err(|error| Failure::usage(format!("cannot write {}: {error}", out.display())))?;
    let lines: usize = recorded.days.values().map(Vec::len).sum();
    context.screen.write_result(&format!(
        "{lines} lines of {window} in {}\nreplay them anywhere: cryptorun replication simulate --incident {} --window {window} …\n",
        out.display(),
        shell_quote(out.display())
    ))?;
    Ok(Exit::Done)
}

fn write(recorded: &Recorded, out: &Path) -> std::io::Result<()> {
    let folder = out.join("history");
    private::create_folder(&folder)?;
    for (day, lines) in &recorded.days {
        // The server supplies `day`, so sanitize it before using it as a file name.
        let name: String = day.chars().filter(|c| c.is_ascii_digit() || *c == '-').collect();
        let text = lines.join("\n") + "\n";
        private::write(&folder.join(format!("{name}.jsonl")), text.as_bytes())?;
    }
    Ok(())
}
