//! The simulated API clients: operators who request, approve, deny and cancel promotions and pause scopes, and clients
//! that write and read registers for the linearizability checks.
//!
//! An operation without a response is retried with the same idempotency key, or its outcome stays unknown.

pub(crate) mod imports;
mod roster;

use crate::api_client::{self, RequestError, call_api};
use crate::cluster::{APPROVERS, REGIONS, REGISTERS, warm_scope};
use crate::invariants::Event;
use crate::net::spawn;
use crate::network::{USER, region_id_of};
use crate::signing::{self, Signing};
use crate::world::Theme;
use crate::world::World;
use cryptorun_control::caller::Caller;
use cryptorun_control::problem::RequestFailure;
use cryptorun_control::service::{ReadQuery, Service};
use cryptorun_core::machine::Machine;
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::promotion::{Kind, Promotion, PromotionId, State};
use cryptorun_core::model::reconcile::digest;
use cryptorun_core::model::scope::Tier;
use cryptorun_core::model::statement::{ProposalId, Purpose};
use cryptorun_core::model::users::Actor;
use cryptorun_core::wire::{
    Accepted, PauseRequest, PromotionRequest, ReasonRequest, ReconcileRequest,
};
use cryptorun_linearizability::history::{Operation, OperationKind};
use futures_util::FutureExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);
/// A register write is a request to pause a scope, with the value as the pause's reason. This is the duration of that
/// pause, which outlasts the run.
const REGISTER_PAUSE_MS: u64 = 3_600_000;

/// Spawns the clients that read and write the registers. Also spawns the simulated operators, unless this kind of run
/// requires that no lease moves, the users who change the roster, if approvals are signed, and in some runs a user who
/// imports trades.
pub(crate) fn start(world: &Arc<World>) -> Vec<JoinHandle<()>> {
    let mut tasks = Vec::new();
    for n in 1..=3 {
        tasks.push(spawn(world, run_register_client(world.clone(), USER + n)));
    }
    if !world.theme.is_quiet() {
        tasks.push(spawn(world, run_operator(world.clone(), USER + 1)));
        tasks.push(spawn(world, run_operator(world.clone(), USER + 2)));
    }
    if world.theme == Theme::All && world.random_below(2) == 0 {
        tasks.push(spawn(world, imports::run(world.clone()).map(drop)));
    }
    if world.signing != Signing::Off {
        tasks.push(spawn(world, roster::run(world.clone())));
    }
    tasks
}

/// The outcome of an API call, as its client sees it.
pub(crate) enum CallOutcome<T> {
    Done(T),
    Rejected(RequestFailure),
    Unknown,
}

/// Calls the API up to `tries` times on varying nodes, until the call has a definite outcome.
async fn call_with_retries<T, A, F>(
    world: &Arc<World>,
    from: u64,
    tries: u32,
    call: A,
) -> CallOutcome<T>
where
    T: Send + 'static,
    A: FnOnce(Service) -> F + Clone + Send + 'static,
    F: Future<Output = Result<T, RequestFailure>> + Send + 'static,
{
    let mut target = region_id_of(from);
    let (mut unknown, mut last) = (false, RequestFailure::NoLeader);
    for attempt in 0..tries {
        if attempt > 0 && unknown {
            world.tally("asked_twice");
        }
        match call_api(world, from, target, RESPONSE_TIMEOUT, call.clone()).await {
            Ok(Ok(done)) => return CallOutcome::Done(done),
            Ok(Err(RequestFailure::NotLeader { node, .. })) => {
                target = node;
                continue;
            }
            Ok(Err(RequestFailure::OutcomeUnknown)) | Err(RequestError::OutcomeUnknown) => {
                unknown = true
            }
            Ok(Err(
                error @ (RequestFailure::NoLeader
                | RequestFailure::NoQuorum
                | RequestFailure::Overloaded
                | RequestFailure::NoSpace { .. }
                | RequestFailure::Stopping
                | RequestFailure::NotReady { .. }),
            )) => last = error,
            // The error is final, so a retry is pointless. It may come from a lagging node, and so does not resolve an
            // earlier attempt whose outcome is unknown.
            Ok(Err(error)) => {
                last = error;
                break;
            }
            Err(RequestError::Refused) => {}
        }
        target = 1 + world.random_below(3);
        tokio::time::sleep(world.random_ms(20, 400)).await;
    }
    if unknown {
        world.tally("unknown_outcome");
        return CallOutcome::Unknown;
    }
    CallOutcome::Rejected(last)
}

