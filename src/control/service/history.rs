//! Operations on this node's recorded history: simulations, incident exports, and the list of reasons why a scope was
//! not moved.

use super::{Service, resolve_region, resolve_scope};
use crate::history::refusals::refusals;
use crate::history::simulate::{self, SimulationWindow};
use crate::history::{ReportHistory, day_of, replay};
use crate::problem::{ApiResult, RequestFailure};
use cryptorun_core::machine::Machine;
use cryptorun_core::model::scope::Tier;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::{Incident, Refusals, Simulation, SimulationRequest};
use cryptorun_platform::disk::RealDisk;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The size limit of an incident export: about half a day of history for three regions.
const INCIDENT_BYTES_MAX: usize = 64 << 20;

impl Service {
    /// Handles `POST /v1/simulations`: replays this node's history to show what would have been decided.
    pub async fn simulate(&self, request: &SimulationRequest) -> ApiResult<Simulation> {
        let window = self.read_machine(|machine, _| resolve_simulation_window(machine, request))?;
        self.read_history(move |history| simulate::replay(history, &window)).await
    }

    /// Handles `GET /v1/incident`: exports a time window of this node's history for offline replay.
    pub async fn incident(&self, (start, end): (WallTime, WallTime)) -> ApiResult<Incident> {
        check_window(start, end)?;
        let (mut days, mut bytes) = (BTreeMap::<String, Vec<String>>::new(), 0);
        let days = self.read_history(move |history| {
            replay::export_window(history, (start, end), |line| {
                // Serializing cannot fail for a line that was just parsed.
                let text = serde_json::to_string(line).unwrap_or_default();
                bytes += text.len();
                if bytes <= INCIDENT_BYTES_MAX {
                    days.entry(day_of(line.at)).or_default().push(text);
                }
            })?;
            Ok((bytes <= INCIDENT_BYTES_MAX).then_some(days))
        });
        let days = days.await?.ok_or_else(|| {
            let most = INCIDENT_BYTES_MAX >> 20;
            RequestFailure::bad_request(format!(
                "the export exceeds {most} MiB; choose a shorter window"
            ))
        })?;
        Ok(Incident { start, end, days })
    }

    /// Handles `GET /v1/refusals`: explains from this node's history why an unhealthy scope did not move.
    pub async fn refusals(
        &self,
        (tier, group): (Tier, &str),
        (start, end): (Option<WallTime>, Option<WallTime>),
    ) -> ApiResult<Refusals> {
        const A_DAY: Millis = Millis::mins(24 * 60);
        let scope = self.scope_id(tier, group)?;
        let end = end.unwrap_or_else(|| self.cluster_time());
        let start = start.unwrap_or(end - A_DAY);
        check_window(start, end)?;
        self.read_history(move |history| refusals(history, &scope, (start, end))).await
    }

    /// Runs `read` on a blocking thread, because replaying a day takes seconds. Dropping the future cancels it.
    async fn read_history<T: Send + 'static>(
        &self,
        read: impl FnOnce(&ReportHistory) -> io::Result<T> + Send + 'static,
    ) -> ApiResult<T> {
        let cancel = CancellationToken::new();
        let history = self.deps().history.with_cancellation(cancel.clone());
        let _cancel_on_drop = cancel.drop_guard();
        let task = tokio::task::spawn_blocking(move || read(&history)).await;
        task.map_err(|_| RequestFailure::internal("reading the history was stopped"))?
            .map_err(|e| RequestFailure::internal(format!("cannot read the recorded history: {e}")))
    }
}

/// Validates a simulation request and resolves its names against `machine`.
fn resolve_simulation_window(
    machine: &Machine,
    request: &SimulationRequest,
) -> ApiResult<SimulationWindow> {
    let scope = resolve_scope(machine, request.tier, &request.group)?;
    let from = resolve_region(machine, &request.from)?;
    let to = resolve_region(machine, &request.to)?;
    check_window(request.start, request.end)?;
    let policy = request.policy.clone();
    if policy.as_ref().is_some_and(|policy| !policy.scopes.contains_key(&scope)) {
        return Err(RequestFailure::bad_request(format!(
            "the policy to compare with has no scope {scope}"
        )));
    }
    let (start, end) = (request.start, request.end);
    Ok(SimulationWindow { scope, from, to, start, end, policy })
}

/// The reason why an exported incident cannot be replayed.
#[derive(Debug, thiserror::Error)]
pub enum OfflineSimulationError {
    #[error("cannot read {}: {}", .0.display(), .1)]
    Read(PathBuf, io::Error),
    #[error("{} has no incident that covers {}", .0.display(), .1)]
    NotCovered(PathBuf, WallTime),
    #[error(transparent)]
    InvalidRequest(Box<RequestFailure>),
}

/// Replays an exported incident without a cluster.
pub fn simulate_offline(
    folder: &Path,
    request: &SimulationRequest,
) -> Result<Simulation, OfflineSimulationError> {
    use OfflineSimulationError::{InvalidRequest, NotCovered, Read};
    let history = ReportHistory::for_reading(Arc::new(RealDisk::new(folder.to_owned())));
    let unreadable = |error| Read(folder.to_owned(), error);
    let machine = replay::machine_at(&history, request.start).map_err(unreadable)?;
    let machine = machine.ok_or_else(|| NotCovered(folder.to_owned(), request.start))?;
    let window = resolve_simulation_window(&machine, request)
        .map_err(|error| InvalidRequest(error.into()))?;
    simulate::replay(&history, &window).map_err(unreadable)
}

fn check_window(start: WallTime, end: WallTime) -> ApiResult<()> {
    match start < end {
        true => Ok(()),
        false => Err(RequestFailure::bad_request(format!(
            "the window ends at {end}, which is not after its start {start}"
        ))),
    }
}
