//! `hot reconcile`: compares a region's stored trades with those of every other region, and fills the gaps.

use crate::commands::copies::connect_to_one_region;
use crate::commands::replication::follow::spinner;
use crate::{CommandResult, Context, Exit, Failure};
use clap::Args;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::{HotComparison, HotReconciliation};
use cryptorun_view::render::table::{Cell, Table, Tone};
use std::time::Duration;

const RECONCILE_PATH: &str = "/v1/hot/reconciliation";
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, Args)]
pub struct Reconcile {
    /// Region that runs the comparison; every region gives the same result
    #[arg(long, value_name = "REGION", value_parser = cryptorun_view::args::parse_region)]
    region: Option<RegionName>,
    /// Only show the last comparison
    #[arg(long)]
    last: bool,
}

pub async fn run(args: Reconcile, context: &mut Context) -> CommandResult {
    let workers = connect_to_one_region(args.region.as_ref(), context).await?;
    let region = &workers.region;
    let poll = async || {
        workers.query_all(async |worker| Ok(vec![worker.get(RECONCILE_PATH).await?])).await
    };
    let found = if args.last {
        merge_results(region, poll().await?)
    } else {
        let begun = workers
            .query_all(async |worker| Ok(vec![worker.ask(RECONCILE_PATH, &()).await?]))
            .await?;
        let bar = spinner(context);
        let print_progress = |now: &HotReconciliation| {
            if let (Some(bar), Some(with)) = (&bar, now.with.last()) {
                bar.set_message(format!("{region} and {}: {}", with.region, format_counts(with)));
            }
        };
        let finished = async {
            let mut now = merge_results(region, begun);
            while now.ended.is_none() {
                print_progress(&now);
                tokio::time::sleep(POLL_INTERVAL).await;
                now = merge_results(region, poll().await?);
            }
            Ok::<_, Failure>(now)
        };
        let finished = tokio::select! {
            finished = finished => Some(finished?),
            _ = tokio::signal::ctrl_c() => None,
        };
        if let Some(bar) = &bar {
            bar.finish_and_clear();
        }
        let Some(finished) = finished else {
            context.screen.print_stderr(format_args!(
                "{region} continues the comparison in the background\n\x20  check:   cryptorun hot \
                 reconcile --region {region} --last"
            ));
            return Ok(Exit::Pending);
        };
        finished
    };
    context.show(&found, |found, screen| match found.began {
        None => format!("{} has run no comparison since it started", found.region),
        Some(_) => build_result_table(found).draw(&screen.terminal),
    })?;
    let is_clean = |it: &HotComparison| it.failed.is_none() && it.conflicts.is_empty();
    Ok(if found.with.iter().all(is_clean) { Exit::Done } else { Exit::CheckFailed })
}

/// Merges the comparison results of one region's workers.
fn merge_results(region: &RegionName, all: Vec<HotReconciliation>) -> HotReconciliation {
    let ended: Option<Vec<WallTime>> = all.iter().map(|it| it.ended).collect();
    HotReconciliation {
        region: region.clone(),
        began: all.iter().filter_map(|it| it.began).min(),
        ended: ended.and_then(|all| all.into_iter().max()),
        with: all.into_iter().flat_map(|it| it.with).collect(),
    }
}

fn format_counts(it: &HotComparison) -> String {
    format!("{} compared, {} received, {} sent", it.compared, it.received, it.sent)
}

fn build_result_table(found: &HotReconciliation) -> Table {
    let mut table = Table::new(&[
        "REGION",
        "WITH",
        "COMPARED",
        "MISSING HERE",
        "MISSING THERE",
        "BYTES",
        "NOT THE SAME",
    ]);
    for it in &found.with {
        let (last, tone) = match (&it.failed, &it.conflicts[..]) {
            (Some(why), _) => (why.clone(), Tone::Bad),
            (None, []) => ("none".to_owned(), Tone::Plain),
            (None, conflicts) => (conflicts.join("; "), Tone::Bad),
        };
        table.row(&[
            &found.region,
            &it.region,
            &it.compared,
            &it.received,
            &it.sent,
            &it.bytes,
            &Cell::toned(last, tone),
        ]);
    }
    table
}