/// A user who calls the API from `address`, with one idempotency key for all attempts.
#[derive(Clone)]
pub(crate) struct UserCall<'a> {
    pub world: &'a Arc<World>,
    address: u64,
    caller: Caller,
    key: String,
}

impl<'a> UserCall<'a> {
    pub fn new(world: &'a Arc<World>, address: u64, caller: &Caller, key: String) -> Self {
        Self { world, address, caller: caller.clone(), key }
    }

    pub fn user(&self) -> &str {
        match &self.caller.actor {
            Actor::Person(user) => user.0.as_str(),
            _ => "",
        }
    }

    /// Returns a call by the same user, with an idempotency key that is derived from this call's.
    pub fn with_key_suffix(&self, suffix: impl std::fmt::Display) -> Self {
        Self { key: format!("{}-{suffix}", self.key), ..self.clone() }
    }

    /// Runs `call` up to `tries` times on varying nodes, until it has a definite outcome.
    pub async fn send<T, A, F>(self, tries: u32, call: A) -> CallOutcome<T>
    where
        T: Send + 'static,
        A: FnOnce(Service, Caller, String) -> F + Clone + Send + 'static,
        F: Future<Output = Result<T, RequestFailure>> + Send + 'static,
    {
        let Self { world, address, caller, key } = self;
        call_with_retries(world, address, tries, move |api| call(api, caller, key)).await
    }
}

/// Writes and reads the three registers at random until the run stops.
async fn run_register_client(world: Arc<World>, address: u64) {
    let name = APPROVERS[usize::try_from(region_id_of(address) - 1).unwrap_or(0) % 3];
    let Some(caller) = api_client::caller(address, name) else { return };
    let (mut client, mut count) = (address * 1000, 0);
    while !world.stopping() {
        tokio::time::sleep(world.random_ms(200, 1500)).await;
        count += 1;
        let register = usize::try_from(world.random_below(3)).unwrap_or(0);
        let called = world.now();
        world.tally("api_operations");
        let (kind, index) = if world.random_below(2) == 0 {
            let value = format!("v{address}-{count}");
            let call = UserCall::new(&world, address, &caller, format!("w-{address}-{count}"));
            match write(call, register, &value).await {
                CallOutcome::Done(done) => (OperationKind::Write { value }, Some(done.index)),
                CallOutcome::Unknown => {
                    let kind = OperationKind::Write { value };
                    let operation =
                        Operation { client, register, called, returned: None, kind, index: None };
                    world.emit(&Event::Operation { operation: &operation });
                    client += 1; // The operation may still be in flight, so continue under a new client id.
                    continue;
                }
                CallOutcome::Rejected(_) => {
                    world.emit(&Event::WriteRejected { value: &value });
                    continue;
                }
            }
        } else {
            match read(&world, address, &caller, register).await {
                Some((value, index)) => (OperationKind::Read { value }, Some(index)),
                None => continue,
            }
        };
        let returned = Some(world.now());
        let operation = Operation { client, register, called, returned, kind, index };
        world.emit(&Event::Operation { operation: &operation });
    }
}

async fn write(call: UserCall<'_>, register: usize, value: &str) -> CallOutcome<Accepted> {
    let request = PauseRequest {
        tier: Tier::Warm,
        group: REGISTERS[register].to_owned(),
        reason: value.to_owned(),
        for_ms: REGISTER_PAUSE_MS,
    };
    let tries = 1 + u32::try_from(call.world.random_below(3)).unwrap_or(0);
    call.send(tries, async move |api, user, key| api.pause(&user, Some(&key), request).await).await
}

async fn read(
    world: &Arc<World>,
    address: u64,
    caller: &Caller,
    register: usize,
) -> Option<(Option<String>, u64)> {
    let (caller, to) = (caller.clone(), 1 + world.random_below(3));
    let status = call_api(world, address, to, RESPONSE_TIMEOUT, move |api| async move {
        api.status(&caller, ReadQuery::default()).await
    });
    let status = status.await.ok()?.ok()?;
    let id = crate::nemesis::register_scope(REGISTERS[register]);
    let scope = status.scopes.into_iter().find(|scope| scope.scope == id)?;
    Some((scope.pause.map(|pause| pause.reason.raw().to_owned()), status.at.index))
}

