//! `watch`: streams lease changes in log order, without gaps.
//!
//! A broken stream is reopened after the last index shown, at another endpoint if necessary. If that index is no longer
//! retained, the server sends the full state instead and labels it as such.

use crate::{CommandResult, Context, Exit, Failure};
use clap::Args;
use cryptorun_client::api::transport::Event;
use cryptorun_core::wire::{LeaseEvent, LeaseState};
use cryptorun_view::args::{Format, ScopeFilter};
use cryptorun_view::render::text::or_none;
use futures_util::StreamExt;
use std::time::Duration;

const RECONNECT_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Args)]
pub struct Watch {
    #[command(flatten)]
    scopes: ScopeFilter,
    /// Start after this log index instead of now
    #[arg(long, value_name = "INDEX")]
    from_index: Option<u64>,
    /// Exit after this many changes
    #[arg(long, value_name = "N")]
    count: Option<u64>,
}

pub async fn run(args: Watch, context: &mut Context) -> CommandResult {
    let mut from = args.from_index;
    let mut left = args.count.unwrap_or(u64::MAX);
    let mut opened = false;
    loop {
        let query = from.map(|index| format!("?watch_from={index}")).unwrap_or_default();
        let mut events = match context.client.events(&format!("/v1/leases{query}")).await {
            Ok(events) => events,
            // After the first successful connection, report outages and keep retrying.
            Err(failure @ Failure::Unreachable { .. }) if opened => {
                context.screen.print_failure(&failure);
                tokio::time::sleep(RECONNECT_DELAY).await;
                continue;
            }
            Err(failure) => return Err(failure),
        };
        opened = true;
        while let Some(event) = events.next().await {
            match event {
                Ok(event) => {
                    let shown = show(&event, &mut from, &args.scopes, context)?;
                    left = left.saturating_sub(shown);
                    if left == 0 {
                        return Ok(Exit::Done);
                    }
                }
                Err(cause) => context.screen.print_stderr(format_args!("stream broke: {cause}")),
            }
        }
        context
            .screen
            .print_stderr("the stream has ended; leases are unknown until it is open again");
        tokio::time::sleep(RECONNECT_DELAY).await;
    }
}

/// Prints an event. Returns 1 if it was a change that matches the filter, and otherwise 0.
fn show(
    event: &Event,
    from: &mut Option<u64>,
    scopes: &ScopeFilter,
    context: &mut Context,
) -> Result<u64, Failure> {
    let Ok(mut read) = serde_json::from_str::<LeaseEvent>(&event.data) else {
        context.screen.print_stderr(format_args!("cannot decode an event: {}", event.data));
        return Ok(0);
    };
    *from = Some(read.index);
    read.leases.retain(|lease| scopes.matches(&lease.scope));
    if read.leases.is_empty() {
        return Ok(0);
    }
    match context.format {
        Format::Table => {
            for lease in &read.leases {
                context.screen.line(format_lease_change(read.index, &event.name, lease))?;
            }
        }
        // Emit one JSON line or YAML document per event, so that consumers can read incrementally.
        Format::Json => {
            context.screen.line(crate::output::formats::json_line(&read)?)?;
        }
        Format::Csv => context.show(&read, |_, _| String::new())?,
        Format::Yaml => {
            let text = crate::output::formats::serialize_result(Format::Yaml, &read)?;
            context.screen.write_result(&format!("---\n{text}"))?;
        }
    }
    Ok(if event.name == "change" { 1 } else { 0 })
}

fn format_lease_change(index: u64, name: &str, lease: &LeaseState) -> String {
    format!(
        "{index:<8}  {name:<6}  {:<12}  {:<8}  {:<10}  token {:<6}  assigned {}",
        lease.scope,
        lease.phase,
        or_none(lease.holder.as_ref()),
        lease.token,
        lease.assigned
    )
}
