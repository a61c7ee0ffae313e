//! The holder's region is gone for good, two people must agree, one of them sleeps, and the policy leaves
//! it to the other after ten minutes.
//!
//! The ten minutes begin when somebody was notified: in half of the runs no driver reaches anybody for a while,
//! and that while does not count. Nobody's yes is never enough, nor is one where rows are missing that the
//! holder is known to have had. Leadership may move meanwhile.

use super::Run;
use crate::directed::{hand_lead, others};
use crate::network::WORKER;
use crate::pager::{MAX_LOSS_ROWS, PAGER, PHONE};
use cryptorun_core::model::notify::Event;
use cryptorun_core::model::promotion::{Outcome, Promotion, State};
use cryptorun_platform::disk::Keep;
use std::time::Duration;

const WHY: &str = "story_silence";
/// Spreads neighbouring seeds: stories told together take every seventh.
const GOLDEN: u64 = 0x9E37_79B9_7F4A_7C15;
/// Several batches long.
const LAG_MS: (u64, u64) = (4000, 9000);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// As the policy says.
const SILENCE: Duration = Duration::from_secs(600);
/// LogTime may run behind true time by what clocks may be off, and a little waits for a tick.
const SLACK: Duration = Duration::from_secs(10);
/// Drivers are out of order for so long.
const UNREACHED: Duration = Duration::from_secs(180);
/// From the first try that succeeds: tries grow a minute apart.
const REACHED_WITHIN: Duration = Duration::from_secs(70);
/// From the end of the silence until it is done.
const DONE_WITHIN: Duration = Duration::from_secs(120);

pub(super) async fn run(run: &mut Run<'_>) {
    // By the seed itself, so that each of these is told by a seed that one can name.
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

/// What the holder writes now the nodes know of, and no other region has.
async fn others_lag(run: &Run<'_>) {
    let (world, holder) = (run.world, run.holder);
    let data = others(holder).map(|place| WORKER + place);
    world.state().network.cut_both(&[WORKER + holder], &data, WHY);
    world.event(format_args!("{holder} loses its data path"));
    tokio::time::sleep(world.span_ms(LAG_MS.0, LAG_MS.1)).await;
}

/// When somebody first took a call about it.
async fn notified(run: &mut Run<'_>, asked: &Promotion) -> Option<Duration> {
    let end = run.world.now() + REACHED_WITHIN;
    while run.world.now() < end && !run.world.is_bad() {
        let taken = [PAGER, PHONE].map(|driver| run.notified(driver, asked, Event::Asked));
        if let Some(first) = taken.into_iter().flatten().min() {
            return Some(first);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    run.broken(format_args!("nobody is notified about {} within {REACHED_WITHIN:?}", asked.id));
    None
}

/// Another node leads, where one can.
async fn lead_elsewhere(run: &Run<'_>) {
    let Some(leader) = run.cluster.leader() else { return };
    let to = run.world.state().nodes.keys().copied().find(|id| *id != leader.id);
    if let Some(to) = to {
        hand_lead(run.world, &leader, to).await;
    }
}

/// It runs and is done, and the audit names whoever was enough.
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