/// Performs random operator actions until the run stops, such as requesting, approving or denying promotions.
async fn run_operator(world: Arc<World>, address: u64) {
    let mut count = 0;
    while !world.stopping() {
        tokio::time::sleep(world.random_ms(300, 2200)).await;
        count += 1;
        random_operator_action(&world, address, count).await;
    }
}

async fn random_operator_action(world: &Arc<World>, address: u64, count: u64) {
    let user = *world.pick(&APPROVERS);
    let Some(caller) = api_client::caller(address, user) else { return };
    let open = find_open_promotion(world, address, &caller).await;
    world.tally("api_operations");
    let call = UserCall::new(world, address, &caller, format!("o-{address}-{count}"));
    match (world.random_below(16), open) {
        (0..10, Some(id)) => approve(world, address, id, "a").await,
        (10, Some(id)) => {
            let deny = async move |api: Service, user, key: String| {
                api.deny(&user, Some(&key), id, reason("not now")).await
            };
            call.send(4, deny).await;
        }
        (11, Some(id)) => {
            call.send(4, async move |api, user, key| {
                api.cancel(&user, Some(&key), id, Default::default()).await
            })
            .await;
        }
        (12, _) => {
            let request = PauseRequest {
                tier: Tier::Warm,
                group: "global".to_owned(),
                reason: "a look".to_owned(),
                for_ms: 500 + world.random_below(4000),
            };
            call.send(3, async move |api, user, key| api.pause(&user, Some(&key), request).await)
                .await;
        }
        (13, _) => unpause(world, address, &caller).await,
        (14, Some(id)) => {
            let break_glass = async move |api: Service, user, key: String| {
                api.break_glass(&user, Some(&key), id, reason("nobody answers")).await
            };
            let request = ProposalId::Promotion(id);
            if signing::sign(&call, request, Purpose::BreakGlass, "nobody answers").await.is_none()
            {
                call.send(2, break_glass).await;
            }
        }
        (15, _) => request_fork_merge(call).await,
        _ => request(call).await,
    }
}

fn reason(text: &str) -> ReasonRequest {
    ReasonRequest { reason: Some(text.to_owned()) }
}

/// Requests a merge of all forks of the warm scope that the first running node knows of.
async fn request_fork_merge(call: UserCall<'_>) {
    let forks = {
        let state = call.world.state();
        let Some(handle) = state.nodes.values().next() else { return };
        handle.node.with_machine(|m| m.scopes().get(&warm_scope()).map(|scope| m.forks(scope)))
    };
    let Some(forks) = forks.filter(|forks| !forks.is_empty()) else { return };
    let request = ReconcileRequest {
        tier: Tier::Warm,
        group: "global".to_owned(),
        forks: digest(&forks),
        reason: "looked at them".to_owned(),
    };
    call.send(3, async move |api, user, key| api.reconcile(&user, Some(&key), request).await).await;
}

async fn request(call: UserCall<'_>) {
    let (world, address) = (call.world, call.address);
    let kind = match world.random_below(8) {
        0..3 => Some(Kind::Switchover),
        3 => Some(Kind::Failover),
        4 | 5 => Some(Kind::Emergency),
        _ => None,
    };
    let to: &&str = world.pick(&REGIONS);
    let tier = *world.pick(&[Tier::Warm, Tier::Warm, Tier::Warm, Tier::Cold, Tier::App]);
    let request = PromotionRequest { tier, ..build_promotion_request(kind, to) };
    if let Some(Outcome::Promotion { id, people_missing }) = request_promotion(call, request).await
        && people_missing > 0
        && world.random_below(4) > 0
    {
        tokio::time::sleep(world.random_ms(50, 1500)).await;
        approve(world, address, id, "a").await;
    }
}

/// Builds a request to move the warm scope to region `to`.
pub(crate) fn build_promotion_request(kind: Option<Kind>, to: &str) -> PromotionRequest {
    PromotionRequest {
        at: None,
        every: None,
        window: None,
        kind,
        tier: Tier::Warm,
        group: "global".to_owned(),
        from: None,
        to: to.to_owned(),
        reason: Some("a drill".to_owned()),
        plan: None,
        dry_run: false,
    }
}

