//! `config explain`: shows the timers that follow the loss of a scope's holder, in the order in which they expire.

use super::fetch;
use crate::{CommandResult, Context, Exit, Failure, Host};
use clap::Args;
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::config::edit::format_duration;
use cryptorun_core::model::config::sources::SourceKey;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_view::args::ScopeArgs;
use cryptorun_view::failure::settings_failure;
use std::path::PathBuf;

#[derive(Clone, Debug, Args)]
pub struct Explain {
    #[command(flatten)]
    scope: ScopeArgs,
    /// Explain each key of this data_sources.yaml instead of showing the timeline
    #[arg(long, value_name = "data_sources.yaml")]
    sources: Option<PathBuf>,
}

pub async fn run(args: Explain, host: &Host, context: &mut Context) -> CommandResult {
    if let Some(file) = &args.sources {
        let lines =
            host.checker.explain_sources(file, &fetch(context).await?).map_err(settings_failure)?;
        context.show(&lines, |lines, _| {
            let line =
                |line: &SourceKey| format!("{}: {}\n  {}\n", line.key, line.value, line.effect);
            lines.iter().map(line).collect()
        })?;
        return Ok(Exit::Done);
    }
    let (config, scope) = (fetch(context).await?, args.scope.id());
    let Some(moments) = config.timeline(&scope) else {
        let known: Vec<String> = config.scopes.keys().map(ToString::to_string).collect();
        return Err(Failure::usage(format!("no scope '{scope}'; known: {}", known.join(", "))));
    };
    context.show(&moments, |moments, _| {
        let head = format!("{scope}, counted from its holder's last renewal:\n");
        let line = |m: &cryptorun_core::model::config::timeline::TimelineEvent| {
            format!("  {:>8}  {}  ({})\n", m.after.to_string(), m.what, m.by)
        };
        head + &moments.iter().map(line).collect::<String>() + &describe_market(&config, &scope)
    })?;
    Ok(Exit::Done)
}

/// Describes the effect of a scope's rule and look-back, which may depend on the other scope of its group.
fn describe_market(config: &ClusterConfig, scope: &ScopeId) -> String {
    let Some(listing) = config.market.scopes.get(scope) else { return String::new() };
    let mut text = String::new();
    for (venue, rule) in listing.venues.iter().filter_map(|it| Some((it, listing.rule.as_ref()?))) {
        let holder = config.universe_source(scope, venue).unwrap_or_else(|| scope.clone());
        text.push_str(&format!(
            "at {venue}, the holder of {holder} selects without approval: {rule}\n"
        ));
    }
    let cold = ScopeId::new(Tier::Cold, scope.group.as_str());
    if let Some(span) = config.market.lookback_of(&cold).map(format_duration) {
        text.push_str(&format!(
            "the holder of {cold} fetches the last {span} of each pair's candles\n"
        ));
    }
    text
}
