//! Adding and retiring scopes, and adding and removing regions.
//!
//! Invariant: a retired scope keeps its record, so its tokens continue to grow if it is added again. Workers keep
//! its files and would reject a lower token.

use crate::machine::{ApplyContext, Machine};
use crate::model::config::ClusterConfig;
use crate::model::promotion::{self, TermChange};
use crate::model::record::RecordKey;
use crate::model::refusal::{Operation, Problem, Refusal};
use crate::model::report::RegionRecord;
use crate::model::rules::RuleId;
use crate::model::scope::{Pause, Phase, Scope, ScopeId, ScopePolicy, Tier};
use crate::types::region::RegionName;
use crate::types::time::Millis;
use std::collections::BTreeMap;

/// The longest time that a retiring scope waits for its last batch.
const RETIRE_WITHIN: Millis = Millis::mins(10);
/// The maximum time that trades from before the approval of a scope's retirement are assumed to need to reach the
/// holder.
const DELIVERY_MARGIN: Millis = Millis::secs(5);

impl Machine {
    /// Returns the scopes that were removed from the configuration.
    pub fn retired_scopes(&self) -> &BTreeMap<ScopeId, Scope> {
        &self.leases.retired_scopes
    }

    /// Checks that the scopes' current holders fit a new configuration.
    pub(super) fn validate_placement(&self, config: &ClusterConfig) -> Result<(), Refusal> {
        let refuse = |why| Err(Operation::Configure.refuse(why));
        for (id, scope) in &self.leases.scopes {
            let policy = config.scopes.get(id);
            if policy.is_some() && self.is_retiring(id) {
                return refuse(Problem::Retiring { scope: id.clone() });
            }
            if policy.is_some_and(|it| it.members == scope.policy.members) {
                continue;
            }
            if let Some(promotion) = scope.moving {
                return refuse(Problem::Moving { promotion, scope: id.clone() });
            }
            let region = &scope.assigned;
            let stays = match policy {
                Some(policy) => policy.members.contains(region),
                None => config.regions.contains_key(region) || self.can_retire_now(scope),
            };
            if !stays {
                return refuse(Problem::RemovesHolder {
                    scope: id.clone(),
                    region: region.clone(),
                });
            }
        }
        let now = self.clock.now.log;
        let is_recent = |it: &&Scope| now.since(it.phase_since) < self.session_expiry();
        match self
            .leases
            .retired_scopes
            .values()
            .filter(is_recent)
            .find(|it| config.scopes.contains_key(&it.id))
        {
            Some(scope) => refuse(Problem::LeaseMayLive { scope: scope.id.clone() }),
            None => Ok(()),
        }
    }

    pub(in crate::machine) fn add_scope(
        &mut self,
        context: &mut ApplyContext,
        id: &ScopeId,
        policy: &ScopePolicy,
    ) {
        let mut scope = Scope::new(id.clone(), policy.clone(), context.now(), context.index);
        if let Some(earlier) = self.leases.retired_scopes.remove(id) {
            context.mark_record_changed(RecordKey::Retired(id.clone()));
            if self.roster.signing.proofs.remove(id).is_some() {
                context.mark_record_changed(RecordKey::Proof(id.clone()));
            }
            if policy.members.contains(&earlier.assigned) {
                (scope.assigned, scope.last_known) = (earlier.assigned, earlier.last_known);
            }
            (scope.highest, scope.history) = (earlier.highest, earlier.history);
            scope.assignment_version = earlier.assignment_version + 1;
        }
        context.mark_record_changed(RecordKey::Scope(id.clone()));
        self.leases.scopes.insert(id.clone(), scope);
    }

    /// Pauses a scope until its last batch is replicated; [`Machine::finish_retirements`] then removes it.
    pub(super) fn begin_retirement(
        &mut self,
        context: &mut ApplyContext,
        id: &ScopeId,
        rule: RuleId,
    ) {
        let pause = Pause {
            owner: rule.to_string(),
            reason: "retiring after its last batch".into(),
            at: context.at,
            until_log: context.now() + RETIRE_WITHIN,
            until_wall: context.at.wall + RETIRE_WITHIN,
        };
        self.change_scope(context, id, |scope| scope.pause = Some(pause));
    }

