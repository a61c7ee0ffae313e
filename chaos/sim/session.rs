//! Observes the session of a worker or an application, and delivers its directives.

use crate::api_client::{Line, caller};
use crate::clock::SimClock;
use crate::invariants::Event;
use crate::worker::name;
use crate::world::World;
use cryptorun_client::session::client::SessionClient;
use cryptorun_client::session::state::SessionState;
use cryptorun_core::model::scope::ScopeId;
use std::sync::Arc;
use std::time::Duration;

/// The session of one process lifetime.
#[derive(Clone)]
pub(crate) struct SimSession {
    pub end: u64,
    pub life: u64,
    pub state: Arc<SessionState>,
    pub client: Arc<SessionClient>,
    pub clock: Arc<SimClock>,
}

/// Emits each change of a worker's lease on `scope`, with the deadline converted to true time.
pub(crate) async fn watch_leases(world: Arc<World>, worker: SimSession, scope: ScopeId) {
    let mut changes = worker.state.watch_changes();
    let mut held = false;
    let mut barred = false;
    loop {
        changes.borrow_and_update();
        if !world.is_alive(worker.end, worker.life) {
            return;
        }
        match worker.state.holds(&scope) {
            Some(lease) => {
                held = true;
                let until = worker.clock.true_time(lease.deadline);
                world.show_in(
                    &scope,
                    &Event::Holds { worker: worker.end, token: lease.token, until },
                );
            }
            None if held => {
                held = false;
                world.show_in(&scope, &Event::Stopped { worker: worker.end });
            }
            None => {}
        }
        let now_barred = worker.state.suspended().is_some();
        if now_barred && !barred {
            world.tally("lease_dropped_by_clock");
        }
        barred = now_barred;
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Delivers directives as the event stream would, usually from the node in the worker's own region.
pub(crate) async fn push(world: Arc<World>, worker: SimSession) {
    let mut turn = 0;
    while world.is_alive(worker.end, worker.life) {
        tokio::time::sleep(Duration::from_millis(300)).await;
        turn += 1;
        let Some(session) = worker.client.session() else { continue };
        let node = Line::node(worker.end, if turn % 4 == 0 { 1 } else { 0 });
        let Some(handle) = world.state().nodes.get(&node).cloned() else { continue };
        let Some(caller) = caller(worker.end, &name(worker.end)) else { return };
        if !world.hop(worker.end, node, false).await {
            continue;
        }
        let Ok(mut sets) = handle.api.directives(&caller, session.clone()) else { continue };
        loop {
            let set = tokio::time::timeout(Duration::from_secs(5), sets.recv()).await;
            if worker.client.session().as_ref() != Some(&session)
                || !world.is_alive(node, handle.life)
            {
                break;
            }
            match set {
                Ok(Some(set)) => {
                    if !world.hop(node, worker.end, true).await {
                        break;
                    }
                    if world.is_alive(worker.end, worker.life) {
                        worker.state.direct(set);
                    }
                }
                Ok(None) => break,
                Err(_) => {}
            }
        }
    }
}
