//! The refusal ledger: records why an unhealthy scope did not move, with one entry per distinct refusal.
//!
//! The ledger observes successive states in order. While the scope has no working holder and is not moving, it keeps
//! the controller's decision for each other region, with the period in which that decision applied. Measured values
//! change constantly, so a new entry starts only when the kind of promotion or the blocking predicates change.

use crate::machine::Machine;
use crate::machine::decide::{MoveRequest, Requester, applicable_kind, decide};
use crate::machine::diagnose::failover_cause;
use crate::model::decision::{Choice, Decision, PredicateName, Verdict};
use crate::model::promotion::Kind;
use crate::model::scope::ScopeId;
use crate::types::region::RegionName;
use crate::types::time::WallTime;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};

/// The maximum number of refusal periods that are kept. The oldest are dropped, so that a link that flaps for a day
/// cannot flood the output.
pub const MAX_SPANS: usize = 500;

/// The history of refused moves of one scope.
pub struct RefusalLedger {
    scope: ScopeId,
    /// The current refusal for each target region.
    current: BTreeMap<RegionName, (RefusalKey, RefusedSpan)>,
    finished: VecDeque<RefusedSpan>,
    dropped_spans: u64,
}

/// The parts of a decision that distinguish one refusal from the next.
type RefusalKey = (Kind, Vec<(PredicateName, Verdict)>);

impl RefusalLedger {
    pub fn of(scope: ScopeId) -> Self {
        Self { scope, current: BTreeMap::new(), finished: VecDeque::new(), dropped_spans: 0 }
    }

    /// Updates the ledger with the next state.
    pub fn observe(&mut self, at: WallTime, machine: &Machine) {
        let refused = self.current_refusals(machine);
        let (mut over, mut continuing) = (Vec::new(), BTreeMap::new());
        for (region, (key, span)) in std::mem::take(&mut self.current) {
            match refused.get(&region) {
                Some((now, ..)) if *now == key => drop(continuing.insert(region, (key, span))),
                _ => over.push(RefusedSpan { until: at, ..span }),
            }
        }
        self.current = continuing;
        over.into_iter().for_each(|span| self.push_finished(span));
        for (region, (key, because, decision)) in refused {
            let since = self.current.get(&region).map_or(at, |(_, span)| span.since);
            let span = RefusedSpan { since, until: at, because, decision };
            self.current.insert(region, (key, span));
        }
    }

    /// Returns the current refusals by target region. Empty if the scope is healthy or moving, or if any target is
    /// allowed.
    fn current_refusals(
        &self,
        machine: &Machine,
    ) -> BTreeMap<RegionName, (RefusalKey, String, Decision)> {
        let mut refused = BTreeMap::new();
        let Some(scope) = machine.scopes().get(&self.scope) else { return refused };
        let Some(cause) = failover_cause(machine, scope).filter(|_| scope.moving.is_none()) else {
            return refused;
        };
        for to in scope.policy.members.iter().filter(|member| **member != scope.assigned) {
            let kind = applicable_kind(machine, &self.scope, to);
            let request = MoveRequest::new(kind, &self.scope, to, Requester::Controller);
            match decide(machine, &request) {
                Ok(decision) if decision.choice == Choice::Refuse => {
                    let blocking = decision.blocking().map(|p| (p.name, p.verdict)).collect();
                    let because = cause.to_summary_line();
                    refused.insert(to.clone(), ((request.kind, blocking), because, decision));
                }
                // One allowed target is enough: the controller moves the scope there or requests approval.
                Ok(_) => return BTreeMap::new(),
                Err(_) => {}
            }
        }
        refused
    }

    fn push_finished(&mut self, span: RefusedSpan) {
        if self.finished.len() == MAX_SPANS {
            self.finished.pop_front();
            self.dropped_spans += 1;
        }
        self.finished.push_back(span);
    }

    /// Returns the spans ordered by start time, and the number of older spans that were dropped.
    pub fn finish(mut self) -> (Vec<RefusedSpan>, u64) {
        for (_, span) in std::mem::take(&mut self.current).into_values() {
            self.push_finished(span);
        }
        let mut spans = Vec::from(self.finished);
        spans.sort_by_key(|span| span.since);
        (spans, self.dropped_spans)
    }
}

/// A period during which moving a scope to one region was refused for the same reasons.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RefusedSpan {
    pub since: WallTime,
    pub until: WallTime,
    /// The scope's fault during the period.
    pub because: String,
    /// The last decision of the period.
    pub decision: Decision,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::tests::world::{World, warm};
    use crate::model::scope::Mode;
    use crate::types::time::Millis;

    fn blocking_predicates(span: &RefusedSpan) -> Vec<PredicateName> {
        span.decision.blocking().map(|p| p.name).collect()
    }

    #[test]
    fn each_refusal_has_one_span_until_a_failover_is_requested() {
        let mut world = World::running(Mode::Approve);
        let mut ledger = RefusalLedger::of(warm());
        let mut observe_for = |world: &mut World, secs: u64| {
            for _ in 0..secs {
                world.advance(Millis::secs(1));
                ledger.observe(world.wall(), &world.machine);
            }
        };
        observe_for(&mut world, 20);
        world.lost_regions.insert("us-east-1".into(), world.now);
        observe_for(&mut world, 120);
        let (spans, left_out) = ledger.finish();
        assert_eq!(left_out, 0);
        let to_west: Vec<_> =
            spans.iter().filter(|s| s.decision.to.as_str() == "us-west-2").collect();
        assert!((1..=3).contains(&to_west.len()), "{to_west:#?}");
        assert!(
            blocking_predicates(to_west[0]).contains(&PredicateName::Primary),
            "{:?}",
            to_west[0]
        );
        for pair in to_west.windows(2) {
            assert_eq!(pair[0].until, pair[1].since, "spans are contiguous");
            assert_ne!(
                blocking_predicates(pair[0]),
                blocking_predicates(pair[1]),
                "adjacent spans differ"
            );
        }
        let lasted: u64 = to_west.iter().map(|span| span.until.0 - span.since.0).sum();
        assert!(
            lasted > 20_000 && lasted < 70_000,
            "refusals end when the failover is requested: {lasted}"
        );
        assert!(to_west.iter().all(|span| !span.decision.changes.is_empty()));
    }
}
