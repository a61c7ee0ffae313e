//! `data breaks`: lists price breaks, and records a user's decision about one.

use crate::commands::cold::ColdHolderClient;
use crate::commands::selection::{CopyArgs, SourceArgs, time_params};
use crate::output::screen::Screen;
use crate::{CommandResult, Context, Exit, Failure};
use clap::{ArgGroup, Args};
use cryptorun_archive::break_decisions::{BreakDecision, BreakVerdict};
use cryptorun_archive::breaks::{BreakCause, PriceBreak};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_view::args::parse_time_or_age;
use cryptorun_view::render::table::{Cell, Table, Tone};
use cryptorun_view::render::text::or_none;
use std::sync::atomic::Ordering;

#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("decision").args(["confirm", "dismiss"]).requires("symbols")))]
pub struct Breaks {
    #[command(flatten)]
    sources: SourceArgs,
    /// Search from this time: a time, a date, or a span such as 2y [default: 40d]
    #[arg(long, value_name = "TIME", value_parser = parse_time_or_age)]
    since: Option<WallTime>,
    /// Record that the earlier prices are of another asset or unit; factors then use only later ones
    #[arg(long)]
    confirm: bool,
    /// Record that the step is a real move; factors then span it
    #[arg(long)]
    dismiss: bool,
    /// The break to decide, if there are several. With --confirm and --venue, it may also be one that is not listed
    #[arg(long, value_name = "TIME", value_parser = parse_time_or_age, requires = "decision", conflicts_with = "since")]
    at: Option<WallTime>,
    /// Scope group, such as global in warm/global
    #[arg(long, default_value = "global", value_parser = cryptorun_view::args::parse_warm_group)]
    group: String,
    #[command(flatten)]
    copy: CopyArgs,
}

pub async fn run(args: Breaks, context: &mut Context) -> CommandResult {
    let (worker, group) = args.copy.connect(Tier::Warm, &args.group, context).await?;
    // A break shows only with the candles before it.
    let since = args.since.or(args.at.map(|at| at - Millis::days(40)));
    let path = format!(
        "/v1/data/breaks?{group}{}{}",
        args.sources.query(),
        time_params([("since", since)])
    );
    let breaks: Vec<PriceBreak> = worker.get(&path).await?;
    if !args.confirm && !args.dismiss {
        context.show(&breaks, |breaks, screen| draw(breaks, screen))?;
        return Ok(Exit::Done);
    }
    let body = serde_json::to_vec(&args.decision(&breaks)?).map_err(Failure::usage)?;
    let mut holder = ColdHolderClient::new(ScopeId::new(Tier::Cold, &args.group));
    let decision: BreakDecision = holder.post("breaks", "", body.into(), context).await?;
    context.client.changed().store(true, Ordering::Relaxed);
    context.show(&decision, |it, _| {
        let effect = match it.verdict {
            BreakVerdict::Confirmed => "its factors use only later prices",
            BreakVerdict::Dismissed => "its factors span the step",
        };
        format!(
            "{} the price break of {} at {}: {effect}\n",
            it.verdict.as_str(),
            it.source(),
            it.time
        )
    })?;
    Ok(Exit::Done)
}

impl Breaks {
    fn decision(&self, breaks: &[PriceBreak]) -> Result<BreakDecision, Failure> {
        let verdict = if self.confirm { BreakVerdict::Confirmed } else { BreakVerdict::Dismissed };
        let decide = |venue: &str, symbol: &str, time| BreakDecision {
            venue: venue.to_owned(),
            symbol: symbol.to_owned(),
            time,
            verdict,
        };
        let is_meant = |it: &BreakDecision| self.at.is_none_or(|at| it.is_about(at.micros()));
        let has_undecided = self.at.is_none() && breaks.iter().any(|it| it.verdict.is_none());
        let open = breaks.iter().filter(|it| !has_undecided || it.verdict.is_none());
        let mut meant: Vec<_> =
            open.map(|it| decide(&it.venue, &it.symbol, it.time)).filter(is_meant).collect();
        meant.dedup_by(|a, b| a.source() == b.source() && b.is_about(a.time.micros()));
        let SourceArgs { symbols, venues } = &self.sources;
        match (&meant[..], &venues[..], &symbols[..], self.at) {
            ([only], ..) => Ok(only.clone()),
            ([], [venue], [symbol], Some(at)) if self.confirm => {
                Ok(decide(venue, symbol.as_str(), at))
            }
            ([], ..) => Err(Failure::usage_hint(
                "no price break matches",
                "search further back with --since, or declare one with --confirm, --venue and --at",
            )),
            (several, ..) => Err(Failure::usage_hint(
                format!("{} price breaks match", several.len()),
                "choose one with --symbol, --venue and --at, as `cryptorun data breaks` lists them",
            )),
        }
    }
}

fn draw(breaks: &[PriceBreak], screen: &Screen) -> String {
    if breaks.is_empty() {
        return "no price breaks\n".to_owned();
    }
    let mut table =
        Table::new(&["VENUE", "SYMBOL", "TIME", "CAUSE", "BEFORE", "AFTER", "DECISION"]);
    for it in breaks {
        let decision = match it.verdict.zip(it.decided_by.as_ref()) {
            Some((verdict, by)) => {
                Cell::toned(format!("{} by {by}", verdict.as_str()), Tone::Plain)
            }
            None => Cell::toned("undecided", Tone::Warn),
        };
        let [before, after] = [it.price_before, it.price_after].map(or_none);
        let cause = or_none(it.cause.map(BreakCause::as_str));
        table.row(&[
            &it.venue,
            &it.symbol,
            &it.time.to_string(),
            &cause,
            &before,
            &after,
            &decision,
        ]);
    }
    let advice = match breaks.iter().any(|it| it.verdict.is_none()) {
        true => {
            "factors across an undecided break are null; add --symbol and --confirm for another asset or unit, or \
             --dismiss for a real move\n"
        }
        false => "",
    };
    table.draw(&screen.terminal) + advice
}
