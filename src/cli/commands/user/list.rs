//! `user list`: shows each configured user's roles, keys and state.

use crate::commands::roster::format_grants;
use crate::{CommandResult, Context, Exit};
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::users::{Grant, OperatorId, Person, Role};
use cryptorun_core::types::ssh::PublicKey;
use cryptorun_core::wire::RosterStatus;
use cryptorun_view::render::table::Table;
use cryptorun_view::render::text::NONE;
use cryptorun_view::signing::{VerifiedRoster, fetch_roster};
use serde::Serialize;

#[derive(Serialize)]
struct UserRow {
    user: OperatorId,
    grants: Vec<Grant>,
    state: UserState,
    /// The fingerprints of the enrolled keys, or of the offered key while there is no roster.
    keys: Vec<String>,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
enum UserState {
    Active,
    Suspended,
    Invited,
    KeyOffered,
    /// An approver who cannot approve.
    NoKey,
}

pub async fn run(context: &mut Context) -> CommandResult {
    let config: ClusterConfig = context.client.get("/v1/config").await?;
    let status = fetch_roster(&context.client).await?;
    VerifiedRoster::new(&status)?;
    let rows: Vec<UserRow> =
        config.people.into_iter().map(|(id, roles)| row(id, roles, &status)).collect();
    context.show(&rows, |rows, screen| {
        let mut table = Table::new(&["USER", "ROLES", "STATE", "KEY"]);
        for UserRow { user, grants, state, keys } in rows {
            let first = keys.first().map_or(NONE, String::as_str);
            table.row(&[user, &format_grants(grants), &state.label(), &first]);
            keys.iter().skip(1).for_each(|key| table.row(&[&"", &"", &"", key]));
        }
        table.draw(&screen.terminal)
    })?;
    if status.current.is_none() {
        context.screen.print_stderr("signed approvals are off; see: cryptorun roster show");
    }
    Ok(Exit::Done)
}

fn row(user: OperatorId, roles: Person, status: &RosterStatus) -> UserRow {
    let roster = status.current.as_ref();
    let enrolled = roster.and_then(|it| it.users.get(&user)).into_iter().flat_map(|it| &it.keys);
    let keys: Vec<String> =
        enrolled.chain(status.offered_keys.get(&user)).map(PublicKey::fingerprint).collect();
    let is_invited =
        status.invitations.iter().any(|it| it.invite.user == user && it.certificate.is_none());
    let needs_key = !user.is_service() && roles.has_role(Role::Approver, None, None);
    let state = match roster {
        Some(roster) if roster.is_suspended(&user) => UserState::Suspended,
        _ if is_invited && keys.is_empty() => UserState::Invited,
        Some(_) if needs_key && keys.is_empty() => UserState::NoKey,
        None if !keys.is_empty() => UserState::KeyOffered,
        _ => UserState::Active,
    };
    UserRow { user, grants: roles.grants, state, keys }
}

impl UserState {
    fn label(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Suspended => "suspended",
            Self::Invited => "invited",
            Self::KeyOffered => "key offered",
            Self::NoKey => "no key",
        }
    }
}
