//! Compares a statement with the terms that the user requested or was shown.

use super::roster::{VerifiedRoster, differences};
use crate::render::text::one_line;
use cryptorun_core::model::config::edit::{Edit, format_duration};
use cryptorun_core::model::promotion::{Promotion, PromotionId};
use cryptorun_core::model::roster::change::RosterChange;
use cryptorun_core::model::roster::{QUORUM_MIN, Roster, RosterUser};
use cryptorun_core::model::rules::{RuleDiff, RuleId};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::model::session::split_worker_name;
use cryptorun_core::model::statement::{ProposalId, Purpose, Statement, action};
use cryptorun_core::model::users::OperatorId;
use cryptorun_core::types::ssh::PublicKey;
use std::collections::BTreeSet;
use std::fmt::Display;

/// The content that a statement must have.
#[derive(Clone, Debug)]
pub enum Terms {
    /// A promotion as the user was shown it.
    Promotion(Box<Promotion>),
    /// The review of a promotion that broke glass.
    Review(PromotionId),
    /// Another user's rule change, as the user was shown it. The user also reads its roster's differences.
    Rule(RuleId, RuleDiff),
    /// A rule change as the caller requested it. Its roster may differ only as the change implies.
    OwnRule(RuleId, RuleDiff),
    /// The end of the caller's suspension. A suspended user cannot read the roster, and is shown the whole entry.
    OwnReinstatement(RuleId, OperatorId),
}

impl Terms {
    pub fn promotion(shown: &Promotion) -> Self {
        Self::Promotion(Box::new(shown.clone()))
    }

    pub fn request(&self) -> ProposalId {
        match self {
            Self::Promotion(promotion) => ProposalId::Promotion(promotion.id),
            Self::Review(id) => ProposalId::Promotion(*id),
            Self::Rule(id, _) | Self::OwnRule(id, _) | Self::OwnReinstatement(id, _) => {
                ProposalId::Rule(*id)
            }
        }
    }

    pub(super) fn starts_roster(&self) -> bool {
        matches!(self.change(), Some(RuleDiff::Roster(change)) if change.is_first())
    }

    /// Returns the roster that a matching statement holds, if any, or else the mismatch.
    pub(super) fn check(
        &self,
        statement: &Statement,
        purpose: Purpose,
        roster: Option<&VerifiedRoster>,
    ) -> Result<Option<Roster>, String> {
        expect(statement, "request", [self.request()])?;
        expect(statement, "action", [self.action(purpose)])?;
        if let Some(roster) = roster {
            let first = roster.chain.first_hash().map_or("none".to_owned(), |it| it.to_string());
            expect(statement, "roster", [first])?;
        }
        match self {
            Self::Promotion(promotion) => check_promotion(statement, promotion)?,
            Self::Review(_) => {}
            Self::OwnReinstatement(_, user) => {
                expect(statement, "change", [RosterChange::Reinstate { user: user.clone() }])?;
                return Ok(Some(Roster::read(statement).ok_or("its roster entry is malformed")?));
            }
            Self::Rule(id, change) | Self::OwnRule(id, change) => {
                check_change(statement, &change.redacted(*id))?;
            }
        }
        // Workers read a roster from any statement, whatever its action.
        let change = match (statement.all("entry").next(), self.change()) {
            (None, _) => return Ok(None),
            (_, Some(change @ (RuleDiff::Roster(_) | RuleDiff::Configuration { .. }))) => change,
            _ => return Err("it holds a roster entry, which this request does not need".to_owned()),
        };
        let next = Roster::read(statement).ok_or("its roster entry is malformed")?;
        if let Some(VerifiedRoster { chain, .. }) = roster {
            if (next.number, next.previous) != (chain.last_number() + 1, chain.last_hash()) {
                return Err(format!(
                    "its roster entry does not follow entry {}",
                    chain.last_number()
                ));
            }
            let mut implied = implied_entry(chain.current(), change, &next);
            if !matches!(self, Self::OwnRule(..)) {
                accept_configured_values(&mut implied, &next);
            }
            let extra = differences(Some(&implied), &next);
            if !extra.is_empty() {
                return Err(format!("its roster entry has other changes: {}", extra.join("; ")));
            }
        }
        Ok(Some(next))
    }

    fn change(&self) -> Option<&RuleDiff> {
        match self {
            Self::Rule(_, change) | Self::OwnRule(_, change) => Some(change),
            Self::Promotion(_) | Self::Review(_) | Self::OwnReinstatement(..) => None,
        }
    }

