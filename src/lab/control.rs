//! The control API of a running demo, which acts on its processes, links and venues.
//!
//! It is plain HTTP on loopback, for local use only, and does not exist in production.

use crate::http::{self, LabHttpError};
use crate::protocol::{LabRequest, LabResponse, LabStatus, VenueStatus};
use crate::supervisor::{Supervisor, SupervisorError};
use crate::wan::{Links, WanError};
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

pub const CONTROL_API_PATH: &str = "/v1/lab";

const VENUE_TIMEOUT: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The server of the control API, with handles to the processes, links and venues.
pub struct ControlServer {
    pub supervisor: Supervisor,
    pub links: Links,
    /// The control address of each venue, by name.
    pub venues: BTreeMap<String, SocketAddr>,
}

#[derive(Debug, thiserror::Error)]
enum ControlError {
    #[error(transparent)]
    Supervisor(#[from] SupervisorError),
    #[error(transparent)]
    Wan(#[from] WanError),
    #[error("no venue '{venue}'; known: {known}")]
    UnknownVenue { venue: String, known: String },
    #[error("venue {venue}: {source}")]
    Venue { venue: String, source: LabHttpError },
}

impl ControlServer {
    /// Serves requests until `shutdown` is cancelled.
    pub async fn serve(
        self,
        listener: TcpListener,
        shutdown: CancellationToken,
    ) -> std::io::Result<()> {
        let status = |State(control): State<Arc<Self>>| async move {
            handle_request(&control, LabRequest::Status).await
        };
        let act = |State(control): State<Arc<Self>>, Json(request): Json<LabRequest>| async move {
            handle_request(&control, request).await
        };
        let router =
            Router::new().route(CONTROL_API_PATH, get(status).post(act)).with_state(Arc::new(self));
        axum::serve(listener, router).with_graceful_shutdown(shutdown.cancelled_owned()).await
    }

    async fn execute(&self, request: LabRequest) -> Result<LabResponse, ControlError> {
        Ok(match request {
            LabRequest::Status => LabResponse::Status(self.status().await),
            LabRequest::Link(act) => LabResponse::Links(self.links.apply(&act)?),
            LabRequest::Kill { target, signal, keep_down } => {
                let processes = self.supervisor.kill(&target, signal, keep_down)?;
                LabResponse::Processes { processes }
            }
            LabRequest::Start { target } => {
                LabResponse::Processes { processes: self.supervisor.start_again(&target)? }
            }
            LabRequest::Freeze { target } => {
                LabResponse::Processes { processes: self.supervisor.freeze(&target)? }
            }
            LabRequest::Thaw { target } => {
                LabResponse::Processes { processes: self.supervisor.thaw(&target)? }
            }
            LabRequest::Fault { venue, order } => {
                let Some(control) = self.venues.get(&venue) else {
                    let known: Vec<_> = self.venues.keys().map(String::as_str).collect();
                    return Err(ControlError::UnknownVenue { venue, known: known.join(", ") });
                };
                let result = http::post(*control, "/fault", &order, VENUE_TIMEOUT).await;
                LabResponse::Fault(result.map_err(|source| ControlError::Venue { venue, source })?)
            }
        })
    }

    async fn status(&self) -> LabStatus {
        let mut venues = BTreeMap::new();
        for (name, control) in &self.venues {
            let status = http::get::<VenueStatus>(*control, "/status", VENUE_TIMEOUT).await.ok();
            venues.insert(name.clone(), status);
        }
        LabStatus { processes: self.supervisor.status(), links: self.links.status(), venues }
    }
}

async fn handle_request(
    control: &ControlServer,
    request: LabRequest,
) -> Result<Json<LabResponse>, (StatusCode, String)> {
    let refused = |refused: ControlError| (StatusCode::UNPROCESSABLE_ENTITY, refused.to_string());
    control.execute(request).await.map(Json).map_err(refused)
}

/// Sends a request to the demo whose control API listens at `control`.
pub async fn send_request(
    control: SocketAddr,
    request: &LabRequest,
) -> Result<LabResponse, LabHttpError> {
    http::post(control, CONTROL_API_PATH, request, REQUEST_TIMEOUT).await
}

#[cfg(test)]
mod tests;