/// Requests a promotion, and signs it if approvals are signed. Returns the outcome if the request was accepted.
pub(crate) async fn request_promotion(
    call: UserCall<'_>,
    request: PromotionRequest,
) -> Option<Outcome> {
    let world = call.world;
    let response = call.clone().send(3, async move |api, user, key| {
        api.request_promotion(&user, Some(&key), &request).await
    });
    let CallOutcome::Done(Accepted { outcome, .. }) = response.await else { return None };
    world.trace(format_args!("asked for: {outcome:?}"));
    if let Outcome::Promotion { id, .. } = outcome
        && let Some(CallOutcome::Done(signed)) =
            signing::sign(&call, ProposalId::Promotion(id), Purpose::Approve, "my request").await
    {
        return Some(signed.outcome);
    }
    Some(outcome)
}

/// Approves a promotion as a random approver.
pub(crate) async fn approve(world: &Arc<World>, address: u64, id: PromotionId, key_prefix: &str) {
    let user = *world.pick(&APPROVERS);
    approve_as(world, address, id, user, key_prefix).await;
}

/// Approves a promotion as `user`. A second call with the same `key_prefix` uses the same idempotency key, and so gets
/// the first call's response.
pub(crate) async fn approve_as(
    world: &Arc<World>,
    address: u64,
    id: PromotionId,
    user: &str,
    key_prefix: &str,
) {
    let Some(caller) = api_client::caller(address, user) else { return };
    let call = UserCall::new(world, address, &caller, format!("{key_prefix}-{id}-{user}"));
    let unsigned = async move |api: Service, user, key: String| {
        api.approve(&user, Some(&key), id, reason("agreed")).await
    };
    let response =
        match signing::sign(&call, ProposalId::Promotion(id), Purpose::Approve, "agreed").await {
            Some(response) => response,
            None => call.send(4, unsigned).await,
        };
    if let CallOutcome::Rejected(error) = response {
        world.trace(format_args!("{user} could not approve {id}: {error}"));
    }
}

async fn unpause(world: &Arc<World>, address: u64, caller: &Caller) {
    let caller = caller.clone();
    let unpause =
        async move |api: Service| api.unpause(&caller, None, (Tier::Warm, "global")).await;
    call_with_retries(world, address, 3, unpause).await;
}

async fn find_open_promotion(
    world: &Arc<World>,
    address: u64,
    caller: &Caller,
) -> Option<PromotionId> {
    let all = promotions(world, address, caller).await?;
    all.into_iter().find(|p| !matches!(p.state, State::Ended(_))).map(|p| p.id)
}

/// Returns all promotions, newest first, from a random node.
pub(crate) async fn promotions(
    world: &Arc<World>,
    address: u64,
    caller: &Caller,
) -> Option<Vec<Promotion>> {
    let (caller, to) = (caller.clone(), 1 + world.random_below(3));
    let all = call_api(world, address, to, RESPONSE_TIMEOUT, move |api| async move {
        api.promotions(&caller, ReadQuery::default()).await
    });
    let all = all.await.ok()?.ok()?;
    Some(all.into_iter().map(|status| status.promotion).collect())
}

/// After all faults have ended, approves or denies the open promotions and ends any pause, so that the cluster can
/// converge by itself.
pub(crate) async fn resolve_open_requests(world: &Arc<World>) {
    let address = USER + 1;
    let Some(ana) = api_client::caller(address, "ana") else { return };
    let mut quiet = 0;
    for round in 0..60 {
        tokio::time::sleep(Duration::from_millis(500)).await;
        let first = world.state().nodes.values().next().cloned();
        let is_paused =
            |it: &Machine| it.scopes().get(&warm_scope()).is_some_and(|it| it.pause.is_some());
        let paused = first.is_some_and(|handle| handle.node.with_machine(is_paused));
        if paused {
            unpause(world, address, &ana).await;
        }
        match find_open_promotion(world, address, &ana).await {
            Some(id) if round < 16 => {
                quiet = 0;
                approve(world, address, id, "a").await;
            }
            // Approving has not finished the promotion, so its cause is presumably gone. Deny it.
            Some(id) => {
                quiet = 0;
                let ana = ana.clone();
                let deny = async move |api: Service| api.deny(&ana, None, id, reason("over")).await;
                call_with_retries(world, address, 4, deny).await;
            }
            None if quiet > 6 && !paused => return,
            None => quiet += 1,
        }
    }
}
