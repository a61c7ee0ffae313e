//! `config show`: prints the replicated configuration in the format of `cluster.yaml`.

use super::fetch;
use crate::{CommandResult, Context, Exit, Host};

pub async fn run(host: &Host, context: &mut Context) -> CommandResult {
    let config = fetch(context).await?.redacted();
    context.show(&config, |config, _| host.checker.format_cluster_config(config))?;
    Ok(Exit::Done)
}
