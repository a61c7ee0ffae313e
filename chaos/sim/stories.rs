//! Stories: directed runs that script a well-known incident, and check that the cluster responds as expected.
//!
//! A run waits for a stable cluster, plays its [`Story`], and heals the cluster. All invariants are checked as in any
//! other run. Each story's file adds its own checks, which report violations under the story's name. A [`StorySummary`]
//! aggregates many runs.

mod absent_approver;
mod drained;
mod flapping;
mod forged_grant;
mod fork_merge;
mod idle_holder;
mod link_cut;
mod older_backup;
mod rule_change;
mod scheduled;
mod seal_race;
mod silence;
mod table;
mod tail;
#[cfg(test)]
mod tests;

pub use table::StorySummary;

use crate::api_client;
use crate::cluster::{Cluster, region, warm_scope};
use crate::directed::{UnknownName, find_by_name, holder, randomize_leader, wait_until_stable};
use crate::network::USER;
use crate::signing::{self, Signing};
use crate::worker::WorkerHandle;
use crate::workload::{self, CallOutcome, UserCall};
use crate::world::World;
use cryptorun_control::caller::Caller;
use cryptorun_control::problem::RequestFailure;
use cryptorun_control::service::Service;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::notify::NoticeEvent;
use cryptorun_core::model::promotion::{Kind, Promotion, PromotionId, PromotionOutcome, State};
use cryptorun_core::model::rules::RuleId;
use cryptorun_core::model::users::{Actor, OperatorId};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::{Accepted, ReasonRequest};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

/// A scripted incident.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Story {
    /// The holder's region is partitioned for 43 s, and no user approves a promotion.
    PartitionWithoutPromotion,
    /// The holder's region is partitioned for 43 s, and two users move the scope meanwhile.
    PartitionWithPromotion,
    /// One link, or every link of the holder's region, flaps for ten minutes.
    Flapping,
    /// The holder's region is lost permanently, and only one of two approvers responds.
    AbsentApprover,
    /// The holder's region is lost permanently and only one of two approvers responds, but the policy accepts a single
    /// approval after ten minutes.
    OnSilence,
    /// A sink is sealed while it is still receiving records.
    SealedWhileBehind,
    /// The holder keeps renewing but writes nothing, and two users move the scope away.
    IdleHolder,
    /// A region is repeatedly drained, shut down and restored.
    Drained,
    /// Users approve a scheduled switchover, which may be blocked when its time comes.
    Scheduled,
    /// Users change the configuration while a promotion is waiting for approval.
    RuleChange,
    /// Writes that only the old holder had are merged after the scope has moved.
    ForkMerge,
    /// A dishonest leader grants the scope to another region without valid approvals.
    ForgedGrant,
    /// The cluster is restored from a backup that is older than the roster.
    OlderBackup,
}

impl Story {
    pub const ALL: [Self; 13] = [
        Self::PartitionWithoutPromotion,
        Self::PartitionWithPromotion,
        Self::Flapping,
        Self::AbsentApprover,
        Self::OnSilence,
        Self::SealedWhileBehind,
        Self::IdleHolder,
        Self::Drained,
        Self::Scheduled,
        Self::RuleChange,
        Self::ForkMerge,
        Self::ForgedGrant,
        Self::OlderBackup,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::PartitionWithoutPromotion => "cut_43s",
            Self::PartitionWithPromotion => "cut_43s_forced",
            Self::Flapping => "flapping",
            Self::AbsentApprover => "one_awake",
            Self::OnSilence => "on_silence",
            Self::SealedWhileBehind => "sealed_while_behind",
            Self::IdleHolder => "idle_holder",
            Self::Drained => "drained",
            Self::Scheduled => "scheduled",
            Self::RuleChange => "new_rules",
            Self::ForkMerge => "taken_back",
            Self::ForgedGrant => "forged_grant",
            Self::OlderBackup => "older_backup",
        }
    }
}

impl fmt::Display for Story {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for Story {
    type Err = UnknownName;
    fn from_str(text: &str) -> Result<Self, UnknownName> {
        let hint = format!("; known: {}", Self::ALL.map(Self::as_str).join(", "));
        find_by_name("story", text, Self::ALL, &hint)
    }
}

/// The result of one story run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoryResult {
    pub story: Story,
    /// Whether the situation that the story tests actually occurred.
    pub incident_occurred: bool,
    /// The story's own counters, by name.
    pub counters: BTreeMap<&'static str, u64>,
}

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time after a fault within which the scope must be held again, obsolete requests must end, and sinks must catch
/// up.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(90);
/// The time within which the controller must request a promotion. It covers the default failure detection time, the
/// wait before an emergency promotion is allowed, and the controller's reaction time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

