//! Invariant: while the nodes are honest, no worker refuses their roster, or keeps refusing a move whose roster entry it
//! has.

use crate::stories::Story;
use crate::worker::WorkerHandle;
use crate::world::{Theme, World};
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Watches a worker until its process ends.
pub(crate) async fn watch(world: Arc<World>, worker: WorkerHandle) {
    let are_nodes_honest = world.theme != Theme::Story(Story::ForgedGrant);
    while are_nodes_honest && world.is_alive(worker.address, worker.lifetime_id) {
        let status = worker.shared.roster.status();
        // A directive may arrive before the roster entry that it names.
        let has_entry =
            |scope| worker.state.directive(scope).is_some_and(|it| it.roster <= Some(status.entry));
        let refused = status.refused_moves.iter().find(|(scope, _)| has_entry(scope));
        let refused = refused.map(|(scope, why)| format!("{scope}: {why}"));
        if let Some(why) = refused.or_else(|| status.roster_refused.clone()) {
            return world.record_violation(format!("moves_accepted: {}: {why}", worker.address));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
