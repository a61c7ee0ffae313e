//! `cold fetch` and `cold fetches`: request history from the venues, and follow its progress.
//!
//! The scope's holder does the work, so a fetch continues when the command is interrupted.

use super::import::ColdHolderClient;
use super::parse_cold_scope;
use crate::commands::warm::find_worker;
use crate::output::screen::Screen;
use crate::{CommandResult, Context, Exit, Failure};
use bytes::Bytes;
use clap::{ArgGroup, Args};
use cryptorun_archive::fetch::{FetchKind, FetchRequest, FetchState, FetchStatus, Omission};
use cryptorun_archive::import::batch::{format_import_id, parse_import_id};
use cryptorun_archive::interval::Interval;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::pattern::SymbolPattern;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_platform::random::{OsRandom, Random};
use cryptorun_view::args::parse_time_or_age;
use cryptorun_view::client::query;
use cryptorun_view::render::table::Table;
use cryptorun_view::render::text::{format_time, one_line, or_none};
use indicatif::{ProgressBar, ProgressStyle};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time between two lines of progress without a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);
/// How long a waiting command bears with a scope that has no reachable holder.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a listing waits for a new holder to examine its tables.
const NOT_READY_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("action").required(true).args(["since", "lookback", "wait", "cancel"])))]
pub struct Fetch {
    /// Start: a time, a date, or a span such as 1y
    #[arg(long, value_name = "TIME", value_parser = parse_time_or_age)]
    since: Option<WallTime>,
    /// End of the time range, exclusive [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse_time_or_age, conflicts_with_all = OTHER_ACTIONS)]
    until: Option<WallTime>,
    /// Pairs or patterns such as '*/USD', separated by commas [default: those that the scope follows]
    #[arg(long = "symbol", alias = "symbols", value_name = "PAIR", value_delimiter = ',', conflicts_with_all = OTHER_ACTIONS)]
    symbols: Vec<SymbolPattern>,
    /// Venues, separated by commas [default: those of the scope]
    #[arg(long = "venue", alias = "venues", value_name = "VENUE", value_delimiter = ',', conflicts_with_all = OTHER_ACTIONS)]
    venues: Vec<String>,
    /// Interval of the candles [default: 1h, and 4h or 1d where the venue has no hourly ones]
    #[arg(long, conflicts_with_all = OTHER_ACTIONS, conflicts_with = "trades")]
    interval: Option<Interval>,
    /// Fetch trades instead of candles, which takes far longer
    #[arg(long, conflicts_with_all = OTHER_ACTIONS)]
    trades: bool,
    /// Show the number of requests and what the venues do not offer, without fetching
    #[arg(long, conflicts_with_all = OTHER_ACTIONS)]
    dry_run: bool,
    /// Return as soon as the request is stored
    #[arg(long, conflicts_with = "wait")]
    no_wait: bool,
    /// Wait for the scope's look-back, and resume it if it was cancelled or reverted
    #[arg(long)]
    lookback: bool,
    /// Wait for an earlier fetch, and show its report
    #[arg(long, value_name = "ID", value_parser = parse_import_id)]
    wait: Option<String>,
    /// Stop a fetch; its rows stay
    #[arg(long, value_name = "ID", value_parser = parse_import_id)]
    cancel: Option<String>,
    /// Scope group, such as global in cold/global
    #[arg(long, default_value = "global")]
    group: String,
}

/// The options that act on an existing fetch, and so take no selection.
const OTHER_ACTIONS: [&str; 3] = ["lookback", "wait", "cancel"];

#[derive(Clone, Debug, Args)]
pub struct Fetches {
    /// Scope group, such as global in cold/global
    #[arg(long, default_value = "global")]
    group: String,
}

pub async fn run(args: Fetch, context: &mut Context) -> CommandResult {
    let scope = parse_cold_scope(&args.group);
    let mut holder = ColdHolderClient::new(scope.clone());
    let mut status: FetchStatus = match (&args.cancel, &args.wait) {
        (Some(id), _) => {
            holder.post("fetches/cancel", &format!("&id={id}"), Bytes::new(), context).await?
        }
        (None, Some(id)) => FetchStatus { id: id.clone(), ..FetchStatus::default() },
        (None, None) => {
            let body = serde_json::to_vec(&request_of(&args)).map_err(Failure::usage)?;
            holder.post("fetches", "", body.into(), context).await?
        }
    };
    context.client.changed().fetch_or(!args.dry_run && args.wait.is_none(), Ordering::Relaxed);
    let group =
        if scope.group == "global" { String::new() } else { format!(" --group {}", scope.group) };
    if status.state == FetchState::Running && !args.no_wait {
        if args.since.is_some() {
            context.screen.print_stderr(format_args!(
                "{0} continues if this command ends; to stop it: cryptorun cold fetch --cancel {0}{group}",
                status.id
            ));
        }
        status = wait_for_end(&scope, &status, context).await?;
    }
    context.show(&status, |status, _| report(status, &group))?;
    let is_stopped = matches!(status.state, FetchState::Cancelled | FetchState::Reverted);
    let has_failed = is_stopped || status.omissions.iter().any(|it| it.is_failure);
    Ok(if has_failed && args.cancel.is_none() { Exit::CheckFailed } else { Exit::Done })
}

