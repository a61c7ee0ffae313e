//! `simulate`: replays recorded health reports through the controller's failover decision logic.

use crate::commands::replication::follow::spinner;
use crate::invocation::{Context, Host, show};
use crate::output::screen::Screen;
use crate::{CommandResult, Exit, Failure};
use clap::Args;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::{Simulation, SimulationRequest};
use cryptorun_view::args::{Format, ScopeArgs, TimeWindow};
use cryptorun_view::failure::settings_failure;
use cryptorun_view::render::decision;
use indicatif::ProgressStyle;
use std::path::{Path, PathBuf};
use std::str::FromStr;

#[derive(Clone, Debug, Args)]
pub struct Simulate {
    #[command(flatten)]
    scope: ScopeArgs,
    /// Region that would lose the scope
    #[arg(long, value_name = "REGION", value_parser = cryptorun_view::args::parse_region)]
    from: RegionName,
    /// Region that would become the holder
    #[arg(long, value_name = "REGION", value_parser = cryptorun_view::args::parse_region)]
    to: RegionName,
    /// Time window, such as 2025-01-01T00:00:00Z/2025-01-01T06:00:00Z
    #[arg(long, value_name = "START/END", value_parser = TimeWindow::from_str)]
    window: TimeWindow,
    /// Compare with the limits and scope policy in this file
    #[arg(long, value_name = "cluster.yaml")]
    policy: Option<PathBuf>,
    /// Exit 1 if more than this many failovers would have been unnecessary because the holder recovered; uses --policy
    /// if given
    #[arg(long, value_name = "N")]
    max_false: Option<usize>,
    /// Replay an export of `replication incident` offline
    #[arg(long, value_name = "DIR")]
    incident: Option<PathBuf>,
}

impl Simulate {
    /// Returns whether the command runs without contacting a cluster.
    pub fn is_offline(&self) -> bool {
        self.incident.is_some()
    }

    fn request(&self, host: &Host) -> Result<SimulationRequest, Failure> {
        let policy =
            self.policy.as_deref().map(|file| host.checker.read_cluster_config(file)).transpose();
        Ok(SimulationRequest {
            tier: self.scope.tier,
            group: self.scope.group.clone(),
            from: self.from.to_string(),
            to: self.to.to_string(),
            start: self.window.start,
            end: self.window.end,
            policy: policy.map_err(settings_failure)?.map(Box::new),
        })
    }
}

pub async fn run(args: Simulate, host: &Host, context: &mut Context) -> CommandResult {
    let request = args.request(host)?;
    let progress = spinner(context);
    if let Some(bar) = &progress {
        let style = ProgressStyle::with_template("{spinner} {msg}, {elapsed}");
        bar.set_style(style.unwrap_or(ProgressStyle::default_spinner()));
        bar.set_message(format!("replaying {}", args.window));
    }
    let found = context.client.ask("/v1/simulations", &request).await;
    if let Some(bar) = progress {
        bar.finish_and_clear();
    }
    let found: Simulation = found?;
    print(&args, &found, context.format, &mut context.screen)
}

/// Replays a folder exported by `replication incident`.
pub fn run_offline(
    args: &Simulate,
    host: &Host,
    format: Format,
    screen: &mut Screen,
) -> CommandResult {
    let request = args.request(host)?;
    let folder = args.incident.as_deref().unwrap_or(Path::new("."));
    let found = host.checker.simulate(folder, &request)?;
    print(args, &found, format, screen)
}

fn print(
    args: &Simulate,
    found: &Simulation,
    format: Format,
    screen: &mut Screen,
) -> CommandResult {
    show(format, screen, found, |found, _| match found.reports {
        0 => format!("no reports were recorded in {}: nothing to replay\n", args.window),
        _ => decision::simulation(found),
    })?;
    let asks = found.by_policy.as_ref().unwrap_or(&found.asks);
    let unnecessary = asks.iter().filter(|ask| ask.was_unnecessary()).count();
    let failed = found.reports == 0 || args.max_false.is_some_and(|most| unnecessary > most);
    Ok(if failed { Exit::CheckFailed } else { Exit::Done })
}
