//! Signed approvals in a run: which runs have a roster, the users' keys, and signing as the CLI does.

use crate::api_client;
use crate::cluster::APPROVERS;
use crate::network::{USER, WORKER};
use crate::stories::Story;
use crate::worker::certificate_name;
use crate::workload::{CallOutcome, UserCall};
use crate::world::{Theme, World};
use cryptorun_control::service::{ReadQuery, Service};
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::roster::change::RosterChange;
use cryptorun_core::model::rules::RuleId;
use cryptorun_core::model::session::worker_name;
use cryptorun_core::model::statement::{ProposalId, Purpose};
use cryptorun_core::model::worker_key::TlsKeyProof;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::ssh::{PrivateKey, PublicKey};
use cryptorun_core::wire::{Accepted, RuleAsked, RuleRequest, SignRequest};
use cryptorun_worker::scope::roster::identity::TlsIdentity;
use std::sync::Arc;

/// The user who initializes the cluster and changes the roster.
pub(crate) const ADMIN: &str = "root";
/// The number of keys that each user owns. The first is enrolled at the start.
pub(crate) const KEYS_PER_USER: u64 = 2;
const TRIES: u32 = 6;

/// Whether, and from when, a run has a roster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Signing {
    /// Approvals rest on certificates.
    Off,
    /// The cluster is initialized with a roster.
    On,
    /// Users turn signed approvals on while faults are injected. Scripted runs never do.
    Later,
}

impl Signing {
    /// Derives the choice from a hash of the seed, so that it draws no random number and is independent of the other
    /// choices that the seed's low bits make.
    pub(crate) fn of(theme: Theme, seed: u64) -> Self {
        match (theme, Hash::of(&seed.to_le_bytes()).0[0] % 8) {
            (Theme::Story(Story::ForgedGrant | Story::OlderBackup), _) => Self::On,
            // A diagnosis involves no approval.
            (Theme::Label(_) | Theme::LateRestore | Theme::Signals | Theme::Healthy, _)
            | (_, 0..4) => Self::Off,
            (_, 4) if !theme.is_directed() => Self::Later,
            _ => Self::On,
        }
    }
}

/// Returns one of a user's keys, which is the same in every run.
pub(crate) fn private_key(user: &str, number: u64) -> PrivateKey {
    PrivateKey::from_seed(Hash::of(format!("key {number} of {user}").as_bytes()).0)
}

pub(crate) fn public_key(user: &str, number: u64) -> PublicKey {
    private_key(user, number).public_key()
}

/// Reads a request's statement and signs it. Returns `None` if the cluster has no statement for this user, in which case
/// the caller may try without a signature.
///
/// A user for whom no key would count signs nevertheless, so that the state machine must refuse the signature.
pub(crate) async fn sign(
    call: &UserCall<'_>,
    request: ProposalId,
    purpose: Purpose,
    reason: &str,
) -> Option<CallOutcome<Accepted>> {
    if call.world.signing == Signing::Off {
        return None;
    }
    let read = async move |api: Service, caller, _| {
        api.statement(&caller, request, purpose, ReadQuery::default()).await
    };
    let status = match call.clone().send(TRIES, read).await {
        CallOutcome::Done(status) => status,
        CallOutcome::Rejected(_) => return None,
        CallOutcome::Unknown => return Some(CallOutcome::Unknown),
    };
    let first = call.world.random_below(KEYS_PER_USER);
    let key = |n| private_key(call.user(), (first + n) % KEYS_PER_USER);
    let usable = (0..KEYS_PER_USER).map(key).find(|it| status.your_keys.contains(&it.public_key()));
    let signature = usable.unwrap_or_else(|| key(0)).sign(&status.statement.0);
    // Another signature is another command, which must not reuse the idempotency key.
    let call = call.with_key_suffix(Hash::of(signature.0.as_bytes()).short());
    let body = SignRequest { purpose, signature, reason: Some(reason.to_owned()) };
    let send = async move |api: Service, caller, key: String| {
        api.sign(&caller, Some(&key), request, body).await
    };
    Some(call.send(TRIES, send).await)
}

