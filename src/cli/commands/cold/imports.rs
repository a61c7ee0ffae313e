//! `cold imports` and `cold revert`: list and undo imports.

use super::import::ColdHolderClient;
use super::permit;
use crate::output::screen::Screen;
use crate::{CommandResult, Context, Exit, Failure};
use clap::Args;
use cryptorun_archive::import::batch::parse_import_id;
use cryptorun_archive::imports::{self, ImportKind, ImportStatus};
use cryptorun_core::types::region::RegionName;
use cryptorun_view::client::query;
use cryptorun_view::render::table::{Cell, Table, Tone};
use cryptorun_view::render::text::format_time;

#[derive(Clone, Debug, Args)]
pub struct Revert {
    /// Id of the import, as shown by `cold imports`
    #[arg(value_parser = parse_import_id)]
    id: String,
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

pub async fn list(
    group: &str,
    region: Option<&RegionName>,
    context: &mut Context,
) -> CommandResult {
    let imports = fetch_imports(group, region, context).await?;
    context.show(&imports, |imports, screen| table(imports, screen))?;
    Ok(Exit::Done)
}

pub async fn revert(args: Revert, context: &mut Context) -> CommandResult {
    let find = async |context: &mut Context| {
        let found = fetch_imports(&args.group, None, context)
            .await?
            .into_iter()
            .find(|it| it.id == args.id);
        found.ok_or_else(|| {
            Failure::usage_hint(
                format!("there is no import {}", args.id),
                "list them with: cryptorun cold imports",
            )
        })
    };
    let import = find(context).await?;
    let (trades, candles) = row_counts(&import);
    let rows = match (trades, candles) {
        (_, 0) => format!("{trades} trades"),
        (0, _) => format!("{candles} candles"),
        _ => format!("{trades} trades and {candles} candles"),
    };
    let description = match import.kind.is_run_by_holder() {
        true => format!("the {rows} of the {} {} ({})", import.kind, import.id, import.name),
        false => format!("the {rows} that {} imported from {}", import.by, import.name),
    };
    if !args.yes && !context.screen.terminal.interactive {
        return Err(Failure::usage(format!("removing {description} in a script needs --yes")));
    }
    if !args.yes && !context.screen.confirm(&format!("remove {description}?")) {
        context.screen.print_stderr("nothing was changed");
        return Ok(Exit::Done);
    }
    let mut writer = ColdHolderClient::new(super::parse_cold_scope(&args.group));
    let id = format!("&id={}", args.id);
    if let Err(failure) = writer.post_until_done("imports/revert", &id, context).await {
        return permit::request(permit::required_by(failure)?, args.reason.clone(), context).await;
    }
    writer.post_until_done("imports/finish", "", context).await?;
    let reverted = [find(context).await?];
    context.show(&reverted, |imports, screen| table(imports, screen))?;
    Ok(Exit::Done)
}

async fn fetch_imports(
    group: &str,
    region: Option<&RegionName>,
    context: &mut Context,
) -> Result<Vec<ImportStatus>, Failure> {
    let (worker, scope) =
        crate::commands::copies::connect_to_scope(&super::parse_cold_scope(group), region, context)
            .await?;
    worker.get(&format!("/v1/cold/imports?scope={}", query(&scope.to_string()))).await
}

fn table(imports: &[ImportStatus], screen: &Screen) -> String {
    if imports.is_empty() {
        return "no imports\n".to_owned();
    }
    let mut table = Table::new(&["ID", "AT", "BY", "KIND", "STATE", "TRADES", "CANDLES"])
        .text_column("SOURCES")
        .text_column("FILES");
    for it in imports {
        let sources = match it.rows.keys().collect::<Vec<_>>()[..] {
            [only] => only.clone(),
            [first, ref more @ ..] => format!("{first} and {} more", more.len()),
            [] => String::new(),
        };
        let state = it
            .reverted_by
            .as_ref()
            .map_or(it.state.replace('_', " "), |by| format!("{} by {by}", it.state));
        let tone = if it.state == imports::UNFINISHED { Tone::Warn } else { Tone::Plain };
        let (state, (trades, candles)) = (Cell::toned(state, tone), row_counts(it));
        table.row(&[
            &it.id,
            &format_time(it.at),
            &it.by,
            &it.kind,
            &state,
            &trades,
            &candles,
            &sources,
            &it.name,
        ]);
    }
    table.draw(&screen.terminal) + &imports.iter().filter_map(next_step).collect::<String>()
}

/// Returns the numbers of trades and of candles that an import added.
fn row_counts(import: &ImportStatus) -> (u64, u64) {
    (import.rows.values().sum::<u64>().saturating_sub(import.candles), import.candles)
}

/// Returns a line of advice for an import that is neither stored nor reverted.
fn next_step(import: &ImportStatus) -> Option<String> {
    let ImportStatus { id, kind, .. } = import;
    let advice = match (import.state.as_str(), kind) {
        (imports::RUNNING, ImportKind::Fetch | ImportKind::Lookback) => {
            "is running; see its progress with: cryptorun cold fetches".to_owned()
        }
        (imports::UNFINISHED, ImportKind::Fetch | ImportKind::Lookback) => {
            "stopped before its end; see why with: cryptorun cold fetches".to_owned()
        }
        (imports::UNFINISHED, _) => format!(
            "stopped before its end; run the same command again to add the rest, or remove it with: cryptorun cold revert {id}"
        ),
        (imports::BUILDING_CANDLES, _) => {
            "has all its trades; the holder is still computing their candles".to_owned()
        }
        (imports::REVERTING, _) => format!(
            "is partly removed; if no revert is running, finish it with: cryptorun cold revert {id}"
        ),
        _ => return None,
    };
    Some(format!("{id} {advice}\n"))
}
