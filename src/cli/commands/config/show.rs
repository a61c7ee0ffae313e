//! `config show`: the cluster's configuration, as the file that it would come from.

use super::fetch;
use crate::Ended;
use crate::invocation::{Context, Host};
use cryptorun_view::exit::Exit;

pub async fn run(host: &Host, context: &mut Context) -> Ended {
    let config = fetch(context).await?.shown();
    context.show(&config, |config, _| host.checker.written(config))?;
    Ok(Exit::Done)
}
