//! The lines in which a statement holds a roster. They are frozen (`docs/formats.md`).

use super::listed::Listed;
use super::{Roster, RosterSettings, RosterUser, StandingRule};
use crate::model::notify::OnSilence;
use crate::model::scope::{Mode, ScopeId};
use crate::model::statement::Statement;
use crate::model::tls_key::{TlsKey, TlsKeys};
use crate::model::users::{Grant, OperatorId, Person, Role};
use crate::types::time::Millis;
use std::collections::BTreeMap;
use std::fmt::Display;

const NONE: &str = "none";
const KEYS: [&str; 15] = [
    "entry",
    "previous",
    "quorum",
    "break glass",
    "recovery delay ms",
    "approval page",
    "user",
    "key",
    "suspended",
    "rule",
    "complete",
    "keyless",
    "service",
    "worker",
    "tls key",
];

impl Roster {
    /// Appends the roster to a statement. The `key` lines have the form of OpenSSH's allowed signers.
    pub fn write(&self, statement: &mut Statement) {
        let RosterSettings { break_glass, recovery_delay, approval_page } = &self.settings;
        statement.push("entry", self.number);
        statement.push("previous", self.previous.map_or(NONE.to_owned(), |it| it.to_string()));
        statement.push("quorum", self.quorum);
        statement.push("break glass", if *break_glass { "allowed" } else { "forbidden" });
        statement.push("recovery delay ms", recovery_delay.0);
        statement.push("approval page", approval_page.as_deref().unwrap_or(NONE));
        for (id, user) in &self.users {
            statement.push("user", user_text(id, &user.roles));
            user.keys.iter().for_each(|key| statement.push("key", format_args!("{id} {key}")));
        }
        for (id, by) in &self.suspended {
            statement.push("suspended", format_args!("{id} by {by}"));
        }
        for (id, rule) in &self.rules {
            statement.push("rule", format_args!("{id} {}", rule_text(rule)));
        }
        let Some(Listed { keyless, services, workers, tls_keys }) = &self.listed else { return };
        statement.push("complete", "yes");
        for (id, roles) in keyless {
            statement.push("keyless", user_text(id, roles));
        }
        for (id, names) in services {
            statement.push("service", format_args!("{id} {}", list(names)));
        }
        for (name, key) in workers {
            statement.push("worker", format_args!("{name} {key}"));
        }
        for (id, keys) in tls_keys {
            keys.iter().for_each(|it| {
                statement.push("tls key", format_args!("{id} {} {}", it.region, it.key))
            });
        }
    }

    /// Reads the roster in a statement. Returns `None` unless [`Self::write`] gives exactly the same lines, so that
    /// what users read is what programs use.
    pub fn read(statement: &Statement) -> Option<Self> {
        let mut roster = Self {
            number: statement.parse("entry")?,
            previous: statement.parse("previous"),
            quorum: statement.parse("quorum").filter(|quorum| *quorum > 0)?,
            settings: RosterSettings {
                break_glass: statement.says("break glass", "allowed"),
                recovery_delay: Millis(statement.parse("recovery delay ms")?),
                approval_page: statement.parse("approval page").filter(|it: &String| it != NONE),
            },
            rules: statement.all("rule").map(read_rule).collect::<Option<_>>()?,
            ..Self::default()
        };
        for line in statement.all("user") {
            let (id, roles) = read_user(line)?;
            roster.users.insert(id, RosterUser { roles, ..RosterUser::default() });
        }
        for line in statement.all("key") {
            let (id, key) = line.split_once(' ')?;
            let key = key.parse().ok().filter(|key| roster.owner(key).is_none())?;
            roster.users.get_mut(&OperatorId::from(id))?.keys.insert(key);
        }
        for line in statement.all("suspended") {
            let (id, by) = line.split_once(" by ")?;
            roster.suspended.insert(id.into(), by.into());
        }
        if statement.says("complete", "yes") {
            roster.listed = Some(read_listed(statement)?);
        }
        let mut canonical = Statement::new("");
        roster.write(&mut canonical);
        let is_roster_line = |(key, _): &(&str, &str)| KEYS.contains(key);
        let lines = statement.lines().filter(is_roster_line);
        lines.eq(canonical.lines().filter(is_roster_line)).then_some(roster)
    }
}

