//! Simulated on-call users who approve every waiting promotion, so that an unjustified request is executed and
//! detected.

use crate::world::World;
use cryptorun_core::model::promotion::State;
use cryptorun_core::model::users::Actor;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// A promotion that the controller requested.
pub struct ControllerRequest {
    pub description: String,
    /// The injected fault that made the holder unavailable. `None` means that the promotion was unjustified.
    pub outage: Option<String>,
}

/// Approves all waiting promotions until `finished` is set. Returns the controller's requests.
pub async fn approve_all(world: &World, finished: &Cell<bool>) -> Vec<ControllerRequest> {
    let mut requests = BTreeMap::new();
    while !finished.get() {
        sleep(POLL_INTERVAL).await;
        for p in world.try_promotions().await.unwrap_or_default() {
            if p.requester == Actor::Controller {
                requests.entry(p.id).or_insert_with(|| ControllerRequest {
                    description: format!("{} {} {} {} to {}", p.id, p.kind, p.scope, p.from, p.to),
                    outage: world.outages.recent_outage(p.from.as_str()),
                });
            }
            if p.state == State::Waiting {
                for user in [&world.users.ben, &world.users.eve] {
                    // Ignore errors. An approval can fail if the cluster's state has changed since the request, and the
                    // controller then makes a new request.
                    let _ = world.approve(user, p.id).await;
                }
            }
        }
    }
    requests.into_values().collect()
}
