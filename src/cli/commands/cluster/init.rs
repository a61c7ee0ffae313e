//! `cluster init`: initializes the cluster through any one node, which waits for the others.

use crate::{CommandResult, Context, Exit, Failure, Host};
use clap::Args;
use cryptorun_client::api::transport::Method;
use cryptorun_core::wire::{InitRequest, Status};
use cryptorun_view::failure::settings_failure;
use cryptorun_view::render::status::problems;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Request timeout. The server waits within this one request for nodes that are still starting.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How many status polls in a row must show no problem before the cluster counts as healthy. They take long enough for
/// every worker to report again.
const HEALTHY_POLLS: u32 = 5;

#[derive(Clone, Debug, Args)]
pub struct Init {
    /// Initial configuration
    #[arg(long, value_name = "cluster.yaml")]
    config: PathBuf,
    /// Refuse unless the configuration has this many nodes
    #[arg(long, value_name = "N")]
    expect: Option<u32>,
    /// Wait until every scope is held and replicated, for 5m or the given time
    #[arg(long, value_name = "SPAN", value_parser = cryptorun_view::args::parse_span, num_args = 0..=1, default_missing_value = "5m")]
    wait: Option<Duration>,
}

pub async fn run(args: Init, host: &Host, context: &mut Context) -> CommandResult {
    let config = host.checker.read_cluster_config(&args.config).map_err(settings_failure)?;
    if let Some(driver) = config.first_redacted_driver() {
        return Err(Failure::usage_hint(
            format!("the address of {driver} is hidden by ***, as config show prints it"),
            "write the full address; a new cluster does not know it",
        ));
    }
    let name = config.name.clone();
    let expect = args.expect.unwrap_or(u32::try_from(config.regions.len()).unwrap_or(u32::MAX));
    let body = InitRequest { expect, config };
    let client = context.client.clone().with_attempt(REQUEST_TIMEOUT);
    let accepted = client.change(Method::Post, "/v1/cluster/init", &body).await?;
    context.show(&accepted, |accepted, _| {
        format!("cluster {name} is initialized at index {}\n", accepted.index)
    })?;
    match args.wait {
        Some(timeout) => wait_until_healthy(timeout, context).await,
        None => {
            context.screen.print_stderr("next: cryptorun status");
            Ok(Exit::Done)
        }
    }
}

async fn wait_until_healthy(timeout: Duration, context: &mut Context) -> CommandResult {
    context.screen.print_stderr("waiting for the workers");
    let (begun, mut healthy_polls) = (Instant::now(), 0);
    loop {
        let issues = match context.client.get::<Status>("/v1/status").await {
            Ok(status) => problems(&status),
            Err(failure @ Failure::Unreachable { .. }) => vec![failure.to_string()],
            Err(failure) => return Err(failure),
        };
        healthy_polls = if issues.is_empty() { healthy_polls + 1 } else { 0 };
        if healthy_polls == HEALTHY_POLLS {
            context.screen.print_stderr("every scope is held and replicated");
            return Ok(Exit::Done);
        }
        if !issues.is_empty() && begun.elapsed() >= timeout {
            context.screen.print_stderr(format_args!(
                "not ready yet: {}\nnext: cryptorun doctor",
                issues.join("; ")
            ));
            return Ok(Exit::Pending);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
