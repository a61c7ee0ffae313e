//! Story: two users approve a scheduled switchover, which may be blocked when its time comes.
//!
//! The switchover must not start early, or while a condition fails. It must either run with the original approvals once
//! all conditions hold, or be reported as missed.

use super::Run;
use crate::cluster::{region, warm};
use crate::directed::others;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::promotion::{Outcome, State};
use cryptorun_core::model::rules::RuleId;
use cryptorun_core::model::schedule::WINDOW;
use cryptorun_core::model::scope::Tier;
use cryptorun_core::model::users::OperatorId;
use cryptorun_core::wire::{PauseRequest, PromotionRequest};
use cryptorun_platform::disk::Keep;
use std::time::Duration;

/// The maximum error of the leader's wall clock.
const SLACK: Duration = Duration::from_secs(10);
/// The time allowed for the switchover once nothing blocks it.
const DONE_WITHIN: Duration = Duration::from_secs(120);
const HOUR_MS: u64 = 3_600_000;

/// The fault that occurs at the scheduled time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Night {
    Quiet,
    /// The leader crashes around the scheduled time.
    LeaderDies,
    /// A user has paused the scope.
    Paused,
    /// The target's worker is down for up to five minutes.
    TargetDown,
    /// The target's worker is down for longer than the switchover is attempted.
    TargetGone,
}

impl Night {
    const ALL: [Self; 5] =
        [Self::Quiet, Self::LeaderDies, Self::Paused, Self::TargetDown, Self::TargetGone];

    fn as_str(self) -> &'static str {
        match self {
            Self::Quiet => "quiet nights",
            Self::LeaderDies => "leaders that died",
            Self::Paused => "pauses",
            Self::TargetDown => "targets that were down",
            Self::TargetGone => "missed",
        }
    }
}

pub(super) async fn run(run: &mut Run<'_>) {
    let [mut to, mut desk] = others(run.holder);
    if run.world.below(2) == 0 {
        (to, desk) = (desk, to);
    }
    let night = *run.world.pick(&Night::ALL);
    let ahead = run.world.span_ms(60_000, 600_000);
    run.world.event(format_args!("{night:?}: to {to} in {ahead:?}"));
    let Some(rule) = agreed(run, desk, to, ahead).await else { return };
    run.nothing_moves_for(ahead.saturating_sub(SLACK)).await;
    match night {
        Night::Quiet => {}
        Night::LeaderDies => the_leader_dies(run).await,
        Night::Paused => paused(run, desk).await,
        Night::TargetDown | Night::TargetGone => {
            run.cluster.crash_worker(to, Keep::Everything);
            let tried = Duration::from_millis(WINDOW.0);
            let more =
                if night == Night::TargetGone { tried } else { run.world.span_ms(0, 300_000) };
            run.nothing_moves_for(2 * SLACK + more).await;
            run.cluster.start_worker(to);
        }
    }
    if night == Night::TargetGone {
        was_missed(run, rule).await;
    } else {
        goes(run, to).await;
    }
    run.told.came_about = true;
    run.count(night.as_str(), 1);
}

/// Schedules the switchover as ana and approves it as ben.
async fn agreed(run: &Run<'_>, desk: u64, to: u64, ahead: Duration) -> Option<RuleId> {
    let now = run.ask(|machine| machine.now().wall)?;
    let at =
        now + u64::try_from(ahead.as_millis()).map(cryptorun_core::types::time::Millis).ok()?;
    let request =
        PromotionRequest { at: Some(at), ..crate::workload::request_for(None, region(to)) };
    run.ruled(desk, "ana", move |api, ana, key| {
        let request = request.clone();
        async move { api.request_promotion(&ana, Some(&key), &request).await }
    })
    .await
}

async fn the_leader_dies(run: &mut Run<'_>) {
    tokio::time::sleep(run.world.span_ms(0, 20_000)).await;
    let Some(leader) = run.cluster.leader().map(|leader| leader.id) else { return };
    run.cluster.crash_node(leader, Keep::Everything);
    tokio::time::sleep(run.world.span_ms(1000, 30_000)).await;
    run.cluster.start_node(leader).await;
}

async fn paused(run: &mut Run<'_>, desk: u64) {
    let pause = run.said(desk, "eve", |api, eve, key| async move {
        let reason = "a look".to_owned();
        let group = "global".to_owned();
        let request = PauseRequest { tier: Tier::Warm, group, reason, for_ms: HOUR_MS };
        api.pause(&eve, Some(&key), request).await
    });
    if pause.await.is_none() {
        return;
    }
    let span = 2 * SLACK + run.world.span_ms(0, 300_000);
    run.nothing_moves_for(span).await;
    let resume = run.said(desk, "eve", |api, eve, key| async move {
        api.unpause(&eve, Some(&key), (Tier::Warm, "global")).await
    });
    resume.await;
}

/// Checks that exactly one promotion moves the scope, with the approvals that were given in advance.
async fn goes(run: &mut Run<'_>, to: u64) {
    let there = |machine: &Machine| {
        machine.schedule().is_empty()
            && machine.scopes()[&warm()].assigned.as_str() == region(to)
            && machine.live_lease(&warm()).is_some()
            && machine.promotions().values().all(|p| !p.is_open())
    };
    if !run.until("the switchover completed", SLACK + DONE_WITHIN, there).await {
        return;
    }
    let promotions = run.promotions();
    let people = ["ana", "ben"].map(OperatorId::from);
    let as_agreed = promotions.len() == 1
        && promotions[0].state == State::Ended(Outcome::Done)
        && promotions[0].approvals.keys().eq(&people);
    if !as_agreed {
        run.broken(format_args!("it took more than what was agreed to: {promotions:?}"));
    }
}

/// Checks that the scope stays in place, and that the missed switchover is audited and notified.
async fn was_missed(run: &mut Run<'_>, rule: RuleId) {
    run.nothing_moves_for(DONE_WITHIN).await;
    let noted = run.ask(|machine| {
        let mut entries = machine.audit().values();
        entries.any(|entry| entry.action == "missed" && entry.subject == rule.to_string())
    });
    let told = run.world.state().taken.iter().any(|call| call.text.contains("did not go to"));
    if noted != Some(true) || !told {
        run.broken(format_args!("{rule} was missed; noted: {noted:?}, told: {told}"));
    }
}
