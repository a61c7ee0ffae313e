//! Finds workers through their sessions in the cluster, and queries their data APIs.

use crate::client::CliClient;
use crate::failure::Failure;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::region::{RegionName, resolve};
use cryptorun_core::wire::{RegionStatus, SessionStatus, Status};
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a lookup waits for a quorum before it falls back to a stale read.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);

/// The hint for errors about missing or unresponsive workers.
pub const STATUS_HINT: &str = "see: cryptorun replication status";

/// Clients for a set of one region's workers that together have a copy of each of the region's scopes.
pub struct Workers {
    pub region: RegionName,
    pub clients: Vec<CliClient>,
}

impl Workers {
    /// Queries every worker and concatenates the rows. Each worker knows only its own scopes, so a refusal is returned
    /// only if all refuse.
    pub async fn query_all<T>(
        &self,
        ask: impl AsyncFn(&CliClient) -> Result<Vec<T>, Failure>,
    ) -> Result<Vec<T>, Failure> {
        self.merge(join_all(self.clients.iter().map(|worker| ask(worker))).await)
    }

    /// Reads a list from each worker, as [`Self::query_all`] does. Unlike that method's future, this one is `Send`.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<Vec<T>, Failure> {
        let requests: Vec<_> = self.clients.iter().map(|worker| worker.get(path)).collect();
        self.merge(join_all(requests).await)
    }

    fn merge<T>(&self, responses: Vec<Result<Vec<T>, Failure>>) -> Result<Vec<T>, Failure> {
        let (mut found, mut refused) = (Vec::new(), Vec::new());
        for response in responses {
            match response {
                Ok(rows) => found.extend(rows),
                Err(Failure::Refused(problem)) => refused.push(problem),
                Err(failure) => return Err(failure),
            }
        }
        match refused.pop().filter(|_| refused.len() + 1 == self.clients.len()) {
            Some(problem) => Err(Failure::Refused(problem)),
            None => Ok(found),
        }
    }
}

/// Reads cluster metadata, such as the list of workers, that is needed to find data. Falls back to a stale read,
/// because workers serve data without a quorum.
pub async fn lookup<T: DeserializeOwned>(path: &str, client: &CliClient) -> Result<T, Failure> {
    match tokio::time::timeout(QUORUM_TIMEOUT, client.get(path)).await {
        Ok(Err(Failure::Unreachable { .. })) | Err(_) => {
            client.get(&format!("{path}?consistency=stale")).await
        }
        Ok(found) => found,
    }
}

/// Resolves a scope as typed to its canonical name.
pub async fn resolve_scope(
    given: &ScopeId,
    sessions: &[SessionStatus],
    client: &CliClient,
) -> Result<ScopeId, Failure> {
    let held = sessions.iter().flat_map(|it| &it.holds).map(|lease| &lease.scope);
    if let Ok(scope) = given.resolve(held.chain(sessions.iter().flat_map(|it| &it.scopes))) {
        return Ok(scope);
    }
    let status: Status = lookup("/v1/status", client).await?;
    given.resolve(status.scopes.iter().map(|it| &it.scope)).map_err(Failure::usage)
}

/// Resolves a region name or alias to its canonical name.
pub async fn resolve_region(
    typed: Option<&RegionName>,
    client: &CliClient,
) -> Result<Option<RegionName>, Failure> {
    let Some(typed) = typed else { return Ok(None) };
    let regions: Vec<RegionStatus> = lookup("/v1/regions", client).await?;
    let known = regions.into_iter().map(|r| (r.region, r.aliases)).collect();
    resolve(typed.as_str(), &known).map(Some).map_err(Failure::usage)
}

/// Returns the workers of every region, or only of `region`.
pub async fn workers(
    region: Option<&RegionName>,
    client: &CliClient,
) -> Result<Vec<Workers>, Failure> {
    let region = resolve_region(region, client).await?;
    let mut sessions: Vec<SessionStatus> = lookup("/v1/sessions", client).await?;
    sessions.retain(|s| !s.barred && region.as_ref().is_none_or(|region| s.region == *region));
    if sessions.is_empty() {
        let of = region.map(|region| format!(" of {region}")).unwrap_or_default();
        let message = format!("no worker{of} has a session");
        return Err(Failure::check_hint(message, STATUS_HINT));
    }
    Ok(group_workers_by_region(&sessions, client))
}

/// Returns, for each region, clients of the fewest workers that together keep all its scopes.
pub fn group_workers_by_region(sessions: &[SessionStatus], client: &CliClient) -> Vec<Workers> {
    let all = covering_sessions(sessions).into_iter().map(|(region, sessions)| Workers {
        region: region.clone(),
        clients: sessions.iter().map(|it| client.at(&it.addresses.api)).collect(),
    });
    all.collect()
}

