//! Changes of the roster: by rule changes, by a recovery after its delay, and by entries that workers have pinned.
//!
//! Invariant: the roles and standing rules in the roster are those of the configuration. Whichever changes first, the
//! other follows in the same log entry.

use crate::machine::{ApplyContext, Machine};
use crate::model::command::signing::OfferRoster;
use crate::model::command::{CommandResult, Outcome};
use crate::model::config::ClusterConfig;
use crate::model::promotion::{State, TermChange};
use crate::model::record::RecordKey;
use crate::model::refusal::{Problem, Refusal};
use crate::model::restore::Restored;
use crate::model::roster::chain::{ChainError, EntryBasis, RosterChain};
use crate::model::roster::change::{RosterChange, refusal, require};
use crate::model::roster::listed::Listed;
use crate::model::roster::{QUORUM_MIN, Roster, count};
use crate::model::rules::{RuleChange, RuleDiff, RuleOutcome, RuleState, VoidCause};
use crate::model::statement::{ProposalId, Statement};
use crate::model::users::{Actor, OperatorId, Role};
use crate::types::region::RegionName;
use crate::types::ssh::PublicKey;
use crate::types::text::comma_list;
use crate::types::time::Stamp;

/// The action of the audit entry for a new roster entry. Its subject is the entry's number, and its detail begins with
/// the entry's hash.
pub const AUDIT_ROSTER: &str = "roster";

impl Machine {
    /// Returns each waiting recovery from lost keys, with the time from which it needs no quorum.
    pub fn pending_recoveries(&self) -> impl Iterator<Item = (&RuleChange, Stamp)> {
        let delay = self.roster().map(|roster| roster.settings.recovery_delay);
        delay.into_iter().flat_map(move |delay| {
            let waiting = self
                .rules
                .changes
                .values()
                .filter(|rule| rule.is_open() && rule.change.is_recovery());
            waiting.map(move |it| {
                (it, Stamp { log: it.opened.log + delay, wall: it.opened.wall + delay })
            })
        })
    }

    /// Requests a new cluster's first roster, which only the admin who initializes the cluster must sign.
    pub(crate) fn request_first_roster(
        &mut self,
        context: &mut ApplyContext,
        key: &PublicKey,
    ) -> CommandResult {
        let change =
            RosterChange::Found { user: context.require_user(Role::Admin)?, key: key.clone() };
        let id = self.open_rule(
            context,
            context.actor.clone(),
            RuleDiff::Roster(change),
            Some("a new cluster".to_owned()),
        );
        Ok(Outcome::Rule { id, people_missing: 1 })
    }

    /// Returns the roster entry that a rule change would append, or `None` if it leaves the roster as it is.
    ///
    /// # Errors
    /// The change does not fit the roster, or would leave too few users who can sign.
    pub(in crate::machine) fn roster_after(
        &self,
        change: &RuleDiff,
        by: &Actor,
    ) -> Result<Option<Roster>, Refusal> {
        let current = self.roster();
        let mut next = current.cloned().unwrap_or_default();
        let assigned = |id: &_| {
            self.leases
                .scopes
                .get(id)
                .or(self.leases.retired_scopes.get(id))
                .map(|it| it.assigned.clone())
        };
        let before = self.cluster.as_ref().map(|it| &it.config);
        match change {
            RuleDiff::Configuration { edits } if current.is_some() => {
                next.follow_config(&self.edited_config(edits)?, before, assigned);
                self.list_first_workers(&mut next);
            }
            RuleDiff::Roster(change) => {
                let config = &self.cluster.as_ref().ok_or(Refusal::NotFounded)?.config;
                self.check_roster_change(change, config)?;
                if change.is_first() {
                    next.listed = Some(Listed::default());
                }
                change.apply(&mut next, by)?;
                match change {
                    // Workers accept these with fewer signatures only if nothing else changes.
                    RosterChange::Suspend { .. }
                    | RosterChange::Reinstate { .. }
                    | RosterChange::Recover { .. } => {}
                    _ => {
                        next.follow_config(config, before, assigned);
                        self.list_first_workers(&mut next);
                    }
                }
                if matches!(change, RosterChange::Start { .. } | RosterChange::Complete) {
                    self.require_running_workers(&next)?;
                }
                if matches!(change, RosterChange::Start { .. }) {
                    check_first_users(&next, config)?;
                }
            }
            _ => return Ok(None),
        }
        if current == Some(&next) {
            return Ok(None);
        }
        // A stolen key must be stopped even if that leaves too few users.
        let is_suspension = matches!(change, RuleDiff::Roster(RosterChange::Suspend { .. }));
        current
            .filter(|_| !is_suspension)
            .map_or(Ok(()), |current| check_no_lockout(current, &next))?;
        (next.number, next.previous) = (next.number + 1, self.roster.signing.chain.last_hash());
        let mut statement = Statement::new("");
        next.write(&mut statement);
        require(Roster::read(&statement).as_ref() == Some(&next), Problem::Names)?;
        Ok(Some(next))
    }

