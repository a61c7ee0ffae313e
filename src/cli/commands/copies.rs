//! Chooses which region's copy of the data a command reads, so that reads survive the loss of a region.
//!
//! A frozen worker accepts connections and keeps its session for a while, so each worker is probed before it is read.
//! If the user names a region, no other region is used.

use crate::{Context, Failure};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::SessionStatus;
use cryptorun_view::client::CliClient;
use cryptorun_view::workers::{
    STATUS_HINT, Workers, lookup, regions_without_worker, resolve_region, resolve_scope, workers,
};
use futures_util::future::{join_all, try_join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long to wait for the preferred worker before reading from another worker. A new connection takes three round
/// trips.
const PREFERRED_COPY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a listing of all regions waits for each region's workers.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);
/// The path that is requested to test whether a worker responds. Workers of every release serve it from memory.
const PROBE_PATH: &str = "/v1/certs";

/// The regions to list, split by whether their workers respond.
pub(crate) struct ProbedRegions {
    pub responding: Vec<Workers>,
    /// Regions that cannot be read, each with the cause.
    pub unavailable: BTreeMap<RegionName, String>,
}

/// Returns a worker with a copy of the scope, preferably the holder, and the scope's canonical name.
pub(crate) async fn connect_to_scope(
    requested: &ScopeId,
    region: Option<&RegionName>,
    context: &mut Context,
) -> Result<(CliClient, ScopeId), Failure> {
    let region = resolve_region(region, &context.client).await?;
    let mut sessions: Vec<SessionStatus> = lookup("/v1/sessions", &context.client).await?;
    let scope = resolve_scope(requested, &sessions, &context.client).await?;
    let holds = |it: &SessionStatus| it.holds.iter().any(|lease| lease.scope == scope);
    // Nodes running the first release do not report a worker's scopes, so a worker with an empty list may have any
    // scope.
    let keeps = |it: &SessionStatus| it.scopes.is_empty() || it.scopes.contains(&scope);
    let is_wanted = |it: &SessionStatus| region.as_ref().is_none_or(|only| it.region == *only);
    sessions.retain(|it| !it.barred && is_wanted(it) && (holds(it) || keeps(it)));
    sessions.sort_by_key(|it| (!holds(it), it.scopes.is_empty(), it.renewed));
    let Some(preferred) = sessions.first() else {
        let place = region.map(|region| format!(" in {region}")).unwrap_or_default();
        let message = format!("no worker{place} with a session serves {scope}");
        return Err(Failure::check_hint(message, STATUS_HINT));
    };
    let client = |it: &SessionStatus| context.client.at(&it.addresses.api);
    let mut clients: Vec<Vec<CliClient>> = sessions.iter().map(|it| vec![client(it)]).collect();
    let chosen = first_responding(clients.iter().map(Vec::as_slice)).await?;
    let cause = match holds(preferred) {
        true => format!("the holder of {scope} in {} does not respond", preferred.region),
        false => format!("{scope} has no holder"),
    };
    if region.is_none() && !holds(&sessions[chosen]) {
        let copy = &sessions[chosen].region;
        context.screen.print_stderr(format_args!("warning: {cause}; reading the copy in {copy}"));
    }
    Ok((clients.swap_remove(chosen).remove(0), scope))
}

/// Returns the workers of the given region, or of the first region that responds.
pub(crate) async fn connect_to_one_region(
    region: Option<&RegionName>,
    context: &mut Context,
) -> Result<Workers, Failure> {
    let mut all = workers(region, &context.client).await?;
    let chosen = first_responding(all.iter().map(|it| it.clients.as_slice())).await?;
    if chosen > 0 {
        let (first, copy) = (&all[0].region, &all[chosen].region);
        context
            .screen
            .print_stderr(format_args!("warning: {first} does not respond; reading from {copy}"));
    }
    Ok(all.swap_remove(chosen))
}

/// Returns the workers of the given region or of all regions, and warns about regions that do not respond. Fails if no
/// region responds.
pub(crate) async fn connect_to_each_region(
    region: Option<&RegionName>,
    context: &mut Context,
) -> Result<ProbedRegions, Failure> {
    let all = workers(region, &context.client).await?;
    let soon =
        |it: &Workers| Vec::from_iter(it.clients.iter().map(|it| it.clone().within(LIST_TIMEOUT)));
    let probes = join_all(all.iter().map(async |it| probe(&soon(it)).await));
    let (probed, silent) =
        tokio::join!(probes, regions_without_worker(&all, region, &context.client));
    let (mut regions, mut failure) =
        (ProbedRegions { responding: Vec::new(), unavailable: silent? }, None);
    for (workers, probed) in all.into_iter().zip(probed) {
        match probed {
            Ok(()) => regions.responding.push(workers),
            Err(error) => {
                regions
                    .unavailable
                    .insert(workers.region, "its worker does not respond".to_owned());
                failure = Some(error);
            }
        }
    }
    if let Some(failure) = failure.filter(|_| regions.responding.is_empty()) {
        return Err(failure);
    }
    for (region, cause) in &regions.unavailable {
        context.screen.print_stderr(format_args!("warning: {region} is left out: {cause}"));
    }
    Ok(regions)
}

/// Returns whether a worker responds within [`PREFERRED_COPY_TIMEOUT`].
pub(crate) async fn is_responding(worker: &CliClient) -> bool {
    probe(&[worker.clone().within(PREFERRED_COPY_TIMEOUT)]).await.is_ok()
}

/// Succeeds if all of these workers respond. A worker that refuses the request counts as responding.
async fn probe(workers: &[CliClient]) -> Result<(), Failure> {
    let one = async |worker: &CliClient| match worker.get::<IgnoredAny>(PROBE_PATH).await {
        Ok(_) | Err(Failure::Refused(_)) => Ok(()),
        Err(failure) => Err(failure),
    };
    try_join_all(workers.iter().map(one)).await.map(drop)
}

/// Returns the index of the first group of workers, in list order, that responds within [`PREFERRED_COPY_TIMEOUT`]. If
/// no group does, returns the index of the group that responds soonest.
async fn first_responding(
    candidates: impl Iterator<Item = &[CliClient]>,
) -> Result<usize, Failure> {
    let numbered = candidates.enumerate().map(async |(at, workers)| (at, probe(workers).await));
    let mut probes: FuturesUnordered<_> = numbered.collect();
    let (deadline, mut results) = (Instant::now() + PREFERRED_COPY_TIMEOUT, BTreeMap::new());
    loop {
        let best = results.iter().find(|(_, result)| matches!(result, Ok(()))).map(|(at, _)| *at);
        let next = match best {
            Some(best) if results.range(..best).count() == best => return Ok(best),
            Some(best) => match timeout_at(deadline, probes.next()).await {
                Ok(next) => next,
                Err(_) => return Ok(best),
            },
            None => probes.next().await,
        };
        let Some((at, result)) = next else { break };
        results.insert(at, result);
    }
    let tried = results.into_values().flat_map(|result| match result {
        Err(Failure::Unreachable { tried, .. }) => tried,
        _ => Vec::new(),
    });
    let hint = Some(STATUS_HINT.to_owned());
    Err(Failure::Unreachable { tried: tried.collect(), hint })
}