    pub(in crate::machine) fn finish_retirements(&mut self, context: &mut ApplyContext) {
        let is_due = |scope: &&Scope| {
            self.is_retiring(&scope.id) && scope.moving.is_none() && self.can_retire_now(scope)
        };
        let due: Vec<ScopeId> =
            self.leases.scopes.values().filter(is_due).map(|it| it.id.clone()).collect();
        for id in due {
            self.void_promotions(
                context,
                |it| it.scope == id,
                TermChange::ScopeRetired { scope: id.clone() },
            );
            self.unschedule(context, &id);
            self.change_scope(context, &id, |scope| {
                (scope.lease, scope.reservation, scope.pause) = (None, None, None);
                scope.phase = Phase::Vacant;
            });
            let Some(scope) = self.leases.scopes.remove(&id) else { continue };
            self.leases
                .retired_scopes
                .insert(id.clone(), Scope { phase_since: context.now(), ..scope });
            context.mark_record_changed(RecordKey::Retired(id.clone()));
            for drain in self.planned.drains.values_mut() {
                if drain.left.remove(&id) {
                    context.mark_record_changed(RecordKey::Drain(drain.region.clone()));
                }
            }
            // Workers learn of the retirement through a new configuration version.
            self.cluster.iter_mut().for_each(|cluster| cluster.config.version += 1);
            context.mark_record_changed(RecordKey::Cluster);
            let detail = "its data stays on the workers";
            self.append_timed_audit(context, "retired", &id.to_string(), detail);
            self.end_drains(context);
        }
    }

    fn is_retiring(&self, id: &ScopeId) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| !cluster.config.scopes.contains_key(id))
    }

    /// Returns whether a scope can be removed now without losing a trade from before its retirement.
    fn can_retire_now(&self, scope: &Scope) -> bool {
        let has_batches = matches!(scope.id.tier, Tier::Warm | Tier::Cold);
        if !has_batches || self.sink_of(&scope.assigned, &scope.id).is_none() {
            return true;
        }
        let Some(pause) = scope.pause.as_ref().filter(|it| !it.is_over(self.clock.now)) else {
            return self.is_retiring(&scope.id);
        };
        self.reporting_sinks(scope)
            .all(|(_, report)| report.sealed_at > pause.at.wall + DELIVERY_MARGIN)
    }

    pub(in crate::machine) fn add_region(&mut self, context: &mut ApplyContext, name: &RegionName) {
        let record = RegionRecord {
            space: Default::default(),
            pending_node_change: None,
            name: name.clone(),
            link: Default::default(),
            report: Default::default(),
            reported_at: None,
            clock_wrong_at: None,
            troubles: Default::default(),
        };
        context.mark_record_changed(RecordKey::Region(name.clone()));
        self.health.regions.insert(name.clone(), record);
    }

    pub(super) fn remove_region(&mut self, context: &mut ApplyContext, name: &RegionName) {
        self.health.regions.remove(name);
        context.mark_record_changed(RecordKey::Region(name.clone()));
        if self.planned.drains.remove(name).is_some() {
            context.mark_record_changed(RecordKey::Drain(name.clone()));
        }
        if self.rules.preferred_leader_regions.contains(name) {
            self.rules.preferred_leader_regions.retain(|region| region != name);
            context.mark_record_changed(RecordKey::Preference);
        }
    }

    /// Ends the open promotions that depend on something that the configuration no longer has.
    pub(in crate::machine) fn void_promotions(
        &mut self,
        context: &mut ApplyContext,
        depends: impl Fn(&promotion::Promotion) -> bool,
        change: TermChange,
    ) {
        let open = self.open_promotions().filter(|it| depends(it));
        for (id, is_granted) in open.map(|it| (it.id, it.is_past_grant())).collect::<Vec<_>>() {
            let void =
                promotion::PromotionOutcome::Void { differences: vec![change.clone().into()] };
            let outcome = if is_granted { promotion::PromotionOutcome::Done } else { void };
            self.end_promotion(context, id, outcome);
        }
    }
}
