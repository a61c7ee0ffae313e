//! `cluster prefer-leader`: sets the regions that are preferred as Raft leader.

use crate::{CommandResult, Context, Exit};
use clap::Args;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::PreferenceRequest;

#[derive(Clone, Debug, Args)]
pub struct PreferLeader {
    /// Regions in order of preference; leadership moves to a node that has been healthy for a minute, at most once
    /// in ten minutes
    #[arg(value_name = "REGION", value_parser = cryptorun_view::args::parse_region, required_unless_present = "none")]
    regions: Vec<RegionName>,
    /// Clear the preference
    #[arg(long, conflicts_with = "regions")]
    none: bool,
}

pub async fn run(args: PreferLeader, context: &mut Context) -> CommandResult {
    let body =
        PreferenceRequest { regions: args.regions.iter().map(ToString::to_string).collect() };
    let accepted = context.post("/v1/cluster/preference", &body).await?;
    context.show(&accepted, |_, _| match body.regions.is_empty() {
        true => "no region is preferred\n".to_owned(),
        false => format!("preferred: {}\n", body.regions.join(", ")),
    })?;
    Ok(Exit::Done)
}
