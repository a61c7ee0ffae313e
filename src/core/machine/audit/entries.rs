//! Appends entries to the audit log, including entries for refused commands.

use crate::machine::{ApplyContext, Machine};
use crate::model::audit::sentence::AuditFact;
use crate::model::audit::{AuditEntry, IN_MEMORY_ENTRIES_MAX, marks};
use crate::model::command::{Command, CommandResult, Outcome, TurnedAway};
use crate::model::record::RecordKey;
use crate::model::refusal::{Operation, Problem, Refusal};
use crate::model::users::{Actor, Role};
use crate::types::position::Hash;
use crate::types::time::Millis;
use std::fmt::Display;

/// Identical refusals of the same actor within this window are audited once.
const REFUSAL_DEDUP_WINDOW: Millis = Millis::secs(60);

impl Machine {
    /// Appends an audit entry for the actor of the current log entry.
    pub(crate) fn append_audit(
        &mut self,
        context: &mut ApplyContext,
        action: &str,
        subject: &str,
        detail: &str,
    ) {
        let actor = context.actor.clone();
        self.append_audit_as(context, actor, action, subject, detail);
    }

    /// Appends an audit entry for an event that time alone caused, such as an expiry.
    pub(in crate::machine) fn append_timed_audit(
        &mut self,
        context: &mut ApplyContext,
        action: &str,
        subject: &str,
        detail: &str,
    ) {
        self.append_audit_as(context, Actor::Time, action, subject, detail);
    }

    /// Audits the end of a promotion or rule change. If a node proposed the log entry, that entry was a clock tick, so
    /// the end is attributed to the passage of time.
    pub(in crate::machine) fn append_end_audit(
        &mut self,
        context: &mut ApplyContext,
        action: &str,
        request: impl Display,
        detail: &str,
    ) {
        let actor =
            if matches!(context.actor, Actor::Node(_)) { &Actor::Time } else { context.actor };
        self.append_audit_as(context, actor.clone(), action, &request.to_string(), detail);
    }

    pub(in crate::machine) fn append_cancel_reason(
        &mut self,
        context: &mut ApplyContext,
        request: impl Display,
        reason: Option<&str>,
    ) {
        if let Some(reason) = reason {
            self.append_audit(context, "cancel_reason", &request.to_string(), reason);
        }
    }

    pub(in crate::machine) fn append_audit_as(
        &mut self,
        context: &mut ApplyContext,
        actor: Actor,
        action: &str,
        subject: &str,
        detail: &str,
    ) {
        let kept = self.limits().audit_kept;
        if marks::update_retention_marks(
            &mut self.audit.marks,
            &self.audit.head,
            context.now(),
            kept,
        ) {
            context.mark_record_changed(RecordKey::AuditMarks);
        }
        let entry = self.audit.head.append(AuditEntry {
            seq: 0,
            index: context.index,
            at: context.at,
            actor,
            via: context.forwarding_node,
            action: action.to_owned(),
            subject: subject.to_owned(),
            detail: detail.to_owned(),
            hash: Hash::ZERO,
        });
        context.mark_record_changed(RecordKey::AuditHead);
        self.store_audit_entry(context, entry);
    }

    /// Stores an audit entry, and evicts the oldest entries that exceed the retention.
    pub(in crate::machine) fn store_audit_entry(
        &mut self,
        context: &mut ApplyContext,
        entry: AuditEntry,
    ) {
        context.mark_record_changed(RecordKey::Audit(entry.seq));
        let pruned_through = self.audit.marks.first().map_or(0, |mark| mark.head.end.seq);
        let oldest_kept = entry.seq.saturating_sub(IN_MEMORY_ENTRIES_MAX).max(pruned_through) + 1;
        self.audit.entries.insert(entry.seq, entry);
        while let Some((&oldest, _)) = self.audit.entries.first_key_value() {
            if oldest >= oldest_kept {
                break;
            }
            self.audit.entries.remove(&oldest);
            context.mark_record_changed(RecordKey::Audit(oldest));
        }
    }

    /// Audits a refused command of a user or a worker. Identical refusals are audited once a minute.
    pub(in crate::machine) fn audit_refusal(
        &mut self,
        context: &mut ApplyContext,
        command: &Command,
        refusal: &Refusal,
    ) {
        let Some(subject) = command.audit_subject() else { return };
        let detail = format!(
            "{}: {}",
            refusal.kind(),
            (context.wording)(AuditFact::Refusal(command, refusal))
        );
        self.append_refusal_once(context, context.actor.clone(), &subject, &detail);
    }

    /// Audits a request that a node denied before it reached the log, in the same way as a refusal.
    pub(in crate::machine) fn audit_access_denial(
        &mut self,
        context: &mut ApplyContext,
        denial: &TurnedAway,
    ) -> CommandResult {
        if !matches!(context.actor, Actor::Node(_)) {
            return Err(context.not_allowed(Role::Admin));
        }
        for (text, max_bytes) in
            [(&denial.subject, TurnedAway::SUBJECT_MAX), (&denial.why, TurnedAway::WHY_MAX)]
        {
            Operation::Record.require(text.len() <= max_bytes, Problem::TooLong { max_bytes })?;
        }
        self.append_refusal_once(context, denial.who.clone(), &denial.subject, &denial.why);
        Ok(Outcome::Done)
    }

    fn append_refusal_once(
        &mut self,
        context: &mut ApplyContext,
        who: Actor,
        subject: &str,
        detail: &str,
    ) {
        let is_duplicate = self.audit.entries.values().rev().take(32).any(|entry| {
            entry.action == "refused"
                && entry.subject == subject
                && entry.actor == who
                && entry.detail == detail
                && context.now().since(entry.at.log) < REFUSAL_DEDUP_WINDOW
        });
        if !is_duplicate {
            self.append_audit_as(context, who, "refused", subject, detail);
        }
    }
}
