//! `roster set`: requests a change of the roster's settings, workers or TLS keys.

use super::keys::{self, unlisted_workers};
use super::{request_change, require_roster};
use crate::commands::user::names_key;
use crate::{CommandResult, Context, Exit, Failure};
use clap::{ArgGroup, Args, ValueEnum};
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::roster::RosterSettings;
use cryptorun_core::model::roster::change::RosterChange;
use cryptorun_core::model::tls_key::{TlsKey, TlsKeys};
use cryptorun_core::model::users::OperatorId;
use cryptorun_core::model::worker_key::WorkerKey;
use cryptorun_core::types::ssh::PublicKey;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{Accepted, RosterStatus};
use cryptorun_view::render::text::list;
use cryptorun_view::signing::fetch_roster;
use std::collections::BTreeMap;
use std::time::Duration;

const SETTINGS: [&str; 3] = ["break_glass", "recovery_delay", "approval_page"];

#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("setting").required(true).multiple(true)))]
pub struct Set {
    /// Whether one approver may move a scope whose holder is gone
    #[arg(long, value_enum, ignore_case = true, group = "setting")]
    break_glass: Option<BreakGlass>,
    /// Time for which a recovery from lost keys waits for a denial
    #[arg(long, value_name = "SPAN", value_parser = cryptorun_view::args::parse_span, group = "setting")]
    recovery_delay: Option<Duration>,
    /// Address of the page on which users approve with a passkey
    #[arg(long, value_name = "URL|none", group = "setting")]
    approval_page: Option<String>,
    /// Admit a worker that has tried to join, such as us-east-1/w2, in place of any earlier one of that name;
    /// can be repeated
    #[arg(long, value_name = "REGION/ID", group = "setting", conflicts_with_all = SETTINGS)]
    add_worker: Vec<String>,
    /// Admit the TLS key with which a user or service has tried to connect, such as ben or service:scanner@us-east-1;
    /// can be repeated
    #[arg(long, value_name = "NAME", group = "setting", conflicts_with_all = SETTINGS)]
    add_certificate: Vec<String>,
    /// Take all access from a TLS key of a user or service
    #[arg(long, value_name = "NAME", group = "setting", conflicts_with_all = SETTINGS,
          conflicts_with_all = ["add_worker", "add_certificate", "remove_worker"])]
    remove_certificate: Option<String>,
    /// Key that is meant, if there are several: from the worker's log, or from `roster show`
    #[arg(long, value_name = "KEY", conflicts_with_all = SETTINGS, conflicts_with = "remove_worker")]
    fingerprint: Option<String>,
    /// Take all access from a worker
    #[arg(long, value_name = "REGION/ID", group = "setting", conflicts_with_all = SETTINGS,
          conflicts_with_all = ["add_worker", "add_certificate"])]
    remove_worker: Option<String>,
    /// Reason, for the audit log
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum BreakGlass {
    Allowed,
    Forbidden,
}

pub async fn run(args: Set, context: &mut Context) -> CommandResult {
    let roster = require_roster("change the roster", context).await?;
    if let Some(worker) = &args.remove_worker {
        let change = RosterChange::RemoveWorker { worker: worker.trim().to_owned() };
        return request_change(change, args.reason, context).await;
    }
    let fingerprint = args.fingerprint.as_deref();
    if let Some(name) = &args.remove_certificate {
        let status = fetch_roster(&context.client).await?;
        let (user, key) = tls_key(name.trim(), fingerprint, keys::held_tls_keys(&status))?;
        return request_change(
            RosterChange::RemoveTlsKey { user, key: key.key },
            args.reason,
            context,
        )
        .await;
    }
    if !args.add_worker.is_empty() || !args.add_certificate.is_empty() {
        let status = fetch_roster(&context.client).await?;
        let (mut workers, mut tls_keys) = (BTreeMap::new(), TlsKeys::new());
        for worker in args.add_worker.iter().map(|it| it.trim()) {
            workers.insert(worker.to_owned(), worker_key(worker, fingerprint, &status)?);
        }
        for name in &args.add_certificate {
            // A key that was refused is meant rather than one that is in use.
            let (user, key) = tls_key(name.trim(), fingerprint, keys::refused_tls_keys(&status))
                .or_else(|_| tls_key(name.trim(), fingerprint, keys::unsigned_tls_keys(&status)))?;
            tls_keys.entry(user).or_default().insert(key);
        }
        let change = RosterChange::Admit { workers, tls_keys, node: None };
        return request_change(change, args.reason, context).await;
    }
    let was = roster.settings;
    let becomes = RosterSettings {
        break_glass: args.break_glass.map_or(was.break_glass, |it| it == BreakGlass::Allowed),
        recovery_delay: args.recovery_delay.map_or(was.recovery_delay, Millis::from),
        approval_page: args.approval_page.map_or(was.approval_page.clone(), |it| origin(&it)),
    };
    if becomes == was {
        let unchanged = Accepted { index: 0, outcome: Outcome::Done };
        context.show(&unchanged, |_, _| "no difference: nothing to request\n".to_owned())?;
        return Ok(Exit::Done);
    }
    request_change(RosterChange::Settings { was, becomes }, args.reason, context).await
}

