//! Audits the results of the workers' trade comparisons, and opens a review if two regions contradict each other.

use crate::machine::{ApplyContext, Machine};
use crate::model::command::{CommandResult, CompareTrades, Outcome};
use crate::model::record::Conflict;
use crate::model::refusal::{Operation, Problem, Refusal};
use crate::model::scope::{ScopeId, Tier};
use crate::model::trade_comparison::ComparedTrades;

impl Machine {
    pub(in crate::machine) fn compare_trades(
        &mut self,
        context: &mut ApplyContext,
        compared: &CompareTrades,
    ) -> CommandResult {
        self.require_own_session(context, &compared.session)?;
        let found = &compared.found;
        let (max, max_bytes) = (ComparedTrades::NAMED_MAX, ComparedTrades::NAME_BYTES_MAX);
        Operation::Record
            .require(found.is_within_limits(), Problem::TooManyConflicts { max, max_bytes })?;
        let Some(region) = self.region_of(&compared.session) else {
            return Err(Refusal::NoSession { session: compared.session.clone() });
        };
        let scope = ScopeId::new(Tier::Hot, region.as_str());
        self.append_audit(context, "reconcile", &scope.to_string(), &found.to_string());
        if found.conflicts > 0 && self.leases.scopes.contains_key(&scope) {
            self.create_review(context, &scope, Conflict::Trades { found: found.clone() });
        }
        Ok(Outcome::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::tests::world::{World, warm};
    use crate::model::command::Command;
    use crate::model::scope::Mode;
    use crate::model::users::Actor;

    #[test]
    fn worker_reports_comparisons_only_for_its_own_session() {
        let mut world = World::running(Mode::Approve);
        let key = world.machine.sink_of(&"us-east-1".into(), &warm()).unwrap().0.key.clone();
        let report_as = |world: &mut World, who: &str, found: ComparedTrades| {
            let command = Command::CompareTrades(CompareTrades { session: key.clone(), found });
            world.propose(Actor::Worker(who.into()), command).answer
        };
        let found = ComparedTrades {
            with: vec!["us-west-2".into()],
            compared: 900,
            received: 2,
            sent: 1,
            bytes: 250,
            ..ComparedTrades::default()
        };
        let worker = key.worker.to_string();
        report_as(&mut world, &worker, found.clone()).unwrap();
        let last = world.machine.audit().values().last().unwrap();
        assert_eq!((&*last.action, &*last.subject), ("reconcile", "hot/us-east-1"));
        assert_eq!(
            &*last.detail,
            "900 trades compared with us-west-2: 2 were missing here, 1 there; 250 bytes"
        );
        assert!(report_as(&mut world, "another", found.clone()).is_err());
        let long = vec!["x".repeat(ComparedTrades::NAME_BYTES_MAX + 1)];
        assert!(report_as(&mut world, &worker, ComparedTrades { named: long, ..found }).is_err());
    }
}
