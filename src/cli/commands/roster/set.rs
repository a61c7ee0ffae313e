//! `roster set`: requests a change of the roster's settings or workers.

use super::{request_change, require_roster};
use crate::commands::user::names_key;
use crate::{CommandResult, Context, Exit, Failure};
use clap::{ArgGroup, Args, ValueEnum};
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::roster::change::RosterChange;
use cryptorun_core::model::roster::{Roster, RosterSettings};
use cryptorun_core::model::worker_key::WorkerKey;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::Accepted;
use cryptorun_view::render::text::list;
use cryptorun_view::signing::fetch_roster;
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
    /// Admit a worker that has tried to join, such as us-east-1/w2, in place of any earlier one of that name
    #[arg(long, value_name = "REGION/ID", group = "setting", conflicts_with_all = SETTINGS)]
    add_worker: Option<String>,
    /// Fingerprint in the log of the worker to admit; needed if several keys were offered in its name
    #[arg(long, value_name = "SHA256:…", requires = "add_worker")]
    fingerprint: Option<String>,
    /// Take all access from a worker
    #[arg(long, value_name = "REGION/ID", group = "setting", conflicts_with_all = SETTINGS, conflicts_with = "add_worker")]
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
    if let Some(worker) = &args.add_worker {
        let offers = fetch_roster(&context.client).await?.worker_keys;
        let change = admission(worker.trim(), args.fingerprint.as_deref(), &roster, &offers)?;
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

/// Returns the change that admits the one key that was offered in a worker's name and is not listed.
fn admission(
    worker: &str,
    fingerprint: Option<&str>,
    roster: &Roster,
    offers: &[WorkerKey],
) -> Result<RosterChange, Failure> {
    let listed = roster.workers().and_then(|it| it.get(worker));
    let named = || offers.iter().filter(|it| it.worker == worker);
    let is_meant = |it: &&WorkerKey| match fingerprint {
        Some(typed) => names_key(typed, &it.key),
        None => listed != Some(&it.key) || named().count() == 1,
    };
    match named().filter(is_meant).collect::<Vec<_>>()[..] {
        [only] => Ok(RosterChange::AddWorker { worker: worker.to_owned(), key: only.key.clone() }),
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
