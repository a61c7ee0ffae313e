//! Watches which region holds a scope.
//!
//! A [`HolderWatch`] holds no lease, and a planned handover does not wait for it. Use it to route work, and use the
//! fencing token to make writes safe.

use crate::api::{ApiError, Client};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::LeaseEvent;
use cryptorun_platform::clock::{BootTime, Clock};
use futures_util::StreamExt;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// An event stream is reopened after this time, because the node's and the client's clocks drift apart while it is
/// open.
const STREAM_LIFETIME: Duration = Duration::from_secs(60);
/// A stream that is silent for this long is considered dead. Nodes send an event at least once a second.
const EVENT_TIMEOUT: Duration = Duration::from_secs(3);
const RECONNECT_DELAY: Duration = Duration::from_millis(250);

/// The holder of a lease, as last reported by a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The region whose process holds the lease.
    pub region: RegionName,
    /// The token that the holder sends with its writes, if it fits a 64-bit integer.
    pub fencing_token: Option<i64>,
    /// The lease may have expired from this moment on.
    pub valid_until: BootTime,
}

/// Follows one scope's lease.
pub struct HolderWatch {
    client: Client,
    scope: ScopeId,
    clock: Arc<dyn Clock>,
    holder: watch::Sender<Option<Holder>>,
}

impl HolderWatch {
    /// Creates a watch, which reports no holder until [`Self::run`] is polled.
    pub fn new(client: Client, scope: ScopeId, clock: Arc<dyn Clock>) -> Self {
        Self { client, scope, clock, holder: watch::Sender::default() }
    }

    /// Returns the last reported holder. Compare its `valid_until` with the clock before each use.
    pub fn subscribe(&self) -> watch::Receiver<Option<Holder>> {
        self.holder.subscribe()
    }

    /// Follows the lease, trying the next endpoint whenever a stream fails.
    ///
    /// # Errors
    /// The caller is not authorized to watch leases.
    pub async fn run(&self) -> Result<Infallible, ApiError> {
        let endpoints = self.client.endpoints();
        let mut next = 0;
        loop {
            let node = endpoints.get(next).map_or(self.client.clone(), |it| self.client.at(it));
            match self.follow(&node).await {
                Ok(true) => next = 0,
                Err(refusal @ ApiError::Refused(_)) => return Err(refusal),
                Ok(false) | Err(_) => {
                    // Clear the holder, because a handover may be missed until the next stream is open.
                    self.holder.send_if_modified(|holder| holder.take().is_some());
                    next = (next + 1) % endpoints.len().max(1);
                    tokio::time::sleep(RECONNECT_DELAY).await;
                }
            }
        }
    }

    /// Reads one stream. Returns true if it lasted for its whole lifetime.
    async fn follow(&self, node: &Client) -> Result<bool, ApiError> {
        let opened = self.clock.boot();
        let Ok(events) = tokio::time::timeout(EVENT_TIMEOUT, node.events("/v1/leases")).await
        else {
            return Ok(false);
        };
        let mut events = events?;
        while let Ok(Some(Ok(event))) = tokio::time::timeout(EVENT_TIMEOUT, events.next()).await {
            let Ok(event) = serde_json::from_str::<LeaseEvent>(&event.data) else { break };
            let now = self.clock.boot();
            // Estimate when the node sent the event, because the event may have waited in a buffer before it was read.
            let sent = now.min(opened + Duration::from_millis(event.elapsed_ms));
            let lease = event.valid.into_iter().find(|lease| lease.scope == self.scope);
            self.holder.send_replace(lease.map(|lease| Holder {
                region: lease.holder,
                fencing_token: lease.fencing_token,
                valid_until: sent + Duration::from_millis(lease.valid_for_ms),
            }));
            if now - opened > STREAM_LIFETIME {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
