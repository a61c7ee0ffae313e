//! Restores a cluster from a backup, part by part, and blocks grants until the restore is safe.

use super::ApplyContext;
use crate::machine::Machine;
use crate::model::audit;
use crate::model::command::{CommandResult, Outcome};
use crate::model::config::ClusterId;
use crate::model::promotion::{self, Difference, Promotion, State};
use crate::model::record::{Record, RecordKey, RecordRef};
use crate::model::refusal::{Refusal, invalid};
use crate::model::restore::{Act, Begin, Finish, Progress, Restore, Restored};
use crate::model::rules::{self, RuleDiff};
use crate::model::scope::{Phase, Scope, ScopeId};
use crate::model::session::Session;
use crate::model::users::Role;
use crate::types::feature::JOB_RESULTS_SINCE;
use crate::types::position::{Hash, Position};
use crate::types::region::RegionName;
use crate::types::text::comma_list;
use std::collections::BTreeSet;

impl Machine {
    /// Returns the progress of the restore, if this cluster was restored.
    pub fn restored(&self) -> Option<&Restored> {
        self.restored.as_ref()
    }

    pub(super) fn restore(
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
                if *part > next {
                    return Err(invalid("part", format!("{part} is not the next one, {next}")));
                }
                self.validate_restore_part(records)?;
                records.iter().for_each(|record| self.restore_record(context, record));
                self.set_next_restore_part(context, next + 1)
            }
            Act::Finish(finish) => {
                let (begin, next) = self.restore_in_progress(context, restore.backup)?;
                if finish.parts != next {
                    return Err(invalid("parts", format!("{next} came, not {}", finish.parts)));
                }
                if self.audit_head != begin.audit {
                    let (has, needs) = (self.audit_head.end.seq, begin.audit.end.seq);
                    return Err(invalid("audit", format!("ends at {has}, not at {needs}")));
                }
                self.finish_restore(context, restore.backup, begin, finish)
            }
        }
    }

    fn begin_restore(
        &mut self,
        context: &mut ApplyContext,
        backup: Hash,
        begin: &Begin,
    ) -> CommandResult {
        let by = context.require_user(Role::Admin)?;
        let people = &begin.cluster.config.people;
        if !people.get(&by).is_some_and(|person| person.has_global_role(Role::Admin)) {
            return Err(Refusal::NotAllowed { who: by.to_string(), role: Role::Admin });
        }
        // Discard the records of any earlier attempt.
        let known: BTreeSet<RecordKey> = self.keys().into_iter().collect();
        let clock = self.clock;
        *self = Self { clock, audit_retention_marks: begin.marks.clone(), ..Self::default() };
        self.audit_head = self.audit_start();
        context.changed_records.extend(known);
        context.changed_records.extend([RecordKey::AuditHead, RecordKey::AuditMarks]);
        self.restored = Some(Restored {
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
        let by = context.require_user(Role::Admin)?;
        match &self.restored {
            Some(Restored {
                backup: known,
                by: who,
                progress: Progress::Arriving { begin, next },
                ..
            }) if *known == backup && *who == by => Ok((begin.clone(), *next)),
            _ => Err(invalid("backup", format!("{} was not begun by {by}", backup.short()))),
        }
    }

    fn set_next_restore_part(
        &mut self,
        context: &mut ApplyContext,
        next_part: u32,
    ) -> CommandResult {
        if let Some(Restored { progress: Progress::Arriving { next, .. }, .. }) = &mut self.restored
        {
            *next = next_part;
            context.mark_record_changed(RecordKey::Restored);
        }
        Ok(Outcome::Restoring { next: next_part })
    }

    /// Validates a whole part before any of it is loaded. Its audit and roster entries must continue their hash chains,
    /// so an edited entry is rejected.
    fn validate_restore_part(&self, records: &[Record]) -> Result<(), Refusal> {
        let (mut end, mut chain) = (self.audit_head.end, self.signing.chain.clone());
        for record in records {
            match record {
                Record::Audit(entry) => {
                    end = audit::verify(end, std::slice::from_ref(entry))
                        .map_err(|seq| invalid("audit", format!("entry {seq} does not follow")))?;
                }
                Record::Roster(entry) => {
                    let refusal = |why: String| invalid("roster", why);
                    chain
                        .push_trusted(entry.signed.clone())
                        .map_err(|it| refusal(it.to_string()))?;
                    if entry.number != chain.last_number() {
                        return Err(refusal(format!("entry {} is out of order", entry.number)));
                    }
                }
                Record::Clock(_)
                | Record::Cluster(_)
                | Record::AuditHead(_)
                | Record::AuditMarks(_)
                | Record::Restored(_) => {
                    return Err(invalid("record", "stands at the backup's beginning"));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Loads one record from a backup. Skips the kinds of records that a restored cluster must not inherit.
    fn restore_record(&mut self, context: &mut ApplyContext, record: &Record) {
        let key = match record {
            Record::Audit(entry) => {
                self.audit_head.advance_to(entry);
                context.mark_record_changed(RecordKey::AuditHead);
                return self.store_audit_entry(context, entry.clone());
            }
            Record::Region(it) => RecordKey::Region(it.name.clone()),
            Record::Scope(it) => RecordKey::Scope(it.id.clone()),
            Record::Retired(it) => RecordKey::Retired(it.id.clone()),
            Record::Promotion(it) => RecordKey::Promotion(it.id),
            Record::Review(it) => RecordKey::Review(it.id),
            Record::Rule(it) => RecordKey::Rule(it.id),
            Record::Preference(_) => RecordKey::Preference,
            Record::Glass(it) => RecordKey::Glass(it.promotion),
            Record::Roster(it) => RecordKey::Roster(it.number),
            Record::Proof(it) => RecordKey::Proof(it.scope.clone()),
            Record::Revocations(_) => RecordKey::Revocations,
            Record::WorkerKeys(_) => RecordKey::WorkerKeys,
            Record::UserCertificates(_) => RecordKey::UserCertificates,
            Record::Universe(it) => RecordKey::Universe(it.scope.clone(), it.venue.clone()),
            // Sessions, requests and other transient records belong to the old cluster. The remaining kinds are set
            // from the backup's header.
            Record::Session(_)
            | Record::Request(_)
            | Record::Receipt(_)
            | Record::Incident(_)
            | Record::Job(_)
            | Record::Statement(_)
            | Record::Enrollment(_)
            | Record::Drain(_)
            | Record::Scheduled(_)
            | Record::Drill(_)
            | Record::LostSignatures(_)
            | Record::Reconciliation(_)
            | Record::Clock(_)
            | Record::Cluster(_)
            | Record::AuditHead(_)
            | Record::AuditMarks(_)
            | Record::Restored(_) => return,
        };
        context.mark_record_changed(key);
        self.load(record.clone());
    }

    fn finish_restore(
        &mut self,
        context: &mut ApplyContext,
        backup: Hash,
        begin: Begin,
        finish: &Finish,
    ) -> CommandResult {
        let by = context.require_user(Role::Admin)?;
        let from = begin.cluster.id;
        let taken = begin.clock.now;
        let mut cluster = begin.cluster;
        cluster.id = finish.id;
        cluster.incarnation = finish.incarnation.max(cluster.incarnation.saturating_add(1));
        for address in &finish.seats {
            let Some(region) = cluster.config.regions.get_mut(&address.region) else {
                return Err(invalid("region", format!("{} is not configured", address.region)));
            };
            (region.node, region.raft, region.api) =
                (address.node, address.raft.clone(), address.api.clone());
        }
        let incarnation = cluster.incarnation;
        let lease_duration = cluster.config.timing.expiry();
        self.cluster = Some(cluster);
        context.mark_record_changed(RecordKey::Cluster);
        // `LogTime` continues from the backup, because the restored deadlines are expressed in it.
        let log = self.clock.now.log.max(taken.log);
        let (next_promotion, next_review) = (begin.clock.next_promotion, begin.clock.next_review);
        self.clock.now.log = log;
        (self.clock.next_promotion, self.clock.next_review) = (next_promotion, next_review);
        context.at.log = log;
        self.end_open_requests(context, from, finish.id);
        self.clear_leases_and_reports(context);
        self.raise_tokens(context, incarnation);
        let detail = format!(
            "from backup {} of {from}, taken at {}; incarnation {incarnation}",
            backup.short(),
            taken.wall
        );
        self.append_audit(context, "restore", &finish.id.to_string(), &detail);
        let change = RuleDiff::Restore { from, backup, taken };
        let rule = self.open_rule(context, &by, change, Some("restored from a backup".to_owned()));
        let quiet_until = log + lease_duration;
        let progress = Progress::Waiting { rule, quiet_until };
        self.restored = Some(Restored { backup, by, from, progress });
        context.mark_record_changed(RecordKey::Restored);
        let people_missing = self.rules.get(&rule).map_or(0, |rule| rule.approvals_missing());
        if people_missing == 0 {
            self.approve_restore(context);
        }
        Ok(Outcome::Rule { id: rule, people_missing })
    }

    /// Ends all open promotions and rule changes, because their approvals were given to another cluster. A promotion
    /// past its grant ends as done, and its scope stays in the new region.
    fn end_open_requests(&mut self, context: &mut ApplyContext, from: ClusterId, to: ClusterId) {
        const REASON: &str = "the cluster was restored from a backup";
        let (field, bound, now) = ("cluster".to_owned(), from.to_string(), to.to_string());
        let differences = vec![Difference { field, bound, now }];
        let outcome = |it: &Promotion| match it.state {
            _ if it.is_past_grant() => promotion::PromotionOutcome::Done,
            State::Waiting => {
                promotion::PromotionOutcome::Void { differences: differences.clone() }
            }
            _ => promotion::PromotionOutcome::RolledBack { why: REASON.to_owned() },
        };
        let open = self.promotions.values().filter(|it| it.is_open());
        for (id, outcome) in open.map(|it| (it.id, outcome(it))).collect::<Vec<_>>() {
            self.end_promotion(context, id, outcome);
        }
        let rules: Vec<_> =
            self.rules.values().filter(|rule| rule.is_open()).map(|rule| rule.id).collect();
        for id in rules {
            self.end_rule(context, id, rules::RuleOutcome::Void { why: REASON.to_owned() });
        }
    }

    /// Clears all leases, reservations and region reports, so that no session holds anything in the restored cluster.
    fn clear_leases_and_reports(&mut self, context: &mut ApplyContext) {
        let ids: Vec<ScopeId> = self.scopes.keys().cloned().collect();
        let keeps_jobs_idle = self.has_cluster_version(JOB_RESULTS_SINCE);
        for id in ids {
            self.change_scope(context, &id, |scope| {
                scope.lease = None;
                scope.reservation = None;
                scope.moving = None;
                scope.kept_until = scope.kept_until.filter(|_| keeps_jobs_idle && scope.is_idle());
                scope.regrants.clear();
                scope.phase = Phase::Vacant;
            });
        }
        for region in self.regions.values_mut() {
            region.link = Default::default();
            region.report = Default::default();
            region.reported_at = None;
            context.mark_record_changed(RecordKey::Region(region.name.clone()));
        }
    }

    pub(super) fn raise_tokens(&mut self, context: &mut ApplyContext, incarnation: u32) {
        let ids: Vec<ScopeId> = self.scopes.keys().cloned().collect();
        for id in ids {
            self.change_scope(context, &id, |scope| {
                scope.highest.incarnation = scope.highest.incarnation.max(incarnation);
            });
        }
    }

    /// Marks the restore as approved. The sinks have reported their tokens by now, so the incarnation (the first part
    /// of a token) is raised above any that the sinks have seen.
    pub(super) fn approve_restore(&mut self, context: &mut ApplyContext) {
        let seen = self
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
        if let Some(restored) = &mut self.restored {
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
        let Some(restored) = &self.restored else { return Ok(()) };
        if let Some(rule) = restored.pending_rule() {
            let missing = self.rules.get(&rule).map_or(0, |rule| rule.approvals_missing());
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
        if self.restored.is_none() || has_current_epoch {
            return Ok(());
        }
        let ends: Vec<_> =
            self.reporting_sinks(scope).map(|(region, it)| (region.clone(), it.end)).collect();
        if ends.len() < scope.sinks_needed() {
            let is_silent = |region: &&RegionName| self.usable_sink_of(region, &scope.id).is_none();
            let missing = comma_list(scope.policy.members.iter().filter(is_silent));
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

/// Returns a backup of the state machine: its header and its records, or `None` before initialization. Audit entries
/// are not included; the caller reads them from the complete audit log.
pub fn backup(machine: &Machine) -> Option<(Begin, Vec<Record>)> {
    let cluster = machine.cluster()?.clone();
    let clock = machine.clock();
    let kept = |key: &RecordKey| {
        matches!(
            key,
            RecordKey::Region(_)
                | RecordKey::Scope(_)
                | RecordKey::Retired(_)
                | RecordKey::Promotion(_)
                | RecordKey::Review(_)
                | RecordKey::Rule(_)
                | RecordKey::Preference
                | RecordKey::Glass(_)
                | RecordKey::Roster(_)
                | RecordKey::Proof(_)
                | RecordKey::Revocations
                | RecordKey::Universe(..)
                | RecordKey::WorkerKeys
                | RecordKey::UserCertificates
        )
    };
    let keys = machine.keys().into_iter().filter(kept);
    let records = keys.filter_map(|key| machine.record(&key).map(RecordRef::to_record)).collect();
    let (audit, marks) = (machine.audit_head.clone(), machine.audit_retention_marks.clone());
    Some((Begin { cluster, clock, audit, marks }, records))
}
