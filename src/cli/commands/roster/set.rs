//! `roster set`: requests a change of the roster's settings.

use super::{request_change, require_roster};
use crate::{CommandResult, Context, Exit};
use clap::{ArgGroup, Args, ValueEnum};
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::roster::RosterSettings;
use cryptorun_core::model::roster::change::RosterChange;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::Accepted;
use std::time::Duration;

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
    let was = require_roster("change the roster's settings", context).await?.settings;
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
