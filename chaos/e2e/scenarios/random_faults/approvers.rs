//! Simulated on-call users who approve every waiting promotion, so that an unjustified request is executed and
//! detected.

use super::outages::Truth;
use crate::world::World;
use cryptorun_core::model::promotion::{PromotionId, State};
use cryptorun_core::model::users::Actor;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

const EVERY: Duration = Duration::from_millis(400);

/// The controller's promotion requests, each with the outage that justified it, if any.
#[derive(Default)]
pub struct Asked(RefCell<BTreeMap<PromotionId, Cause>>);

#[derive(Clone, Debug)]
pub struct Cause {
    pub line: String,
    /// The injected fault that made the holder unavailable. `None` means that the promotion was unjustified.
    pub away: Option<String>,
}

impl Asked {
    pub fn all(&self) -> BTreeMap<PromotionId, Cause> {
        self.0.borrow().clone()
    }
}

/// Records the controller's requests and approves all waiting promotions, until `finished` is set.
pub async fn on_call(world: &World, truth: &Truth, asked: &Asked, over: &Cell<bool>) {
    while !over.get() {
        tokio::time::sleep(EVERY).await;
        let Ok(all) = world.ana().promotions().await else { continue };
        for status in all {
            let p = &status.promotion;
            if p.requester == Actor::Controller && !asked.0.borrow().contains_key(&p.id) {
                let away = truth.why_away(p.from.as_str());
                let line = format!("{} {} {} {} to {}", p.id, p.kind, p.scope, p.from, p.to);
                asked.0.borrow_mut().insert(p.id, Cause { line, away });
            }
            if p.state != State::Waiting {
                continue;
            }
            for person in [&world.people.ben, &world.people.eve] {
                // Approval can fail if the promotion's facts change. The controller then makes a new request.
                let _ = world.approve(person, p.id).await;
            }
        }
    }
}
