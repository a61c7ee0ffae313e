//! Finds the acts in the audit log that one user or service made alone.

use cryptorun_core::model::audit::AuditEntry;
use cryptorun_core::model::data_act::{self, BY_HOLDER, DataAct, DataPermit};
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
        is_permitted: impl Fn(ProposalId, &DataAct) -> bool,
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
            let is_permitted = split_request(what).zip(subject.parse().ok()).is_some_and(
                |((detail, request), scope)| {
                    let (action, by, detail) = (name.to_string(), by.to_owned(), detail.to_owned());
                    is_permitted(request, &DataAct { scope, action, by, detail })
                },
            );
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

/// Splits the description of a change from the request that it names at its end.
pub fn split_request(what: &str) -> Option<(&str, ProposalId)> {
    let (change, request) = what.strip_suffix(')')?.rsplit_once(" (")?;
    Some((change, request.parse().ok()?))
}

/// Returns a text as it stands in a statement.
pub fn escaped(text: impl fmt::Display) -> String {
    let mut statement = Statement::new(action::CONFIGURE);
    statement.push("change", text);
    statement.get("change").unwrap_or_default().to_owned()
}

/// Returns whether a statement permits a change of stored history.
pub fn permits(statement: &Statement, act: &DataAct) -> bool {
    let heading = escaped(DataPermit { details: Default::default(), ..act.permit() });
    let details = statement.get("change").and_then(|it| it.strip_prefix(&heading));
    statement.action() == action::DESTROY_DATA
        && details.is_some_and(|all| {
            format!("; {all}; ").contains(&format!("; {}; ", escaped(&act.detail)))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permit_covers_only_whole_changes_of_its_scope_and_action() {
        let act = |scope: &str, action: &str, detail: &str| DataAct {
            scope: scope.parse().unwrap(),
            action: action.into(),
            by: "ana".into(),
            detail: detail.into(),
        };
        let mut permit = act("cold/global", "revert_import", "import 12").permit();
        permit.details.insert("import 3 of a\\b.csv".into());
        let mut statement = Statement::new(action::DESTROY_DATA);
        statement.push("change", &permit);
        for detail in &permit.details {
            assert!(permits(&statement, &act("cold/global", "revert_import", detail)));
        }
        assert!(!permits(&statement, &act("cold/global", "revert_import", "import 1")));
        assert!(!permits(&statement, &act("cold/eu", "revert_import", "import 12")));
        assert!(!permits(&statement, &act("cold/global", "mark_lost", "import 12")));
    }
}
