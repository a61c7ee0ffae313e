//! `config history`: lists configuration changes and their approvers.

use super::format_edits;
use crate::{CommandResult, Context, Exit};
use cryptorun_core::model::rules::{RuleDiff, RuleState};
use cryptorun_core::wire::RuleStatus;
use cryptorun_view::render::text::{format_time, one_line};

pub async fn run(context: &mut Context) -> CommandResult {
    let mut rules: Vec<RuleStatus> = context.client.get("/v1/rules").await?;
    rules.retain(|status| matches!(status.rule.change, RuleDiff::Configuration { .. }));
    context.show(&rules, |rules, _| match rules.is_empty() {
        true => "nothing has changed since the cluster was initialized\n".to_owned(),
        false => rules.iter().map(format_change).collect(),
    })?;
    Ok(Exit::Done)
}

fn format_change(RuleStatus { rule, .. }: &RuleStatus) -> String {
    let RuleDiff::Configuration { edits } = rule.change.redacted(rule.id) else {
        return String::new();
    };
    let approvers: Vec<String> = rule.approvals.keys().map(ToString::to_string).collect();
    let (state, at) = match &rule.state {
        RuleState::Waiting => ("waits for approval".to_owned(), rule.opened),
        RuleState::Ended(outcome) => {
            (one_line(&outcome.to_string()), rule.ended.unwrap_or(rule.opened))
        }
    };
    let reason = rule.reason.clone().unwrap_or("no reason given".into());
    let (id, at, approvers) = (rule.id, format_time(at.wall), approvers.join(", "));
    format!("{id} {at} {state} · {approvers}: {reason}\n{}", format_edits(&edits))
}
