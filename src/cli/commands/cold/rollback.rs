//! `cold rollback`: discards table versions that are newer than a worker's restored state.

use super::permit;
use crate::commands::warm::find_worker;
use crate::{CommandResult, Context, Exit, Failure};
use clap::Args;
use cryptorun_core::types::region::RegionName;
use cryptorun_view::client::query;
use std::collections::BTreeMap;

#[derive(Clone, Debug, Args)]
pub struct Rollback {
    /// Region whose tables are newer than its worker's state
    #[arg(long, value_name = "REGION", value_parser = cryptorun_view::args::parse_region)]
    region: RegionName,
    /// Scope group, such as global in cold/global
    #[arg(long, default_value = "global")]
    group: String,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Reason, for the approvers
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

pub async fn run(args: Rollback, context: &mut Context) -> CommandResult {
    let (worker, scope) =
        find_worker(&super::parse_cold_scope(&args.group), Some(&args.region), context).await?;
    let worker = context.client.at(&worker);
    let path = format!("/v1/cold/rollback?scope={}", query(&scope.to_string()));
    let mut versions: BTreeMap<String, u64> =
        worker.ask(&format!("{path}&dry_run=true"), &()).await?;
    if !versions.is_empty() {
        let description = describe(&versions);
        if !args.yes && !context.screen.terminal.interactive {
            let hint = format!(
                "to keep their rows, merge them instead: cryptorun reconcile plan --tier {scope}"
            );
            let message = format!("discarding {description} in a script needs --yes");
            return Err(Failure::usage_hint(message, hint));
        }
        if !args.yes && !context.screen.confirm(&format!("discard {description}?")) {
            context.screen.print_stderr("nothing was changed");
            return Ok(Exit::Done);
        }
        versions = match worker.ask(&path, &()).await {
            Ok(versions) => versions,
            Err(failure) => {
                return permit::request(permit::required_by(failure)?, args.reason, context).await;
            }
        };
    }
    context.show(&versions, |versions, _| match versions.is_empty() {
        true => format!(
            "the tables of {scope} are not newer than the worker's state; nothing was changed\n"
        ),
        false => format!("discarded {}; a fork keeps them for a later merge\n", describe(versions)),
    })?;
    Ok(Exit::Done)
}

fn describe(versions: &BTreeMap<String, u64>) -> String {
    let tables: Vec<String> =
        versions.iter().map(|(table, count)| format!("{count} versions of {table}")).collect();
    tables.join(", ")
}
