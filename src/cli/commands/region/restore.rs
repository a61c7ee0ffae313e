//! `region restore`: ends a drain and moves the region's scopes back.

use super::{drain_api_path, is_restored, poll_until};
use crate::{CommandResult, Context, Exit};
use clap::Args;
use cryptorun_client::api::transport::Method;
use cryptorun_core::types::region::RegionName;
use cryptorun_view::args::WaitArgs;

#[derive(Clone, Debug, Args)]
pub struct Restore {
    /// Drained region
    #[arg(value_name = "REGION", value_parser = cryptorun_view::args::parse_region)]
    region: RegionName,
    #[command(flatten)]
    wait: WaitArgs,
}

pub async fn run(args: Restore, context: &mut Context) -> CommandResult {
    let region = super::fetch(&args.region, context).await?.region;
    let accepted = context.client.change(Method::Delete, &drain_api_path(&region), &()).await?;
    if !args.wait.should_wait(context.screen.terminal.interactive) {
        context.show(&accepted, |_, _| {
            format!(
                "the scopes of {region} are moving back\n   check:  cryptorun region drain {region}\n"
            )
        })?;
        return Ok(Exit::Done);
    }
    match poll_until(&region, args.wait.timeout, context, is_restored).await? {
        Some(status) => {
            context.show(&status, |_, _| format!("{region} has its scopes back\n"))?;
            Ok(Exit::Done)
        }
        None => {
            context.screen.print_stderr(format_args!(
                "it continues in the background\n   check:  cryptorun region drain {region}"
            ));
            Ok(Exit::Pending)
        }
    }
}
