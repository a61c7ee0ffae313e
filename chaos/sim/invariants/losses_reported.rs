//! Invariant: no committed entry is lost unless an incident reports that, and some node still has the entry. Without a
//! loss there is no such incident.

use super::histories_apart::Histories;
use super::{Context, Event, Invariant, Violation};
use crate::cluster::NODES;
use cryptorun_core::model::diagnosis::IncidentCause;
use cryptorun_core::types::position::Hash;
use std::collections::BTreeMap;

#[derive(Default)]
pub struct LossesReported {
    histories: Histories,
    /// The state hash at each index and the entry's term and leader, on the first node that applied it.
    committed: BTreeMap<u64, (Hash, [u64; 2])>,
    /// Whether two leaderships have committed at one index, or a leader lacked a committed entry. The states may stay
    /// equal, but no node can know what that leader has committed, so an incident is true.
    do_logs_differ: bool,
    /// The first index at which a node applied something else, and the two hashes.
    conflict: Option<(u64, [Hash; 2])>,
}

impl Invariant for LossesReported {
    fn observe(&mut self, context: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
        self.histories.observe(event);
        match event {
            Event::Applied { seen, .. } => {
                let index = seen.log_id.index;
                let leader = [seen.log_id.leader_id.term, seen.log_id.leader_id.node_id];
                let (first, first_leader) =
                    *self.committed.entry(index).or_insert((seen.hash, leader));
                self.do_logs_differ |= first_leader != leader;
                self.conflict =
                    self.conflict.or((first != seen.hash).then_some((index, [first, seen.hash])));
                Ok(())
            }
            Event::Elected { term, last } => {
                let mut lacking = self.committed.range(last + 1..);
                self.do_logs_differ |= lacking.any(|(_, (_, [of, _]))| of < term);
                Ok(())
            }
            Event::EndOfNodes { leader, machine } => {
                let mut open = machine.incidents().values().filter(|it| it.ended.is_none());
                let is_reported = open.any(|it| it.opening.cause == IncidentCause::NodesDiverged);
                let Some((index, hashes)) = self.conflict else {
                    context.tally.add("restore_harmless", 1);
                    return if is_reported && !self.do_logs_differ {
                        Err("nothing was lost, but that is reported".into())
                    } else {
                        Ok(())
                    };
                };
                let is_kept =
                    |hash| NODES.iter().any(|it| self.histories.hash_at(*it, index) == Some(hash));
                if !is_reported {
                    return Err(format!(
                        "two entries were committed at {index}, and node {leader} reports nothing"
                    ));
                }
                if !hashes.into_iter().all(is_kept) {
                    return Err(format!("no node has kept one of the two entries at {index}"));
                }
                context.tally.add("loss_reported", 1);
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
