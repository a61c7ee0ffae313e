//! Simulated on-call users who approve every waiting promotion, so that an unjustified request is executed and
//! detected.

use crate::world::outages::OutageLog;
use crate::world::World;
use cryptorun_core::model::promotion::{PromotionId, State};
use cryptorun_core::model::users::Actor;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// The controller's promotion requests, each with the outage that justified it, if any.
#[derive(Default)]
pub struct ControllerRequests(RefCell<BTreeMap<PromotionId, ControllerRequest>>);

#[derive(Clone, Debug)]
pub struct ControllerRequest {
    pub description: String,
    /// The injected fault that made the holder unavailable. `None` means that the promotion was unjustified.
    pub outage: Option<String>,
}

impl ControllerRequests {
    pub fn all(&self) -> BTreeMap<PromotionId, ControllerRequest> {
        self.0.borrow().clone()
    }
}

/// Records the controller's requests and approves all waiting promotions, until `finished` is set.
pub async fn approve_all(
    world: &World,
    outages: &OutageLog,
    requests: &ControllerRequests,
    finished: &Cell<bool>,
) {
    while !finished.get() {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Ok(all) = world.ana().promotions().await else { continue };
        for status in all {
            let p = &status.promotion;
            if p.requester == Actor::Controller && !requests.0.borrow().contains_key(&p.id) {
                let outage = outages.recent_outage(p.from.as_str());
                let description = format!("{} {} {} {} to {}", p.id, p.kind, p.scope, p.from, p.to);
                requests.0.borrow_mut().insert(p.id, ControllerRequest { description, outage });
            }
            if p.state != State::Waiting {
                continue;
            }
            for user in [&world.users.ben, &world.users.eve] {
                // Approval can fail if the promotion's facts change. The controller then makes a new request.
                let _ = world.approve(user, p.id).await;
            }
        }
    }
}
