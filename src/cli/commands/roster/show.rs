//! `roster show`: verifies the roster's entries, and shows the last one or all.

use super::keys::{held_tls_keys, unlisted_workers, unsigned_tls_keys};
use super::{ENABLE_HINT, format_grants};
use crate::{CommandResult, Context, Exit};
use clap::Args;
use cryptorun_core::model::roster::Roster;
use cryptorun_core::model::roster::chain::EntryBasis;
use cryptorun_core::model::tls_key::{KeyStanding, TlsKey};
use cryptorun_core::model::users::{OperatorId, Role};
use cryptorun_core::types::position::Hash;
use cryptorun_core::wire::RosterStatus;
use cryptorun_view::render::text::{format_time, list, one_line, or_none};
use cryptorun_view::signing::{VerifiedRoster, describe_rule, differences, fetch_roster};
use serde::Serialize;

#[derive(Clone, Debug, Args)]
pub struct Show {
    /// Also show each entry's signers and changes, oldest first
    #[arg(long)]
    history: bool,
}

#[derive(Serialize)]
struct ShownRoster {
    #[serde(flatten)]
    status: RosterStatus,
    last_hash: Option<Hash>,
}

pub async fn run(args: Show, context: &mut Context) -> CommandResult {
    let status = fetch_roster(&context.client).await?;
    let verified = VerifiedRoster::new(&status)?;
    let shown = ShownRoster { status, last_hash: verified.chain.last_hash() };
    context.show(&shown, |ShownRoster { status, .. }, _| match &status.current {
        None => format_offers(status),
        Some(roster) => {
            let history = if args.history { format_history(&verified) } else { String::new() };
            format_roster(roster, &verified)
                + &format_tls_keys(status)
                + &format_warnings(status, &verified)
                + &history
        }
    })?;
    Ok(Exit::Done)
}

fn format_offers(status: &RosterStatus) -> String {
    let offers = status
        .offered_keys
        .iter()
        .map(|(user, key)| format!("  {user} offers {}\n", key.fingerprint()));
    format!(
        "signed approvals are off\n{}to turn them on, {ENABLE_HINT}\n",
        offers.collect::<String>()
    )
}

fn format_roster(roster: &Roster, verified: &VerifiedRoster) -> String {
    let mut text = format!("signed approvals are on; roster entry {} is in force\n", roster.number);
    let mut field = |name: &str, value: String| text.push_str(&format!("  {name:<16}{value}\n"));
    field("first hash", or_none(verified.chain.first_hash()));
    field("last hash", or_none(verified.chain.last_hash()));
    let active = roster.active_with_role(Role::Approver).len();
    field("quorum", format!("{}; active approvers: {active}", roster.quorum));
    roster.settings.described().into_iter().for_each(|(name, value)| field(name, value));
    text.push_str("users\n");
    for (id, user) in &roster.users {
        text.push_str(&format!("  {id}: {}\n", format_grants(&user.roles.grants)));
        text.extend(user.keys.iter().map(|key| format!("    {}\n", key.fingerprint())));
    }
    let keyless = roster.listed.iter().flat_map(|it| &it.keyless);
    text.extend(keyless.map(|(id, it)| format!("  {id}: {}; no key\n", format_grants(&it.grants))));
    text.extend(roster.suspended.iter().map(|(id, by)| format!("  {id} is suspended by {by}\n")));
    text.push_str(&format_workers(roster));
    text.push_str("standing rules\n");
    text.extend(roster.rules.iter().map(|(id, rule)| format!("  {id}: {}\n", describe_rule(rule))));
    let services = roster.listed.iter().flat_map(|it| &it.services);
    text.extend(services.map(|(id, names)| format!("  {id}: may be held by {}\n", list(names))));
    text
}

fn format_workers(roster: &Roster) -> String {
    let lines = match roster.workers() {
        Some(workers) => {
            workers.iter().map(|(name, key)| format!("  {name}: {}\n", key.fingerprint())).collect()
        }
        None if roster.is_complete() => {
            "  any with a certificate, until a second approver has a key\n".to_owned()
        }
        None => "  any with a certificate; to list them, run: cryptorun roster enable\n".to_owned(),
    };
    format!("workers\n{lines}")
}

fn format_warnings(status: &RosterStatus, verified: &VerifiedRoster) -> String {
    let unsigned = (1..).zip(&verified.bases).filter(|(_, basis)| basis.is_none());
    let unsigned = unsigned.map(|(number, _): (u64, _)| {
        format!("warning: entry {number} is a recovery that no user signed\n")
    });
    let waiting = status.recoveries.iter().map(|it| {
        format!(
            "{0} {1}: {2}\n   deny with:  cryptorun replication deny {0} --reason \"…\"\n",
            it.rule,
            it.outlook(format_time(it.due)),
            one_line(&it.what)
        )
    });
    let unlisted = unlisted_workers(status).into_iter().map(|it| {
        let (key, at) = (it.key.fingerprint(), format_time(it.seen.wall));
        format!(
            "not listed: the worker {} with the key {key}, last seen at {at} from {}\n",
            one_line(&it.worker),
            one_line(&it.address)
        )
    });
    let refused = status.certificates.iter().filter(|it| it.standing == KeyStanding::Unlisted);
    let refused = refused.map(|it| &it.certificate).filter_map(|it| {
        Some(format!(
            "not listed: {}'s {}, seen at {}\n",
            it.user,
            it.tls.as_ref()?,
            format_time(it.seen_at)
        ))
    });
    unsigned.chain(waiting).chain(unlisted).chain(refused).collect()
}

fn format_tls_keys(status: &RosterStatus) -> String {
    let unsigned = unsigned_tls_keys(status);
    let line = |held: (OperatorId, TlsKey)| {
        let basis = if unsigned.contains(&held) { "by first use" } else { "signed" };
        format!("  {}: {}; {basis}\n", held.0, held.1)
    };
    let lines: String = held_tls_keys(status).into_iter().map(line).collect();
    if lines.is_empty() { lines } else { format!("TLS keys\n{lines}") }
}

fn format_history(verified: &VerifiedRoster) -> String {
    let (mut text, mut previous) = (String::new(), None);
    for (entry, basis) in verified.chain.entries().zip(&verified.bases) {
        let signed = &entry.record.signed;
        let basis = match basis {
            Some(EntryBasis::Quorum) => "a quorum",
            Some(EntryBasis::Suspension) => "a suspension",
            Some(EntryBasis::Reinstatement) => "a reinstatement",
            Some(EntryBasis::Recovery) => "a recovery",
            None => "a recovery without signatures",
        };
        text.push_str(&format!(
            "\nentry {} {}\n  {}, signed by {} ({basis})\n",
            entry.record.number,
            entry.hash,
            or_none(signed.statement.get("request")),
            list(signed.signatures.keys())
        ));
        text.extend(differences(previous, &entry.roster).iter().map(|line| format!("  {line}\n")));
        previous = Some(&entry.roster);
    }
    text
}