    fn action(&self, purpose: Purpose) -> &'static str {
        match (self.change(), self) {
            (None, Self::Review(_)) => action::REVIEW,
            (None, Self::OwnReinstatement(..)) => action::CHANGE_ROSTER,
            (None, _) if purpose == Purpose::BreakGlass => action::BREAK_GLASS,
            (None, _) => action::PROMOTE,
            (Some(change), _) => change.action(),
        }
    }
}

fn check_promotion(statement: &Statement, shown: &Promotion) -> Result<(), String> {
    expect(statement, "scope", [&shown.scope])?;
    expect(statement, "from", [&shown.from])?;
    expect(statement, "to", [&shown.to])?;
    expect(statement, "kind", [shown.kind])?;
    expect(statement, "plan", [shown.bound.plan])?;
    expect(statement, "loss limit", [shown.bound.loss_ceiling.audit_text(&shown.scope)])
}

fn check_change(statement: &Statement, change: &RuleDiff) -> Result<(), String> {
    match change {
        RuleDiff::Configuration { edits } => {
            return expect(statement, "change", edits.iter().flat_map(Edit::describe_changes));
        }
        RuleDiff::Switchover { scope, to, .. } => {
            expect(statement, "scope", [scope])?;
            expect(statement, "to", [to])?;
        }
        RuleDiff::Drill(plan) => {
            expect(statement, "scope", [&plan.scope])?;
            expect(statement, "to", [&plan.to])?;
            expect(statement, "home", [&plan.home])?;
        }
        RuleDiff::Drain { region, span } => {
            expect(statement, "region", [region])?;
            expect(statement, "duration", [format_duration(*span)])?;
        }
        _ => {}
    }
    expect(statement, "change", [change])
}

/// Checks that the statement's lines with this key have exactly these values.
fn expect(
    statement: &Statement,
    key: &str,
    values: impl IntoIterator<Item = impl Display>,
) -> Result<(), String> {
    // A statement escapes its values, so the expected ones pass through one too.
    let mut expected = Statement::new("");
    values.into_iter().for_each(|value| expected.push("value", value));
    let [has, wants] = [statement.all(key).collect::<Vec<_>>(), expected.all("value").collect()]
        .map(|lines| lines.into_iter().map(without_tags).collect::<Vec<_>>());
    match has == wants {
        true => Ok(()),
        false => {
            Err(one_line(&format!("its {key} is '{}', not '{}'", has.join("; "), wants.join("; "))))
        }
    }
}

/// Drops the tag after each hidden address, such as `R-3` in `***R-3`. The cluster assigns these tags.
fn without_tags(line: &str) -> String {
    let is_tag = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.');
    let mut parts = line.split("***");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| text + "***" + part.trim_start_matches(is_tag))
}

/// Returns the entry that a change implies. Values that only the configuration decides are taken from `next`.
fn implied_entry(current: Option<&Roster>, change: &RuleDiff, next: &Roster) -> Roster {
    let mut implied = current.cloned().unwrap_or_default();
    implied.quorum = implied.quorum.max(next.quorum);
    match change {
        RuleDiff::Roster(change) => apply_roster_change(&mut implied, change, next),
        RuleDiff::Configuration { edits } => {
            edits.iter().for_each(|edit| apply_edit(&mut implied, edit, next));
        }
        _ => {}
    }
    if current.is_none() {
        accept_configured_values(&mut implied, next);
    }
    accept_reconciled_scopes(&mut implied, next);
    // The users see the names that enter with a complete roster, and the workers that enter with a second approver.
    let takes_workers = current.and_then(Roster::workers).is_none() || next.workers().is_none();
    match (&mut implied.listed, &next.listed) {
        (None, listed)
            if current.is_none() || *change == RuleDiff::Roster(RosterChange::Complete) =>
        {
            implied.listed.clone_from(listed);
        }
        (Some(own), Some(listed)) if takes_workers => {
            own.workers.clone_from(&listed.workers);
            own.tls_keys.clone_from(&listed.tls_keys);
        }
        _ => {}
    }
    implied.prune_tls_keys();
    implied
}

/// Accepts that whole scopes enter or leave. After a restore or an adoption, the configuration may have other scopes
/// than the roster, and the next entry brings them into line.
fn accept_reconciled_scopes(implied: &mut Roster, next: &Roster) {
    let known: BTreeSet<ScopeId> = implied.rules.keys().cloned().collect();
    let is_new = |id: &ScopeId| !known.contains(id) && next.rules.contains_key(id);
    if known.iter().any(|id| !next.rules.contains_key(id)) {
        implied.quorum = next.quorum.max(implied.quorum.min(QUORUM_MIN));
    }
    implied.rules.retain(|id, _| next.rules.contains_key(id));
    implied.rules.extend(next.rules.clone().into_iter().filter(|(id, _)| is_new(id)));
    if let Some((own, listed)) = implied.listed.as_mut().zip(next.listed.as_ref()) {
        own.services.retain(|id, _| next.rules.contains_key(id));
        own.services.extend(listed.services.clone().into_iter().filter(|(id, _)| is_new(id)));
    }
}

