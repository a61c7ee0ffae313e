//! Story: the holder's region is lost permanently, one of the two required approvers is absent, and the `on_silence`
//! policy accepts a single approval after ten minutes.
//!
//! The ten minutes start at the first delivered notification. In half of the runs all drivers fail at first, and that
//! time must not count. Zero approvals are never enough, and neither is one if the known loss exceeds the policy's
//! limit. Leadership may move during the wait.

use super::Run;
use crate::directed::{hand_lead, others};
use crate::network::WORKER;
use crate::pager::{MAX_LOSS_ROWS, PAGER, PHONE};
use cryptorun_core::model::notify::Event;
use cryptorun_core::model::promotion::{Outcome, Promotion, State};
use cryptorun_platform::disk::Keep;
use std::time::Duration;

const WHY: &str = "story_silence";
/// A multiplier that decorrelates seeds, because a batch gives each story seeds at a fixed stride.
const GOLDEN: u64 = 0x9E37_79B9_7F4A_7C15;
/// How long replication is cut before the holder is lost: several batches.
const LAG_MS: (u64, u64) = (4000, 9000);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The wait that the `on_silence` policy configures.
const SILENCE: Duration = Duration::from_secs(600);
/// Allows for LogTime lagging true time through clock error, and for the wait until the next tick.
const SLACK: Duration = Duration::from_secs(10);
/// How long all notification drivers fail.
const UNREACHED: Duration = Duration::from_secs(180);
/// The time allowed for a delivery once the drivers work. Retries back off to one minute.
const REACHED_WITHIN: Duration = Duration::from_secs(70);
/// The time allowed from the end of the wait to the end of the promotion.
const DONE_WITHIN: Duration = Duration::from_secs(120);

pub(super) async fn run(run: &mut Run<'_>) {
    // Derive the variant from the seed itself, not from a random draw, so that a known seed selects each variant.
    let (holder, mixed) = (run.holder, run.world.seed().wrapping_mul(GOLDEN) >> 56);
    let (unreached, ana_says_yes, lag) = (mixed % 2 == 1, mixed & 6 != 0, (mixed >> 3) % 3 == 0);
    if unreached {
        let both = [PAGER, PHONE].map(str::to_owned);
        run.world.state().silent_drivers.extend(both);
    }
    if lag {
        others_lag(run).await;
    }
    run.cluster.crash_node(holder, Keep::Everything);
    run.cluster.crash_worker(holder, Keep::Everything);
    run.world.state().network.mend(WHY);
    let Some(asked) = run.asked(None).await else { return };
    if ana_says_yes {
        run.agrees(others(holder)[0], "ana", &asked).await;
    }
    if unreached {
        run.nothing_moves_for(UNREACHED).await;
        run.world.state().silent_drivers.clear();
    }
    let Some(notified) = notified(run, &asked).await else { return };
    let moves = run.world.span_ms(0, 500_000);
    run.nothing_moves_for(moves).await;
    lead_elsewhere(run).await;
    let left = (notified + SILENCE).saturating_sub(run.world.now() + SLACK);
    run.nothing_moves_for(left).await;
    let fits = asked.loss.known && asked.loss.rows <= MAX_LOSS_ROWS;
    if ana_says_yes && fits {
        goes(run, &asked).await;
        run.told.came_about = true;
    } else {
        run.nothing_moves_for(DONE_WITHIN).await;
        run.count(if fits { "nobody said yes" } else { "too much to lose" }, 1);
        run.both_agree(others(holder)[0], &asked).await;
        goes(run, &asked).await;
    }
}

/// Cuts replication, so that the holder writes records that the nodes know of but no other region has.
async fn others_lag(run: &Run<'_>) {
    let (world, holder) = (run.world, run.holder);
    let data = others(holder).map(|place| WORKER + place);
    world.state().network.cut_both(&[WORKER + holder], &data, WHY);
    world.event(format_args!("{holder} loses its data path"));
    tokio::time::sleep(world.span_ms(LAG_MS.0, LAG_MS.1)).await;
}

/// Waits for the first delivered notification of the request, and returns its time.
async fn notified(run: &mut Run<'_>, asked: &Promotion) -> Option<Duration> {
    let end = run.world.now() + REACHED_WITHIN;
    while run.world.now() < end && !run.world.is_bad() {
        let taken = [PAGER, PHONE].map(|driver| run.notified(driver, asked, Event::Asked));
        if let Some(first) = taken.into_iter().flatten().min() {
            return Some(first);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    run.broken(format_args!(
        "no notification is delivered for {} within {REACHED_WITHIN:?}",
        asked.id
    ));
    None
}

/// Transfers leadership to another running node, if there is one.
async fn lead_elsewhere(run: &Run<'_>) {
    let Some(leader) = run.cluster.leader() else { return };
    let to = run.world.state().nodes.keys().copied().find(|id| *id != leader.id);
    if let Some(to) = to {
        hand_lead(run.world, &leader, to).await;
    }
}

/// Checks that the promotion completes, and that it has an `on_silence` audit entry exactly if ana's approval was the
/// only one.
async fn goes(run: &mut Run<'_>, asked: &Promotion) {
    let id = asked.id;
    let done = run
        .until("it is done", DONE_WITHIN, |machine| {
            let found = machine.promotions().get(&id);
            found.is_some_and(|p| p.state == State::Ended(Outcome::Done))
        })
        .await;
    let alone = run.promotions().iter().any(|p| p.id == id && p.approvals.len() == 1);
    let named = run.ask(|machine| {
        let mut entries = machine.audit().values();
        entries.any(|e| {
            e.action == "on_silence" && e.subject == id.to_string() && e.detail.contains("ana")
        })
    });
    if done && alone != (named == Some(true)) {
        run.broken(format_args!(
            "{id} went with one person: {alone}; the audit says so: {named:?}"
        ));
    }
    run.count(if alone { "went after silence" } else { "went with two people" }, 1);
}
