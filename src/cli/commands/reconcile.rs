//! `cryptorun reconcile`: previews and merges forks, and reports the results.

use crate::commands::warm::find_worker;
use crate::{CommandResult, Context, Exit, Failure};
use clap::{Args, Subcommand};
use cryptorun_core::model::reconcile::{End, Reconciliation};
use cryptorun_core::wire::{CandleRow, ReconcileRequest, ReconciledRow, ReconciliationPlan};
use cryptorun_view::args::ScopeArgs;
use cryptorun_view::render::table::Table;
use cryptorun_view::render::text::{format_time, list};
use cryptorun_view::terminal::TerminalInfo;
use std::time::{Duration, Instant};

#[derive(Clone, Debug, Subcommand)]
pub enum Verb {
    /// Show what merging the forks would change
    Plan(Plan),
    /// Merge the forks, adding their missing trades to the current data
    Apply(Apply),
    /// Show the result of each scope's last merge
    Report,
}

#[derive(Clone, Debug, Args)]
pub struct Plan {
    #[command(flatten)]
    scope: ScopeArgs,
}

#[derive(Clone, Debug, Args)]
pub struct Apply {
    #[command(flatten)]
    scope: ScopeArgs,
    /// Hash of the forks, from `reconcile plan`
    #[arg(long, value_name = "DIGITS")]
    forks: Option<String>,
    /// Merge all current forks without confirmation
    #[arg(long, short, conflicts_with = "forks")]
    yes: bool,
    /// Reason, for the audit log
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Stop waiting after this long; the merge continues
    #[arg(long, value_name = "SPAN", default_value = "2m", value_parser = cryptorun_view::args::parse_span)]
    timeout: Duration,
}

/// Minimum length of the hash prefix in `--forks`; a shorter prefix could match by chance.
const MIN_HASH_PREFIX_LEN: usize = 4;
const POLL_INTERVAL: Duration = Duration::from_millis(300);

pub async fn run(verb: Verb, context: &mut Context) -> CommandResult {
    match verb {
        Verb::Plan(args) => plan(args, context).await,
        Verb::Apply(args) => apply(args, context).await,
        Verb::Report => report(context).await,
    }
}

/// Fetches the merge plan from the scope's holder.
async fn fetch_plan(scope: &ScopeArgs, context: &Context) -> Result<ReconciliationPlan, Failure> {
    let (worker, id) = find_worker(&scope.id(), None, context).await?;
    let path =
        format!("/v1/warm/reconciliation?scope={}", cryptorun_view::client::query(&id.to_string()));
    context.client.at(&worker).get(&path).await
}

async fn plan(args: Plan, context: &mut Context) -> CommandResult {
    let plan = fetch_plan(&args.scope, context).await?;
    context.show(&plan, |plan, screen| format_plan(plan, &screen.terminal))?;
    Ok(if plan.unheard.is_empty() { Exit::Done } else { Exit::CheckFailed })
}

