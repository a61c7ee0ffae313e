//! Runs that tell a story everybody knows: did what should happen come about, and nothing else?
//!
//! A run founds the cluster, lets it come to rest, tells its [`Story`] and puts everything right. All
//! invariants look on as in any run; what the story itself demands is in its file, and what is broken
//! of it is a violation under the story's name. Figures of many runs make a [`Table`].
//!
//! Next: `stories/cut.rs` for the 43 seconds of 2018-10-21, `flapping.rs`, `one_awake.rs`, `silence.rs`,
//! `behind.rs`, `idle.rs`, `drained.rs`, `scheduled.rs`, `new_rules.rs`, `taken_back.rs`.

mod absent_approver;
mod drained;
mod flapping;
mod fork_merge;
mod idle_holder;
mod link_cut;
mod rule_change;
mod scheduled;
mod seal_race;
mod silence;
mod table;
mod tail;
#[cfg(test)]
mod tests;

pub use table::Table;

use crate::api_client;
use crate::cluster::{Cluster, region, warm};
use crate::directed::{holder, lead_from_anywhere, rest};
use crate::network::{PERSON, WORKER};
use crate::worker::WorkerHandle;
use crate::workload::{self, Said, until_said};
use crate::world::World;
use cryptorun_control::api::Api;
use cryptorun_control::caller::Caller;
use cryptorun_control::problem::ApiError;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::notify::Event as NoticeEvent;
use cryptorun_core::model::promotion::{Kind, Promotion, PromotionId, State};
use cryptorun_core::model::rules::RuleId;
use cryptorun_core::model::users::{Actor, OperatorId};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::{Accepted, ReasonRequest};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

/// What a run tells.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Story {
    /// The holder's region is cut off for 43 s, and nobody agrees to anything.
    Cut,
    /// The same, and two people move the scope meanwhile.
    CutForced,
    /// A link, or all of the holder's region, comes and goes for ten minutes.
    Flapping,
    /// The holder's region is gone for good, and one person of two answers.
    OneAwake,
    /// The same, where the policy leaves it to that one after ten minutes.
    OnSilence,
    /// A sink is sealed while records still come in.
    SealedWhileBehind,
    /// The holder renews and does nothing, and two people take the scope from it.
    IdleHolder,
    /// A region is drained, switched off and taken back, again and again.
    Drained,
    /// People agree to a switchover by night, and then something is in its way.
    Scheduled,
    /// People change the rules while a request waits that was made under the old ones.
    NewRules,
    /// What one region alone had is taken back in after the scope moved away from it.
    TakenBack,
}

impl Story {
    /// All of them.
    pub const ALL: [Self; 11] = [
        Self::Cut,
        Self::CutForced,
        Self::Flapping,
        Self::OneAwake,
        Self::OnSilence,
        Self::SealedWhileBehind,
        Self::IdleHolder,
        Self::Drained,
        Self::Scheduled,
        Self::NewRules,
        Self::TakenBack,
    ];

    /// Its name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Cut => "cut_43s",
            Self::CutForced => "cut_43s_forced",
            Self::Flapping => "flapping",
            Self::OneAwake => "one_awake",
            Self::OnSilence => "on_silence",
            Self::SealedWhileBehind => "sealed_while_behind",
            Self::IdleHolder => "idle_holder",
            Self::Drained => "drained",
            Self::Scheduled => "scheduled",
            Self::NewRules => "new_rules",
            Self::TakenBack => "taken_back",
        }
    }
}

impl fmt::Display for Story {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for Story {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|story| story.as_str() == text);
        found.ok_or_else(|| {
            format!("no story '{text}'; known: {}", Self::ALL.map(Self::as_str).join(", "))
        })
    }
}

/// What a run came to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Told {
    /// Which story.
    pub story: Story,
    /// Whether that came about which the story is about.
    pub came_about: bool,
    /// What was counted.
    pub figures: BTreeMap<&'static str, u64>,
}

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Once a fault is over a scope is held again, requests without a cause have ended, and sinks are level.
const SETTLED_MAX: Duration = Duration::from_secs(90);
/// Detection as shipped, an emergency's age, and what it takes to notice.
const ASKED_WITHIN: Duration = Duration::from_secs(120);

/// One run, as far as it is about its story.
struct Run<'a> {
    world: &'a Arc<World>,
    cluster: &'a mut Cluster,
    /// Who held the scope when it began.
    holder: u64,
    before: Assigned,
    told: Told,
}

