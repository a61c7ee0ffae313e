//! `pause`: suspends a scope's automatic failover for a limited time.

use crate::{CommandResult, Context, Exit};
use clap::Args;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::PauseRequest;
use cryptorun_view::args::{ScopeArgs, parse_span};
use std::time::Duration;

#[derive(Clone, Debug, Args)]
pub struct Pause {
    #[command(flatten)]
    scope: ScopeArgs,
    /// Duration, such as 90s, 10m or 2h
    #[arg(long = "for", value_name = "SPAN", value_parser = parse_span)]
    span: Duration,
    /// Reason, for the audit log; prompted for on a terminal
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

pub async fn run(args: Pause, context: &mut Context) -> CommandResult {
    let scope = args.scope.id();
    let reason = super::require_reason(args.reason, &format!("pausing {scope}"), context)?;
    let span = Millis::from(args.span);
    let body =
        PauseRequest { tier: scope.tier, group: scope.group.to_string(), reason, for_ms: span.0 };
    let accepted = context.post("/v1/pauses", &body).await?;
    context.show(&accepted, |_, _| {
        let group = match scope.group.as_str() {
            "global" => String::new(),
            group => format!(" --group {group}"),
        };
        format!(
            "automatic failover of {scope} is paused for {span}; users can still move it\nend the pause \
             with: cryptorun replication resume --tier {}{group}\n",
            scope.tier
        )
    })?;
    Ok(Exit::Done)
}
