//! The holder's region is gone for good, two people must agree, and one of them sleeps for ten minutes.
//!
//! Meanwhile nothing moves, and whoever asks is told the way: which verb is open and that another person
//! is lacking. What was asked for expires, and is asked for again while its cause lasts. The pager is
//! notified for each request, and the telephone for each that waits longer.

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
/// Detection as shipped, and what it takes to notice.
const NOTICED_AFTER: u64 = 2;
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Between the end of a request and the next.
const ASKED_AGAIN_WITHIN: Duration = Duration::from_secs(10);
/// As the ladder of a story has it, and what calls take.
const ESCALATED_AFTER: Duration = Duration::from_secs(60);
const SLACK: Duration = Duration::from_secs(4);
/// From ben's approval until it is done.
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

/// Ana puts her name to whatever waits; that alone moves nothing. Once noticed, something always waits.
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
                run.broken(format_args!("nothing waits for people for {idle:?}"));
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

/// What `GET /v1/explain` answers ana about that target: a verb is open, and lacks a person.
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
    // Where ana stands behind what waits there is nothing more for her to type.
    let goes_on = said.command.is_some() || said.waiting.is_some();
    if said.decision.choice != Choice::Ask || !lacks_people || !goes_on {
        run.broken(format_args!("explain {} names no way: {said:?}", region(place)));
    }
    run.count("answers that name the way", 1);
}

/// The pager at once, the telephone a minute later, both before its end; and that it ended.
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

/// The second person agrees, and it is done.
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
