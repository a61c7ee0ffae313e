//! Story: the holder's region is lost permanently, and two users change the configuration while the promotion request
//! waits for its second approval.
//!
//! An approval under the old rules does not carry over: the request must become void immediately, and the controller's
//! next request must follow the new rules.

use super::Run;
use crate::cluster::warm_scope;
use crate::directed::other_regions;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::promotion::{PromotionId, PromotionOutcome, State};
use cryptorun_core::model::scope::Mode;
use cryptorun_core::model::users::OperatorId;
use cryptorun_core::wire::{RuleAsked, RuleRequest};
use std::time::Duration;

const VOID_TIMEOUT: Duration = Duration::from_secs(5);
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(120);

/// The configuration change that a run makes.
#[derive(Clone, Copy, Debug)]
enum PolicyChange {
    AutoMode,
    OneApprover,
    RemoveAna,
}

impl PolicyChange {
    fn apply(self, config: &mut ClusterConfig) {
        let Some(policy) = config.scopes.get_mut(&warm_scope()) else { return };
        match self {
            Self::AutoMode => policy.mode = Mode::Auto,
            Self::OneApprover => policy.people = 1,
            Self::RemoveAna => drop(config.people.remove(&"ana".into())),
        }
    }

    /// Returns the users who must approve after the change.
    fn approvers(self) -> &'static [&'static str] {
        match self {
            Self::AutoMode => &[],
            Self::OneApprover => &["ana"],
            Self::RemoveAna => &["ben", "eve"],
        }
    }
}

pub(super) async fn run(run: &mut Run<'_>) {
    let (holder, user_region) = (run.initial_holder, other_regions(run.initial_holder)[0]);
    run.cluster.kill_region(holder);
    let Some(first) = run.wait_for_request(None).await else { return };
    run.approve_as(user_region, "ana", &first).await;
    let changes = [PolicyChange::AutoMode, PolicyChange::OneApprover, PolicyChange::RemoveAna];
    let new = *run.world.pick(&changes);
    if !change_config(run, user_region, new).await {
        return;
    }
    let id = first.id;
    let void = move |machine: &Machine| {
        let first = machine.promotions().get(&id);
        first.is_some_and(|p| matches!(p.state, State::Ended(PromotionOutcome::Void { .. })))
    };
    if !run.wait_until("the request under the old rules is void", VOID_TIMEOUT, void).await {
        return;
    }
    if !new.approvers().is_empty() {
        let Some(second) = run.wait_for_request(Some(id)).await else { return };
        if matches!(new, PolicyChange::RemoveAna) {
            run.approve_as(user_region, "ana", &second).await;
            run.check_unmoved_for(VOID_TIMEOUT).await;
        }
        for user in new.approvers() {
            run.approve_as(user_region, user, &second).await;
        }
    }
    check_promotion(run, id, new).await;
}

/// Requests the configuration change as the test user root, and approves it as the test user ben. Returns whether that
/// succeeded.
async fn change_config(run: &Run<'_>, user_region: u64, new: PolicyChange) -> bool {
    let config =
        run.query_leader(|machine| machine.cluster().map(|cluster| cluster.config.clone()));
    let Some(was) = config.flatten() else {
        run.fail("the configuration cannot be read from a leader");
        return false;
    };
    let mut becomes = was.clone();
    new.apply(&mut becomes);
    let edits = was.edits_to(&becomes).unwrap_or_default();
    run.world.trace(format_args!("the new rules: {edits:?}"));
    let reason = Some("who shall say yes is not there".to_owned());
    let request = RuleRequest { change: RuleAsked::Configuration { edits }, reason };
    let rule_id = run.change_rule(user_region, "root", async move |api, root, key| {
        api.propose_rule(&root, Some(&key), request).await
    });
    rule_id.await.is_some()
}

/// Checks that a later promotion than `first` completes, with exactly the approvals that the new rules require.
async fn check_promotion(run: &mut Run<'_>, first: PromotionId, new: PolicyChange) {
    let done = |machine: &Machine| {
        machine.promotions().values().any(|p| p.state == State::Ended(PromotionOutcome::Done))
    };
    if !run.wait_until("it is done under the new rules", PROMOTION_TIMEOUT, done).await {
        return;
    }
    let promotions = run.promotions();
    let Some(moved) = promotions.iter().find(|p| p.id > first && p.token.is_some()) else {
        return run.fail(format_args!("{first} itself moved it"));
    };
    let names: Vec<OperatorId> = moved.approvals.keys().cloned().collect();
    let wanted: Vec<OperatorId> =
        new.approvers().iter().map(|user| OperatorId::from(*user)).collect();
    if names != wanted {
        run.fail(format_args!("{new:?}: {} went with {names:?}", moved.id));
    }
    run.result.incident_occurred = true;
    let what = match new {
        PolicyChange::AutoMode => "went by itself",
        PolicyChange::OneApprover => "went with one person",
        PolicyChange::RemoveAna => "went without her who left",
    };
    run.count(what, 1);
}