/// The combined responses of the regions that keep scopes.
pub struct RegionResponses<T> {
    pub rows: Vec<T>,
    /// The regions that did not respond, each with the cause. Nothing is known about their data.
    pub unavailable: BTreeMap<RegionName, String>,
}

impl<T> RegionResponses<T> {
    /// Fails if any region did not respond.
    pub fn require_all(&self) -> Result<(), Failure> {
        let silent: Vec<String> =
            self.unavailable.iter().map(|(region, cause)| format!("{region} ({cause})")).collect();
        if silent.is_empty() {
            return Ok(());
        }
        let message = format!("nothing is known about the data in {}", silent.join(", "));
        Err(Failure::check_hint(message, STATUS_HINT))
    }
}

/// Queries the workers of every region that keeps a scope, or only of `region`.
pub async fn query_all_regions<T: DeserializeOwned>(
    path: &str,
    region: Option<&RegionName>,
    client: &CliClient,
) -> Result<RegionResponses<T>, Failure> {
    let reached = match workers(region, client).await {
        Err(Failure::Check { .. }) => Vec::new(),
        reached => reached?,
    };
    let mut responses = RegionResponses {
        rows: Vec::new(),
        unavailable: regions_without_worker(&reached, region, client).await?,
    };
    let requests: Vec<_> = reached.iter().map(|workers| workers.get(path)).collect();
    for (workers, answer) in reached.iter().zip(join_all(requests).await) {
        let cause = match answer {
            Ok(rows) => {
                responses.rows.extend(rows);
                continue;
            }
            Err(Failure::Refused(problem)) if problem.status != 403 => problem.detail,
            Err(forbidden @ Failure::Refused(_)) => return Err(forbidden),
            Err(_) => "its worker does not answer".to_owned(),
        };
        responses.unavailable.insert(workers.region.clone(), cause);
    }
    Ok(responses)
}

/// Returns the regions that should have a copy of a scope, but have no workers in `reached`.
pub async fn regions_without_worker(
    reached: &[Workers],
    only: Option<&RegionName>,
    client: &CliClient,
) -> Result<BTreeMap<RegionName, String>, Failure> {
    let (only, status) =
        (resolve_region(only, client).await?, lookup::<Status>("/v1/status", client).await?);
    let data = status.scopes.into_iter().filter(|it| !it.scope.is_application());
    let members = data.flat_map(|scope| scope.regions.into_keys());
    let absent = members.filter(|region| {
        only.as_ref().is_none_or(|only| only == region)
            && reached.iter().all(|it| it.region != *region)
    });
    Ok(absent.map(|region| (region, "no worker has a session".to_owned())).collect())
}

/// Selects a small set of workers that covers all scopes of each region. Among equals, prefers the most recently
/// renewed session.
fn covering_sessions(sessions: &[SessionStatus]) -> BTreeMap<&RegionName, Vec<&SessionStatus>> {
    // Ignore hot scopes when choosing workers: a hot scope only determines which feed is used, and every worker may
    // list it.
    let data = |session: &SessionStatus| -> BTreeSet<ScopeId> {
        session.scopes.iter().filter(|scope| scope.tier != Tier::Hot).cloned().collect()
    };
    let mut all: Vec<&SessionStatus> = sessions.iter().collect();
    all.sort_by_key(|session| (Reverse(data(session).len()), session.renewed));
    let mut needed: BTreeMap<&RegionName, (BTreeSet<ScopeId>, Vec<&SessionStatus>)> =
        BTreeMap::new();
    for session in all {
        let (kept, workers) = needed.entry(&session.region).or_default();
        let more = data(session);
        if workers.is_empty() || !more.is_subset(kept) {
            kept.extend(more);
            workers.push(session);
        }
    }
    needed.into_iter().map(|(region, (_, workers))| (region, workers)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::sessions;
    use cryptorun_core::types::time::Millis;

    #[test]
    fn each_scope_of_a_region_is_read_from_one_worker() {
        let mut sessions = sessions();
        let one = sessions.remove(0);
        let of = |renewed: u64, scopes: &[&str]| SessionStatus {
            renewed: Millis(renewed),
            scopes: scopes.iter().map(|scope| scope.parse().unwrap()).collect(),
            ..one.clone()
        };
        let covering = |all: &[SessionStatus]| -> Vec<u64> {
            covering_sessions(all).into_values().flatten().map(|it| it.renewed.0).collect()
        };
        let (majors, alts) = ("warm/majors", "warm/alts");
        let share = [of(7, &["hot/us-east-1", majors]), of(3, &["hot/us-east-1", alts])];
        assert_eq!(covering(&share), [3, 7]);
        assert_eq!(covering(&[of(3, &[alts]), of(7, &[majors, alts])]), [7], "a worker joins");
        assert_eq!(covering(&[of(7, &[majors]), of(3, &[majors])]), [3]);
        assert_eq!(covering(&[of(7, &[]), of(3, &[])]), [3], "workers that have no scope yet");
    }
}
