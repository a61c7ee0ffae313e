//! `cryptorun compliance`: checks data residency for auditors.

use crate::{CommandResult, Context, Exit};
use clap::Subcommand;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::{ScopeStatus, SessionStatus, Status};
use cryptorun_view::render::table::{Cell, Table, Tone};
use cryptorun_view::render::text::or_none;
use serde::Serialize;

#[derive(Clone, Debug, Subcommand)]
pub enum Verb {
    /// List every copy of resident data; exits 1 if one is outside its region
    Residency,
}

/// One region's copy of a scope.
#[derive(Serialize)]
struct ScopeCopy {
    scope: ScopeId,
    residency: RegionName,
    region: RegionName,
    /// The worker that keeps the copy; `None` if no connected worker reports the copy.
    worker: Option<String>,
    /// Whether the scope's residency allows a copy in this region.
    allowed: bool,
}

pub async fn run(verb: Verb, context: &mut Context) -> CommandResult {
    let Verb::Residency = verb;
    let status: Status = context.client.get("/v1/status").await?;
    let sessions: Vec<SessionStatus> = context.client.get("/v1/sessions").await?;
    let copies: Vec<ScopeCopy> =
        status.scopes.iter().flat_map(|scope| copies(scope, &sessions)).collect();
    context.show(&copies, |copies, screen| {
        if copies.is_empty() {
            return "no scope has a residency\n".to_owned();
        }
        let mut table = Table::new(&["SCOPE", "MAY BE IN", "IS IN", "WORKER", ""]);
        for copy in copies {
            let verdict =
                if copy.allowed { "ok".into() } else { Cell::toned("NOT ALLOWED", Tone::Bad) };
            let worker = or_none(copy.worker.as_ref());
            table.row(&[&copy.scope, &copy.residency, &copy.region, &worker, &verdict]);
        }
        table.draw(&screen.terminal)
    })?;
    Ok(if copies.iter().all(|copy| copy.allowed) { Exit::Done } else { Exit::CheckFailed })
}

/// Lists the copies of a scope that is subject to data residency: the copies that workers report, plus the last known
/// copy in each region where no worker reports one.
fn copies(scope: &ScopeStatus, sessions: &[SessionStatus]) -> Vec<ScopeCopy> {
    let residency = scope.residency.as_ref().filter(|_| !scope.scope.is_application());
    let Some(residency) = residency else { return Vec::new() };
    let copy = |region: &RegionName, worker: Option<String>| ScopeCopy {
        scope: scope.scope.clone(),
        residency: residency.clone(),
        region: region.clone(),
        worker,
        allowed: region == residency,
    };
    let keeps = |it: &&SessionStatus| !it.barred && it.scopes.contains(&scope.scope);
    let kept = sessions.iter().filter(keeps);
    let mut copies: Vec<ScopeCopy> =
        kept.map(|it| copy(&it.region, Some(it.session.worker.to_string()))).collect();
    for (region, sink) in &scope.regions {
        if sink.end.seq > 0 && copies.iter().all(|copy| copy.region != *region) {
            copies.push(copy(region, None));
        }
    }
    copies.sort_by(|a, b| a.region.cmp(&b.region));
    copies
}