    fn check_roster_change(
        &self,
        change: &RosterChange,
        config: &ClusterConfig,
    ) -> Result<(), Refusal> {
        match (change.is_first(), self.roster()) {
            (true, Some(_)) => return Err(refusal(Problem::SigningOn)),
            (false, None) => {
                return Err(refusal(Problem::NoRoster));
            }
            _ => {}
        }
        let configured = |user: &OperatorId| {
            require(config.people.contains_key(user), Problem::NotConfigured { user: user.clone() })
        };
        match change {
            RosterChange::Start { keys } => {
                let unsigned = self
                    .planned
                    .drains
                    .values()
                    .map(|it| it.rule)
                    .chain(self.planned.schedule.values().map(|it| it.rule))
                    .chain(self.planned.drills.values().map(|it| it.rule));
                let rules: Vec<_> = unsigned.collect();
                require(rules.is_empty(), Problem::UnsignedInEffect { rules })?;
                keys.keys().try_for_each(configured)
            }
            RosterChange::Found { user, .. }
            | RosterChange::AddKey { user, .. }
            | RosterChange::Suspend { user } => configured(user),
            RosterChange::Admit { tls_keys, .. } => {
                tls_keys.keys().filter(|it| !self.is_candidate(it)).try_for_each(configured)
            }
            RosterChange::RemoveTlsKey { user, key } => {
                let signed = self.roster().into_iter().flat_map(|it| it.tls_keys_of(user));
                let is_known =
                    signed.chain(self.keys_of(user).map(|it| it.0)).any(|it| it.key == *key);
                require(
                    is_known,
                    Problem::NoSuchKey { user: user.clone(), fingerprint: key.to_string() },
                )
            }
            _ => Ok(()),
        }
    }

    /// Returns the chain with the entry that an approved rule change holds, or `None` if it holds no entry. The entry
    /// passes the same check as on the workers.
    pub(super) fn chain_after(&self, rule: &RuleChange) -> Result<Option<RosterChain>, ChainError> {
        let signed = self.signed_statement(ProposalId::Rule(rule.id));
        let Some(signed) = signed.filter(|it| it.statement.get("entry").is_some()) else {
            return Ok(None);
        };
        let mut chain = self.roster.signing.chain.clone();
        match rule.change {
            RuleDiff::Roster(RosterChange::Recover { unsigned: true, .. }) => {
                chain.push_trusted(signed.clone())?
            }
            _ => drop(chain.push(signed.clone())?),
        }
        Ok(Some(chain))
    }

    /// Puts a longer or another chain into force, and brings the configuration and the waiting requests into line.
    pub(super) fn install_chain(&mut self, context: &mut ApplyContext, chain: RosterChain) {
        let before = std::mem::replace(&mut self.roster.signing.chain, chain.clone());
        for entry in chain.entries().filter(|entry| !before.contains(&entry.record.signed)) {
            let (number, signed) = (entry.record.number, &entry.record.signed);
            context.mark_record_changed(RecordKey::Roster(number));
            let changes = signed.statement.all("change").collect::<Vec<_>>().join("; ");
            let signers = if signed.signatures.is_empty() {
                "no user".to_owned()
            } else {
                comma_list(signed.signatures.keys())
            };
            let detail = format!("{}: {changes}; signed by {signers}", entry.hash);
            self.append_end_audit(context, AUDIT_ROSTER, number, &detail);
            let previous = chain.entry(number - 1).map(|it| &it.roster);
            self.follow_roster(context, previous, &entry.roster);
            self.follow_tls_keys(context, previous, &entry.roster);
        }
        self.outdate_backups(context);
        self.note_new_keys();
        self.change_enrollment(context, |it| {
            it.offered_keys.clear();
            it.offered_roster.clear();
        });
        self.announce_users(context);
        self.bar_unlisted_workers(context, before.current());
        context.mark_directives_changed();
        self.void_requests_of_suspended_users(context);
        self.drop_invalid_signatures(context);
        let statements = self.roster.signing.statements.clone();
        let first = chain.first_hash();
        let is_stated = |id| {
            let record = statements.get(&ProposalId::Promotion(id));
            record.is_some_and(|it| it.signed.statement.parse("roster") == first)
        };
        self.void_promotions(
            context,
            |it| it.state == State::Waiting && !is_stated(it.id),
            TermChange::Unsigned,
        );
        self.restate_rules(context);
    }

