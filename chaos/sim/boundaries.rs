//! Directed runs that kill the leader at a step boundary of a promotion, and check that the promotion ends cleanly.
//!
//! A run initializes the cluster, waits for a holder, and kills that holder if the promotion is a failover or an
//! emergency. Users then request and approve the promotion. The leader is killed at the log entry that the [`Boundary`]
//! names, and restarts a few seconds later.
//!
//! The promotion must end as `done`, `rolled_back` or `superseded` within [`END_TIMEOUT`], the audit log must match its
//! record (`audit`), and no partial state may remain (`consistency`). All invariants are checked as in any other run.

mod audit;
mod consistency;
mod leader_crash;
mod point;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use leader_crash::{Trap, propose};
pub use point::{Boundary, CrashMode, CrashPoint, all};
pub use table::BoundarySummary;

use crate::cluster::{Cluster, region};
use crate::directed::{holder, other_regions, randomize_leader, wait_until_stable};
use crate::net::spawn;
use crate::network::{USER, WORKER, region_id_of};
use crate::world::{Theme, World};
use crate::{api_client, workload};
use cryptorun_core::model::plan::Step;
use cryptorun_core::model::promotion::{Kind, Promotion, PromotionId, PromotionOutcome, State};
use cryptorun_platform::disk::CrashSurvival;
use leader_crash::{EntryStage, Trigger};
use std::sync::Arc;
use std::time::Duration;

/// The time from the leader's crash within which the promotion must end. In the slowest correct case an approval is
/// lost with the leader, and cannot be repeated until the new leader has watched the region for the full failure
/// detection time.
const END_TIMEOUT: Duration = Duration::from_secs(120);
/// The time allowed from the promotion request to the leader's crash. It covers failure detection, the wait before an
/// emergency promotion is allowed, and expiry of the old lease.
const CRASH_TIMEOUT: Duration = Duration::from_secs(120);
/// The range of delays before a killed leader restarts.
const LEADER_DOWNTIME_MS: (u64, u64) = (1000, 6000);
/// The range of downtimes after which the target region's worker is back before it is declared lost.
const SHORT_DOWNTIME_MS: (u64, u64) = (500, 2500);
const LONG_DOWNTIME_MS: (u64, u64) = (18_000, 24_000);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The label of the network cut that separates the target's worker from the other workers.
const DATA_CUT_LABEL: &str = "data_cut";

/// The result of one run that kills the leader at a step boundary of a promotion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BoundaryResult {
    pub boundary: Boundary,
    /// The number of leaders that the run killed.
    pub leaders_killed: u32,
    /// How the promotion ended, or `None` if it did not.
    pub ended: Option<PromotionEnd>,
}

impl BoundaryResult {
    /// Returns whether as many leaders were killed as the boundary requires.
    pub fn was_reached(&self) -> bool {
        self.leaders_killed >= self.boundary.mode.required_kills()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PromotionEnd {
    /// The outcome's name, such as `rolled_back`.
    pub outcome: &'static str,
    /// Why the promotion was rolled back or superseded; otherwise empty.
    pub reason: String,
    /// The time from the last leader crash to the end of the promotion.
    pub elapsed: Duration,
}

/// The state of one run that kills the leader at a step boundary of a promotion.
struct Run<'a> {
    world: &'a Arc<World>,
    cluster: &'a mut Cluster,
    boundary: Boundary,
    trap: Arc<Trap>,
    /// The promotion's target region.
    target_region: u64,
    /// The address of each killed process, and when it is restarted.
    restarts: Vec<(Duration, u64)>,
    leaders_killed: u32,
    last_kill: Duration,
}

/// Runs one promotion on a stable cluster, kills the leader at `boundary`, and records the result.
pub(crate) async fn run(world: &Arc<World>, cluster: &mut Cluster, boundary: Boundary) {
    let Some(trap) = world.trap.clone() else { return };
    if !wait_until_stable(world, cluster).await {
        return;
    }
    randomize_leader(world, cluster).await;
    let holder = holder(cluster).unwrap_or(1);
    let target_region = *world.pick(&other_regions(holder));
    let last_kill = world.now();
    let mut run = Run {
        world,
        cluster,
        boundary,
        trap,
        target_region,
        restarts: Vec::new(),
        leaders_killed: 0,
        last_kill,
    };
    run.kill_holder_unless_switchover(holder).await;
    run.trap.arm(Trigger::At(boundary.point), boundary.mode.first_stage());
    let asking = spawn(world, request_and_approve(world.clone(), boundary, target_region));
    let ended = run.wait_for_end().await;
    asking.abort();
    run.wait_for_consistency().await;
    let leaders_killed = run.leaders_killed;
    let reached = BoundaryResult { boundary, leaders_killed, ended };
    world.trace(format_args!("reached {reached:?}"));
    world.state().outcome.boundary = Some(reached);
}

/// Checks the sinks and the audit log after the cluster has healed.
pub(crate) async fn check_final_state(world: &Arc<World>, cluster: &Cluster) {
    consistency::check_sinks(world, cluster).await;
    check_audit(world, cluster);
}

impl Run<'_> {
    /// Kills the holder, unless the promotion is a switchover.
    async fn kill_holder_unless_switchover(&mut self, holder: u64) {
        if self.boundary.kind == Kind::Switchover {
            return;
        }
        if self.world.random_below(2) == 0 {
            // Let the target region fall behind the third region, so that the target has records to fetch during the
            // promotion.
            self.world.trace(format_args!("{} falls behind", self.target_region));
            self.world.cut_data_path(self.target_region, DATA_CUT_LABEL);
            tokio::time::sleep(self.world.random_ms(1500, 4000)).await;
        }
        let region_too = self.world.random_below(2) == 0;
        self.world.trace(format_args!("holder {holder} is lost, its region too: {region_too}"));
        self.cluster.crash_worker(holder, CrashSurvival::Everything);
        if region_too {
            self.cluster.crash_node(holder, CrashSurvival::Everything);
        }
    }

