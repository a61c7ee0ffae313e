//! Story: only the holder's region receives trades, it is partitioned, and two users move the scope. When it
//! reconnects, the trades that only it counted form a fork. A user merges the fork: every region must then count each
//! trade once, and a second merge must change nothing.
//!
//! Repairs by id are blocked, since they would fetch the trades without the fork.
//!
//! In half of the runs, the partitioned region keeps writing for its local readers. If the venue's history is
//! unavailable, rows that cannot be verified are quarantined for review.

use super::link_cut::level;
use super::tail::{counts_all, minute_ends};
use super::{Run, SETTLED_MAX};
use crate::cluster::{NODES, partition_writes, warm};
use crate::directed::others;
use crate::network::ends_of;
use cryptorun_control::api::Api;
use cryptorun_control::caller::Caller;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::promotion::{Outcome, State};
use cryptorun_core::model::reconcile::{End, Fates, digest};
use cryptorun_core::model::scope::{PartitionWrites, Tier};
use cryptorun_core::wire::ReconcileRequest;
use std::time::Duration;

const WHY: &str = "story_taken_back";
/// How long only the old holder receives trades if it keeps writing: enough for a whole minute that no other region
/// has.
const GOES_ON_MS: (u64, u64) = (75_000, 130_000);
/// How long only the old holder receives trades if it stops at its deadline: less than the rest of its lease, because
/// it would not write later trades.
const WRITES_ON_MS: (u64, u64) = (1500, 3000);
/// The maximum time from receiving a trade to writing it.
const WRITTEN_WITHIN: Duration = Duration::from_secs(4);
const DONE_WITHIN: Duration = Duration::from_secs(90);
/// The time allowed for a merge, which waits for the current minute to end and then queries the venue.
const TAKEN_IN_WITHIN: Duration = Duration::from_secs(180);

pub(super) async fn run(run: &mut Run<'_>) {
    let (world, old) = (run.world, run.holder);
    let goes_on = partition_writes(world) == PartitionWrites::Fork;
    let (from, to) = if goes_on { GOES_ON_MS } else { WRITES_ON_MS };
    let alone_until = world.now() + world.span_ms(from, to);
    let far: Vec<u64> = others(old).into_iter().flat_map(ends_of).collect();
    {
        let mut state = world.state();
        state.venue.heard_only_in = Some(old);
        state.venue.are_repairs_blocked = true;
        state.network.cut_both(&ends_of(old), &far, WHY);
    }
    world.event(format_args!("{old} alone hears what is traded, and is cut off"));
    if !goes_on {
        others_hear_again(run, alone_until).await;
    }
    let Some(asked) = run.asked(None).await else { return };
    run.both_agree(others(old)[0], &asked).await;
    let moved = |machine: &Machine| {
        let state = machine.promotions().get(&asked.id).map(|p| &p.state);
        state == Some(&State::Ended(Outcome::Done))
    };
    if !run.until("the scope is moved", DONE_WITHIN, moved).await {
        return;
    }
    if goes_on {
        others_hear_again(run, alone_until).await;
        tokio::time::sleep(WRITTEN_WITHIN).await;
    }
    world.state().network.mend(WHY);
    world.event(format_args!("{old} is back"));
    if !run.held_again().await || !level(run).await {
        return;
    }
    minute_ends().await;
    take_in(run).await;
}

async fn others_hear_again(run: &Run<'_>, at: Duration) {
    tokio::time::sleep(at.saturating_sub(run.world.now())).await;
    run.world.state().venue.heard_only_in = None;
}

/// Merges the forks twice, and checks that the second merge changes nothing and that every region counts all trades.
async fn take_in(run: &mut Run<'_>) {
    let venue_knows = run.world.below(4) > 0;
    run.world.state().venue.is_history_down = !venue_knows;
    let Some((fates, trades)) = taken_in(run).await else { return };
    run.told.came_about |= trades > 0;
    run.count("trades taken in", trades);
    run.count("rows left to people", fates.quarantined);
    if !venue_knows {
        let asked = run.ask(|m| m.reviews().values().any(|review| review.decided.is_none()));
        if fates.quarantined > 0 && asked != Some(true) {
            run.broken(format_args!("{fates}, but no review is open"));
        }
        return;
    }
    if fates.quarantined > 0 {
        return run.broken(format_args!("the venue knows, and yet {fates}"));
    }
    match taken_in(run).await {
        Some((fates, trades)) if fates.merged + fates.quarantined + trades > 0 => {
            return run.broken(format_args!("a second time {fates}, {trades} trades"));
        }
        Some(_) => {}
        None => return,
    }
    if !level(run).await {
        return;
    }
    for place in NODES {
        let Some(worker) = run.worker(place) else { continue };
        if let Err(why) = counts_all(run.world, &worker).await {
            run.broken(why);
        }
    }
}

/// Merges all forks as ana, and returns the rows' fates and the number of merged trades. Records a violation and
/// returns `None` on failure.
async fn taken_in(run: &Run<'_>) -> Option<(Fates, u64)> {
    let kept: usize =
        NODES.iter().filter_map(|p| run.worker(*p)).map(|w| w.sink.view().forks.len()).sum();
    let all_told = |machine: &Machine| {
        let told = machine.forks(&machine.scopes()[&warm()]);
        told.values().flatten().count() == kept
    };
    if !run.until("the nodes know of all forks", SETTLED_MAX, all_told).await {
        return None;
    }
    let forks = run.ask(|machine| digest(&machine.forks(&machine.scopes()[&warm()])))?;
    let order = move |api: Api, ana: Caller, key: String| async move {
        let (group, reason) = ("global".to_owned(), "looked at them".to_owned());
        let request = ReconcileRequest { tier: Tier::Warm, group, forks, reason };
        api.reconcile(&ana, Some(&key), request).await
    };
    run.said(others(run.holder)[0], "ana", order).await?;
    let over = |machine: &Machine| machine.to_reconcile(&warm()).is_none();
    if !run.until("the forks are merged", TAKEN_IN_WITHIN, over).await {
        return None;
    }
    match run.ask(|m| m.reconciliations().get(&warm())?.ended.clone())?? {
        (End::Settled { fates, trades, .. }, _) => Some((fates, trades)),
        (failed, _) => {
            run.broken(failed);
            None
        }
    }
}
