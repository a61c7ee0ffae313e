//! `config show`: prints the replicated configuration in the format of `cluster.yaml`.

use super::fetch;
use crate::Ended;
use crate::invocation::{Context, Host};
use cryptorun_view::exit::Exit;

pub async fn run(host: &Host, context: &mut Context) -> Ended {
    let config = fetch(context).await?.shown();
    context.show(&config, |config, _| host.checker.written(config))?;
    Ok(Exit::Done)
}