    /// Copies the roles, services and standing rules of a new roster entry into the configuration, and removes the users who
    /// have left. This changes something only after a recovery, a restore or an adoption.
    fn follow_roster(
        &mut self,
        context: &mut ApplyContext,
        previous: Option<&Roster>,
        roster: &Roster,
    ) {
        let Some(config) = self.cluster.as_mut().map(|cluster| &mut cluster.config) else { return };
        let has_left = |id: &OperatorId| {
            previous.is_some_and(|it| it.users.contains_key(id)) && !roster.users.contains_key(id)
        };
        config.people.retain(|id, _| !has_left(id));
        config
            .people
            .extend(roster.users.iter().map(|(id, user)| (id.clone(), user.roles.clone())));
        if let Some(Listed { keyless, services, .. }) = &roster.listed {
            config.people.retain(|id, _| roster.users.contains_key(id));
            config.people.extend(keyless.clone());
            for (id, granted) in &mut config.services {
                services.get(id).into_iter().for_each(|listed| granted.clone_from(listed));
            }
        }
        let mut changed = Vec::new();
        for (id, policy) in &mut config.scopes {
            let Some(rule) = roster.rules.get(id) else { continue };
            if (policy.mode, policy.people, &policy.on_silence)
                != (rule.mode, rule.approvals, &rule.on_silence)
            {
                (policy.mode, policy.people, policy.on_silence) =
                    (rule.mode, rule.approvals, rule.on_silence.clone());
                changed.push((id.clone(), policy.clone()));
            }
        }
        for (id, policy) in changed {
            self.change_scope(context, &id, |scope| {
                (scope.mode, scope.policy) = (policy.mode, policy)
            });
        }
    }

    /// Raises the configuration's version, by which workers learn that the user table has changed.
    pub(super) fn announce_users(&mut self, context: &mut ApplyContext) {
        if let Some(cluster) = &mut self.cluster {
            cluster.config.version += 1;
            context.mark_record_changed(RecordKey::Cluster);
        }
    }

    /// Applies the recoveries that no user has denied during their delay.
    pub(in crate::machine) fn apply_due_recoveries(&mut self, context: &mut ApplyContext) {
        let now = context.at;
        let is_ready = |(rule, due): &(&RuleChange, Stamp)| {
            now.log >= due.log && now.wall >= due.wall && rule.is_signed_for_recovery()
        };
        // One at a time, because each changes the statements of the others.
        let Some(rule) = self.pending_recoveries().find(is_ready).map(|(rule, _)| rule.clone())
        else {
            return;
        };
        let detail = format!("{}: no user denied it in time", rule.change);
        self.append_timed_audit(context, "recovery", &rule.id.to_string(), &detail);
        self.carry_out_rule(context, &rule);
    }

    /// Takes the roster entries that a worker has pinned and that a restore or the loss of all nodes has removed.
    pub(in crate::machine) fn offer_roster(
        &mut self,
        context: &mut ApplyContext,
        offer: &OfferRoster,
    ) -> CommandResult {
        if !matches!(context.actor, Actor::Worker(_)) {
            return Err(context.not_allowed(Role::Admin));
        }
        let refused = |error| refusal(Problem::Chain { error });
        let is_restoring =
            self.recovery.restored.as_ref().and_then(Restored::pending_rule).is_some();
        let mut chain = self.roster.signing.chain.clone();
        let error = match chain.current().is_some().then(|| chain.extend(&offer.entries)) {
            Some(Ok(added)) if added.is_empty() => return Ok(Outcome::Done),
            // The holder of the CA can pose as a worker, and must not skip a recovery's delay that way.
            Some(Ok(added)) if added.contains(&EntryBasis::Recovery) && !is_restoring => {
                return Err(refusal(Problem::OfferedRecovery));
            }
            Some(Ok(_)) if offer.entries.iter().any(|it| self.has_rejected(&it.statement)) => {
                return Err(refusal(Problem::OfferedRejected));
            }
            Some(Ok(_)) => {
                self.install_chain(context, chain);
                return Ok(Outcome::Done);
            }
            Some(Err(error)) => Some(error),
            None => None,
        };
        if let Some(error) = error.filter(|_| !self.may_replace_roster()) {
            return Err(refused(error));
        }
        let mut offered = self.offered_chain();
        let known = offered.clone();
        let mut new = offer.entries.iter().skip_while(|signed| known.contains(signed));
        if new.try_for_each(|signed| offered.push_trusted(signed.clone())).is_err() {
            offered = RosterChain::link(&offer.entries).map_err(refused)?;
        }
        if is_restoring && self.roster().is_none() && offered.current().is_some() {
            // The backup is older than the roster. Users approve the restore under the roster that the workers have.
            self.install_chain(context, offered);
        } else {
            self.change_enrollment(context, |it| it.offered_roster = offered.statements());
        }
        Ok(Outcome::Done)
    }

