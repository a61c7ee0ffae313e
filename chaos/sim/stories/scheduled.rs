//! Story: two users approve a scheduled switchover, which may be blocked when its time comes.
//!
//! The switchover must not start early, or while a condition fails. It must either run with the original approvals once
//! all conditions hold, or be reported as missed.

use super::{Run, is_held_and_idle};
use crate::cluster::{region, warm_scope};
use crate::directed::other_regions;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::promotion::{PromotionOutcome, State};
use cryptorun_core::model::rules::RuleId;
use cryptorun_core::model::schedule::ATTEMPT_WINDOW;
use cryptorun_core::model::scope::Tier;
use cryptorun_core::model::users::OperatorId;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{PauseRequest, PromotionRequest};
use cryptorun_platform::disk::CrashSurvival;
use std::time::Duration;

/// The maximum error of the leader's wall clock.
const MAX_WALL_CLOCK_ERROR: Duration = Duration::from_secs(10);
/// The time allowed for the switchover once nothing blocks it.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(120);
const PAUSE_DURATION_MS: u64 = 3_600_000;

/// The fault that occurs at the scheduled time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Obstacle {
    Nothing,
    /// The leader crashes around the scheduled time.
    LeaderDies,
    /// A user has paused the scope.
    Paused,
    /// The target's worker is down for up to five minutes.
    TargetDown,
    /// The target region's worker stays down until the controller has stopped attempting the scheduled switchover.
    TargetGone,
}

impl Obstacle {
    const ALL: [Self; 5] =
        [Self::Nothing, Self::LeaderDies, Self::Paused, Self::TargetDown, Self::TargetGone];

    fn as_str(self) -> &'static str {
        match self {
            Self::Nothing => "quiet nights",
            Self::LeaderDies => "leaders that died",
            Self::Paused => "pauses",
            Self::TargetDown => "targets that were down",
            Self::TargetGone => "missed",
        }
    }
}

pub(super) async fn run(run: &mut Run<'_>) {
    let [mut to, mut user_region] = other_regions(run.initial_holder);
    if run.world.random_below(2) == 0 {
        (to, user_region) = (user_region, to);
    }
    let obstacle = *run.world.pick(&Obstacle::ALL);
    let ahead = run.world.random_ms(60_000, 600_000);
    run.world.trace(format_args!("{obstacle:?}: to {to} in {ahead:?}"));
    let Some(rule) = schedule_switchover(run, user_region, to, ahead).await else { return };
    run.check_unmoved_for(ahead.saturating_sub(MAX_WALL_CLOCK_ERROR)).await;
    match obstacle {
        Obstacle::Nothing => {}
        Obstacle::LeaderDies => restart_leader(run).await,
        Obstacle::Paused => pause_and_resume(run, user_region).await,
        Obstacle::TargetDown | Obstacle::TargetGone => {
            run.cluster.crash_worker(to, CrashSurvival::Everything);
            let more = match obstacle {
                Obstacle::TargetGone => ATTEMPT_WINDOW.to_duration(),
                _ => run.world.random_ms(0, 300_000),
            };
            run.check_unmoved_for(2 * MAX_WALL_CLOCK_ERROR + more).await;
            run.cluster.start_worker(to);
        }
    }
    if obstacle == Obstacle::TargetGone {
        check_missed(run, rule).await;
    } else {
        check_completed(run, to).await;
    }
    run.result.incident_occurred = true;
    run.count(obstacle.as_str(), 1);
}

/// Schedules the switchover as the test user ana, and approves it as the test user ben.
async fn schedule_switchover(
    run: &Run<'_>,
    user_region: u64,
    to: u64,
    ahead: Duration,
) -> Option<RuleId> {
    let now = run.query_leader(|machine| machine.now().wall)?;
    let at = now + Millis::from(ahead);
    let request = PromotionRequest {
        at: Some(at),
        ..crate::workload::build_promotion_request(None, region(to))
    };
    let rule_id = run.change_rule(user_region, "ana", async move |api, ana, key| {
        api.request_promotion(&ana, Some(&key), &request).await
    });
    rule_id.await
}

async fn restart_leader(run: &mut Run<'_>) {
    tokio::time::sleep(run.world.random_ms(0, 20_000)).await;
    let Some(leader) = run.cluster.leader().map(|leader| leader.id) else { return };
    run.cluster.crash_node(leader, CrashSurvival::Everything);
    tokio::time::sleep(run.world.random_ms(1000, 30_000)).await;
    run.cluster.start_node(leader).await;
}

async fn pause_and_resume(run: &mut Run<'_>, user_region: u64) {
    let pause = run.call_as(user_region, "eve", |api, eve, key| async move {
        let reason = "a look".to_owned();
        let group = "global".to_owned();
        let request = PauseRequest { tier: Tier::Warm, group, reason, for_ms: PAUSE_DURATION_MS };
        api.pause(&eve, Some(&key), request).await
    });
    if pause.await.is_none() {
        return;
    }
    let span = 2 * MAX_WALL_CLOCK_ERROR + run.world.random_ms(0, 300_000);
    run.check_unmoved_for(span).await;
    let resume = run.call_as(user_region, "eve", |api, eve, key| async move {
        api.unpause(&eve, Some(&key), (Tier::Warm, "global")).await
    });
    resume.await;
}

/// Checks that exactly one promotion moves the scope, with the approvals that were given in advance.
async fn check_completed(run: &mut Run<'_>, to: u64) {
    let there = |machine: &Machine| {
        machine.schedule().is_empty()
            && machine.scopes()[&warm_scope()].assigned.as_str() == region(to)
            && is_held_and_idle(machine)
    };
    if !run
        .wait_until("the switchover completed", MAX_WALL_CLOCK_ERROR + PROMOTION_TIMEOUT, there)
        .await
    {
        return;
    }
    let promotions = run.promotions();
    let people = ["ana", "ben"].map(OperatorId::from);
    let as_agreed = promotions.len() == 1
        && promotions[0].state == State::Ended(PromotionOutcome::Done)
        && promotions[0].approvals.keys().eq(&people);
    if !as_agreed {
        run.fail(format_args!("it took more than what was agreed to: {promotions:?}"));
    }
}

/// Checks that the scope stays in place, and that the missed switchover is audited and notified.
async fn check_missed(run: &mut Run<'_>, rule: RuleId) {
    run.check_unmoved_for(PROMOTION_TIMEOUT).await;
    let audited = run.query_leader(|machine| {
        let mut entries = machine.audit().values();
        entries.any(|entry| entry.action == "missed" && entry.subject == rule.to_string())
    });
    let notified =
        run.world.state().delivered_notices.iter().any(|call| call.text.contains("did not go to"));
    if audited != Some(true) || !notified {
        run.fail(format_args!("{rule} was missed; noted: {audited:?}, told: {notified}"));
    }
}
