//! `config history`: lists configuration changes and their approvers.

use super::lines;
use crate::Ended;
use crate::invocation::Context;
use cryptorun_core::model::rules::{Change, State};
use cryptorun_core::wire::RuleStatus;
use cryptorun_view::exit::Exit;
use cryptorun_view::render::text::moment;

pub async fn run(context: &mut Context) -> Ended {
    let mut rules: Vec<RuleStatus> = context.client.get("/v1/rules").await?;
    rules.retain(|status| matches!(status.rule.change, Change::Configuration { .. }));
    context.show(&rules, |rules, _| match rules.is_empty() {
        true => "nothing has changed since the cluster was initialized\n".to_owned(),
        false => rules.iter().map(told).collect(),
    })?;
    Ok(Exit::Done)
}

fn told(RuleStatus { rule, .. }: &RuleStatus) -> String {
    let Change::Configuration { edits } = rule.change.shown(rule.id) else { return String::new() };
    let people: Vec<String> = rule.approvals.keys().map(ToString::to_string).collect();
    let (state, at) = match &rule.state {
        State::Waiting => ("waits for approval".to_owned(), rule.opened),
        State::Ended(outcome) => (outcome.to_string(), rule.ended.unwrap_or(rule.opened)),
    };
    let why = rule.reason.as_deref().unwrap_or("no reason given");
    let head = format!("{} {} {state} · {}: {why}\n", rule.id, moment(at.wall), people.join(", "));
    head + &lines(&edits)
}