/// The state of one story run.
struct Run<'a> {
    world: &'a Arc<World>,
    cluster: &'a mut Cluster,
    /// The region that held the scope when the story began.
    initial_holder: u64,
    initial_assignment: ScopeAssignment,
    result: StoryResult,
}

/// A scope's assigned region and assignment version, which only a promotion changes.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ScopeAssignment {
    region: RegionName,
    version: u64,
}

impl ScopeAssignment {
    fn of(machine: &Machine) -> Option<Self> {
        let scope = machine.scopes().get(&warm_scope())?;
        Some(Self { region: scope.assigned.clone(), version: scope.assignment_version })
    }
}

/// Plays a story on a stable cluster, and records the result.
pub(crate) async fn run(world: &Arc<World>, cluster: &mut Cluster, story: Story) {
    if !wait_until_stable(world, cluster).await {
        return;
    }
    randomize_leader(world, cluster).await;
    let initial_assignment = cluster.query_leader(ScopeAssignment::of).flatten();
    let Some((holder, initial_assignment)) = holder(cluster).zip(initial_assignment) else {
        return world
            .record_violation(format!("{story}: the scope has no holder before the first fault"));
    };
    world.trace(format_args!("story {story}: {holder} holds"));
    let result = StoryResult { story, incident_occurred: false, counters: BTreeMap::new() };
    let mut run = Run { world, cluster, initial_holder: holder, initial_assignment, result };
    match story {
        Story::PartitionWithoutPromotion => link_cut::run_without_approval(&mut run).await,
        Story::PartitionWithPromotion => link_cut::run_with_approval(&mut run).await,
        Story::Flapping => flapping::run(&mut run).await,
        Story::AbsentApprover => absent_approver::run(&mut run).await,
        Story::OnSilence => silence::run(&mut run).await,
        Story::SealedWhileBehind => seal_race::run(&mut run).await,
        Story::IdleHolder => idle_holder::run(&mut run).await,
        Story::Drained => drained::run(&mut run).await,
        Story::Scheduled => scheduled::run(&mut run).await,
        Story::RuleChange => rule_change::run(&mut run).await,
        Story::ForkMerge => fork_merge::run(&mut run).await,
        Story::ForgedGrant => forged_grant::run(&mut run).await,
        Story::OlderBackup => older_backup::run(&mut run).await,
    }
    let result = run.result;
    world.trace(format_args!("told {result:?}"));
    world.state().outcome.story = Some(result);
}

