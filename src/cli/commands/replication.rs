//! `cryptorun replication`: shows and changes the holder of each scope.

mod approve;
mod cancel;
mod deny;
mod emergency;
mod explain;
mod failover;
pub(crate) mod follow;
mod forks;
mod history;
mod incident;
mod pause;
mod refusals;
mod request;
mod resume;
mod review;
pub mod rules;
pub(crate) mod simulate;
pub(crate) mod status;
mod switchover;
mod watch;

use crate::{CommandResult, Context, Failure, Host};
use clap::Subcommand;

#[derive(Clone, Debug, Subcommand)]
pub enum Verb {
    /// Show the holder of each scope, the age of each copy, and what to do next
    Status(status::Status),
    /// Replay recorded health reports and show the failover decisions for a past time window
    Simulate(simulate::Simulate),
    /// Move a scope by switchover, failover or emergency promotion, as its state requires
    Failover(failover::Failover),
    /// Move a scope from a healthy primary without loss
    Switchover(switchover::Switchover),
    /// Move a scope from a lost primary when the possible loss is large, old or unknown
    Emergency(emergency::Emergency),
    /// Approve a promotion or a rule change; without an id, list pending approvals
    Approve(approve::Approve),
    /// Deny a promotion or a rule change
    Deny(deny::Deny),
    /// Cancel a promotion or a rule change that you requested or approved
    Cancel(cancel::Cancel),
    /// Review a break-glass promotion
    Review(review::Review),
    /// List promotions, or show one promotion or rule change in detail
    History(history::History),
    /// Explain why a scope can or cannot move, and what would allow it
    Explain(explain::Explain),
    /// Export a recorded time window to a folder, for offline replay
    Incident(incident::Incident),
    /// Explain from the recorded history why an unhealthy scope did not move
    Refusals(refusals::Refusals),
    /// Pause automatic failover of a scope
    Pause(pause::Pause),
    /// End a pause
    Resume(resume::Resume),
    /// Stream lease changes
    Watch(watch::Watch),
    /// Inspect records that diverged during a failover
    #[command(subcommand)]
    Forks(forks::Forks),
}

pub async fn run(verb: Verb, host: &Host, context: &mut Context) -> CommandResult {
    match verb {
        Verb::Status(args) => status::run(args, context).await,
        Verb::Simulate(args) => simulate::run(args, host, context).await,
        Verb::Failover(args) => failover::run(args, context).await,
        Verb::Switchover(args) => switchover::run(args, context).await,
        Verb::Emergency(args) => emergency::run(args, context).await,
        Verb::Approve(args) => approve::run(args, context).await,
        Verb::Deny(args) => deny::run(args, context).await,
        Verb::Cancel(args) => cancel::run(args, context).await,
        Verb::Review(args) => review::run(args, context).await,
        Verb::History(args) => history::run(args, context).await,
        Verb::Explain(args) => explain::run(args, context).await,
        Verb::Incident(args) => incident::run(args, context).await,
        Verb::Refusals(args) => refusals::run(args, context).await,
        Verb::Pause(args) => pause::run(args, context).await,
        Verb::Resume(args) => resume::run(args, context).await,
        Verb::Watch(args) => watch::run(args, context).await,
        Verb::Forks(args) => forks::run(args, context).await,
    }
}

/// Returns the given reason, or prompts for one on a terminal. Fails if there is none.
pub(crate) fn require_reason(
    given: Option<String>,
    action: &str,
    context: &mut Context,
) -> Result<String, Failure> {
    let given = given.filter(|reason| !reason.trim().is_empty());
    given.or_else(|| context.screen.prompt(&format!("why {action}?"))).ok_or_else(|| {
        Failure::usage_hint(format!("{action} needs a reason"), "give a reason with --reason \"…\"")
    })
}
