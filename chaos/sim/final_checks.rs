//! Checks that run after the cluster has converged: all regions have the same chain of records, every write that became
//! visible is on that chain or in a fork, and no trade is counted twice.

use crate::node::NodeHandle;
use crate::reader::Reader;
use crate::worker::WorkerHandle;
use crate::world::World;
use cryptorun_core::model::scope::Epoch;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::Fate;
use cryptorun_worker::storage::fenced_log::fence::Sink;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) async fn check(world: &Arc<World>, node: &NodeHandle) {
    let workers: Vec<WorkerHandle> = world.state().workers.values().cloned().collect();
    for id in &world.scopes {
        let sink = |it: &WorkerHandle| Some((it.address, it.shared.handles.get(id)?.sink.clone()));
        let sinks: BTreeMap<u64, Sink> = workers.iter().filter_map(sink).collect();
        let epochs: Vec<Epoch> = node.node.with_machine(|machine| {
            machine.scopes().get(id).map(|scope| scope.history.clone()).unwrap_or_default()
        });
        check_one_chain(world, &sinks).await;
        check_forks_kept(world, &sinks, &epochs);
    }
    for worker in workers {
        let end = worker.address;
        if let Err(why) = Reader::new(world.clone(), worker).candle_trades().await {
            world.record_violation(format!("counted_once: {end}: {why}"));
        }
    }
}

/// Checks that each sink's chain is a prefix of every chain that is at least as long.
async fn check_one_chain(world: &World, sinks: &BTreeMap<u64, Sink>) {
    for ((a, sink), (b, other)) in sinks.iter().flat_map(|a| sinks.iter().map(move |b| (a, b))) {
        let end = other.view().end;
        if a != b
            && end.seq <= sink.view().end.seq
            && let Err(error) = sink.read(end, 1).await
        {
            world.record_violation(format!(
                "one_chain: {}: {a} and {b} differ: {error}",
                sink.scope()
            ));
        }
    }
}

/// Returns the position at which the epoch of `token` ends, which is the start of the next epoch.
fn committed_end(epochs: &[Epoch], token: Token) -> Option<Position> {
    let at = epochs.iter().position(|epoch| epoch.token == token)?;
    epochs.get(at + 1).map(|next| next.start)
}

/// Checks that every record that was visible beyond the start of the next epoch is kept in a fork.
fn check_forks_kept(world: &World, sinks: &BTreeMap<u64, Sink>, epochs: &[Epoch]) {
    for (worker, sink) in sinks {
        let view = sink.view();
        let mut beyond: BTreeMap<(Token, u64), u64> = BTreeMap::new();
        for range in sink.journal().iter().filter(|range| range.fate == Fate::Visible) {
            let Some(end) = committed_end(epochs, range.token) else { continue };
            if range.to_seq > end.seq {
                beyond.insert((range.token, range.from_seq.max(end.seq + 1)), range.to_seq);
            }
        }
        for ((token, from), to) in beyond {
            let kept = |seq: u64| {
                view.forks
                    .iter()
                    .any(|fork| fork.token == token && (fork.from_seq..=fork.to_seq).contains(&seq))
            };
            if let Some(lost) = (from..=to).find(|seq| !kept(*seq)) {
                world.record_violation(format!(
                    "forks_kept: {}: {worker} showed record {lost} under {token}; it is beyond the next \
                     epoch's start and in no fork of {:?}",
                    sink.scope(), view.forks
                ));
            }
        }
    }
}
