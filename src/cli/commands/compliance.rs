//! `cryptorun compliance`: checks data residency for auditors.

use crate::{CommandResult, Context, Exit};
use clap::Subcommand;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::{ResidentDestination, ScopeStatus, SessionStatus, Status};
use cryptorun_view::render::table::{Cell, Table, Tone};
use cryptorun_view::render::text::or_none;
use cryptorun_view::workers::query_all_regions;
use serde::Serialize;

#[derive(Clone, Debug, Subcommand)]
pub enum Verb {
    /// List every copy, broker, bucket and backup of resident data; exits 1 if one is outside its region, or unknown
    Residency,
}

/// A place that has or could get a scope's rows.
#[derive(Serialize)]
struct Destination {
    scope: ScopeId,
    residency: RegionName,
    region: RegionName,
    /// The worker that keeps the copy; `None` if no connected worker reports the copy.
    worker: Option<String>,
    /// Whether no row leaves the scope's region this way.
    allowed: bool,
    /// `copy`, `broker`, `bucket` or `backups`.
    kind: String,
    /// Empty for a copy.
    name: String,
    /// False for a service outside the region, which the worker keeps the rows from.
    gets_rows: bool,
}

pub async fn run(verb: Verb, context: &mut Context) -> CommandResult {
    let Verb::Residency = verb;
    let status: Status = context.client.get("/v1/status").await?;
    let sessions: Vec<SessionStatus> = context.client.get("/v1/sessions").await?;
    let mut all: Vec<Destination> =
        status.scopes.iter().flat_map(|scope| copies(scope, &sessions)).collect();
    // Every region is asked, because the rows of a retired scope stay resident.
    let mut services =
        query_all_regions::<ResidentDestination>("/v1/residency", None, &context.client).await?;
    services.unavailable.retain(|region, _| all.iter().any(|it| it.region == *region));
    all.extend(services.rows.drain(..).map(Destination::from));
    all.sort_by(|a, b| a.scope.cmp(&b.scope));
    context.show(&all, |all, screen| {
        if all.is_empty() {
            return "no scope has a residency\n".to_owned();
        }
        let mut table = Table::new(&["SCOPE", "MAY BE IN", "DESTINATION", "IS IN", ""]);
        for it in all {
            let verdict = match (it.allowed, it.gets_rows) {
                (true, true) => "ok".into(),
                (true, false) => Cell::from("gets no rows"),
                (false, _) => Cell::toned("NOT ALLOWED", Tone::Bad),
            };
            let name =
                if it.name.is_empty() { or_none(it.worker.as_ref()) } else { it.name.clone() };
            table.row(&[
                &it.scope,
                &it.residency,
                &format!("{} {name}", it.kind),
                &it.region,
                &verdict,
            ]);
        }
        table.draw(&screen.terminal)
    })?;
    if all.iter().any(|it| !it.allowed) {
        return Ok(Exit::CheckFailed);
    }
    services.require_all()?;
    Ok(Exit::Done)
}

impl From<ResidentDestination> for Destination {
    fn from(service: ResidentDestination) -> Self {
        let ResidentDestination { scope, residency, kind, name, region, gets_rows } = service;
        let allowed = !gets_rows || region == residency;
        Self { scope, residency, region, worker: None, allowed, kind, name, gets_rows }
    }
}

/// Lists the copies of a scope that is subject to data residency: the copies that workers report, plus the last known
/// copy in each region where no worker reports one.
fn copies(scope: &ScopeStatus, sessions: &[SessionStatus]) -> Vec<Destination> {
    let residency = scope.residency.as_ref().filter(|_| !scope.scope.is_application());
    let Some(residency) = residency else { return Vec::new() };
    let copy = |region: &RegionName, worker: Option<String>| Destination {
        scope: scope.scope.clone(),
        residency: residency.clone(),
        region: region.clone(),
        worker,
        allowed: region == residency,
        kind: "copy".to_owned(),
        name: String::new(),
        gets_rows: true,
    };
    let keeps = |it: &&SessionStatus| !it.barred && it.scopes.contains(&scope.scope);
    let kept = sessions.iter().filter(keeps);
    let mut copies: Vec<Destination> =
        kept.map(|it| copy(&it.region, Some(it.session.worker.to_string()))).collect();
    for (region, sink) in &scope.regions {
        if sink.end.seq > 0 && copies.iter().all(|copy| copy.region != *region) {
            copies.push(copy(region, None));
        }
    }
    copies.sort_by(|a, b| a.region.cmp(&b.region));
    copies
}
