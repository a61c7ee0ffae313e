//! `cold imports` and `cold revert`: list and undo imports.

use super::import::ColdHolderClient;
use crate::output::screen::Screen;
use crate::{CommandResult, Context, Exit, Failure};
use clap::Args;
use cryptorun_archive::import::batch::parse_import_id;
use cryptorun_archive::responses::ImportStatus;
use cryptorun_core::types::region::RegionName;
use cryptorun_view::client::query;
use cryptorun_view::render::table::Table;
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
    let description = format!(
        "the {} trades that {} imported from {}",
        import.rows.values().sum::<u64>(),
        import.by,
        import.name
    );
    if !args.yes && !context.screen.terminal.interactive {
        return Err(Failure::usage(format!("removing {description} in a script needs --yes")));
    }
    if !args.yes && !context.screen.confirm(&format!("remove {description}?")) {
        context.screen.print_stderr("nothing was changed");
        return Ok(Exit::Done);
    }
    let mut writer = ColdHolderClient::new(super::parse_cold_scope(&args.group));
    writer.post_until_done("imports/revert", &format!("&id={}", args.id), context).await?;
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
    let mut table = Table::new(&["ID", "AT", "BY", "STATE", "TRADES"])
        .text_column("SOURCES")
        .text_column("FILES");
    for it in imports {
        let sources = match it.rows.keys().collect::<Vec<_>>()[..] {
            [only] => only.clone(),
            [first, ref more @ ..] => format!("{first} and {} more", more.len()),
            [] => String::new(),
        };
        let state =
            it.reverted_by.as_ref().map_or(it.state.clone(), |by| format!("{} by {by}", it.state));
        let trades: u64 = it.rows.values().sum();
        table.row(&[&it.id, &format_time(it.at), &it.by, &state, &trades, &sources, &it.name]);
    }
    table.draw(&screen.terminal)
}
