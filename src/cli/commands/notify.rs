//! `cryptorun notify`: lists notification drivers and deliveries, and sends test notifications.

use crate::output::notify as render;
use crate::{CommandResult, Context, Exit};
use clap::{Args, Subcommand};
use cryptorun_core::wire::{DriverTried, NotifyStatus, NotifyTestRequest};

#[derive(Clone, Debug, Subcommand)]
pub enum Verb {
    /// List the drivers, undelivered notifications and recent deliveries
    List,
    /// Send a test notification through every driver, from every node
    Test(Test),
}

#[derive(Clone, Debug, Args)]
pub struct Test {
    /// Only this driver
    #[arg(long, value_name = "NAME")]
    driver: Option<String>,
}

pub async fn run(verb: Verb, context: &mut Context) -> CommandResult {
    match verb {
        Verb::List => {
            let status: NotifyStatus = context.client.get("/v1/notify").await?;
            context.show(&status, |status, screen| render::status(status, &screen.terminal))?;
            Ok(Exit::Done)
        }
        Verb::Test(args) => test(args, context).await,
    }
}

async fn test(args: Test, context: &mut Context) -> CommandResult {
    let body = NotifyTestRequest { driver: args.driver };
    let tried: Vec<DriverTried> = context.client.ask("/v1/notify/test", &body).await?;
    context.show(&tried, |tried, _| render::test_results(tried))?;
    Ok(if tried.iter().any(|it| it.failed.is_some()) { Exit::CheckFailed } else { Exit::Done })
}
