//! `cluster init`: initializes the cluster through any one node, which waits for the others.

use crate::commands::replication::rules;
use crate::commands::signing::{caller, sign_rule};
use crate::{CommandResult, Context, Exit, Failure, Host};
use clap::Args;
use cryptorun_client::api::transport::Method;
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::roster::change::RosterChange;
use cryptorun_core::model::rules::{RuleDiff, RuleId};
use cryptorun_core::model::users::Role;
use cryptorun_core::types::ssh::PublicKey;
use cryptorun_core::wire::{Accepted, InitRequest, RuleStatus, Status};
use cryptorun_view::failure::settings_failure;
use cryptorun_view::render::status::{outages, risks};
use cryptorun_view::render::text::or_none;
use cryptorun_view::signing::{VerifiedRoster, fetch_roster};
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
    /// Sign approvals with this SSH key, or ssh-agent's only key, instead of a generated one
    #[arg(long, value_name = "FILE|agent")]
    ssh_key: Option<String>,
}

pub async fn run(args: Init, host: &Host, context: &mut Context) -> CommandResult {
    let (config, is_signed) =
        host.checker.read_with_signing(&args.config).map_err(settings_failure)?;
    if let Some(driver) = config.first_redacted_driver() {
        return Err(Failure::usage_hint(
            format!("the address of {driver} is hidden by ***, as config show prints it"),
            "write the full address; a new cluster does not know it",
        ));
    }
    let name = config.name.clone();
    let expect = args.expect.unwrap_or(u32::try_from(config.regions.len()).unwrap_or(u32::MAX));
    let signing_key = match (is_signed, args.ssh_key.as_deref()) {
        (true, ssh_key) => Some(context.key_file()?.set_up(ssh_key).await?),
        (false, Some(_)) => {
            return Err(Failure::usage(
                "--ssh-key needs `signed_approvals: true` in the configuration",
            ));
        }
        (false, None) => None,
    };
    let body = InitRequest { expect, config, signing_key };
    let client = context.client.clone().with_attempt(REQUEST_TIMEOUT);
    let accepted = match client.change(Method::Post, "/v1/cluster/init", &body).await {
        Err(refusal @ Failure::Refused(_)) => {
            unfinished_init(body.signing_key.as_ref(), context).await.ok_or(refusal)?
        }
        other => other?,
    };
    context.show(&accepted, |accepted, _| {
        format!("cluster {name} is initialized at index {}\n", accepted.index)
    })?;
    if let Some(key) = body.signing_key {
        sign_first_roster(accepted, key, &body.config, context).await?;
    }
    match args.wait {
        Some(timeout) => wait_until_healthy(timeout, context).await,
        None => {
            context.screen.print_stderr("next: cryptorun status");
            Ok(Exit::Done)
        }
    }
}

/// Returns the response to an earlier attempt with this key that was interrupted before it signed the first roster.
async fn unfinished_init(key: Option<&PublicKey>, context: &Context) -> Option<Accepted> {
    let key = key?;
    let RuleStatus { rule, people_missing, .. } =
        rules::fetch(RuleId(1), None, context).await.ok()?;
    let is_own =
        matches!(&rule.change, RuleDiff::Roster(RosterChange::Found { key: it, .. }) if it == key);
    let status: Status = context.client.get("/v1/status").await.ok()?;
    let outcome = Outcome::Rule { id: rule.id, people_missing };
    (is_own && rule.is_open()).then_some(Accepted { index: status.at.index, outcome })
}

async fn sign_first_roster(
    accepted: Accepted,
    key: PublicKey,
    config: &ClusterConfig,
    context: &mut Context,
) -> Result<(), Failure> {
    let user = caller(context).await?;
    let change = RuleDiff::Roster(RosterChange::Found { user: user.clone(), key });
    sign_rule(accepted, change, context).await?;
    let first = VerifiedRoster::new(&fetch_roster(&context.client).await?)?.chain.first_hash();
    let file = context.key_file()?.path;
    context.screen.print_stderr(format_args!(
        "signed approvals are on; your signing key is {}; keep it safe\nthe roster's first hash, for auditors: {}",
        file.display(),
        or_none(first)
    ));
    for (id, roles) in config.people.iter().filter(|(id, _)| **id != user && !id.is_service()) {
        if roles.has_role(Role::Approver, None, None) {
            context.screen.print_stderr(format_args!("next: cryptorun user invite {id}"));
        }
    }
    Ok(())
}

async fn wait_until_healthy(timeout: Duration, context: &mut Context) -> CommandResult {
    context.screen.print_stderr("waiting for the workers");
    let (begun, mut healthy_polls) = (Instant::now(), 0);
    loop {
        let (issues, warnings) = match context.client.get::<Status>("/v1/status").await {
            Ok(status) => (outages(&status), risks(&status)),
            Err(failure @ Failure::Unreachable { .. }) => (vec![failure.to_string()], Vec::new()),
            Err(failure) => return Err(failure),
        };
        healthy_polls = if issues.is_empty() { healthy_polls + 1 } else { 0 };
        if healthy_polls == HEALTHY_POLLS {
            context.screen.print_stderr("every scope is held and replicated");
            for it in warnings {
                context.screen.print_stderr(format_args!("warning: {it}; see: cryptorun status"));
            }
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
