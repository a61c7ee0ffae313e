//! `cryptorun data`: checks that each region's data is complete and valid.

mod breaks;
mod checks;
mod conflicts;
mod coverage;

use crate::{CommandResult, Context};
use clap::{Args, Subcommand};
use cryptorun_core::types::region::RegionName;

#[derive(Clone, Debug, Subcommand)]
pub enum Verb {
    /// Show which trades each region and tier holds; exits 1 on a hole or unknown coverage
    Coverage(coverage::Coverage),
    /// Show the latest validation results of every copy; exits 1 if a check fails
    Checks(RegionArgs),
    /// List trades for which two regions had different values, and the value that was kept
    Conflicts(RegionArgs),
    /// List large price steps across a delisting, a halt or new trade ids, and confirm or dismiss them
    Breaks(breaks::Breaks),
}

/// The `--region` option, which limits a command to one region.
#[derive(Clone, Debug, Args)]
pub struct RegionArgs {
    /// Only this region
    #[arg(long, value_name = "REGION", value_parser = cryptorun_view::args::parse_region)]
    region: Option<RegionName>,
}

pub async fn run(verb: Verb, context: &mut Context) -> CommandResult {
    match verb {
        Verb::Coverage(args) => coverage::run(args, context).await,
        Verb::Breaks(args) => breaks::run(args, context).await,
        Verb::Checks(args) => checks::run(args, context).await,
        Verb::Conflicts(args) => conflicts::run(args, context).await,
    }
}