    /// Returns whether a statement is that of one of this cluster's rule changes that ended without being applied. Its
    /// signatures are in the audit log, where a user could add the missing one.
    fn has_rejected(&self, statement: &Statement) -> bool {
        let own_id = self.cluster.as_ref().map(|cluster| cluster.id.to_string());
        let is_own =
            statement.get("cluster").zip(own_id).is_some_and(|(named, own)| named.ends_with(&own));
        let rule = statement
            .parse("request")
            .and_then(|id| self.rules.changes.get(&id))
            .filter(|_| is_own);
        rule.is_some_and(|rule| {
            !rule.is_open() && rule.state != RuleState::Ended(RuleOutcome::Applied)
        })
    }

    /// Ends the changes of the roster that a suspended user has requested, because a thief may have.
    fn void_requests_of_suspended_users(&mut self, context: &mut ApplyContext) {
        let is_suspect = |rule: &&RuleChange| matches!((&rule.change, &rule.requester), (RuleDiff::Roster(_), Actor::Person(user)) if self.is_suspended(user));
        let waiting = self.rules.changes.values().filter(|rule| rule.is_open()).filter(is_suspect);
        for id in waiting.map(|rule| rule.id).collect::<Vec<_>>() {
            self.end_rule(context, id, RuleOutcome::Void { why: VoidCause::RequesterSuspended });
        }
    }

    /// Returns whether the cluster has no roster, or only the one-user entry of a new cluster.
    fn may_replace_roster(&self) -> bool {
        self.roster().is_none_or(|roster| roster.number == 1 && roster.users.len() == 1)
    }

    /// Returns the region of a worker whose pinned roster a new cluster could continue, but has not received.
    pub(in crate::machine) fn region_with_unknown_roster(&self) -> Option<&RegionName> {
        if !self.may_replace_roster() {
            return None;
        }
        let (own, offered) = (&self.roster.signing.chain, self.offered_chain());
        let is_known = |hash| own.entries().chain(offered.entries()).any(|it| it.hash == hash);
        self.live_workers().find(|it| !it.report.roster.is_none_or(is_known)).map(|it| &it.region)
    }

    /// Returns the entries that workers have offered. They were linked before they were stored.
    fn offered_chain(&self) -> RosterChain {
        RosterChain::link(&self.roster.signing.enrollment.offered_roster).unwrap_or_default()
    }

    /// Continues the roster of the earlier cluster whose data is being adopted, if its workers have offered one.
    pub(in crate::machine) fn adopt_roster(&mut self, context: &mut ApplyContext) {
        let offered = self.offered_chain();
        if self.may_replace_roster() && offered.current().is_some() {
            self.install_chain(context, offered);
        }
    }

    /// Applies an approved rule change together with its roster entry.
    pub(in crate::machine) fn carry_out_rule(
        &mut self,
        context: &mut ApplyContext,
        rule: &RuleChange,
    ) {
        match self.chain_after(rule) {
            Err(error) => self.end_rule(context, rule.id, Problem::Chain { error }.into()),
            Ok(chain) => {
                self.apply_rule(context, rule);
                self.end_rule(context, rule.id, RuleOutcome::Applied);
                chain.into_iter().for_each(|chain| self.install_chain(context, chain));
            }
        }
    }
}

/// Checks that the first roster of a running cluster has the keys of an admin and of enough approvers.
fn check_first_users(roster: &Roster, config: &ClusterConfig) -> Result<(), Refusal> {
    let approvers = config.human_users().filter(|it| it.has_global_role(Role::Approver));
    let needs = roster.approvers_needed().max(count(approvers).min(QUORUM_MIN));
    let has = count(roster.active_with_role(Role::Approver));
    require(
        has >= needs && !roster.active_with_role(Role::Admin).is_empty(),
        Problem::TooFewKeys { has, needs },
    )
}

/// Refuses a change after which requests could no longer be signed, unless they already cannot.
fn check_no_lockout(current: &Roster, next: &Roster) -> Result<(), Refusal> {
    let (has, needs) = (next.active_with_role(Role::Approver).len(), next.approvers_needed());
    require(
        next.approvers_missing() <= current.approvers_missing(),
        Problem::ApproversLockedOut { has, needs },
    )?;
    let has_admin = |roster: &Roster| !roster.active_with_role(Role::Admin).is_empty();
    require(has_admin(next) || !has_admin(current), Problem::AdminsLockedOut)
}
