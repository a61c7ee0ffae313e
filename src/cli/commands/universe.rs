//! `cryptorun universe`: lists the pairs that the scopes' rules select, now or in the past.

use super::selection::SourceArgs;
use crate::{CommandResult, Context, Exit, Failure};
use clap::Args;
use cryptorun_core::model::config::market::VENUES;
use cryptorun_core::types::symbol::venue_alias;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::{UniverseRow, UniverseRuleStatus, UniverseStatus};
use cryptorun_view::args::{ClientArgs, Format, ScopeFilter, parse_time_or_age};
use cryptorun_view::render::table::Table;
use cryptorun_view::render::text::{format_time, list, one_line, or_none};
use cryptorun_view::terminal::TerminalInfo;

#[derive(Clone, Debug, Args)]
pub struct Universe {
    #[command(flatten)]
    pub client: ClientArgs,
    #[command(flatten)]
    scopes: ScopeFilter,
    #[command(flatten)]
    sources: SourceArgs,
    /// List the pairs of this time, date or age, such as 2026-01-31 or 30d
    #[arg(long, value_name = "TIME", value_parser = parse_time_or_age)]
    at: Option<WallTime>,
    /// List every period in which a pair was selected
    #[arg(long, conflicts_with = "at")]
    history: bool,
}

pub(crate) async fn run(args: Universe, context: &mut Context) -> CommandResult {
    let venues: Vec<&str> =
        args.sources.venues.iter().map(|it| venue(it)).collect::<Result<_, _>>()?;
    let path = match args.at {
        Some(at) => format!("/v1/universe?at={at}"),
        None => format!("/v1/universe?history={}", args.history),
    };
    let UniverseStatus { mut rules, mut rows } = context.client.get(&path).await?;
    args.scopes.require_match(rules.iter().map(|it| &it.scope))?;
    rules.retain(|it| {
        args.scopes.matches(&it.scope) && (venues.is_empty() || venues.contains(&&*it.venue))
    });
    // A cold scope that shares its pairs would repeat every row.
    let listed = rules.iter().filter(|it| it.shares.is_none() || args.scopes.tier.is_some());
    let symbols = &args.sources.symbols;
    rows.retain(|UniverseRow { scope, span }| {
        listed.clone().any(|it| it.scope == *scope && it.venue == span.venue)
            && (symbols.is_empty() || symbols.contains(&span.symbol))
    });
    for rule in listed.filter(|it| args.at.is_some_and(|at| at < it.recorded_since)) {
        let UniverseRuleStatus { scope, venue, recorded_since, .. } = rule;
        context.screen.print_stderr(format_args!(
            "note: the pairs of {scope} at {venue} are recorded only from {}",
            format_time(*recorded_since)
        ));
    }
    if context.format == Format::Csv && rows.is_empty() {
        context.screen.write_result("scope,venue,symbol,since,until,ended_by\n")?;
        return Ok(Exit::Done);
    }
    context
        .show(&UniverseStatus { rules, rows }, |status, screen| render(status, &screen.terminal))?;
    Ok(Exit::Done)
}

fn venue(name: &str) -> Result<&'static str, Failure> {
    let lowercase = name.trim().to_lowercase();
    let known = VENUES.into_iter().find(|it| *it == venue_alias(&lowercase));
    known.ok_or_else(|| Failure::usage(format!("no venue '{name}'; known: {}", VENUES.join(", "))))
}

fn render(UniverseStatus { rules, rows }: &UniverseStatus, terminal: &TerminalInfo) -> String {
    if rules.is_empty() {
        return "no scope selects these pairs by a rule; add a pattern such as \"*/USD\" to a scope's `symbols`\n".to_owned();
    }
    let has_ends = rows.iter().any(|row| !row.span.is_open());
    let mut table = Table::new(&["SCOPE", "VENUE", "SYMBOL", "SINCE"]);
    if has_ends {
        table = table.column("UNTIL").column("ENDED BY");
    }
    for UniverseRow { scope, span } in rows {
        let cells = [
            scope.to_string(),
            span.venue.clone(),
            span.symbol.to_string(),
            format_time(span.since),
        ];
        let end =
            [or_none(span.until.map(format_time)), or_none(span.ended_by.map(|it| it.as_str()))];
        table.push(
            cells.into_iter().chain(end.into_iter().filter(|_| has_ends)).map(Into::into).collect(),
        );
    }
    let table = if rows.is_empty() { "no pair\n".to_owned() } else { table.draw(terminal) };
    rules.iter().fold(table + "\n", |text, rule| text + &describe_rule(rule) + "\n")
}

fn describe_rule(status: &UniverseRuleStatus) -> String {
    let UniverseRuleStatus { scope, venue, rule, named, shares, pairs, evaluated, problem, .. } =
        status;
    let noun = if *pairs == 1 { "pair" } else { "pairs" };
    let mut parts = vec![match (rule, shares) {
        (None, _) => "no rule any more".to_owned(),
        (_, Some(warm)) => format!("the pairs of {warm}"),
        (Some(rule), None) => format!("{pairs} {noun} now, by the rule {rule}"),
    }];
    parts.extend((!named.is_empty()).then(|| format!("always {}", list(named))));
    if rule.is_some() && shares.is_none() {
        let waits = (!evaluated).then(|| "the holder has not evaluated it yet".to_owned());
        parts.extend(
            problem.as_deref().map(|it| format!("cannot update: {}", one_line(it))).or(waits),
        );
    }
    format!("{scope} at {venue}: {}", parts.join(" · "))
}