/// Signs a rule change as each user in turn, until it is applied. Returns whether it is known to be.
pub(crate) async fn sign_rule(
    world: &Arc<World>,
    region_id: u64,
    id: RuleId,
    users: &[&str],
) -> bool {
    for user in users {
        let Some(call) = new_call(world, region_id, user) else { continue };
        let signed = sign(&call, ProposalId::Rule(id), Purpose::Approve, "agreed").await;
        if let Some(CallOutcome::Done(Accepted { outcome, .. })) = signed
            && matches!(outcome, Outcome::Rule { people_missing: 0, .. })
        {
            return true;
        }
    }
    false
}

/// Requests a rule change as the admin. Returns its id if the request is known to be accepted.
pub(crate) async fn propose_rule(
    world: &Arc<World>,
    region_id: u64,
    change: RuleAsked,
) -> Option<RuleId> {
    world.trace(format_args!("{ADMIN} requests {change:?}"));
    let request = RuleRequest { change, reason: Some("a drill".to_owned()) };
    let propose = async move |api: Service, caller, key: String| {
        api.propose_rule(&caller, Some(&key), request).await
    };
    match new_call(world, region_id, ADMIN)?.send(TRIES, propose).await {
        CallOutcome::Done(Accepted { outcome: Outcome::Rule { id, .. }, .. }) => Some(id),
        CallOutcome::Rejected(error) => {
            world.trace(format_args!("{ADMIN} is refused: {error}"));
            None
        }
        _ => None,
    }
}

/// Signs the first roster of a new cluster, and adds each approver's key. Returns whether that succeeded.
pub(crate) async fn enroll_users(world: &Arc<World>) -> bool {
    let mut is_enrolled = sign_rule(world, 1, RuleId(1), &[ADMIN]).await;
    is_enrolled &= offer_worker_keys(world).await;
    for user in APPROVERS {
        let change =
            RosterChange::AddKey { user: user.into(), key: public_key(user, 0), tls: None };
        let Some(id) = propose_rule(world, 1, RuleAsked::Roster(change)).await else {
            return false;
        };
        is_enrolled &= sign_rule(world, 1, id, &[ADMIN, "ana"]).await;
    }
    is_enrolled
}

/// Makes the offers of workers that were installed with their nodes, because a run may start a worker late. Returns
/// whether a new roster would admit them all.
pub(crate) async fn offer_worker_keys(world: &Arc<World>) -> bool {
    for region_id in 1..=3 {
        if !offer_worker_key(world, region_id).await {
            return false;
        }
    }
    true
}

async fn offer_worker_key(world: &Arc<World>, region_id: u64) -> bool {
    let address = WORKER + region_id;
    let Some(caller) = api_client::caller(address, &certificate_name(address)) else {
        return false;
    };
    let key = PrivateKey::from_seed(TlsIdentity::without_tls(&address.to_string()).secret);
    let proof =
        TlsKeyProof::new(&key, &worker_name(&caller.spiffe.region, &caller.spiffe.id), Hash::ZERO);
    let offer = async move |api: Service, caller, _| api.offer_worker_key(&caller, proof).await;
    let call = UserCall::new(world, USER + 1, &caller, String::new());
    matches!(call.send(TRIES, offer).await, CallOutcome::Done(_))
}

/// Returns a call from a region, with a new idempotency key.
pub(crate) fn new_call<'a>(
    world: &'a Arc<World>,
    region_id: u64,
    user: &str,
) -> Option<UserCall<'a>> {
    let address = USER + region_id;
    let caller = api_client::caller(address, user)?;
    Some(UserCall::new(world, address, &caller, format!("r-{}", world.random_u64())))
}
