//! Fork merges: the controller or an approver orders a merge, and the scope's holder reports the result.

use crate::machine::{ApplyContext, Machine};
use crate::model::command::{CommandResult, Outcome, Reconcile};
use crate::model::reconcile::{
    End, Fates, ForksByRegion, Order, ReconcileResult, Reconciliation, digest,
};
use crate::model::record::{Conflict, RecordKey, Review};
use crate::model::refusal::{Operation, Problem};
use crate::model::scope::{Mode, Phase, Scope, ScopeId};
use crate::model::users::{Actor, OperatorId, Role};
use crate::types::time::Millis;
use std::collections::BTreeMap;

/// A merge order without a result may be replaced after this time.
const MERGE_ORDER_TIMEOUT: Millis = Millis::mins(10);

/// The controller orders a merge after this time, in which all regions report their forks and fetch missed trades.
const AUTOMATIC_MERGE_AFTER: Millis = Millis::mins(2);

impl Machine {
    /// Returns the controller's order to merge the forks that await a review. After a failure, the wait doubles.
    pub fn automatic_merge(&self, scope: &Scope) -> Option<Reconcile> {
        let reviews = self.open_reviews().filter(|it| it.scope == scope.id);
        let opened =
            reviews.map(|it| (it.claimed.is_some(), it.at.log)).max().filter(|it| !it.0)?.1;
        let (forks, before) = (self.forks(scope), self.forks.reconciliations.get(&scope.id));
        let wait = match before.filter(|it| it.ended.is_none() || it.order.forks == digest(&forks))
        {
            Some(it @ Reconciliation { ended: Some((End::Failed { .. }, _)), .. }) => {
                Millis(2 * it.at.log.since(opened).0)
            }
            Some(_) => return None,
            None => Millis::ZERO,
        };
        let is_due = self.now().log.since(opened) >= wait.max(AUTOMATIC_MERGE_AFTER)
            && !forks.is_empty()
            && scope.mode != Mode::Observe
            && scope.phase == Phase::Active
            && self.reporting_sinks(scope).count() == scope.policy.members.len();
        let reason = "only what the venue confirms".to_owned();
        is_due.then(|| Reconcile { scope: scope.id.clone(), forks: digest(&forks), reason })
    }

    /// Returns the latest fork merge of each scope.
    pub fn reconciliations(&self) -> &BTreeMap<ScopeId, Reconciliation> {
        &self.forks.reconciliations
    }

    /// Returns the forks that a scope's reachable sinks report.
    pub fn forks(&self, scope: &Scope) -> ForksByRegion {
        let with_forks = self.reporting_sinks(scope).filter(|(_, it)| !it.forks.is_empty());
        with_forks.map(|(region, report)| (region.clone(), report.forks.clone())).collect()
    }

    /// Returns a scope's merge order, if its holder has not reported a result yet.
    pub fn pending_merge_order(&self, scope: &ScopeId) -> Option<Order> {
        let known = self.forks.reconciliations.get(scope)?;
        known.ended.is_none().then_some(known.order)
    }

    pub(in crate::machine) fn reconcile(
        &mut self,
        context: &mut ApplyContext,
        request: &Reconcile,
    ) -> CommandResult {
        let is_automatic = *context.actor == Actor::Controller;
        let by = match is_automatic {
            true => OperatorId::from(context.actor.to_string().as_str()),
            false => context.require_user(Role::Approver)?,
        };
        let scope = self.scope(&request.scope)?;
        if !is_automatic {
            self.require_scope_role(&by, Role::Approver, &request.scope)?;
        }
        let operation = || Operation::Merge { scope: request.scope.clone() };
        operation().require_reason(&request.reason)?;
        let forks = self.forks(scope);
        operation().require(!forks.is_empty(), Problem::NoForks)?;
        let kept = digest(&forks);
        operation().require(
            kept == request.forks,
            Problem::ForksChanged { inspected: request.forks, now: kept },
        )?;
        let before =
            self.forks.reconciliations.get(&request.scope).filter(|known| known.ended.is_none());
        if let Some(open) =
            before.filter(|open| context.now().since(open.at.log) < MERGE_ORDER_TIMEOUT)
        {
            return Err(
                operation().refuse(Problem::Merging { by: open.by.clone(), at: open.at.wall })
            );
        }
        let detail = format!("forks {}: {}", kept.short(), request.reason);
        self.append_audit(context, "reconcile", &request.scope.to_string(), &detail);
        // The log's indexes begin anew after an upgrade.
        let earliest_id =
            self.forks.reconciliations.get(&request.scope).map_or(0, |it| it.order.id + 1);
        let known = Reconciliation {
            scope: request.scope.clone(),
            order: Order { id: context.index.max(earliest_id), forks: kept, is_automatic },
            by,
            reason: request.reason.as_str().into(),
            at: context.at,
            ended: None,
        };
        self.store_reconciliation(context, known);
        self.change_scope(context, &request.scope, |_| {}); // The holder's directive must include the order.
        Ok(Outcome::Done)
    }