/// Returns the one TLS key among `known` that a name, with or without its region, and a fingerprint select.
fn tls_key(
    name: &str,
    fingerprint: Option<&str>,
    known: Vec<(OperatorId, TlsKey)>,
) -> Result<(OperatorId, TlsKey), Failure> {
    let is_meant = |(user, key): &&(OperatorId, TlsKey)| {
        (user.0 == name || format!("{user}@{}", key.region) == name)
            && fingerprint.is_none_or(|it| key.key.to_string() == it.trim().to_ascii_lowercase())
    };
    match known.iter().filter(is_meant).collect::<Vec<_>>()[..] {
        [only] => Ok(only.clone()),
        [] => Err(Failure::usage_hint(
            format!("{name} has no such TLS key"),
            "a new key must first try to connect; see: cryptorun roster show",
        )),
        ref several => Err(Failure::usage_hint(
            format!("{name} has several TLS keys: {}", list(several.iter().map(|it| &it.1))),
            "pass the one that its owner names as --fingerprint",
        )),
    }
}

/// Returns the one key that was offered in a worker's name and is not listed.
pub(in crate::commands) fn worker_key(
    worker: &str,
    fingerprint: Option<&str>,
    status: &RosterStatus,
) -> Result<PublicKey, Failure> {
    let (offers, unlisted) = (&status.worker_keys, unlisted_workers(status));
    let named = || offers.iter().filter(|it| it.worker == worker);
    let is_meant = |it: &&WorkerKey| match fingerprint {
        Some(typed) => names_key(typed, &it.key),
        None => unlisted.contains(it) || named().count() == 1,
    };
    match named().filter(is_meant).collect::<Vec<_>>()[..] {
        [only] => Ok(only.key.clone()),
        _ if named().next().is_none() => Err(Failure::usage_hint(
            format!(
                "no worker {worker} has tried to join; known: {}",
                list(offers.iter().map(|it| &it.worker))
            ),
            "start the worker first, and name it by its region and id, such as us-east-1/w2",
        )),
        _ => Err(Failure::usage_hint(
            format!(
                "name one of the keys that were offered for {worker}: {}",
                list(named().map(|it| format!("{} from {}", it.key.fingerprint(), it.address)))
            ),
            "pass the key in that worker's log as --fingerprint",
        )),
    }
}

/// Writes an address as browsers write its origin. The cluster validates the result.
fn origin(typed: &str) -> Option<String> {
    let typed = typed.trim().trim_end_matches('/').to_ascii_lowercase();
    let (scheme, address) = typed.split_once("://").unwrap_or(("https", &typed));
    let default_port = if scheme == "https" { ":443" } else { ":80" };
    (typed != "none")
        .then(|| format!("{scheme}://{}", address.strip_suffix(default_port).unwrap_or(address)))
}

#[cfg(test)]
mod tests {
    use super::origin;

    #[test]
    fn approval_page_is_written_as_an_origin() {
        for typed in [
            "Approve.example.org",
            " https://approve.example.org/ ",
            "https://approve.example.org:443",
        ] {
            assert_eq!(origin(typed).as_deref(), Some("https://approve.example.org"), "{typed}");
        }
        assert_eq!(origin("http://localhost:8443").as_deref(), Some("http://localhost:8443"));
        assert_eq!(origin("None"), None);
    }
}