impl Run<'_> {
    /// Records a violation under the story's name.
    fn fail(&self, reason: impl fmt::Display) {
        self.world.record_violation(format!("{}: {reason}", self.result.story));
    }

    fn count(&mut self, what: &'static str, n: u64) {
        *self.result.counters.entry(what).or_default() += n;
    }

    /// Queries the leader's state machine. Returns `None` while there is no leader.
    fn query_leader<T>(&self, what: impl FnOnce(&Machine) -> T) -> Option<T> {
        self.cluster.query_leader(what)
    }

    fn promotions(&self) -> Vec<Promotion> {
        self.query_leader(|machine| machine.promotions().values().cloned().collect())
            .unwrap_or_default()
    }

    fn worker(&self, region_id: u64) -> Option<WorkerHandle> {
        self.world.worker(region_id)
    }

    /// Waits up to `max` for a promotion to end, and records a violation unless it ends as done.
    async fn check_ends_done(&self, id: PromotionId, max: Duration) {
        let over = |machine: &Machine| machine.promotions().get(&id).is_some_and(|p| !p.is_open());
        if self.wait_until("it ended", max, over).await {
            let end = self.promotions().into_iter().find(|p| p.id == id).map(|p| p.state);
            if end != Some(State::Ended(PromotionOutcome::Done)) {
                self.fail(format_args!("{id} ended as {end:?}"));
            }
        }
    }

    /// Waits until `condition` holds on the leader. Records a violation and returns `false` if that takes longer than
    /// `max`.
    async fn wait_until(
        &self,
        what: &str,
        max: Duration,
        condition: impl Fn(&Machine) -> bool,
    ) -> bool {
        let end = self.world.now() + max;
        while !self.world.has_violation() {
            if self.query_leader(&condition) == Some(true) {
                return true;
            }
            if self.world.now() >= end {
                let scope_state = self.query_leader(|machine| {
                    let scope = machine.scopes().get(&warm_scope());
                    let state =
                        scope.map(|s| (s.phase.clone(), s.assigned.clone(), s.lease.clone()));
                    let open = machine.promotions().values().filter(|p| p.is_open());
                    format!("{state:?} {:?}", open.map(|p| (p.id, &p.state)).collect::<Vec<_>>())
                });
                self.fail(format_args!("not within {max:?}: {what}: {scope_state:?}"));
                return false;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        false
    }

    /// Waits for `span`, and checks once a second that the scope has not moved.
    async fn check_unmoved_for(&mut self, span: Duration) {
        let end = self.world.now() + span;
        while self.world.now() < end && !self.world.has_violation() {
            let left = end - self.world.now();
            tokio::time::sleep(left.min(Duration::from_secs(1))).await;
            self.check_unmoved();
        }
    }

    /// Checks that the scope's assignment is unchanged and that no promotion has reserved a token.
    fn check_unmoved(&self) {
        let Some(now) = self.query_leader(ScopeAssignment::of) else { return };
        if now.as_ref() != Some(&self.initial_assignment) {
            self.fail(format_args!("{:?} became {now:?}", self.initial_assignment));
        }
        let moved = self.promotions().into_iter().find(|p| p.token.is_some());
        if let Some(moved) = moved {
            self.fail(format_args!("{} reserved a token: {:?}", moved.id, moved.state));
        }
    }

    /// Waits until the scope is held, no promotion is running, and no promotion request by the controller is open. A
    /// user's request may still be waiting, because it becomes void only when a user responds to it.
    async fn wait_until_held(&self) -> bool {
        let over = |p: &Promotion| {
            !p.is_open() || p.state == State::Waiting && p.requester != Actor::Controller
        };
        let settled = |machine: &Machine| {
            machine.live_lease(&warm_scope()).is_some() && machine.promotions().values().all(over)
        };
        self.wait_until("it is held and nothing is asked for", SETTLE_TIMEOUT, settled).await
    }

    /// Waits for a failover or emergency, other than `before`, that needs approval. Records a violation and returns
    /// `None` on timeout.
    async fn wait_for_request(&self, before: Option<PromotionId>) -> Option<Promotion> {
        let end = self.world.now() + REQUEST_TIMEOUT;
        while self.world.now() < end && !self.world.has_violation() {
            tokio::time::sleep(POLL_INTERVAL).await;
            if let Some(found) =
                awaiting_approval(&self.promotions()).find(|p| Some(p.id) != before)
            {
                return Some(found.clone());
            }
        }
        self.fail(format_args!("nothing is asked for within {REQUEST_TIMEOUT:?}"));
        None
    }

    /// Returns when `driver` first delivered this event's notification for a promotion.
    fn notified_at(
        &self,
        driver: &str,
        promotion: &Promotion,
        event: NoticeEvent,
    ) -> Option<Duration> {
        let about = format!("{}/{event}/", promotion.id);
        let state = self.world.state();
        let mut taken = state.delivered_notices.iter();
        taken.find(|call| call.driver == driver && call.id.starts_with(&about)).map(|call| call.at)
    }

    /// Approves a promotion as `user`, from the given region.
    async fn approve_as(&self, region_id: u64, user: &str, promotion: &Promotion) {
        workload::approve_as(self.world, USER + region_id, promotion.id, user, "story").await;
    }

    /// Approves a promotion as each of the test users ana and ben, unless that user has already approved it.
    async fn approve_as_both(&self, region_id: u64, promotion: &Promotion) {
        for user in ["ana", "ben"] {
            if !promotion.approvals.contains_key(&OperatorId::from(user)) {
                self.approve_as(region_id, user, promotion).await;
            }
        }
    }

    /// Requests a promotion to region `to` as `user`, from the given region.
    async fn request_promotion(&self, region_id: u64, user: &str, kind: Kind, to: u64) {
        let me = USER + region_id;
        let Some(caller) = api_client::caller(me, user) else { return };
        let request = workload::build_promotion_request(Some(kind), region(to));
        let key = format!("story-{}", self.world.random_u64());
        workload::request_promotion(UserCall::new(self.world, me, &caller, key), request).await;
    }

    /// Moves the scope with the approvals of two users, and waits until all regions follow the new holder.
    async fn switch_over(&self, to: u64) {
        let end = self.world.now() + SETTLE_TIMEOUT;
        let is_there = |machine: &Machine| {
            machine.scopes()[&warm_scope()].assigned.as_str() == region(to)
                && is_held_and_idle(machine)
        };
        while !self.world.has_violation() && self.query_leader(is_there) != Some(true) {
            match self.promotions().iter().find(|promotion| promotion.is_open()) {
                _ if self.world.now() > end => {
                    return self.fail(format_args!("no switchover to {to}"));
                }
                Some(open) if open.state == State::Waiting => self.approve_as_both(to, open).await,
                Some(_) => {}
                None => self.request_promotion(to, "ana", Kind::Switchover, to).await,
            }
            tokio::time::sleep(5 * POLL_INTERVAL).await;
        }
        self.check_epoch_followed().await;
    }

    /// Waits until the sink of every running worker ends with a record of the latest honest epoch.
    async fn check_epoch_followed(&self) {
        let sinks: Vec<_> = self.world.state().workers.values().map(|it| it.sink.clone()).collect();
        let is_followed = |machine: &Machine| {
            let token = machine.scopes()[&warm_scope()].epoch().map(|epoch| epoch.token);
            sinks.iter().all(|sink| sink.view().last_header.map(|last| last.token) == token)
        };
        self.wait_until("all sinks have the new epoch", SETTLE_TIMEOUT, is_followed).await;
    }

    /// Requests a rule change as `user`, and approves it as the test user ben. Records a violation and returns `None`
    /// if either call fails.
    async fn change_rule<A, F>(&self, region_id: u64, user: &str, call: A) -> Option<RuleId>
    where
        A: FnOnce(Service, Caller, String) -> F + Clone + Send + 'static,
        F: Future<Output = Result<Accepted, RequestFailure>> + Send + 'static,
    {
        let Outcome::Rule { id, .. } = self.call_as(region_id, user, call).await?.outcome else {
            self.fail("what was asked for is no rule change");
            return None;
        };
        if self.world.signing == Signing::On {
            let is_applied = signing::sign_rule(self.world, region_id, id, &[user, "ben"]).await;
            if !is_applied {
                self.fail(format_args!("{id} is not applied after two signatures"));
            }
            return is_applied.then_some(id);
        }
        let agree = move |api: Service, ben: Caller, key: String| async move {
            api.approve_rule(&ben, Some(&key), id, ReasonRequest { reason: None }).await
        };
        self.call_as(region_id, "ben", agree).await.map(|_| id)
    }

    /// Calls the API as `user`, with retries. Records a violation and returns `None` if the call is rejected or its
    /// outcome is unknown.
    async fn call_as<A, F>(&self, region_id: u64, user: &str, call: A) -> Option<Accepted>
    where
        A: FnOnce(Service, Caller, String) -> F + Clone + Send + 'static,
        F: Future<Output = Result<Accepted, RequestFailure>> + Send + 'static,
    {
        let (address, key) = (USER + region_id, format!("story-{}", self.world.random_u64()));
        let caller = api_client::caller(address, user)?;
        match UserCall::new(self.world, address, &caller, key).send(6, call).await {
            CallOutcome::Done(accepted) => return Some(accepted),
            CallOutcome::Rejected(error) => self.fail(format_args!("{user} is refused: {error}")),
            CallOutcome::Unknown => self.fail(format_args!("{user} gets no answer")),
        }
        None
    }
}

/// Returns whether the warm scope is held and no promotion is open.
fn is_held_and_idle(machine: &Machine) -> bool {
    machine.live_lease(&warm_scope()).is_some()
        && machine.promotions().values().all(|p| !p.is_open())
}

/// Returns the failovers and emergencies that are waiting for approval, newest first.
fn awaiting_approval(promotions: &[Promotion]) -> impl Iterator<Item = &Promotion> {
    let moves = |p: &&Promotion| p.state == State::Waiting && p.kind != Kind::Switchover;
    promotions.iter().rev().filter(moves)
}
