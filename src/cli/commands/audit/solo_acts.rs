//! Finds the acts in the audit log that one user or service made alone.

use cryptorun_core::model::audit::AuditEntry;
use cryptorun_core::model::data_act::{self, BY_HOLDER};
use cryptorun_core::model::roster::moves::AUDIT_AUTHORIZED;
use cryptorun_core::model::rules::RuleOutcome;
use cryptorun_core::model::statement::{ProposalId, SignedStatement, Statement, action};
use cryptorun_core::model::users::Actor;
use cryptorun_view::render::text::list;
use serde::Serialize;
use std::fmt;

/// The audit actions of the commands that need no signature.
const UNSIGNED_ACTIONS: [&str; 11] = [
    "cancelled",
    "certificate",
    "denied",
    "invite",
    "leader_preference",
    "pause",
    "reconcile",
    "restore_region",
    "resume",
    "review_claimed",
    "review_decided",
];

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SoloAct {
    /// The audit entry.
    pub entry: u64,
    pub by: String,
    /// Whether a signature proves who it was. Otherwise only a certificate said so.
    pub signed: bool,
    pub what: String,
}

impl SoloAct {
    /// Returns the act in an audit entry, if one user made it. `signed` returns a request's verified signatures.
    pub fn of<'a>(
        entry: &AuditEntry,
        signed: impl Fn(ProposalId) -> Option<&'a SignedStatement>,
        is_permitted: impl Fn(ProposalId, &str) -> bool,
    ) -> Option<Self> {
        let AuditEntry { seq, actor, action: name, subject, detail, .. } = entry;
        let act = |by: String, signed, what| Some(Self { entry: *seq, by, signed, what });
        let signed_alone = |request: &str| {
            let SignedStatement { statement, signatures } = signed(request.parse().ok()?)?;
            let only = signatures.keys().next().filter(|_| signatures.len() == 1)?;
            Some((only.to_string(), statement))
        };
        if name == AUDIT_AUTHORIZED {
            let ["to", to, .., "by", request, _] = detail.split(' ').collect::<Vec<_>>()[..] else {
                return None;
            };
            let (by, statement) = signed_alone(request)?;
            act(by, true, format!("{request} ({}) moved {subject} to {to}", statement.action()))
        } else if name == RuleOutcome::Applied.as_str() {
            let (by, statement) = signed_alone(subject)?;
            act(by, true, format!("{subject}: {}", list(statement.all("change"))))
        } else if let Some(noun) = data_act::noun(name) {
            let (by, what) = detail.strip_prefix("by ")?.split_once(": ")?;
            let is_permitted =
                permit_of(what).is_some_and(|(change, request)| is_permitted(request, change));
            act(by.to_owned(), false, format!("{noun} in {subject}: {what}"))
                .filter(|_| by != BY_HOLDER && !is_permitted)
        } else if UNSIGNED_ACTIONS.contains(&name.as_str()) && matches!(actor, Actor::Person(_)) {
            act(actor.to_string(), false, format!("{name} {subject}: {detail}"))
        } else {
            None
        }
    }
}

impl fmt::Display for SoloAct {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let proof = if self.signed { "" } else { ", without a signature" };
        write!(f, "entry {} is by {} alone{proof}: {}", self.entry, self.by, self.what)
    }
}

/// Splits the description of a change of stored history from the rule change that it names as its permit.
fn permit_of(what: &str) -> Option<(&str, ProposalId)> {
    let (change, request) = what.strip_suffix(')')?.rsplit_once(" (")?;
    Some((change, request.parse().ok()?))
}

/// Returns whether a statement permits a change of stored history.
pub fn permits(statement: &Statement, change: &str) -> bool {
    let mut escaped = Statement::new(action::DESTROY_DATA);
    escaped.push("change", change);
    let texts = statement.get("change").zip(escaped.get("change"));
    statement.action() == escaped.action() && texts.is_some_and(|(all, one)| all.contains(one))
}
