//! The state of the requests that were approved on the public console.

use crate::monitor::NodeSnapshot;
use crate::public::site::{ApprovalSite, Receipt};
use crate::views::approvals::rule_state;
use crate::views::widgets::DisplaySeverity::{self, Bad, Busy, Good};
use crate::views::widgets::badge;
use cryptorun_core::model::promotion::{Promotion, PromotionOutcome, State};
use cryptorun_core::model::statement::ProposalId;
use cryptorun_core::wire::RuleStatus;
use cryptorun_view::render::promotion::state;
use cryptorun_view::render::text::list;
use futures_util::future::join_all;
use maud::{Markup, html};
use std::collections::BTreeSet;

/// A request's summary and its state.
struct Progress {
    severity: DisplaySeverity,
    what: String,
    state: String,
}

pub async fn render(site: &ApprovalSite, snapshot: &NodeSnapshot, receipts: &[Receipt]) -> Markup {
    let requests: BTreeSet<ProposalId> = receipts.iter().map(|it| it.request).collect();
    let found = join_all(requests.iter().map(|it| progress(site, snapshot, *it))).await;
    html! {
        @for (request, progress) in requests.iter().zip(found) {
            @let users = receipts.iter().filter(|it| it.request == *request).map(|it| &it.user);
            @let severity = progress.as_ref().map_or(Busy, |it| it.severity);
            section class={ "panel outcome " (severity.class()) } data-reload[severity == Busy] {
                p { (badge(Good, format_args!("{} approved {request}", list(users)))) }
                @if let Some(it) = progress { p.terms { (it.what) } p { (it.state) } }
            }
        }
    }
}

async fn progress(
    site: &ApprovalSite,
    snapshot: &NodeSnapshot,
    request: ProposalId,
) -> Option<Progress> {
    Some(match (request, snapshot.promotion(request)) {
        (_, Some(open)) => of_promotion(&open.promotion),
        (ProposalId::Promotion(id), None) => {
            of_promotion(&site.promotions.ended(id, snapshot).await.value?.promotion)
        }
        (ProposalId::Rule(id), None) => of_rule(&*site.promotions.rule(id, snapshot).await.value?),
    })
}

fn of_promotion(promotion: &Promotion) -> Progress {
    let Promotion { scope, from, to, .. } = promotion;
    let severity = match promotion.state {
        State::Waiting | State::Running => Busy,
        State::Ended(PromotionOutcome::Done) => Good,
        State::Ended(_) => Bad,
    };
    Progress { severity, what: format!("{scope}: {from} → {to}"), state: state(promotion) }
}

fn of_rule(rule: &RuleStatus) -> Progress {
    let (severity, state) = rule_state(rule);
    Progress { severity, what: rule.what.clone(), state }
}
