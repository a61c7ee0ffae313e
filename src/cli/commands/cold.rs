//! `cryptorun cold`: inspects and manages each region's tables of historical data.

mod export;
mod fetch;
mod import;
mod imports;
mod permit;
mod rollback;

use crate::commands::copies::{ProbedRegions, connect_to_each_region};
use crate::commands::warm::find_worker;
pub(super) use import::ColdHolderClient;

use crate::{CommandResult, Context, Exit, Failure};
use clap::{Args, Subcommand};
use cryptorun_core::model::data_act::DataPermit;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::{ColdTable, LostFile};
use cryptorun_view::client::query;
use cryptorun_view::render::table::{Cell, Table, Tone};
use cryptorun_view::render::text::{format_time, list, or_none};
use cryptorun_view::workers::RegionResponses;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

/// Request timeout, equal to the longest time that a worker takes to respond.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Debug, Subcommand)]
pub enum Verb {
    /// List each region's tables; exits 1 if files are missing or histories differ
    #[command(visible_alias = "status")]
    Ls(RegionArgs),
    /// Read every file and compare the regions; exits 1 on damage or a difference
    Verify(Verify),
    /// Check for missing files now and copy them from other regions
    Backfill(TableArgs),
    /// Permanently remove files from their table when no region has a copy of them
    MarkLost(MarkLost),
    /// Fetch candles or trades from the venues; exits 1 if a pair fails
    Fetch(Box<fetch::Fetch>),
    /// Show the progress of the look-back and of fetches
    Fetches(fetch::Fetches),
    /// Import trades or candles from CSV, Parquet, Feather or JSON files; each row is stored once
    Import(Box<import::Import>),
    /// List imports and fetches, newest first
    Imports(TableArgs),
    /// Remove the rows of an import or fetch from every region
    Revert(imports::Revert),
    /// Write trades or candles as CSV or Parquet
    Export(Box<export::Export>),
    /// Discard table versions that are newer than a worker's restored state
    Rollback(rollback::Rollback),
}

/// The `--region` option, which limits a command to one region.
#[derive(Clone, Debug, Args)]
pub struct RegionArgs {
    /// Only this region
    #[arg(long, value_name = "REGION", value_parser = cryptorun_view::args::parse_region)]
    region: Option<RegionName>,
}

/// Options that select history tables by region and scope group.
#[derive(Clone, Debug, Args)]
pub struct TableArgs {
    #[command(flatten)]
    filter: RegionArgs,
    /// Scope group, such as global in cold/global
    #[arg(long, default_value = "global")]
    group: String,
}

#[derive(Clone, Debug, Args)]
pub struct Verify {
    #[command(flatten)]
    of: TableArgs,
    /// Verify the tables as of this time
    #[arg(long, value_name = "TIME", value_parser = cryptorun_view::args::parse_time_or_age)]
    at: Option<WallTime>,
}