async fn apply(args: Apply, context: &mut Context) -> CommandResult {
    let plan = fetch_plan(&args.scope, context).await?;
    let (digest, scope) = (plan.digest.to_string(), &args.scope);
    if plan.forks.is_empty() {
        context.show(&plan, |plan, screen| format_plan(plan, &screen.terminal))?;
        return Ok(Exit::Done);
    }
    match &args.forks {
        Some(named) if named.len() >= MIN_HASH_PREFIX_LEN && digest.starts_with(named.as_str()) => {
        }
        Some(named) => {
            return Err(Failure::usage_hint(
                format!("the forks are {}, not '{named}'", plan.digest.short()),
                format!("review them: cryptorun reconcile plan --tier {}", scope.tier),
            ));
        }
        None if args.yes => {}
        None if !context.screen.terminal.interactive => {
            return Err(Failure::usage_hint(
                "a script must name the forks that it reviewed with --forks DIGITS, or pass --yes",
                format!("their hash is printed by: cryptorun reconcile plan --tier {}", scope.tier),
            ));
        }
        None => {
            let text = format_plan(&plan, &context.screen.terminal);
            context.screen.print_stderr(text.trim_end());
            if !context.screen.confirm("merge them?") {
                context.screen.print_stderr("nothing was changed");
                return Ok(Exit::Pending);
            }
        }
    }
    let reason = crate::commands::replication::require_reason(args.reason, "reconcile", context)?;
    let (tier, group) = (scope.tier, scope.group.clone());
    let request = ReconcileRequest { tier, group, forks: plan.digest, reason };
    let accepted = context.post("/v1/reconciliations", &request).await?;
    let begun = Instant::now();
    loop {
        let all: Vec<Reconciliation> = context.client.get("/v1/reconciliations").await?;
        let own = |it: &Reconciliation| it.scope == scope.id() && it.order.id >= accepted.index;
        let Some(known) = all.into_iter().find(|it| own(it)) else {
            return Err(Failure::usage("the request no longer exists: the cluster was restored"));
        };
        if let Some((end, _)) = &known.ended {
            let exit = match end {
                End::Settled { fates, .. } if fates.quarantined == 0 => Exit::Done,
                End::Settled { .. } | End::Failed { .. } => Exit::CheckFailed,
            };
            context.show(&known, |known, _| format_reconciliation(known))?;
            return Ok(exit);
        }
        if begun.elapsed() >= args.timeout {
            context
                .screen
                .print_stderr("the holder has not reported yet; see: cryptorun reconcile report");
            return Ok(Exit::Pending);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn report(context: &mut Context) -> CommandResult {
    let all: Vec<Reconciliation> = context.client.get("/v1/reconciliations").await?;
    context.show(&all, |all, _| match all.is_empty() {
        true => "no forks have been merged yet\n".to_owned(),
        false => all.iter().map(format_reconciliation).collect(),
    })?;
    Ok(Exit::Done)
}

fn format_reconciliation(known: &Reconciliation) -> String {
    let Reconciliation { scope, by, reason, at, ended, .. } = known;
    let end = match ended {
        Some((end @ End::Settled { fates, .. }, _)) if fates.quarantined > 0 => {
            format!("{end}\n  quarantined rows are kept for review: cryptorun reviews list")
        }
        Some((end, _)) => end.to_string(),
        None => "waits for the scope's holder".to_owned(),
    };
    format!("{scope} {} by {by}: {reason}\n  {end}\n", format_time(at.wall))
}

fn format_plan(plan: &ReconciliationPlan, terminal: &TerminalInfo) -> String {
    let mut text = String::new();
    if !plan.unheard.is_empty() {
        let regions = list(&plan.unheard);
        text.push_str(&format!("NO RESPONSE from {regions}: their forks are not included\n"));
    }
    if plan.forks.is_empty() {
        return text + "there are no forks\n";
    }
    text.push_str(&format!(
        "forks {}: {} in {}, compared with {} at record {}\n",
        plan.digest.short(),
        plan.forks.len(),
        plan.scope,
        plan.region,
        plan.position.seq
    ));
    text.push_str(&format!("{}; {} trades that are missing\n", plan.fates, plan.trades));
    if plan.fates.quarantined > 0 {
        text.push_str(
            "quarantined rows are checked against the venue's history during the merge\n",
        );
    }
    if !plan.rows.is_empty() {
        let mut table = Table::new(&["MINUTE", "SYMBOL", "", "TRADES", "LOW", "HIGH", "VOLUME"]);
        for ReconciledRow { leads, becomes, quarantined } in &plan.rows {
            let rows = leads.iter().map(|row| ("leads", row));
            let rows = rows.chain(becomes.iter().map(|row| ("becomes", row)));
            for (what, row) in rows.chain(quarantined.iter().map(|row| ("contradicts", row))) {
                let CandleRow { open_time, symbol, trades, low, high, volume, .. } = row;
                table.row(&[&format_time(*open_time), symbol, &what, trades, low, high, volume]);
            }
        }
        text.push_str(&table.draw(terminal));
    }
    text.push_str(&format!(
        "to do it: cryptorun reconcile apply --tier {} --group {} --forks {} --reason \"…\"\n",
        plan.scope.tier,
        plan.scope.group,
        plan.digest.short()
    ));
    text
}
