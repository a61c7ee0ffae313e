//! Story: the holder's region is lost permanently, and two users change the configuration while the promotion request
//! waits for its second approval.
//!
//! An approval under the old rules does not carry over: the request must become void immediately, and the controller's
//! next request must follow the new rules.

use super::Run;
use crate::cluster::warm;
use crate::directed::others;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::promotion::{Outcome, PromotionId, State};
use cryptorun_core::model::scope::Mode;
use cryptorun_core::model::users::OperatorId;
use cryptorun_core::wire::{RuleAsked, RuleRequest};
use cryptorun_platform::disk::Keep;
use std::time::Duration;

const AT_ONCE: Duration = Duration::from_secs(5);
const DONE_WITHIN: Duration = Duration::from_secs(120);

/// The configuration change that a run makes.
#[derive(Clone, Copy, Debug)]
enum New {
    NobodyIsAsked,
    OneIsEnough,
    AnaLeaves,
}

impl New {
    fn rule(self, config: &mut ClusterConfig) {
        let Some(policy) = config.scopes.get_mut(&warm()) else { return };
        match self {
            Self::NobodyIsAsked => policy.mode = Mode::Auto,
            Self::OneIsEnough => policy.people = 1,
            Self::AnaLeaves => drop(config.people.remove(&"ana".into())),
        }
    }

    /// Returns the users who must approve after the change.
    fn people(self) -> &'static [&'static str] {
        match self {
            Self::NobodyIsAsked => &[],
            Self::OneIsEnough => &["ana"],
            Self::AnaLeaves => &["ben", "eve"],
        }
    }
}

pub(super) async fn run(run: &mut Run<'_>) {
    let (holder, desk) = (run.holder, others(run.holder)[0]);
    run.cluster.crash_node(holder, Keep::Everything);
    run.cluster.crash_worker(holder, Keep::Everything);
    let Some(first) = run.asked(None).await else { return };
    run.agrees(desk, "ana", &first).await;
    let new = *run.world.pick(&[New::NobodyIsAsked, New::OneIsEnough, New::AnaLeaves]);
    if !changed(run, desk, new).await {
        return;
    }
    let id = first.id;
    let void = move |machine: &Machine| {
        let first = machine.promotions().get(&id);
        first.is_some_and(|p| matches!(p.state, State::Ended(Outcome::Void { .. })))
    };
    if !run.until("the request under the old rules is void", AT_ONCE, void).await {
        return;
    }
    if !new.people().is_empty() {
        let Some(second) = run.asked(Some(id)).await else { return };
        if matches!(new, New::AnaLeaves) {
            run.agrees(desk, "ana", &second).await;
            run.nothing_moves_for(AT_ONCE).await;
        }
        for who in new.people() {
            run.agrees(desk, who, &second).await;
        }
    }
    goes(run, id, new).await;
}

/// Requests the configuration change as root and approves it as ben. Returns whether that succeeded.
async fn changed(run: &Run<'_>, desk: u64, new: New) -> bool {
    let config = run.ask(|machine| machine.cluster().map(|cluster| cluster.config.clone()));
    let Some(was) = config.flatten() else {
        run.broken("the configuration cannot be read from a leader");
        return false;
    };
    let mut becomes = was.clone();
    new.rule(&mut becomes);
    let edits = was.edits_to(&becomes).unwrap_or_default();
    run.world.event(format_args!("the new rules: {edits:?}"));
    let reason = Some("who shall say yes is not there".to_owned());
    let request = RuleRequest { change: RuleAsked::Configuration { edits }, reason };
    let asked = run.ruled(desk, "root", move |api, root, key| {
        let request = request.clone();
        async move { api.propose_rule(&root, Some(&key), request).await }
    });
    asked.await.is_some()
}

/// Checks that a later promotion than `first` completes, with exactly the approvals that the new rules require.
async fn goes(run: &mut Run<'_>, first: PromotionId, new: New) {
    let done = |machine: &Machine| {
        machine.promotions().values().any(|p| p.state == State::Ended(Outcome::Done))
    };
    if !run.until("it is done under the new rules", DONE_WITHIN, done).await {
        return;
    }
    let promotions = run.promotions();
    let Some(moved) = promotions.iter().find(|p| p.id > first && p.token.is_some()) else {
        return run.broken(format_args!("{first} itself moved it"));
    };
    let names: Vec<OperatorId> = moved.approvals.keys().cloned().collect();
    let wanted: Vec<OperatorId> = new.people().iter().map(|who| OperatorId::from(*who)).collect();
    if names != wanted {
        run.broken(format_args!("{new:?}: {} went with {names:?}", moved.id));
    }
    run.told.came_about = true;
    let what = match new {
        New::NobodyIsAsked => "went by itself",
        New::OneIsEnough => "went with one person",
        New::AnaLeaves => "went without her who left",
    };
    run.count(what, 1);
}