/// Where a scope is to be held, which only a promotion changes.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Assigned {
    region: RegionName,
    version: u64,
}

impl Assigned {
    fn of(machine: &Machine) -> Option<Self> {
        let scope = machine.scopes().get(&warm())?;
        Some(Self { region: scope.assigned.clone(), version: scope.assignment_version })
    }
}

/// From rest to the story's end.
pub(crate) async fn run(world: &Arc<World>, cluster: &mut Cluster, story: Story) {
    if !rest(world, cluster).await {
        return;
    }
    lead_from_anywhere(world, cluster).await;
    let before = cluster.leader().and_then(|leader| leader.node.with_machine(Assigned::of));
    let Some((holder, before)) = holder(cluster).zip(before) else {
        return world.violation(format!("{story}: nobody holds the scope in peace"));
    };
    world.event(format_args!("story {story}: {holder} holds"));
    let told = Told { story, came_about: false, figures: BTreeMap::new() };
    let mut run = Run { world, cluster, holder, before, told };
    match story {
        Story::Cut => link_cut::nobody_agrees(&mut run).await,
        Story::CutForced => link_cut::two_agree(&mut run).await,
        Story::Flapping => flapping::run(&mut run).await,
        Story::OneAwake => absent_approver::run(&mut run).await,
        Story::OnSilence => silence::run(&mut run).await,
        Story::SealedWhileBehind => seal_race::run(&mut run).await,
        Story::IdleHolder => idle_holder::run(&mut run).await,
        Story::Drained => drained::run(&mut run).await,
        Story::Scheduled => scheduled::run(&mut run).await,
        Story::NewRules => rule_change::run(&mut run).await,
        Story::TakenBack => fork_merge::run(&mut run).await,
    }
    let told = run.told;
    world.event(format_args!("told {told:?}"));
    world.state().outcome.told = Some(told);
}