pub async fn list(args: Fetches, context: &mut Context) -> CommandResult {
    let (scope, begun) = (parse_cold_scope(&args.group), Instant::now());
    let all = loop {
        match read_statuses(&scope, &mut None, context).await {
            Err(Failure::Refused(problem))
                if problem.name() == "not_ready" && begun.elapsed() < NOT_READY_TIMEOUT => {}
            result => break result?,
        }
        sleep(POLL_INTERVAL).await;
    };
    context.show(&all, |all, screen| table(all, screen))?;
    Ok(Exit::Done)
}

fn request_of(args: &Fetch) -> FetchRequest {
    FetchRequest {
        id: Some(format_import_id(OsRandom.next_u64())),
        kind: match (args.lookback, args.trades) {
            (true, _) => FetchKind::Lookback,
            (false, true) => FetchKind::Trades,
            (false, false) => FetchKind::Candles,
        },
        since: args.since,
        until: args.until,
        symbols: args.symbols.iter().map(SymbolPattern::to_string).collect(),
        venues: args.venues.clone(),
        interval: args.interval.map(|it| it.to_string()),
        dry_run: args.dry_run,
    }
}

/// Shows a fetch's progress until it ends, following the scope to a new holder.
async fn wait_for_end(
    scope: &ScopeId,
    started: &FetchStatus,
    context: &mut Context,
) -> Result<FetchStatus, Failure> {
    let is_terminal = context.screen.terminal.stderr_terminal;
    let bar = if is_terminal { ProgressBar::new(100) } else { ProgressBar::hidden() };
    let style = ProgressStyle::with_template("{bar:20} {wide_msg}");
    bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
    let (mut worker, mut answered_at, mut next_line_at) = (None, Instant::now(), Instant::now());
    let is_wanted = |it: &FetchStatus| match started.kind {
        FetchKind::Lookback => it.kind == FetchKind::Lookback,
        _ => it.id == started.id,
    };
    let result = loop {
        let line = match read_statuses(scope, &mut worker, context).await {
            Ok(all) => match all.into_iter().find(is_wanted) {
                Some(status) if status.state == FetchState::Running => {
                    answered_at = Instant::now();
                    bar.set_position(status.percent());
                    progress_line(&status)
                }
                Some(status) => break Ok(status),
                None => {
                    let text = format!("{scope} has no fetch {}", started.id);
                    break Err(Failure::usage_hint(text, "list them with: cryptorun cold fetches"));
                }
            },
            Err(failure) if is_transient(&failure) && answered_at.elapsed() < HOLDER_TIMEOUT => {
                format!("waiting for the holder of {scope}")
            }
            Err(failure) => break Err(failure),
        };
        if !is_terminal && next_line_at <= Instant::now() {
            context.screen.print_stderr(&line);
            next_line_at = Instant::now() + LINE_INTERVAL;
        }
        bar.set_message(line);
        sleep(POLL_INTERVAL).await;
    };
    bar.finish_and_clear();
    result
}

/// Asks the holder. `worker` keeps its address until a request fails.
async fn read_statuses(
    scope: &ScopeId,
    worker: &mut Option<(String, ScopeId)>,
    context: &Context,
) -> Result<Vec<FetchStatus>, Failure> {
    let (address, scope) = match worker.take() {
        Some(known) => known,
        None => find_worker(scope, None, context).await?,
    };
    let path = format!("/v1/cold/fetches?scope={}", query(&scope.to_string()));
    let all = context.client.at(&address).get(&path).await?;
    *worker = Some((address, scope));
    Ok(all)
}

fn is_transient(failure: &Failure) -> bool {
    match failure {
        Failure::Refused(problem) => matches!(problem.name(), "not_the_writer" | "not_ready"),
        Failure::Unreachable { .. } | Failure::Check { .. } => true,
        _ => false,
    }
}

