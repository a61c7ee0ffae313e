//! Observes the session of a worker or an application, and delivers its directives.

use crate::api_client::{SimControl, caller};
use crate::clock::SimClock;
use crate::dishonest_leader::forge_pushed;
use crate::invariants::Event;
use crate::worker::certificate_name;
use crate::world::World;
use cryptorun_client::session::client::SessionClient;
use cryptorun_client::session::state::SessionState;
use cryptorun_core::model::scope::ScopeId;
use std::sync::Arc;
use std::time::Duration;

/// The session of a simulated worker or application, from one start of its process until that process ends.
#[derive(Clone)]
pub(crate) struct SimSession {
    pub address: u64,
    pub lifetime_id: u64,
    pub state: Arc<SessionState>,
    pub client: Arc<SessionClient>,
    pub clock: Arc<SimClock>,
}

/// Emits each change of a worker's lease on `scope`, with the deadline converted to true time.
pub(crate) async fn watch_leases(world: Arc<World>, worker: SimSession, scope: ScopeId) {
    let mut changes = worker.state.watch_changes();
    let mut held = false;
    loop {
        changes.borrow_and_update();
        if !world.is_alive(worker.address, worker.lifetime_id) {
            return;
        }
        let mut recheck_in = Duration::MAX;
        match worker.state.holds(&scope) {
            Some(lease) => {
                held = true;
                let until = worker.clock.true_time(lease.deadline);
                let event = Event::HoldsLease { worker: worker.address, token: lease.token, until };
                world.emit_in_scope(&scope, &event);
                // A slew may have let the lease outlast this deadline.
                recheck_in = until.saturating_sub(world.now()) + Duration::from_millis(100);
            }
            None if held => {
                held = false;
                world.emit_in_scope(&scope, &Event::StoppedHolding { worker: worker.address });
            }
            None => {}
        }
        if let Ok(Err(_)) = tokio::time::timeout(recheck_in, changes.changed()).await {
            return;
        }
    }
}

/// Delivers directives as the event stream would, usually from the node in the worker's own region.
pub(crate) async fn push_directives(world: Arc<World>, worker: SimSession) {
    let mut turn = 0;
    while world.is_alive(worker.address, worker.lifetime_id) {
        tokio::time::sleep(Duration::from_millis(300)).await;
        turn += 1;
        let Some(session) = worker.client.session() else { continue };
        let node = SimControl::node_for_endpoint(worker.address, if turn % 4 == 0 { 1 } else { 0 });
        let Some(handle) = world.node(node) else { continue };
        let Some(caller) = caller(worker.address, &certificate_name(worker.address)) else {
            return;
        };
        if !world.transmit(worker.address, node, false).await {
            continue;
        }
        let Ok(mut sets) = handle.api.directives(&caller, session.clone()) else { continue };
        loop {
            let set = tokio::time::timeout(Duration::from_secs(5), sets.recv()).await;
            if worker.client.session().as_ref() != Some(&session)
                || !world.is_alive(node, handle.lifetime_id)
            {
                break;
            }
            match set {
                Ok(Some(mut set)) => {
                    if !world.transmit(node, worker.address, true).await {
                        break;
                    }
                    if world.is_alive(worker.address, worker.lifetime_id) {
                        forge_pushed(&world, worker.address, &mut set);
                        worker.state.direct(set);
                    }
                }
                Ok(None) => break,
                Err(_) => {}
            }
        }
    }
}