impl Run<'_> {
    /// Something that the story demands is not so.
    fn broken(&self, why: impl fmt::Display) {
        self.world.violation(format!("{}: {why}", self.told.story));
    }

    fn count(&mut self, what: &'static str, n: u64) {
        *self.told.figures.entry(what).or_default() += n;
    }

    /// What the leader's machine says; none while nobody leads.
    fn ask<T>(&self, what: impl FnOnce(&Machine) -> T) -> Option<T> {
        self.cluster.leader().map(|leader| leader.node.with_machine(what))
    }

    fn promotions(&self) -> Vec<Promotion> {
        self.ask(|machine| machine.promotions().values().cloned().collect()).unwrap_or_default()
    }

    fn worker(&self, place: u64) -> Option<WorkerHandle> {
        self.world.state().workers.get(&(WORKER + place)).cloned()
    }

    /// Waits until that is so; false, and a violation, where it does not become so in time.
    async fn until(&self, what: &str, max: Duration, so: impl Fn(&Machine) -> bool) -> bool {
        let end = self.world.now() + max;
        while !self.world.is_bad() {
            if self.ask(&so) == Some(true) {
                return true;
            }
            if self.world.now() >= end {
                let standing = self.ask(|machine| {
                    let scope = machine.scopes().get(&warm());
                    let state =
                        scope.map(|s| (s.phase.clone(), s.assigned.clone(), s.lease.clone()));
                    let open = machine.promotions().values().filter(|p| p.is_open());
                    format!("{state:?} {:?}", open.map(|p| (p.id, &p.state)).collect::<Vec<_>>())
                });
                self.broken(format_args!("not within {max:?}: {what}: {standing:?}"));
                return false;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        false
    }

    /// Lets a span pass and looks once a second; nothing may have moved at any look.
    async fn nothing_moves_for(&mut self, span: Duration) {
        let end = self.world.now() + span;
        while self.world.now() < end && !self.world.is_bad() {
            let left = end - self.world.now();
            tokio::time::sleep(left.min(Duration::from_secs(1))).await;
            self.nothing_moved();
        }
    }

    /// The scope is assigned where it was, and no promotion ever got as far as a token.
    fn nothing_moved(&self) {
        let Some(now) = self.ask(Assigned::of) else { return };
        if now.as_ref() != Some(&self.before) {
            self.broken(format_args!("{:?} became {now:?}", self.before));
        }
        let moved = self.promotions().into_iter().find(|p| p.token.is_some());
        if let Some(moved) = moved {
            self.broken(format_args!("{} reserved a token: {:?}", moved.id, moved.state));
        }
    }

    /// The scope is held where it is assigned, and nothing is on its way or asked for by the controller. A
    /// person's request waits until somebody answers it, and is void then.
    async fn held_again(&self) -> bool {
        let over = |p: &Promotion| {
            !p.is_open() || p.state == State::Waiting && p.requester != Actor::Controller
        };
        let settled = |machine: &Machine| {
            machine.live_lease(&warm()).is_some() && machine.promotions().values().all(over)
        };
        self.until("it is held and nothing is asked for", SETTLED_MAX, settled).await
    }

    /// What the controller next asks people for, other than that; none, and a violation, where nothing comes.
    async fn asked(&self, before: Option<PromotionId>) -> Option<Promotion> {
        let end = self.world.now() + ASKED_WITHIN;
        while self.world.now() < end && !self.world.is_bad() {
            tokio::time::sleep(POLL_INTERVAL).await;
            if let Some(found) = waiting(&self.promotions()).find(|p| Some(p.id) != before) {
                return Some(found.clone());
            }
        }
        self.broken(format_args!("nothing is asked for within {ASKED_WITHIN:?}"));
        None
    }

    /// When a driver first took such news of a promotion.
    fn notified(
        &self,
        driver: &str,
        promotion: &Promotion,
        event: NoticeEvent,
    ) -> Option<Duration> {
        let about = format!("{}/{event}/", promotion.id);
        let state = self.world.state();
        let mut taken = state.taken.iter();
        taken.find(|call| call.driver == driver && call.id.starts_with(&about)).map(|call| call.at)
    }

    /// Lets a person there agree to it.
    async fn agrees(&self, place: u64, who: &str, promotion: &Promotion) {
        workload::approve_as(self.world, PERSON + place, promotion.id, who, "story").await;
    }

    /// Lets both people agree who have not.
    async fn both_agree(&self, place: u64, promotion: &Promotion) {
        for who in ["ana", "ben"] {
            if !promotion.approvals.contains_key(&OperatorId::from(who)) {
                self.agrees(place, who, promotion).await;
            }
        }
    }

    /// Lets a person there ask for a move.
    async fn asks(&self, place: u64, who: &str, kind: Kind, to: u64) {
        let me = PERSON + place;
        let Some(caller) = api_client::caller(me, who) else { return };
        let request = workload::request_for(Some(kind), region(to));
        let key = format!("story-{}", self.world.draw());
        workload::ask_for(self.world, me, &caller, key, request).await;
    }

    /// Has a person there ask for a rule change, and ben agree to it; none, and a violation, where that does
    /// not go.
    async fn ruled<A, F>(&self, place: u64, who: &str, what: A) -> Option<RuleId>
    where
        A: Fn(Api, Caller, String) -> F + Clone + Send + 'static,
        F: Future<Output = Result<Accepted, ApiError>> + Send + 'static,
    {
        let Outcome::Rule { id, .. } = self.said(place, who, what).await?.outcome else {
            self.broken("what was asked for is no rule change");
            return None;
        };
        let agree = move |api: Api, ben: Caller, key: String| async move {
            api.approve_rule(&ben, Some(&key), id, ReasonRequest { reason: None }).await
        };
        self.said(place, "ben", agree).await.map(|_| id)
    }

    /// What a person there was told; none, and a violation, where it was refused or nobody knows.
    async fn said<A, F>(&self, place: u64, who: &str, what: A) -> Option<Accepted>
    where
        A: Fn(Api, Caller, String) -> F + Clone + Send + 'static,
        F: Future<Output = Result<Accepted, ApiError>> + Send + 'static,
    {
        let (desk, key) = (PERSON + place, format!("story-{}", self.world.draw()));
        let caller = api_client::caller(desk, who)?;
        let said =
            until_said(self.world, desk, 6, move |api| what(api, caller.clone(), key.clone()));
        match said.await {
            Said::Done(accepted) => return Some(accepted),
            Said::No(error) => self.broken(format_args!("{who} is refused: {error}")),
            Said::Unknown => self.broken(format_args!("{who} gets no answer")),
        }
        None
    }
}

/// What waits for people, newest first, but switchovers.
fn waiting(promotions: &[Promotion]) -> impl Iterator<Item = &Promotion> {
    let moves = |p: &&Promotion| p.state == State::Waiting && p.kind != Kind::Switchover;
    promotions.iter().rev().filter(moves)
}
