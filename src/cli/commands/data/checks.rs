//! `data checks`: the latest validation results of every copy.

use super::RegionArgs;
use crate::{CommandResult, Context, Exit};
use cryptorun_core::model::decision::Verdict;
use cryptorun_core::wire::ScopeChecks;
use cryptorun_view::render::table::{Cell, Table, Tone};
use cryptorun_view::workers::query_all_regions;

pub async fn run(args: RegionArgs, context: &mut Context) -> CommandResult {
    let responses =
        query_all_regions::<ScopeChecks>("/v1/data/checks", args.region.as_ref(), &context.client)
            .await?;
    context.show(&responses.rows, |copies, screen| {
        let mut table = Table::new(&["REGION", "SCOPE", "RESULT"]).text_column("CHECKS");
        for copy in copies {
            let mut row = |result: Cell, checks: String| {
                table.row(&[&copy.region, &copy.scope, &result, &checks]);
            };
            let (passed, others): (Vec<_>, Vec<_>) =
                copy.checks.iter().partition(|it| it.verdict == Verdict::Yes);
            if !passed.is_empty() {
                let names: Vec<_> = passed.iter().map(|it| it.check.as_str()).collect();
                row("pass".into(), names.join(", "));
            }
            for other in others {
                let result = match other.verdict {
                    Verdict::No => Cell::toned("FAIL", Tone::Bad),
                    _ => Cell::toned("inconclusive", Tone::Warn),
                };
                row(result, format!("{}: {}", other.check, other.cause));
            }
        }
        table.draw(&screen.terminal)
    })?;
    responses.require_all()?;
    let fails = responses
        .rows
        .iter()
        .flat_map(|copy| &copy.checks)
        .any(|check| check.verdict == Verdict::No);
    Ok(if fails { Exit::CheckFailed } else { Exit::Done })
}
