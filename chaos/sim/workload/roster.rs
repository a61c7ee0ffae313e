//! The users who change the roster while faults are injected: they turn signed approvals on, add and remove keys,
//! suspend and reinstate a user, change standing rules, and review break-glass promotions.
//!
//! They choose from the state of a random node, which may lag, so the cluster refuses some of their requests.

use crate::cluster::{APPROVERS, cold_scope, warm_scope};
use crate::signing::{self, ADMIN, KEYS_PER_USER, public_key};
use crate::world::World;
use cryptorun_control::service::Service;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::promotion::PromotionId;
use cryptorun_core::model::roster::Roster;
use cryptorun_core::model::roster::change::RosterChange;
use cryptorun_core::model::rules::RuleId;
use cryptorun_core::model::scope::Mode;
use cryptorun_core::model::statement::{ProposalId, Purpose};
use cryptorun_core::wire::{OfferKeyRequest, RuleAsked};
use std::sync::Arc;

/// The only user who is ever suspended, so that enough approvers remain to end the run.
const SUSPENDED_USER: &str = "eve";
/// The region from which these users call. The operators call from the other two.
const REGION_ID: u64 = 3;
const EVERYONE: [&str; 4] = [ADMIN, "ana", "ben", "eve"];

enum Action {
    EnableRoster,
    Request(RuleAsked),
    Sign(RuleId),
    Review(PromotionId),
}

/// Performs random actions until the run stops.
pub(super) async fn run(world: Arc<World>) {
    while !world.stopping() {
        tokio::time::sleep(world.random_ms(500, 5000)).await;
        let Some(handle) = world.node(1 + world.random_below(3)) else { continue };
        let draws = (world.random_below(8), *world.pick(&APPROVERS), world.random_u64());
        match handle.node.with_machine(|machine| choose(machine, draws)) {
            Some(Action::EnableRoster) if world.random_below(3) == 0 => enable_roster(&world).await,
            Some(Action::Request(change)) => request_and_sign(&world, change).await,
            Some(Action::Sign(id)) => sign(&world, id).await,
            Some(Action::Review(id)) => {
                let user = *world.pick(&APPROVERS);
                let Some(call) = signing::new_call(&world, REGION_ID, user) else { continue };
                signing::sign(&call, ProposalId::Promotion(id), Purpose::Review, "it was right")
                    .await;
            }
            Some(Action::EnableRoster) | None => {}
        }
    }
}

fn choose(machine: &Machine, (kind, user, bits): (u64, &str, u64)) -> Option<Action> {
    if let Some(waiting) = machine.rules().values().find(|rule| rule.is_open()) {
        return Some(Action::Sign(waiting.id));
    }
    let Some(roster) = machine.roster() else { return Some(Action::EnableRoster) };
    let change = match (kind, machine.unreviewed_break_glass().keys().next()) {
        (0..4, Some(id)) => return Some(Action::Review(*id)),
        (0..4, _) => RuleAsked::Roster(toggle_key(roster, user, bits % KEYS_PER_USER)),
        (4..6, _) => RuleAsked::Roster(toggle_suspension(roster)),
        _ => toggle_standing_rule(machine, bits)?,
    };
    Some(Action::Request(change))
}

/// Adds a key that the user has not enrolled, or removes the key `number` if there is no such key.
fn toggle_key(roster: &Roster, user: &str, number: u64) -> RosterChange {
    let lacks = |key: &_| roster.owner(key).is_none();
    match (0..KEYS_PER_USER).map(|number| public_key(user, number)).find(lacks) {
        Some(key) => RosterChange::AddKey { user: user.into(), key, tls: None },
        None => RosterChange::RemoveKey { user: user.into(), key: public_key(user, number) },
    }
}

fn toggle_suspension(roster: &Roster) -> RosterChange {
    let user = SUSPENDED_USER.into();
    match roster.is_suspended(&user) {
        true => RosterChange::Reinstate { user },
        false => RosterChange::Suspend { user },
    }
}

/// Changes the mode of the warm or the cold scope, or the number of approvals that it needs.
fn toggle_standing_rule(machine: &Machine, bits: u64) -> Option<RuleAsked> {
    let was = &machine.cluster()?.config;
    let mut becomes = was.clone();
    let policy =
        becomes.scopes.get_mut(&if bits & 1 == 0 { warm_scope() } else { cold_scope() })?;
    match bits & 2 {
        0 => policy.mode = if policy.mode == Mode::Auto { Mode::Approve } else { Mode::Auto },
        _ => policy.people = if policy.people == 1 { 2 } else { 1 },
    }
    Some(RuleAsked::Configuration { edits: was.edits_to(&becomes).unwrap_or_default() })
}

/// Offers each user's key, and requests the first roster.
async fn enable_roster(world: &Arc<World>) {
    for user in EVERYONE {
        let Some(call) = signing::new_call(world, REGION_ID, user) else { continue };
        let request = OfferKeyRequest { key: public_key(user, 0) };
        let offer = async move |api: Service, caller, key: String| {
            api.offer_key(&caller, Some(&key), request).await
        };
        call.send(2, offer).await;
        if world.stopping() {
            return;
        }
    }
    // The simulated users admit no worker later.
    if !signing::offer_worker_keys(world).await {
        return;
    }
    let keys = EVERYONE.map(|user| (user.into(), public_key(user, 0))).into();
    request_and_sign(world, RuleAsked::Roster(RosterChange::Start { keys })).await;
}

async fn request_and_sign(world: &Arc<World>, change: RuleAsked) {
    if let Some(id) = signing::propose_rule(world, REGION_ID, change).await {
        sign(world, id).await;
    }
}

async fn sign(world: &Arc<World>, id: RuleId) {
    let approver = *world.pick(&APPROVERS);
    signing::sign_rule(world, REGION_ID, id, &[ADMIN, approver]).await;
}