fn apply_roster_change(roster: &mut Roster, change: &RosterChange, next: &Roster) {
    let mut add = |user, key: &PublicKey| {
        let stated = next.users.get(user).map(|it| it.roles.clone());
        let roles = roster.remove_keyless(user).or(stated).unwrap_or_default();
        let new = RosterUser { roles, ..RosterUser::default() };
        roster.users.entry(Clone::clone(user)).or_insert(new).keys.insert(key.clone());
    };
    match change {
        RosterChange::Start { keys } => keys.iter().for_each(|(user, key)| add(user, key)),
        RosterChange::Found { user, key } => add(user, key),
        RosterChange::AddKey { user, key, tls } => {
            add(user, key);
            roster.add_tls_keys(user, tls.clone());
        }
        RosterChange::Admit { workers, tls_keys, .. } => {
            roster.listed.iter_mut().for_each(|it| it.workers.extend(workers.clone()));
            tls_keys.iter().for_each(|(user, keys)| roster.add_tls_keys(user, keys.clone()));
        }
        RosterChange::RemoveTlsKey { user, key } => roster.remove_tls_key(user, *key),
        RosterChange::RemoveKey { user, key } => {
            roster.users.entry(user.clone()).or_default().keys.remove(key);
            roster.quorum = next.quorum;
        }
        RosterChange::Suspend { user } => {
            let by = next.suspended.get(user).unwrap_or(user);
            roster.suspended.insert(user.clone(), by.clone());
        }
        RosterChange::Reinstate { user } => drop(roster.suspended.remove(user)),
        RosterChange::Recover { lost, user, key, tls, .. } => {
            roster.recover_tls_key(lost, user, tls.as_ref());
            let roles = roster.users.remove(lost).unwrap_or_default().roles;
            roster.suspended.remove(lost);
            roster.remove_keyless(user);
            roster.users.insert(user.clone(), RosterUser { roles, keys: [key.clone()].into() });
        }
        RosterChange::Settings { becomes, .. } => roster.settings = becomes.clone(),
        RosterChange::Complete => {}
        RosterChange::AddWorker { worker, key } => {
            roster
                .listed
                .iter_mut()
                .for_each(|it| drop(it.workers.insert(worker.clone(), key.clone())));
        }
        RosterChange::RemoveWorker { worker } => {
            roster.listed.iter_mut().for_each(|it| drop(it.workers.remove(worker)));
        }
    }
}

fn apply_edit(roster: &mut Roster, edit: &Edit, next: &Roster) {
    match edit {
        Edit::Person { id, becomes: Some(roles), .. } => {
            match (roster.users.get_mut(id), &mut roster.listed) {
                (Some(user), _) => user.roles = roles.clone(),
                (None, Some(listed)) => drop(listed.keyless.insert(id.clone(), roles.clone())),
                (None, None) => {}
            }
        }
        Edit::Services { id, becomes, .. } => {
            let Some(listed) = &mut roster.listed else { return };
            listed.services.remove(id);
            return listed.services.extend(becomes.clone().map(|names| (id.clone(), names)));
        }
        Edit::Region { name, becomes: None, .. } => {
            let is_kept = |worker: &str| split_worker_name(worker).0 != Some(name.as_str());
            return roster.listed.iter_mut().for_each(|it| it.workers.retain(|it, _| is_kept(it)));
        }
        Edit::Person { id, becomes: None, .. } => {
            roster.users.remove(id);
            roster.suspended.remove(id);
            roster.remove_keyless(id);
        }
        Edit::Scope { id, .. }
        | Edit::Placement { id, .. }
        | Edit::NewScope { id, .. }
        | Edit::RetireScope { id, .. } => {
            roster.rules.remove(id);
            roster.rules.extend(next.rules.get(id).map(|rule| (id.clone(), rule.clone())));
        }
        _ => return,
    }
    roster.quorum = next.quorum;
}

/// Accepts the roles, standing rules and quorum of `next`, which leaves keys, suspensions and settings to compare.
fn accept_configured_values(implied: &mut Roster, next: &Roster) {
    (implied.quorum, implied.rules) = (next.quorum, next.rules.clone());
    for (id, user) in &mut implied.users {
        next.users.get(id).into_iter().for_each(|it| user.roles = it.roles.clone());
    }
}
