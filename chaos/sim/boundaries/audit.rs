//! Checks that the audit log records the outcome of each promotion and its reason, and matches the promotion's record.

use crate::invariants::Violation;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::audit::AuditEntry;
use cryptorun_core::model::plan::Step;
use cryptorun_core::model::promotion::{Promotion, PromotionOutcome, State, StepRecord, StepState};
use cryptorun_core::model::users::Actor;

/// Returns an error for the first promotion whose audit entries are missing or differ from its record. A promotion
/// that is done has no failed step, except for `activate` if the target's worker was killed.
pub(super) fn check(machine: &Machine, is_target_killed: bool) -> Result<(), Violation> {
    machine.promotions().values().try_for_each(|promotion| {
        let recorded = PromotionAudit::of(machine, promotion);
        let verdict = recorded.check_against(promotion, machine.roster().is_some());
        verdict.and_then(|()| check_steps(promotion, is_target_killed)).map_err(|reason| {
            let entries: Vec<String> = recorded.0.iter().map(|entry| summarize(entry)).collect();
            format!("{}: {reason}: {promotion:?}: {entries:?}", promotion.id)
        })
    })
}

fn check_steps(promotion: &Promotion, is_target_killed: bool) -> Result<(), Violation> {
    let is_over = |record: &StepRecord| match record.state {
        StepState::Done { .. } | StepState::Skipped { .. } => true,
        StepState::Failed { .. } => is_target_killed && record.step == Step::Activate,
        StepState::Pending | StepState::Started => false,
    };
    let is_done = promotion.state == State::Ended(PromotionOutcome::Done);
    match promotion.steps.iter().find(|it| is_done && !is_over(it)) {
        Some(record) => Err(format!("it is done and {} is not", record.step)),
        None => Ok(()),
    }
}

fn summarize(entry: &AuditEntry) -> String {
    format!("{} {} by {}: {}", entry.seq, entry.action, entry.actor, entry.detail)
}

/// The audit entries of one promotion, oldest first. Refusals and notifications are left out, because they change no
/// state.
struct PromotionAudit<'a>(Vec<&'a AuditEntry>);

impl<'a> PromotionAudit<'a> {
    fn of(machine: &'a Machine, promotion: &Promotion) -> Self {
        let id = promotion.id.to_string();
        let entries = machine.audit().values().filter(|entry| entry.has_subject(&id));
        Self(entries.filter(|entry| !matches!(&*entry.action, "refused" | "ring")).collect())
    }

    fn with_action(&self, action: &str) -> Vec<&'a AuditEntry> {
        self.0.iter().filter(|entry| entry.action == action).copied().collect()
    }

    /// Returns the entry with this action, if any. Fails if there are several.
    fn at_most_one(&self, action: &str) -> Result<Option<&'a AuditEntry>, Violation> {
        match self.with_action(action)[..] {
            [] => Ok(None),
            [one] => Ok(Some(one)),
            _ => Err(format!("'{action}' is recorded more than once")),
        }
    }

    fn check_against(&self, promotion: &Promotion, is_signed: bool) -> Result<(), Violation> {
        if self.at_most_one("request")?.is_none_or(|asked| asked.actor != promotion.requester) {
            return Err("the requester is not recorded".to_owned());
        }
        self.check_approvals(promotion, is_signed)?;
        self.at_most_one("on_silence")?;
        let reserved = self.at_most_one("reserve")?.map(|entry| &entry.detail);
        let granted = self.at_most_one("grant")?.map(|entry| &entry.detail);
        let names = |detail: &String| {
            promotion.token.is_some_and(|token| detail.contains(&format!("token={token}")))
        };
        if reserved.map(names) != promotion.token.map(|_| true) {
            return Err("the reserved token is not recorded".to_owned());
        }
        if granted.map(names) != promotion.start.map(|_| true) {
            return Err("the grant is not recorded".to_owned());
        }
        self.check_outcome(promotion)
    }

    fn check_approvals(&self, promotion: &Promotion, is_signed: bool) -> Result<(), Violation> {
        // Without signatures, the entry of the request also records the requester's approval.
        let is_implied = |person: &Actor| !is_signed && *person == promotion.requester;
        // The signatures of a drain or a scheduled switchover are recorded under its rule change.
        let signatures =
            if is_signed && !promotion.is_preapproved() { promotion.approvals.len() } else { 0 };
        if self.with_action("signed").len() != signatures {
            return Err("the recorded signatures are not those of the approvals".to_owned());
        }
        let approved = self.with_action("approve");
        for (person, approval) in promotion.approvals.iter() {
            let person = Actor::Person(person.clone());
            let recorded = approved.iter().any(|e| e.actor == person && e.at == approval.at);
            if !recorded && !is_implied(&person) {
                return Err(format!("{person}'s approval is not recorded"));
            }
        }
        let own = promotion.approvals.keys().filter(|it| is_implied(&Actor::Person((*it).clone())));
        match approved.len() + own.count() == promotion.approvals.len() {
            true => Ok(()),
            false => Err("more approvals are recorded than there are".to_owned()),
        }
    }

    fn check_outcome(&self, promotion: &Promotion) -> Result<(), Violation> {
        let ends: Vec<_> = self
            .0
            .iter()
            .filter(|entry| PromotionOutcome::NAMES.contains(&entry.action.as_str()))
            .collect();
        let State::Ended(outcome) = &promotion.state else {
            return if ends.is_empty() { Ok(()) } else { Err("it ended only in the audit".into()) };
        };
        let [end] = ends[..] else { return Err(format!("{} ends are recorded", ends.len())) };
        if end.action != outcome.as_str() || Some(end.at) != promotion.ended {
            return Err("another end is recorded".to_owned());
        }
        // Only a `settled` audit entry may follow the entry that ends the promotion. It records the actual data loss
        // once all regions are back.
        if self.0.iter().rfind(|entry| entry.action != "settled") != Some(end) {
            return Err("an entry follows the end".to_owned());
        }
        self.at_most_one("settled")?;
        let reason = match outcome {
            PromotionOutcome::RolledBack { why } => why.raw(),
            PromotionOutcome::Superseded { by } => format!("by {by}"),
            _ => end.detail.clone(),
        };
        if reason.trim().is_empty() || end.detail != reason {
            return Err(format!("the reason is '{reason}' and '{}' is recorded", end.detail));
        }
        Ok(())
    }
}
