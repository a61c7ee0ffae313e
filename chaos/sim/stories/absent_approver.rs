//! Story: the holder's region is lost permanently, and one of the two required approvers is absent for ten minutes.
//!
//! Meanwhile the scope must not move, and `explain` must report the available action and the missing approval. A
//! request expires, and is renewed while its cause lasts. The pager is notified of each request, and the phone of each
//! request that keeps waiting.

use super::{Run, awaiting_approval};
use crate::api_client;
use crate::cluster::{region, warm_scope};
use crate::directed::other_regions;
use crate::network::USER;
use crate::pager::{PAGER, PHONE};
use cryptorun_control::service::ReadQuery;
use cryptorun_core::model::change::Change;
use cryptorun_core::model::decision::Choice;
use cryptorun_core::model::notify::NoticeEvent;
use cryptorun_core::model::promotion::{Promotion, PromotionOutcome, State};
use cryptorun_core::model::scope::Tier;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
const MINUTES: u64 = 10;
/// The number of minutes within which the loss of the region must be detected: the default detection time plus the
/// controller's reaction time.
const DETECTION_MINUTES: u64 = 2;
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum time between the end of one request and the next request.
const MAX_REQUEST_GAP: Duration = Duration::from_secs(10);
/// How long a request stays unanswered in a story before it is escalated to the second notification driver. `SLACK`
/// allows for delivery times.
const ESCALATION_DELAY: Duration = Duration::from_secs(60);
const SLACK: Duration = Duration::from_secs(4);
/// The time allowed from the return of the absent approver to the end of the promotion.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) async fn run(run: &mut Run<'_>) {
    let holder = run.initial_holder;
    run.cluster.kill_region(holder);
    for minute in 1..=MINUTES {
        approve_alone_for(run, MINUTE, minute > DETECTION_MINUTES).await;
        if minute >= DETECTION_MINUTES {
            for region_id in other_regions(holder) {
                check_explanation(run, region_id).await;
            }
        }
        if run.world.has_violation() {
            return;
        }
    }
    let expired = |p: &&Promotion| p.state == State::Ended(PromotionOutcome::Expired);
    let expired: Vec<Promotion> = run.promotions().iter().filter(expired).cloned().collect();
    run.count("requests that expired", expired.len() as u64);
    run.result.incident_occurred = expired.len() >= 2;
    expired.iter().for_each(|promotion| check_escalation(run, promotion));
    approve_and_complete(run).await;
}

/// For `span`, approves every waiting request as only one user, and checks that the scope does not move. If `noticed`
/// is set, the region's loss has already been detected, so a request must always be waiting.
async fn approve_alone_for(run: &mut Run<'_>, span: Duration, noticed: bool) {
    let end = run.world.now() + span;
    let mut idle = Duration::ZERO;
    while run.world.now() < end && !run.world.has_violation() {
        tokio::time::sleep(POLL_INTERVAL.min(end - run.world.now())).await;
        run.check_unmoved();
        let promotions = run.promotions();
        let Some(waits) = awaiting_approval(&promotions).next() else {
            idle += POLL_INTERVAL;
            if noticed && idle > MAX_REQUEST_GAP {
                run.fail(format_args!("no request awaits approval for {idle:?}"));
            }
            continue;
        };
        idle = Duration::ZERO;
        if waits.approvals.is_empty() {
            run.approve_as(other_regions(run.initial_holder)[0], "ana", waits).await;
            run.count("approvals of one person", 1);
        }
    }
}

/// Checks that `GET /v1/explain` offers ana a promotion to this region, and reports a missing approval.
async fn check_explanation(run: &mut Run<'_>, region_id: u64) {
    let (Some(ana), Some(leader)) =
        (api_client::caller(USER + region_id, "ana"), run.cluster.leader())
    else {
        return;
    };
    let scope = (Tier::Warm, warm_scope().group);
    let response =
        leader.api.explain(&ana, (scope.0, &scope.1), region(region_id), ReadQuery::default());
    let explanation = match response.await {
        Ok(explanation) => explanation,
        Err(error) => return run.fail(format_args!("explain {}: {error}", region(region_id))),
    };
    let mut changes = explanation.decision.changes.iter();
    let lacks_people = changes.any(|change| matches!(change, Change::MorePeople { missing: 1.. }));
    // There is no command to suggest if ana has already approved the waiting request.
    let has_next_step = explanation.command.is_some() || explanation.waiting.is_some();
    if explanation.decision.choice != Choice::Ask || !lacks_people || !has_next_step {
        run.fail(format_args!("explain {} suggests no action: {explanation:?}", region(region_id)));
    }
    run.count("answers that name the way", 1);
}

/// Checks the notifications of an expired request: it was sent to the pager and a minute later to the phone, and users
/// were notified both shortly before it expired and when it ended.
fn check_escalation(run: &mut Run<'_>, promotion: &Promotion) {
    let notified = |driver, event| run.notified_at(driver, promotion, event);
    let (pager, phone) = (notified(PAGER, NoticeEvent::Asked), notified(PHONE, NoticeEvent::Asked));
    let (soon, over) =
        (notified(PHONE, NoticeEvent::Expiring), notified(PAGER, NoticeEvent::Ended));
    let (Some(pager), Some(phone), Some(_), Some(_)) = (pager, phone, soon, over) else {
        let times = (pager, phone, soon, over);
        return run.fail(format_args!("{} was not escalated: {times:?}", promotion.id));
    };
    let between = phone.saturating_sub(pager);
    if between < ESCALATION_DELAY - SLACK || between > ESCALATION_DELAY + SLACK {
        run.fail(format_args!("{}: the telephone {between:?} after the pager", promotion.id));
    }
    run.count("requests that were escalated", 1);
}

/// Adds the second approval, and checks that the promotion completes.
async fn approve_and_complete(run: &mut Run<'_>) {
    let end = run.world.now() + PROMOTION_TIMEOUT;
    while run.world.now() < end && !run.world.has_violation() {
        tokio::time::sleep(run.world.random_ms(300, 900)).await;
        let promotions = run.promotions();
        if promotions.iter().any(|p| p.state == State::Ended(PromotionOutcome::Done)) {
            return;
        }
        let Some(waits) = awaiting_approval(&promotions).next() else { continue };
        run.approve_as_both(other_regions(run.initial_holder)[0], waits).await;
    }
    run.fail(format_args!("it is not done though two agreed: {:?}", run.promotions()));
}