fn read_listed(statement: &Statement) -> Option<Listed> {
    let service = |line: &str| {
        let (scope, names) = line.split_once(' ')?;
        Some((scope.parse().ok()?, names.split(',').map(str::to_owned).collect()))
    };
    let worker = |line: &str| {
        let (name, key) = line.split_once(' ')?;
        Some((name.to_owned(), key.parse().ok()?))
    };
    let mut tls_keys = TlsKeys::new();
    for line in statement.all("tls key") {
        let [id, region, key] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
        tls_keys
            .entry(id.into())
            .or_default()
            .insert(TlsKey { region: region.into(), key: key.parse().ok()? });
    }
    Some(Listed {
        tls_keys,
        keyless: statement.all("keyless").map(read_user).collect::<Option<_>>()?,
        services: statement.all("service").map(service).collect::<Option<_>>()?,
        workers: statement.all("worker").map(worker).collect::<Option<_>>()?,
    })
}

fn user_text(id: &OperatorId, roles: &Person) -> String {
    format!("{id} {}", list(roles.grants.iter().map(grant_text)))
}

fn read_user(line: &str) -> Option<(OperatorId, Person)> {
    let (id, grants) = line.split_once(' ')?;
    Some((id.into(), Person { grants: read_list(grants, read_grant)? }))
}

fn list(items: impl IntoIterator<Item = impl Display>) -> String {
    let text = items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",");
    if text.is_empty() { NONE.to_owned() } else { text }
}

fn read_list<T>(text: &str, read: impl Fn(&str) -> Option<T>) -> Option<Vec<T>> {
    text.split(',').filter(|_| text != NONE).map(read).collect()
}

/// Finds the value that is displayed as `text`.
fn named<T: Display, const N: usize>(values: [T; N], text: &str) -> Option<T> {
    values.into_iter().find(|value| value.to_string() == text)
}

/// Writes a grant as `approver`, `approver/warm` or `approver/warm@us-west-2`.
fn grant_text(grant: &Grant) -> String {
    let tier = grant.tier.map(|tier| format!("/{tier}")).unwrap_or_default();
    let region = grant.region.as_ref().map(|region| format!("@{region}")).unwrap_or_default();
    format!("{}{tier}{region}", grant.role)
}

fn read_grant(text: &str) -> Option<Grant> {
    let (text, region) = text.split_once('@').map_or((text, None), |(a, b)| (a, Some(b.into())));
    let (role, tier) = text.split_once('/').map_or((text, None), |(a, b)| (a, Some(b)));
    let roles = [Role::Reader, Role::Operator, Role::Approver, Role::Admin, Role::Backup];
    Some(Grant { role: named(roles, role)?, tier: tier.map(str::parse).transpose().ok()?, region })
}

fn rule_text(rule: &StandingRule) -> String {
    let StandingRule { mode, approvals, members, on_silence, first, since } = rule;
    let silence = on_silence.as_ref().map(|OnSilence { after, kinds, people, max_loss_rows }| {
        let (kinds, after) = (list(kinds), after.0);
        format!(" silence_approvals={people} silence_kinds={kinds} silence_ms={after} silence_rows={max_loss_rows}")
    });
    let (members, silence) = (list(members), silence.unwrap_or_default());
    format!(
        "mode={mode} approvals={approvals} members={members} first={first} since={since}{silence}"
    )
}

fn read_rule(line: &str) -> Option<(ScopeId, StandingRule)> {
    let (scope, fields) = line.split_once(' ')?;
    let fields: BTreeMap<&str, &str> =
        fields.split(' ').filter_map(|it| it.split_once('=')).collect();
    let field = |name: &str| fields.get(name).copied();
    let on_silence = || {
        Some(OnSilence {
            after: Millis(field("silence_ms")?.parse().ok()?),
            kinds: read_list(field("silence_kinds")?, |kind| kind.parse().ok())?,
            people: field("silence_approvals")?.parse().ok()?,
            max_loss_rows: field("silence_rows")?.parse().ok()?,
        })
    };
    let rule = StandingRule {
        mode: named([Mode::Observe, Mode::Approve, Mode::Auto], field("mode")?)?,
        approvals: field("approvals")?.parse().ok()?,
        members: read_list(field("members")?, |region| Some(region.into()))?,
        on_silence: on_silence(),
        first: field("first")?.into(),
        since: field("since")?.parse().ok()?,
    };
    Some((scope.parse().ok()?, rule))
}
