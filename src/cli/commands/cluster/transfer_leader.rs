//! `cluster transfer-leader`: moves Raft leadership without waiting for an election timeout, e.g. before maintenance.

use crate::{CommandResult, Context, Exit};
use clap::Args;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::TransferRequest;

#[derive(Clone, Debug, Args)]
pub struct TransferLeader {
    /// Region of the new leader
    #[arg(long, value_name = "REGION", value_parser = cryptorun_view::args::parse_region)]
    to: RegionName,
}

pub async fn run(args: TransferLeader, context: &mut Context) -> CommandResult {
    let body = TransferRequest { to: args.to.to_string() };
    let accepted = context.post("/v1/cluster/transfer-leader", &body).await?;
    context.show(&accepted, |_, _| {
        format!("leadership moves to {}\ncheck with: cryptorun cluster status\n", args.to)
    })?;
    Ok(Exit::Done)
}