#[derive(Clone, Debug, Args)]
pub struct MarkLost {
    /// Files as `cold ls` prints them, such as date=2026-01-10/….parquet
    #[arg(required = true, value_name = "FILE")]
    files: Vec<String>,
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

/// Asks the scope's holder to remove files from their table. The holder removes a file only if no region has a copy.
async fn mark_lost(args: MarkLost, context: &mut Context) -> CommandResult {
    let count = args.files.len();
    if !args.yes && !context.screen.terminal.interactive {
        let hint = "check them first: cryptorun cold backfill".to_owned();
        let text = "marking files as lost in a script needs --yes".to_owned();
        return Err(Failure::usage_hint(text, hint));
    }
    if !args.yes
        && !context.screen.confirm(&format!("permanently remove the rows of {count} files?"))
    {
        context.screen.print_stderr("nothing was changed");
        return Ok(Exit::Done);
    }
    let (worker, scope) = find_worker(&parse_cold_scope(&args.group), None, context).await?;
    let (worker, scope) = (context.client.at(&worker), query(&scope.to_string()));
    let (mut lost, mut permits) = (Vec::<LostFile>::new(), Vec::new());
    for file in &args.files {
        let path = format!("/v1/cold/lost?scope={scope}&file={}", query(file));
        match worker.ask(&path, &()).await {
            Ok(file) => lost.push(file),
            Err(failure) => permits.push(permit::required_by(failure)?),
        }
    }
    let merge = |mut all: DataPermit, next: DataPermit| {
        all.details.extend(next.details);
        all
    };
    if let Some(all) = permits.into_iter().reduce(merge) {
        for it in &lost {
            context
                .screen
                .print_stderr(format_args!("{} was approved, and is marked as lost", it.file));
        }
        return permit::request(all, args.reason, context).await;
    }
    context.show(&lost, |lost, screen| {
        let mut table = Table::new(&["TABLE", "FILE", "ROWS", "FROM", "TO"]);
        for it in lost {
            table.row(&[
                &format!("{} {}", it.scope, it.table),
                &it.file,
                &it.rows,
                &format_time(it.first),
                &format_time(it.last),
            ]);
        }
        table.draw(&screen.terminal) + "the next table version omits them\n"
    })?;
    Ok(Exit::Done)
}

pub async fn run(verb: Verb, context: &mut Context) -> CommandResult {
    let mut tables: Vec<ColdTable> = Vec::new();
    let (filter, act) = match verb {
        Verb::Ls(filter) => (filter, None),
        Verb::Backfill(TableArgs { filter, group }) => {
            (filter, Some(cold_api_path("backfill", &group, None)))
        }
        Verb::Verify(Verify { of: TableArgs { filter, group }, at }) => {
            (filter, Some(cold_api_path("verify", &group, at)))
        }
        Verb::Imports(TableArgs { filter, group }) => {
            return imports::list(&group, filter.region.as_ref(), context).await;
        }
        Verb::Fetch(args) => return fetch::run(*args, context).await,
        Verb::Fetches(args) => return fetch::list(args, context).await,
        Verb::Revert(args) => return imports::revert(args, context).await,
        Verb::Export(args) => return export::run(*args, context).await,
        Verb::Rollback(args) => return rollback::run(args, context).await,
        Verb::MarkLost(args) => return mark_lost(args, context).await,
        Verb::Import(args) => return import::run(*args, context).await,
    };
    let ProbedRegions { responding, unavailable } =
        connect_to_each_region(filter.region.as_ref(), context).await?;
    for workers in responding {
        let screen = RefCell::new(&mut context.screen);
        let of_region = workers.query_all(async |worker| {
            let worker = worker.clone().within(REQUEST_TIMEOUT);
            let Some(path) = &act else { return worker.get("/v1/cold/tables").await };
            let (mut all, mut from) = (Vec::new(), (String::new(), String::new()));
            loop {
                let part = format!("{path}&table={}&from={}", query(&from.0), query(&from.1));
                let Some(next) = merge_page(&mut all, worker.ask(&part, &()).await?) else {
                    return Ok(all);
                };
                let mut screen = screen.borrow_mut();
                if screen.terminal.stderr_terminal {
                    let (table, day) = &next;
                    screen.print_stderr(format_args!(
                        "{}: {table} before {day}: done",
                        workers.region
                    ));
                }
                from = next;
            }
        });
        tables.extend(of_region.await?);
    }
    let differ = diverged_tables(&tables);
    context.show(&tables, |tables, screen| {
        build_listing_table(tables, &differ).draw(&screen.terminal)
    })?;
    if act.is_some() {
        RegionResponses::<()> { rows: Vec::new(), unavailable }.require_all()?;
    }
    let is_intact = tables.iter().all(|it| it.missing == 0 && it.breaks_at.is_none());
    Ok(if is_intact && differ.is_empty() { Exit::Done } else { Exit::CheckFailed })
}

/// Merges one page of a worker's table report into `all`. Returns the table and day at which the next page starts.
fn merge_page(all: &mut Vec<ColdTable>, part: Vec<ColdTable>) -> Option<(String, String)> {
    let last = part.last();
    let next = last.and_then(|table| Some((table.table.clone(), table.next.clone()?)));
    for mut table in part {
        table.next = None;
        match all.last_mut().filter(|before| before.table == table.table) {
            Some(before) => {
                table.fetched += before.fetched;
                table.missing += before.missing;
                table.named.splice(0..0, std::mem::take(&mut before.named));
                table.breaks_at = before.breaks_at;
                *before = table;
            }
            None => all.push(table),
        }
    }
    next
}

/// Parses a group name such as `global`, or a full scope name such as `cold/global`.
fn parse_cold_scope(group: &str) -> ScopeId {
    group.parse().unwrap_or_else(|_| ScopeId::new(Tier::Cold, group))
}

fn cold_api_path(verb: &str, group: &str, at: Option<WallTime>) -> String {
    let at = at.map(|at| format!("&at={}", query(&at.to_string()))).unwrap_or_default();
    format!("/v1/cold/{verb}?scope={}{at}", query(&parse_cold_scope(group).to_string()))
}

/// Returns the names of tables for which two regions have the same version count but different histories.
fn diverged_tables(tables: &[ColdTable]) -> Vec<String> {
    let mut heads = BTreeMap::new();
    let mut names = Vec::new();
    for it in tables {
        let head = heads.entry((&it.scope, &it.table, it.versions)).or_insert(it.head);
        if *head != it.head {
            names.push(format!("{} {}", it.scope, it.table));
        }
    }
    names
}

fn build_listing_table(tables: &[ColdTable], differ: &[String]) -> Table {
    let mut table = Table::new(&[
        "REGION", "TABLE", "VERSION", "UP TO", "FILES", "ROWS", "BYTES", "HEAD", "FETCHED",
        "MISSING",
    ]);
    for it in tables {
        let name = format!("{} {}", it.scope, it.table);
        let last = it.versions.checked_sub(1); // `None` if the table has no version yet.
        let (missing, tone) = match (it.missing, it.breaks_at) {
            (_, Some(at)) => (format!("version {at} does not follow"), Tone::Bad),
            (0, None) if it.cleaned > 0 => {
                (format!("none; {} were merged and cleaned up since", it.cleaned), Tone::Plain)
            }
            (0, None) => ("none".to_owned(), Tone::Plain),
            (count, None) => (format!("{count}: {}", list(&it.named)), Tone::Bad),
        };
        let missing = match it.copying {
            0 => missing,
            files => {
                let left = it.copying_bytes as f64 / 1e6;
                format!("{missing}; {files} being copied, {left:.1} MB left")
            }
        };
        let head = match differ.contains(&name) {
            true => Cell::toned(format!("{} DIFFERS", it.head.short()), Tone::Bad),
            false => it.head.short().into(),
        };
        table.row(&[
            &it.region,
            &name,
            &or_none(last),
            &or_none(last.map(|_| format_time(it.at))),
            &it.files,
            &it.rows,
            &it.bytes,
            &head,
            &it.fetched,
            &Cell::toned(missing, tone),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::types::position::Hash;

    fn table(region: &str, versions: u64, head: &[u8]) -> ColdTable {
        ColdTable {
            scope: ScopeId::new(Tier::Cold, "global"),
            region: region.into(),
            table: "trades".to_owned(),
            folder: String::new(),
            versions,
            head: Hash::of(head),
            at: WallTime(0),
            files: 0,
            rows: 0,
            bytes: 0,
            cleaned: 0,
            next: None,
            fetched: 0,
            copying: 0,
            copying_bytes: 0,
            missing: 0,
            damaged: 0,
            named: Vec::new(),
            breaks_at: None,
        }
    }

    #[test]
    fn only_tables_at_the_same_version_are_compared() {
        let same = [table("a", 3, b"x"), table("b", 3, b"x"), table("c", 2, b"y")];
        assert!(diverged_tables(&same).is_empty());
        let differ = [table("a", 3, b"x"), table("b", 3, b"z")];
        assert_eq!(diverged_tables(&differ), ["cold/global trades"]);
    }

    #[test]
    fn pages_of_a_table_are_merged() {
        let part = |name: &str, next: Option<&str>, missing: u64| ColdTable {
            table: name.to_owned(),
            next: next.map(str::to_owned),
            missing,
            fetched: 1,
            named: vec![format!("{name} {missing}")],
            ..table("a", 3, b"x")
        };
        let mut all = Vec::new();
        let first = vec![part("candles", None, 1), part("trades", Some("2026-01-10"), 2)];
        assert_eq!(
            merge_page(&mut all, first),
            Some(("trades".to_owned(), "2026-01-10".to_owned()))
        );
        assert_eq!(merge_page(&mut all, vec![part("trades", None, 3)]), None);
        let found: Vec<_> = all.iter().map(|it| (it.missing, it.fetched, it.named.len())).collect();
        assert_eq!(found, [(1, 1, 1), (5, 2, 2)]);
    }

    #[test]
    fn group_accepts_a_full_scope_name() {
        assert_eq!(cold_api_path("verify", "eu", None), "/v1/cold/verify?scope=cold%2Feu");
        assert_eq!(cold_api_path("backfill", "cold/eu", None), "/v1/cold/backfill?scope=cold%2Feu");
    }
}