    fn store_reconciliation(&mut self, context: &mut ApplyContext, known: Reconciliation) {
        context.mark_record_changed(RecordKey::Reconciliation(known.scope.clone()));
        self.forks.reconciliations.insert(known.scope.clone(), known);
    }

    /// Records a worker's result of a merge order. Only a result for the open order counts, and only once.
    pub(in crate::machine) fn record_reconcile_result(
        &mut self,
        context: &mut ApplyContext,
        id: &ScopeId,
        result: &ReconcileResult,
    ) {
        let open = self.pending_merge_order(id).filter(|order| order.id == result.order);
        let (Some(_), Some(known)) = (open, self.forks.reconciliations.get(id).cloned()) else {
            return;
        };
        let end = result.end.clone();
        self.append_audit(context, "reconciled", &id.to_string(), &end.to_string());
        if let End::Settled { fates, .. } = &end {
            self.resolve_reviews_after_merge(context, &known, *fates);
        }
        let ended = Some((end, context.at));
        self.store_reconciliation(context, Reconciliation { ended, ..known });
        self.change_scope(context, id, |_| {});
    }

    /// Closes the scope's open conflict reviews in the name of the user who ordered the merge. The reviews stay open if
    /// a sink has no fresh report, or if fork rows contradict the primary's data; in that case a review is opened if
    /// there is none.
    fn resolve_reviews_after_merge(
        &mut self,
        context: &mut ApplyContext,
        known: &Reconciliation,
        fates: Fates,
    ) {
        let Some(scope) = self.leases.scopes.get(&known.scope) else { return };
        let all = scope.policy.members.iter().all(|r| self.sink_of(r, &scope.id).is_some());
        let own = |review: &&Review| review.scope == known.scope && review.decided.is_none();
        let open: Vec<u64> = self.open_reviews().filter(own).map(|review| review.id).collect();
        if fates.quarantined > 0 {
            if open.is_empty() {
                self.create_review(
                    context,
                    &known.scope,
                    Conflict::Quarantined { rows: fates.quarantined },
                );
            }
            return;
        }
        let decision_text = format!("reconciled: {fates}; {}", known.reason.raw());
        for id in open.into_iter().filter(|_| all) {
            let decided = Some((known.by.clone(), decision_text.clone(), context.at));
            self.change_review(context, id, |review| review.decided = decided);
            let who = match known.order.is_automatic {
                true => Actor::Controller,
                false => Actor::Person(known.by.clone()),
            };
            self.append_audit_as(context, who, "review_decided", &id.to_string(), &decision_text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::tests::world::{EAST, WEST, World, assert_refused, warm};
    use crate::model::command::{
        ClaimReview, Command, DecideReview, OpenReview, PauseScope, Unpause,
    };
    use crate::model::refusal::Refusal;

    use crate::model::report::{Fork, WorkerReport};
    use crate::model::scope::Mode;
    use crate::model::users::{Grant, Person};
    use crate::types::position::{Hash, Position};
    use crate::types::region::RegionName;
    use crate::types::token::Token;

    fn add_fork(report: &mut WorkerReport) {
        let token = Token { incarnation: 0, epoch: 1 };
        let fork = Fork { name: "f".into(), token, from_seq: 9, to_seq: 9, rows: 3, bytes: 300 };
        report.scopes.entry(warm()).or_default().forks = vec![fork];
    }

    fn reconcile_command(forks: Hash, reason: &str) -> Command {
        Command::Reconcile(Reconcile { scope: warm(), forks, reason: reason.to_owned() })
    }

    fn finished_merge(quarantined: u64) -> End {
        let fates = Fates { merged: 1, duplicate: 1, superseded: 1 - quarantined, quarantined };
        End::Settled { fates, trades: 2, at: Position::START }
    }

    /// Returns a world with a fork in the west and an open review, and the digest of the forks.
    fn world() -> (World, Hash) {
        let mut world = World::running(Mode::Approve);
        world.worker_report_overrides.insert(WEST.into(), add_fork);
        world.advance(Millis::secs(10));
        let open = OpenReview { scope: warm(), what: "3 rows".into() };
        world.propose(Actor::Controller, Command::OpenReview(open)).answer.unwrap();
        let seen = digest(&world.machine.forks(world.scope()));
        (world, seen)
    }

    fn holder_merge_order(world: &World) -> Option<Order> {
        let orders = |region: &str| {
            let key = world.machine.sink_of(&region.into(), &warm()).unwrap().0.key.clone();
            let all = crate::controller::directive::directives_for_session(&world.machine, &key);
            all.into_iter().find(|it| it.scope == warm()).and_then(|it| it.reconcile)
        };
        assert_eq!(orders(WEST), None, "only the holder writes");
        orders(EAST)
    }

    #[test]
    fn merging_the_inspected_forks_decides_the_review() {
        let (mut world, seen) = world();
        assert!(world.run_as_user("guest", reconcile_command(seen, "look")).is_err());
        assert!(world.run_as_user("ana", reconcile_command(seen, " ")).is_err());
        let response = world.run_as_user("ana", reconcile_command(Hash::ZERO, "look"));
        assert!(response.is_err(), "other forks");
        assert_eq!(holder_merge_order(&world), None);
        world.propose_as("ana", reconcile_command(seen, "looked at them")).unwrap();
        assert!(world.propose_as("ben", reconcile_command(seen, "too")).is_err(), "one at a time");
        assert_eq!(holder_merge_order(&world).map(|order| order.forks), Some(seen));

        world.merge_outcome = finished_merge(0);
        world.advance(Millis::secs(2));
        assert_eq!(
            (world.machine.pending_merge_order(&warm()), holder_merge_order(&world)),
            (None, None)
        );
        let review = &world.machine.reviews()[&1];
        let (who, decision_text, _) = review.decided.as_ref().unwrap();
        assert_eq!(who.to_string(), "ana");
        assert!(decision_text.starts_with("reconciled: 3 rows: 1 merged"), "{decision_text}");
        let audited_count = |world: &World| {
            world.machine.audit().values().filter(|entry| entry.action == "reconciled").count()
        };
        assert_eq!(audited_count(&world), 1, "audited once despite repeated reports");
        world.run_as_user("ben", reconcile_command(seen, "once more")).unwrap();
        world.advance(Millis::secs(2));
        assert_eq!(audited_count(&world), 2);
    }

    #[test]
    fn conflicting_or_failed_merge_leaves_the_review_open() {
        let (mut world, seen) = world();
        world.merge_outcome = End::Failed { why: "us-west-2 does not answer".to_owned() };
        world.run_as_user("ana", reconcile_command(seen, "looked at them")).unwrap();
        world.advance(Millis::secs(2));
        let known = &world.machine.reconciliations()[&warm()];
        assert!(matches!(&known.ended, Some((End::Failed { .. }, _))), "{known:?}");
        assert!(world.machine.reviews()[&1].decided.is_none());
        world.merge_outcome = finished_merge(1);
        world.run_as_user("ana", reconcile_command(seen, "again")).unwrap();
        world.advance(Millis::secs(2));
        assert!(world.machine.reviews()[&1].decided.is_none());
        assert_eq!(world.machine.reviews().len(), 1, "a review is already open");
    }

    #[test]
    fn review_has_one_claimant_but_any_approver_decides() {
        let (mut world, _) = world();
        let claim = || Command::ClaimReview(ClaimReview { review: 1 });
        assert!(world.run_as_user("guest", claim()).is_err());
        world.run_as_user("ana", claim()).unwrap();
        world.run_as_user("ana", claim()).unwrap();
        assert_refused(world.run_as_user("ben", claim()), "ana has been working on it");
        let decision = "looked at".to_owned();
        let decide = Command::DecideReview(DecideReview { review: 1, decision });
        world.run_as_user("ben", decide).unwrap();
        assert!(world.run_as_user("ana", claim()).is_err(), "it is decided");
    }

    #[test]
    fn single_region_role_cannot_act_on_the_whole_scope() {
        let (mut world, seen) = world();
        let grant = |region: &str| {
            let region = Some(region.into());
            Grant { role: Role::Approver, tier: Some(warm().tier), region }
        };
        let all = world.scope().policy.members.clone();
        let denials = |world: &mut World, regions: &[RegionName]| {
            let cluster = world.machine.cluster.as_mut().unwrap();
            let grants = regions.iter().map(|region| grant(region.as_str())).collect();
            cluster.config.people.insert("eve".into(), Person { grants });
            let pause = PauseScope { scope: warm(), reason: "disks".into(), span: Millis::mins(1) };
            let decide = DecideReview { review: 1, decision: String::new() };
            let commands = [
                Command::Pause(pause),
                Command::Unpause(Unpause { scope: warm() }),
                Command::ClaimReview(ClaimReview { review: 1 }),
                Command::DecideReview(decide),
                reconcile_command(seen, " "),
            ];
            let denied = |answer: CommandResult| matches!(answer, Err(Refusal::NotAllowed { .. }));
            commands.map(|command| denied(world.propose_as("eve", command)))
        };
        assert_eq!(denials(&mut world, &[WEST.into()]), [true; 5]);
        assert_eq!(denials(&mut world, &all), [false; 5]);
    }
}