fn progress_line(status: &FetchStatus) -> String {
    let FetchStatus { sources, sources_ready, rows, .. } = status;
    let left = status
        .time_left
        .map_or(String::new(), |it| format!(", about {} left", format_estimate(it)));
    let problem = status.problem.as_ref().map_or(String::new(), |it| format!("; {}", one_line(it)));
    let (percent, noun) = (status.percent(), row_noun(status));
    format!("{percent} %, {sources_ready} of {sources} pairs, {rows} {noun}{left}{problem}")
}

fn format_estimate(span: Millis) -> String {
    match span.0.div_ceil(1_000) {
        seconds @ ..100 => format!("{seconds} s"),
        seconds @ ..6_000 => format!("{} min", seconds.div_ceil(60)),
        seconds => format!("{} h", seconds.div_ceil(3_600)),
    }
}

fn row_noun(status: &FetchStatus) -> &'static str {
    if status.kind == FetchKind::Trades { "trades" } else { "candles" }
}

fn report(status: &FetchStatus, group: &str) -> String {
    let FetchStatus { id, sources, rows, steps_left, .. } = status;
    let (noun, pairs) = (row_noun(status), if *sources == 1 { "pair" } else { "pairs" });
    let range = format!("from {} to {}", format_time(status.since), format_time(status.until));
    let name = if status.kind == FetchKind::Lookback { "the look-back" } else { id };
    let mut text = match status.state {
        FetchState::Planned if status.kind == FetchKind::Trades => {
            format!("would fetch the trades of {sources} {pairs} {range}\n")
        }
        FetchState::Planned => {
            let requests = if *steps_left == 1 { "request" } else { "requests" };
            format!(
                "would fetch the candles of {sources} {pairs} {range} with {steps_left} {requests}\n"
            )
        }
        FetchState::Running if status.kind == FetchKind::Lookback => {
            format!("{name} is running; to follow it: cryptorun cold fetch --lookback{group}\n")
        }
        FetchState::Running => {
            format!("{name} is running; to follow it: cryptorun cold fetch --wait {id}{group}\n")
        }
        FetchState::Done => {
            format!("{name} has stored {rows} {noun} of {sources} {pairs} {range}\n")
        }
        FetchState::Cancelled | FetchState::Reverted => {
            let how = status.problem.as_deref().unwrap_or(status.state.as_str());
            let kept = format!(
                "its {rows} {noun} stay; to remove them: cryptorun cold revert {id}{group}\n"
            );
            let kept = if status.state == FetchState::Cancelled && *rows > 0 { &kept } else { "" };
            format!("{name} was {}\n{kept}", one_line(how))
        }
    };
    for omission in &status.omissions {
        text += &format!("{}\n  {}\n", omitted_sources(omission), one_line(&omission.reason));
    }
    text + &missed_trades(status)
}

fn omitted_sources(omission: &Omission) -> String {
    let label = if omission.is_failure { "failed" } else { "not offered" };
    let more = match omission.count.saturating_sub(omission.sources.len() as u64) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    format!("{label}: {}{more}", one_line(&omission.sources.join(", ")))
}

fn table(all: &[FetchStatus], screen: &Screen) -> String {
    if all.is_empty() {
        return "no fetches; start one with: cryptorun cold fetch --since 1y\n".to_owned();
    }
    let mut table =
        Table::new(&["ID", "KIND", "STATE", "FROM", "PAIRS", "ROWS", "LEFT"]).text_column("NOTE");
    for it in all {
        let kind = it.interval.iter().map(String::as_str).chain([it.kind.as_str()]);
        let state = match it.state {
            FetchState::Running => format!("{} %", it.percent()),
            state => state.as_str().to_owned(),
        };
        let omission = it.omissions.iter().min_by_key(|it| !it.is_failure);
        let omission = omission.map(|it| format!("{}; {}", omitted_sources(it), it.reason));
        table.row(&[
            &or_none(Some(&it.id).filter(|id| !id.is_empty())),
            &kind.collect::<Vec<_>>().join(" "),
            &state,
            &or_none(Some(it.since).filter(|since| since.0 > 0).map(format_time)),
            &format!("{} of {}", it.sources_ready, it.sources),
            &it.rows,
            &or_none(it.time_left.map(format_estimate)),
            &it.problem.clone().or(omission).unwrap_or_default(),
        ]);
    }
    table.draw(&screen.terminal) + &all.iter().map(missed_trades).collect::<String>()
}

fn missed_trades(status: &FetchStatus) -> String {
    match status.trades_left {
        0 => String::new(),
        left => format!(
            "missed trades that are still to be fetched: {left}; factors do not wait for them\n"
        ),
    }
}
