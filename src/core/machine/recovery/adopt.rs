//! Adoption: a newly initialized cluster takes over the data of workers whose nodes were all lost.
//!
//! It is a restore without a backup. Tokens continue in a higher incarnation, nothing is granted until a lease of
//! the earlier cluster must have expired, and each scope goes to the region with the longest copy.

use crate::machine::{ApplyContext, Machine};
use crate::model::config::ClusterId;
use crate::model::record::RecordKey;
use crate::model::refusal::{Operation, Problem, Refusal};
use crate::model::report::ScopeReport;
use crate::model::restore::{Progress, Restored};
use crate::model::rules::RuleChange;
use crate::model::scope::Scope;
use crate::model::users::Actor;
use crate::types::position::Hash;
use crate::types::region::RegionName;
use crate::types::token::Token;

impl Machine {
    /// Returns the highest token in a scope's copies, if this cluster never granted it.
    pub fn foreign_token(&self, scope: &Scope) -> Option<Token> {
        self.highest_stored_token(scope).filter(|seen| *seen > scope.highest)
    }

    /// Returns the highest token in a scope's copies. A copy whose log is not the holder's counts only if too few others
    /// agree with the holder, which may then be the one that is wrong.
    pub(in crate::machine) fn highest_stored_token(&self, scope: &Scope) -> Option<Token> {
        self.trusted_sinks(scope).map(|(_, report)| report.highest).max()
    }

    fn trusted_sinks<'a>(
        &'a self,
        scope: &'a Scope,
    ) -> impl Iterator<Item = (&'a RegionName, &'a ScopeReport)> {
        let has_enough = self.reporting_sinks(scope).count() >= scope.sinks_needed();
        let sink_of = if has_enough { Self::usable_sink_of } else { Self::sink_of };
        let members = scope.policy.members.iter();
        members.filter_map(move |region| Some((region, sink_of(self, region, &scope.id)?.1)))
    }

    pub(in crate::machine) fn may_adopt(&self) -> Result<(), Refusal> {
        let foreign: Vec<&Scope> = self
            .leases
            .scopes
            .values()
            .filter(|scope| self.foreign_token(scope).is_some())
            .collect();
        Operation::Adopt.require(!foreign.is_empty(), Problem::NothingToAdopt)?;
        for scope in foreign {
            let regions = scope.sinks_needed();
            let too_few = Problem::TooFewWorkers { scope: scope.id.clone(), regions };
            Operation::Adopt.require(self.trusted_sinks(scope).count() >= regions, too_few)?;
        }
        // The workers would refuse every grant of an adoption that was signed under another roster than theirs.
        let Some(region) = self.region_with_unknown_roster() else { return Ok(()) };
        Err(Operation::Adopt.refuse(Problem::RosterNotOffered { region: region.clone() }))
    }

    pub(in crate::machine) fn adopt(&mut self, context: &mut ApplyContext, rule: &RuleChange) {
        let Actor::Person(by) = &rule.requester else { return };
        let seen = self.leases.scopes.values().filter_map(|scope| self.foreign_token(scope)).max();
        // A worker that is down may have seen a higher incarnation (the first part of a token). Incarnations are
        // derived from the time of a restore or adoption, so the current Unix time is an upper bound.
        let by_time = u32::try_from(context.at.wall.0 / 1000).unwrap_or(u32::MAX);
        let known = seen.unwrap_or_default().incarnation.max(self.incarnation());
        let incarnation = known.saturating_add(1).max(by_time);
        let homes = self
            .leases
            .scopes
            .values()
            .filter_map(|it| Some((it.id.clone(), self.longest_copy(it)?)));
        for (id, region) in homes.collect::<Vec<_>>() {
            let detail = format!("from {region} ({})", rule.id);
            self.append_audit(context, "adopt", &id.to_string(), &detail);
            self.change_scope(context, &id, |scope| {
                scope.assignment_version += u64::from(scope.assigned != region);
                scope.assigned = region;
            });
        }
        if let Some(cluster) = &mut self.cluster {
            cluster.incarnation = incarnation;
        }
        self.raise_tokens(context, incarnation);
        let quiet_until = context.now() + self.session_expiry();
        self.recovery.restored = Some(Restored {
            backup: Hash::ZERO,
            by: by.clone(),
            from: ClusterId::default(),
            progress: Progress::Agreed { at: context.at, quiet_until },
        });
        context.mark_record_changed(RecordKey::Cluster);
        context.mark_record_changed(RecordKey::Restored);
    }

    /// Returns the region with the longest copy from the earlier cluster. The assigned region wins a tie.
    pub(in crate::machine) fn longest_copy(&self, scope: &Scope) -> Option<RegionName> {
        self.foreign_token(scope)?;
        let ranked = self
            .trusted_sinks(scope)
            .map(|(region, it)| (it.end.seq, *region == scope.assigned, region));
        ranked.max().map(|(.., region)| region.clone())
    }
}
