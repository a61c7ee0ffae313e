//! Story: the holder's region is lost permanently, and one of the two required approvers is absent for ten minutes.
//!
//! Meanwhile the scope must not move, and `explain` must report the available action and the missing approval. A
//! request expires, and is renewed while its cause lasts. The pager is notified of each request, and the phone of each
//! request that keeps waiting.

use super::{Run, waiting};
use crate::api_client;
use crate::cluster::{region, warm};
use crate::directed::others;
use crate::network::PERSON;
use crate::pager::{PAGER, PHONE};
use cryptorun_control::api::ReadQuery;
use cryptorun_core::model::change::Change;
use cryptorun_core::model::decision::Choice;
use cryptorun_core::model::notify::Event;
use cryptorun_core::model::promotion::{Outcome, Promotion, State};
use cryptorun_core::model::scope::Tier;
use cryptorun_platform::disk::Keep;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
const MINUTES: u64 = 10;
/// The minutes within which the loss must be detected: the default detection time plus reaction time.
const NOTICED_AFTER: u64 = 2;
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum time between the end of one request and the next request.
const ASKED_AGAIN_WITHIN: Duration = Duration::from_secs(10);
/// The delay of the second escalation level in stories. `SLACK` allows for delivery times.
const ESCALATED_AFTER: Duration = Duration::from_secs(60);
const SLACK: Duration = Duration::from_secs(4);
/// The time allowed from ben's return to the end of the promotion.
const DONE_WITHIN: Duration = Duration::from_secs(120);

pub(super) async fn run(run: &mut Run<'_>) {
    let holder = run.holder;
    run.cluster.crash_node(holder, Keep::Everything);
    run.cluster.crash_worker(holder, Keep::Everything);
    for minute in 1..=MINUTES {
        ana_agrees_for(run, MINUTE, minute > NOTICED_AFTER).await;
        if minute >= NOTICED_AFTER {
            for place in others(holder) {
                names_the_way(run, place).await;
            }
        }
        if run.world.is_bad() {
            return;
        }
    }
    let expired = |p: &&Promotion| p.state == State::Ended(Outcome::Expired);
    let expired: Vec<Promotion> = run.promotions().iter().filter(expired).cloned().collect();
    run.count("requests that expired", expired.len() as u64);
    run.told.came_about = expired.len() >= 2;
    expired.iter().for_each(|promotion| was_escalated(run, promotion));
    ben_wakes(run).await;
}

/// Approves every waiting request as ana for `span`, and checks that the scope does not move. Once the loss is
/// `noticed`, a request must always be waiting.
async fn ana_agrees_for(run: &mut Run<'_>, span: Duration, noticed: bool) {
    let end = run.world.now() + span;
    let mut idle = Duration::ZERO;
    while run.world.now() < end && !run.world.is_bad() {
        tokio::time::sleep(POLL_INTERVAL.min(end - run.world.now())).await;
        run.nothing_moved();
        let promotions = run.promotions();
        let Some(waits) = waiting(&promotions).next() else {
            idle += POLL_INTERVAL;
            if noticed && idle > ASKED_AGAIN_WITHIN {
                run.broken(format_args!("no request awaits approval for {idle:?}"));
            }
            continue;
        };
        idle = Duration::ZERO;
        if waits.approvals.is_empty() {
            run.agrees(others(run.holder)[0], "ana", waits).await;
            run.count("approvals of one person", 1);
        }
    }
}

/// Checks that `GET /v1/explain` offers ana a promotion to this region, and reports a missing approval.
async fn names_the_way(run: &mut Run<'_>, place: u64) {
    let (Some(ana), Some(leader)) =
        (api_client::caller(PERSON + place, "ana"), run.cluster.leader())
    else {
        return;
    };
    let scope = (Tier::Warm, warm().group);
    let asked = leader.api.explain(&ana, (scope.0, &scope.1), region(place), ReadQuery::default());
    let said = match asked.await {
        Ok(said) => said,
        Err(error) => return run.broken(format_args!("explain {}: {error}", region(place))),
    };
    let lacks_people = said
        .decision
        .changes
        .iter()
        .any(|change| matches!(change, Change::MorePeople { missing: 1.. }));
    // There is no command to suggest if ana has already approved the waiting request.
    let goes_on = said.command.is_some() || said.waiting.is_some();
    if said.decision.choice != Choice::Ask || !lacks_people || !goes_on {
        run.broken(format_args!("explain {} suggests no action: {said:?}", region(place)));
    }
    run.count("answers that name the way", 1);
}

/// Checks that an expired request was sent to the pager, a minute later to the phone, and that its imminent expiry and
/// its end were notified.
fn was_escalated(run: &mut Run<'_>, promotion: &Promotion) {
    let notified = |driver, event| run.notified(driver, promotion, event);
    let (pager, phone) = (notified(PAGER, Event::Asked), notified(PHONE, Event::Asked));
    let (soon, over) = (notified(PHONE, Event::Expiring), notified(PAGER, Event::Ended));
    let (Some(pager), Some(phone), Some(_), Some(_)) = (pager, phone, soon, over) else {
        let told = (pager, phone, soon, over);
        return run.broken(format_args!("{} was not escalated: {told:?}", promotion.id));
    };
    let between = phone.saturating_sub(pager);
    if between < ESCALATED_AFTER - SLACK || between > ESCALATED_AFTER + SLACK {
        run.broken(format_args!("{}: the telephone {between:?} after the pager", promotion.id));
    }
    run.count("requests that were escalated", 1);
}

/// Adds the second approval, and checks that the promotion completes.
async fn ben_wakes(run: &mut Run<'_>) {
    let end = run.world.now() + DONE_WITHIN;
    while run.world.now() < end && !run.world.is_bad() {
        tokio::time::sleep(run.world.span_ms(300, 900)).await;
        let promotions = run.promotions();
        if promotions.iter().any(|p| p.state == State::Ended(Outcome::Done)) {
            return;
        }
        let Some(waits) = waiting(&promotions).next() else { continue };
        run.both_agree(others(run.holder)[0], waits).await;
    }
    run.broken(format_args!("it is not done though two agreed: {:?}", run.promotions()));
}