    /// Kills each leader that reaches the chosen log entry, restarts processes when they are due, and waits for the
    /// promotion to end.
    async fn wait_for_end(&mut self) -> Option<PromotionEnd> {
        let begun = self.world.now();
        loop {
            tokio::select! {
                node = self.trap.wait_for_caught_leader() => self.kill(node),
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
            self.restart_due_processes().await;
            drop(self.cluster.remove_stopped_processes());
            if self.world.has_violation() {
                return None;
            }
            let (now, own) = (self.world.now(), self.promotion_under_test());
            if own
                .as_ref()
                .is_some_and(|own| self.leaders_killed > 0 || own.is_at_step(Step::FetchTail))
            {
                self.world.reconnect(DATA_CUT_LABEL);
            }
            if let Some(ended) = own.as_ref().and_then(|own| self.end_of(own)) {
                self.trap.disarm();
                return Some(ended);
            }
            let waited = now - if self.leaders_killed == 0 { begun } else { self.last_kill };
            if waited > if self.leaders_killed == 0 { CRASH_TIMEOUT } else { END_TIMEOUT } {
                self.trap.disarm();
                let state = own.map(|own| (own.id, own.state.clone(), own.current_step().cloned()));
                let killed = self.leaders_killed;
                self.world.record_violation(format!(
                    "ends: {} after {killed} leaders died, the last {waited:?} ago: {state:?}",
                    self.boundary
                ));
                return None;
            }
        }
    }

    /// Returns the promotion under test, from the node with the highest applied index.
    fn promotion_under_test(&self) -> Option<Promotion> {
        let state = self.world.state();
        let newest = state.nodes.values().max_by_key(|handle| handle.node.applied_index())?;
        newest.node.with_machine(|machine| {
            let kind = self.boundary.kind;
            let mut own = machine
                .promotions()
                .values()
                .filter(|p| is_under_test(p, kind, self.target_region));
            own.next().cloned()
        })
    }

    fn end_of(&self, own: &Promotion) -> Option<PromotionEnd> {
        let State::Ended(outcome) = &own.state else { return None };
        let reason = match outcome {
            PromotionOutcome::RolledBack { why } => why.raw(),
            PromotionOutcome::Superseded { by } => format!("by {by}"),
            _ => String::new(),
        };
        let elapsed = self.world.now() - self.last_kill;
        Some(PromotionEnd { outcome: outcome.as_str(), reason, elapsed })
    }

    /// Crashes a leader that has reached the chosen log entry, usually losing its unsynced writes, and schedules its
    /// restart.
    fn kill(&mut self, node: u64) {
        let world = self.world.clone();
        let keep = match world.random_below(4) {
            0 | 1 => CrashSurvival::Nothing,
            2 => CrashSurvival::Everything,
            _ => CrashSurvival::Torn {
                bytes: usize::try_from(world.random_below(3000)).unwrap_or(0),
            },
        };
        self.cluster.crash_node(node, keep);
        self.leaders_killed += 1;
        self.last_kill = world.now();
        let back = world.now() + world.random_ms(LEADER_DOWNTIME_MS.0, LEADER_DOWNTIME_MS.1);
        self.restarts.push((back, node));
        if self.leaders_killed > 1 {
            return;
        }
        match self.boundary.mode {
            CrashMode::Appended | CrashMode::Applied => {}
            CrashMode::TwoLeaders => self.trap.arm(Trigger::NextEntry, EntryStage::Appended),
            CrashMode::WithTargetWorker => {
                self.cluster.crash_worker(self.target_region, CrashSurvival::Nothing);
                let long = world.random_below(3) > 0;
                let (from, to) = if long { LONG_DOWNTIME_MS } else { SHORT_DOWNTIME_MS };
                let back = world.now() + world.random_ms(from, to);
                self.restarts.push((back, WORKER + self.target_region));
                // If the promotion is rolled back, kill the leader that rolls it back as well.
                let when = *world.pick(&[EntryStage::Appended, EntryStage::Applied]);
                self.trap.arm(Trigger::At(CrashPoint::Rollback), when);
            }
        }
    }

    async fn restart_due_processes(&mut self) {
        let now = self.world.now();
        let starts = std::mem::take(&mut self.restarts);
        let (due, later) = starts.into_iter().partition(|(at, _)| *at <= now);
        self.restarts = later;
        for (_, address) in due {
            self.cluster.start(address).await;
        }
    }

    /// Waits until all killed processes are running and the scope has become consistent without intervention, then
    /// checks the audit log.
    async fn wait_for_consistency(&mut self) {
        let begun = self.world.now();
        while !self.world.has_violation() {
            self.restart_due_processes().await;
            let found = self.cluster.query_leader(consistency::check_scope);
            let found = found.unwrap_or(Err("there is no leader".to_owned()));
            match found {
                Ok(()) if self.restarts.is_empty() => break,
                Err(reason) if self.world.now() - begun > END_TIMEOUT => {
                    let text = format!("nothing_half: {}: {reason}", self.boundary);
                    return self.world.record_violation(text);
                }
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
        check_audit(self.world, self.cluster);
    }
}

fn check_audit(world: &World, cluster: &Cluster) {
    let is_target_killed =
        matches!(world.theme, Theme::Boundary(Boundary { mode: CrashMode::WithTargetWorker, .. }));
    let verdict = cluster.query_leader(|machine| audit::check(machine, is_target_killed));
    if let Err(reason) = verdict.unwrap_or(Err("there is no leader".to_owned())) {
        world.record_violation(format!("audit_tells: {reason}"));
    }
}

/// Returns whether this is the promotion under test: it has the given kind and target, and did not end without running
/// (for example, denied or expired).
fn is_under_test(promotion: &Promotion, kind: Kind, to: u64) -> bool {
    let ran = match &promotion.state {
        State::Waiting | State::Running => true,
        State::Ended(PromotionOutcome::Superseded { .. }) => promotion.is_past_grant(),
        State::Ended(outcome) => {
            matches!(outcome, PromotionOutcome::Done | PromotionOutcome::RolledBack { .. })
        }
    };
    ran && promotion.kind == kind && promotion.to.as_str() == region(to)
}

/// Acts as the users: repeats the promotion request until it is accepted, and approves the promotion until it runs. If
/// the target region's worker is killed too, also approves the next waiting promotion.
async fn request_and_approve(world: Arc<World>, boundary: Boundary, to: u64) {
    let (me, mut count) = (USER + to, 0);
    let Some(ana) = api_client::caller(me, "ana") else { return };
    while !world.stopping() {
        tokio::time::sleep(world.random_ms(100, 400)).await;
        count += 1;
        let Some(mut all) = workload::promotions(&world, me, &ana).await else { continue };
        all.reverse(); // The API lists the newest first.
        let waiting = |p: &&Promotion| p.state == State::Waiting;
        let next: Option<PromotionId> = all.iter().find(waiting).map(|p| p.id);
        let own = all.iter().find(|p| is_under_test(p, boundary.kind, to));
        match own.map(|own| (own.id, &own.state)) {
            None => {
                let request = workload::build_promotion_request(
                    Some(boundary.kind),
                    region(region_id_of(to)),
                );
                let call = workload::UserCall::new(&world, me, &ana, format!("b-{count}"));
                workload::request_promotion(call, request).await;
            }
            Some((id, State::Waiting)) => {
                workload::approve(&world, me, id, &format!("a{count}")).await
            }
            Some((_, State::Running)) if boundary.mode == CrashMode::WithTargetWorker => {
                if let Some(id) = next {
                    workload::approve(&world, me, id, &format!("a{count}")).await;
                }
            }
            Some((_, State::Running)) => {}
            Some((_, State::Ended(_))) => return,
        }
    }
}
