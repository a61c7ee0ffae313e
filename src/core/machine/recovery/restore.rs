//! Restores a cluster from a backup, part by part, and blocks grants until the restore is safe.

use crate::machine::{ApplyContext, Machine};
use crate::model::audit;
use crate::model::audit::AuditEntry;
use crate::model::command::{CommandResult, Outcome};
use crate::model::config::{CLUSTER_VERSION, Cluster, ClusterId};
use crate::model::promotion::{self, Promotion, State, StepFailure, TermChange};
use crate::model::record::{Clock, Record, RecordKey, RecordRef};
use crate::model::refusal::{Operation, Problem, Refusal, unknown_region};
use crate::model::restore::{Act, Begin, Finish, Progress, Restore, Restored};
use crate::model::rules::{self, RuleDiff, VoidCause};
use crate::model::scope::{Phase, Scope, ScopeId};
use crate::model::session::Session;
use crate::model::statement::ProposalId;
use crate::model::users::{Actor, OperatorId, Role};
use crate::types::position::{Hash, Position};
use crate::types::region::RegionName;
use std::collections::BTreeSet;

impl Machine {
    /// Returns the progress of the restore, if this cluster was restored.
    pub fn restored(&self) -> Option<&Restored> {
        self.recovery.restored.as_ref()
    }

    pub(in crate::machine) fn restore(
        &mut self,
        context: &mut ApplyContext,
        restore: &Restore,
    ) -> CommandResult {
        if let Some(cluster) = &self.cluster {
            return Err(Refusal::AlreadyFounded { id: cluster.id });
        }
        match &restore.act {
            Act::Begin(begin) => self.begin_restore(context, restore.backup, begin),
            Act::Part { part, records } => {
                let (_, next) = self.restore_in_progress(context, restore.backup)?;
                if *part < next {
                    return Ok(Outcome::Restoring { next }); // This part was already loaded, so this is a retry.
                }
                Operation::Restore
                    .require(*part == next, Problem::PartOutOfOrder { part: *part, next })?;
                self.validate_restore_part(records)?;
                records.iter().for_each(|record| self.restore_record(context, record));
                self.set_next_restore_part(context, next + 1)
            }
            Act::Finish(finish) => {
                let begin = self.require_complete(context, restore.backup, finish.parts, &[])?;
                self.finish_restore(context, restore.backup, begin, finish)
            }
            Act::Resume { audit, parts, restored } => {
                let begin = self.require_complete(context, restore.backup, *parts, audit)?;
                self.resume_upgraded(context, begin, audit, restored.as_deref())
            }
        }
    }

    /// Returns the header of an upload whose parts have all arrived, and whose audit log is complete with `last_entries`.
    fn require_complete(
        &self,
        context: &ApplyContext,
        backup: Hash,
        parts: u32,
        last_entries: &[AuditEntry],
    ) -> Result<Begin, Refusal> {
        let (begin, received) = self.restore_in_progress(context, backup)?;
        Operation::Restore.require(parts == received, Problem::PartsMissing { received, parts })?;
        let mut head = self.audit.head.clone();
        audit::verify(head.end, last_entries)
            .map_err(|seq| Operation::Restore.refuse(Problem::AuditBroken { seq }))?;
        last_entries.iter().for_each(|entry| head.advance_to(entry));
        let (ends_at, needs) = (head.end.seq, begin.audit.end.seq);
        Operation::Restore
            .require(head == begin.audit, Problem::AuditIncomplete { ends_at, needs })?;
        Ok(begin)
    }

    fn begin_restore(
        &mut self,
        context: &mut ApplyContext,
        backup: Hash,
        begin: &Begin,
    ) -> CommandResult {
        let (by, people) = (uploader(context)?, &begin.cluster.config.people);
        if !is_upgrade(context)
            && !people.get(&by).is_some_and(|person| person.has_global_role(Role::Admin))
        {
            return Err(Refusal::NotAllowed { who: by.to_string(), role: Role::Admin });
        }
        // Discard the records of any earlier attempt.
        let known: BTreeSet<RecordKey> = self.keys().into_iter().collect();
        let clock = self.clock;
        *self = Self { clock, ..Self::default() };
        self.audit.marks = begin.marks.clone();
        self.audit.head = self.audit_start();
        context.changed_records.extend(known);
        context.changed_records.extend([RecordKey::AuditHead, RecordKey::AuditMarks]);
        self.recovery.restored = Some(Restored {
            backup,
            by,
            from: begin.cluster.id,
            progress: Progress::Arriving { begin: begin.clone(), next: 0 },
        });
        context.mark_record_changed(RecordKey::Restored);
        Ok(Outcome::Restoring { next: 0 })
    }

    /// Returns the header and the next part number of the restore that this user began with this backup.
    fn restore_in_progress(
        &self,
        context: &ApplyContext,
        backup: Hash,
    ) -> Result<(Begin, u32), Refusal> {
        let by = uploader(context)?;
        match &self.recovery.restored {
            Some(Restored {
                backup: known,
                by: who,
                progress: Progress::Arriving { begin, next },
                ..
            }) if *known == backup && *who == by => Ok((begin.clone(), *next)),
            _ => Err(Operation::Restore.refuse(Problem::NotBegun { backup })),
        }
    }

    fn set_next_restore_part(
        &mut self,
        context: &mut ApplyContext,
        next_part: u32,
    ) -> CommandResult {
        if let Some(Restored { progress: Progress::Arriving { next, .. }, .. }) =
            &mut self.recovery.restored
        {
            *next = next_part;
            context.mark_record_changed(RecordKey::Restored);
        }
        Ok(Outcome::Restoring { next: next_part })
    }

    /// Validates a whole part before any of it is loaded. Its audit and roster entries must continue their hash chains,
    /// so an edited entry is rejected.
    fn validate_restore_part(&self, records: &[Record]) -> Result<(), Refusal> {
        let (mut end, mut chain) = (self.audit.head.end, self.roster.signing.chain.clone());
        for record in records {
            match record {
                Record::Audit(entry) => {
                    end = audit::verify(end, std::slice::from_ref(entry))
                        .map_err(|seq| Operation::Restore.refuse(Problem::AuditBroken { seq }))?;
                }
                Record::Roster(entry) => {
                    let linked = chain.push_trusted(entry.signed.clone());
                    linked.map_err(|error| Operation::Restore.refuse(Problem::Chain { error }))?;
                    let number = entry.number;
                    Operation::Restore.require(
                        number == chain.last_number(),
                        Problem::RosterOutOfOrder { number },
                    )?;
                }
                Record::Clock(_)
                | Record::Cluster(_)
                | Record::AuditHead(_)
                | Record::AuditMarks(_)
                | Record::Restored(_) => {
                    return Err(Operation::Restore.refuse(Problem::HeaderInPart));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Loads one record of an upload. A restored cluster inherits only the lasting records, and an upgraded one all.
    pub(super) fn restore_record(&mut self, context: &mut ApplyContext, record: &Record) {
        if let Record::Audit(entry) = record {
            self.audit.head.advance_to(entry);
            context.mark_record_changed(RecordKey::AuditHead);
            self.store_audit_entry(context, entry.clone());
        } else if is_upgrade(context) || is_in_backup(&record.key()) {
            context.mark_record_changed(record.key());
            self.load(record.clone());
        }
    }

    fn finish_restore(
        &mut self,
        context: &mut ApplyContext,
        backup: Hash,
        begin: Begin,
        finish: &Finish,
    ) -> CommandResult {
        let by = context.require_user(Role::Admin)?;
        let Begin { mut cluster, clock, .. } = begin;
        let (from, taken) = (cluster.id, clock.now);
        cluster.id = finish.id;
        cluster.incarnation = finish.incarnation.max(cluster.incarnation.saturating_add(1));
        for address in &finish.seats {
            let Some(region) = cluster.config.regions.get_mut(&address.region) else {
                return Err(unknown_region(&address.region));
            };
            (region.node, region.raft, region.api) =
                (address.node, address.raft.clone(), address.api.clone());
        }
        let incarnation = cluster.incarnation;
        let lease_duration = cluster.config.timing.expiry();
        self.continue_cluster(context, cluster, clock);
        let log = context.now();
        self.end_open_requests(context, from, finish.id);
        self.clear_leases_and_reports(context);
        self.reset_drills(context);
        self.raise_tokens(context, incarnation);
        let detail = format!(
            "from backup {} of {from}, taken at {}; incarnation {incarnation}",
            backup.short(),
            taken.wall
        );
        self.append_audit(context, "restore", &finish.id.to_string(), &detail);
        let change = RuleDiff::Restore { from, backup, taken };
        let rule = self.open_rule(
            context,
            context.actor.clone(),
            change,
            Some("restored from a backup".to_owned()),
        );
        let quiet_until = log + lease_duration;
        let progress = Progress::Waiting { rule, quiet_until };
        self.recovery.restored = Some(Restored { backup, by, from, progress });
        context.mark_record_changed(RecordKey::Restored);
        let people_missing =
            self.rules.changes.get(&rule).map_or(0, |rule| rule.approvals_missing());
        if people_missing == 0 {
            self.approve_restore(context);
        }
        Ok(Outcome::Rule { id: rule, people_missing })
    }

    /// Creates the cluster of a finished upload. `LogTime` continues, because the uploaded deadlines are expressed in it.
    pub(super) fn continue_cluster(
        &mut self,
        context: &mut ApplyContext,
        mut cluster: Cluster,
        clock: Clock,
    ) {
        cluster.version = CLUSTER_VERSION;
        context.at.log = context.now().max(clock.now.log);
        self.clock = Clock { now: context.at, ..clock };
        context.mark_record_changed(RecordKey::Cluster);
        self.load(Record::Cluster(cluster));
    }

    /// Ends all open promotions and rule changes, because their approvals were given to another cluster. A promotion
    /// past its grant ends as done, and its scope stays in the new region.
    fn end_open_requests(&mut self, context: &mut ApplyContext, from: ClusterId, to: ClusterId) {
        let differences = vec![TermChange::Restored { was: from, now: to }.into()];
        let outcome = |it: &Promotion| match it.state {
            _ if it.is_past_grant() => promotion::PromotionOutcome::Done,
            State::Waiting => {
                promotion::PromotionOutcome::Void { differences: differences.clone() }
            }
            _ => promotion::PromotionOutcome::RolledBack { why: StepFailure::Restored },
        };
        let open = self.promotions.all.values().filter(|it| it.is_open());
        for (id, outcome) in open.map(|it| (it.id, outcome(it))).collect::<Vec<_>>() {
            self.end_promotion(context, id, outcome);
        }
        let rules: Vec<_> =
            self.rules.changes.values().filter(|rule| rule.is_open()).map(|rule| rule.id).collect();
        for id in rules {
            self.end_rule(context, id, rules::RuleOutcome::Void { why: VoidCause::Restored });
        }
    }

    /// Clears all leases, reservations and region reports, so that no session holds anything in the restored cluster.
    fn clear_leases_and_reports(&mut self, context: &mut ApplyContext) {
        let ids: Vec<ScopeId> = self.leases.scopes.keys().cloned().collect();
        for id in ids {
            self.change_scope(context, &id, |scope| {
                scope.lease = None;
                scope.reservation = None;
                scope.moving = None;
                scope.kept_until = scope.kept_until.filter(|_| scope.is_idle());
                scope.regrants.clear();
                scope.lapses.clear();
                scope.backups = Default::default();
                scope.phase = Phase::Vacant;
            });
        }
        for region in self.health.regions.values_mut() {
            region.link = Default::default();
            region.report = Default::default();
            region.reported_at = None;
            region.space.clear();
            region.pending_node_change = None;
            context.mark_record_changed(RecordKey::Region(region.name.clone()));
        }
    }

    pub(super) fn raise_tokens(&mut self, context: &mut ApplyContext, incarnation: u32) {
        let ids: Vec<ScopeId> = self.leases.scopes.keys().cloned().collect();
        for id in ids {
            self.change_scope(context, &id, |scope| {
                scope.highest.incarnation = scope.highest.incarnation.max(incarnation);
            });
        }
    }

    /// Marks the restore as approved. The sinks have reported their tokens by now, so the incarnation (the first part
    /// of a token) is raised above any that the sinks have seen.
    pub(in crate::machine) fn approve_restore(&mut self, context: &mut ApplyContext) {
        let seen = self
            .leases
            .sessions
            .values()
            .flat_map(|session| session.report.scopes.values())
            .map(|report| report.highest.incarnation)
            .max()
            .unwrap_or(0);
        let has = self.incarnation();
        if seen >= has
            && let Some(cluster) = &mut self.cluster
        {
            cluster.incarnation = seen.saturating_add(1);
            context.mark_record_changed(RecordKey::Cluster);
            let detail = format!("was {has}; a sink has seen {seen}");
            self.append_audit(context, "incarnation", &(seen + 1).to_string(), &detail);
            self.raise_tokens(context, seen.saturating_add(1));
        }
        let at = context.at;
        if let Some(restored) = &mut self.recovery.restored {
            let quiet_until = restored.quiet_until();
            restored.progress = Progress::Agreed { at, quiet_until };
            context.mark_record_changed(RecordKey::Restored);
        }
    }

    /// Checks that this cluster may grant leases.
    ///
    /// # Errors
    /// A restore is not approved yet, or a lease of the old cluster may still be live.
    pub fn may_grant(&self) -> Result<(), Refusal> {
        let Some(restored) = &self.recovery.restored else { return Ok(()) };
        if let Some(rule) = restored.pending_rule() {
            let missing = self.rules.changes.get(&rule).map_or(0, |rule| rule.approvals_missing());
            return Err(Refusal::Restoring { rule, missing });
        }
        let until = restored.quiet_until();
        if self.clock.now.log < until { Err(Refusal::Quiet { until }) } else { Ok(()) }
    }

    /// Checks that the first grant after a restore goes to the longest copy. The backup may not know about later
    /// epochs, and the data written in them must be kept.
    ///
    /// # Errors
    /// Another region has more records, or too few sinks report to decide.
    pub fn require_longest_copy_after_restore(
        &self,
        scope: &Scope,
        session: &Session,
    ) -> Result<(), Refusal> {
        let has_current_epoch =
            scope.epoch().is_some_and(|r| r.token.incarnation == self.incarnation());
        if self.recovery.restored.is_none() || has_current_epoch {
            return Ok(());
        }
        let ends: Vec<_> =
            self.reporting_sinks(scope).map(|(region, it)| (region.clone(), it.end)).collect();
        if ends.len() < scope.sinks_needed() {
            let is_silent = |region: &&RegionName| self.usable_sink_of(region, &scope.id).is_none();
            let missing = scope.policy.members.iter().filter(is_silent).cloned().collect();
            return Err(Refusal::NotSealed { scope: scope.id.clone(), missing });
        }
        let own = session.report.scopes.get(&scope.id).map(|r| r.end).unwrap_or(Position::START);
        match ends.into_iter().max_by_key(|(_, end)| end.seq) {
            Some((region, end)) if end.seq > own.seq => Err(Refusal::NotFurthest {
                scope: scope.id.clone(),
                candidate: session.region.clone(),
                region,
                records: end.seq - own.seq,
            }),
            _ => Ok(()),
        }
    }
}

/// Returns whether a record outlasts its cluster. Sessions, requests and the like belong to the cluster that made them.
fn is_in_backup(key: &RecordKey) -> bool {
    use RecordKey::*;
    matches!(
        key,
        Region(_)
            | Scope(_)
            | Retired(_)
            | Promotion(_)
            | Review(_)
            | Rule(_)
            | Drill(_)
            | Statement(_)
            | Preference
            | Glass(_)
            | Roster(_)
            | Proof(_)
            | Revocations
            | Universe(..)
            | WorkerKeys
            | UserCertificates
    )
}

pub(super) fn is_upgrade(context: &ApplyContext) -> bool {
    matches!(context.actor, Actor::Node(_))
}

fn uploader(context: &ApplyContext) -> Result<OperatorId, Refusal> {
    match is_upgrade(context) {
        true => Ok(OperatorId(context.actor.to_string())),
        false => context.require_user(Role::Admin),
    }
}

/// Returns a backup of the state machine: its header and its records, or `None` before initialization. Audit entries
/// are not included; the caller reads them from the complete audit log.
pub fn backup(machine: &Machine) -> Option<(Begin, Vec<Record>)> {
    let cluster = machine.cluster()?.clone();
    let clock = machine.clock();
    // Of the signed statements, only a drill's is used again.
    let is_used_again = |key: &RecordKey| match key {
        RecordKey::Statement(id) => {
            machine.drills().values().any(|it| *id == ProposalId::Rule(it.rule))
        }
        _ => true,
    };
    let keys = machine.keys().into_iter().filter(is_in_backup).filter(is_used_again);
    let records = keys.filter_map(|key| machine.record(&key).map(RecordRef::to_record)).collect();
    let (audit, marks) = (machine.audit.head.clone(), machine.audit.marks.clone());
    Some((Begin { cluster, clock, audit, marks }, records))
}
