//! Verifies every move of a scope against the roster that this worker pins (`docs/adr/0021-signed-approvals.md`).
//!
//! Invariants:
//! 1. Once a roster is pinned, a lease counts only if this region is the scope's verified holder.
//! 2. No record is written or replicated under an epoch that is not verified.
//! 3. A sink still seals and fetches a tail, so that users can end a refusal with a signed failover.
//! 4. A refusal applies at once, but is reported only if it lasts: a directive can overtake the entry that it names.

pub mod file;
pub mod identity;
pub mod offer;

use cryptorun_client::session::check::{CheckedDirectives, DirectiveCheck};
use cryptorun_client::worker_roster::WorkerRoster;
use cryptorun_core::controller::directive::{Directive, Want};
use cryptorun_core::model::roster::Roster;
use cryptorun_core::model::roster::chain::{ChainError, RosterChain};
use cryptorun_core::model::roster::moves::MoveProof;
use cryptorun_core::model::roster::pinned::PinnedRoster;
use cryptorun_core::model::scope::{Epoch, ScopeId};
use cryptorun_core::model::statement::SignedStatement;
use cryptorun_core::model::users::PeopleTable;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::token::Token;
use cryptorun_platform::clock::{BootTime, Clock};
use cryptorun_platform::{boxed, lock};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// How long a refusal must last to be reported.
const REPORT_AFTER: Duration = Duration::from_secs(3);
/// The same for a directive that names an entry which has not arrived. Entries come only with a committed renewal, which
/// may have to wait for an election.
const REPORT_MISSING_ENTRY_AFTER: Duration = Duration::from_secs(30);
/// The interval at which refusals are examined for logging, while there are any.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// Checks a worker's directives against its pinned roster.
pub struct RosterGuard {
    region: RegionName,
    /// The hash of an entry that the pinned chain must contain.
    anchor: Option<Hash>,
    clock: Arc<dyn Clock>,
    state: Mutex<GuardState>,
    /// The pinned roster, published whenever it changes.
    pinned: watch::Sender<PinnedRoster>,
    /// The entries that the cluster lacks, published with every user table.
    lacking: watch::Sender<Vec<SignedStatement>>,
    has_refusals: watch::Sender<bool>,
}

#[derive(Default)]
struct GuardState {
    pinned: PinnedRoster,
    /// The reason why the cluster's chain is refused.
    chain_refusal: Option<String>,
    refusals: BTreeMap<ScopeId, MoveRefusal>,
}

struct MoveRefusal {
    reason: String,
    since: BootTime,
    report_after: Duration,
    is_logged: bool,
    /// Set if the proof failed, so that its signatures are not verified again.
    failed: Option<Claim>,
}

/// The inputs of a move's verification.
#[derive(PartialEq)]
struct Claim {
    epoch: Option<Epoch>,
    proof: Option<MoveProof>,
    chain: Option<Hash>,
}

impl RosterGuard {
    pub fn new(
        region: RegionName,
        anchor: Option<Hash>,
        pinned: PinnedRoster,
        clock: Arc<dyn Clock>,
    ) -> Arc<Self> {
        Arc::new(Self {
            region,
            anchor,
            clock,
            pinned: watch::Sender::new(pinned.clone()),
            state: Mutex::new(GuardState { pinned, ..GuardState::default() }),
            lacking: watch::Sender::default(),
            has_refusals: watch::Sender::default(),
        })
    }

    pub fn last_hash(&self) -> Option<Hash> {
        lock(&self.state).pinned.chain.last_hash()
    }

    /// Returns the pinned roster's identity, and the refusals that have lasted.
    pub fn status(&self) -> WorkerRoster {
        let (state, now) = (lock(&self.state), self.clock.boot());
        let chain = &state.pinned.chain;
        let lasting = state.refusals.iter().filter(|(_, it)| it.has_lasted(now));
        WorkerRoster {
            first_hash: chain.first_hash(),
            entry: chain.last_number(),
            last_hash: chain.last_hash(),
            anchor: self.anchor,
            roster_refused: state.chain_refusal.clone(),
            refused_moves: lasting.map(|(scope, it)| (scope.clone(), it.reason.clone())).collect(),
        }
    }

    /// Offers all pinned entries to a cluster that does not list this worker, and so sends it no roster to compare. A
    /// restored cluster may lack the entry that admitted it.
    fn offer_whole_chain(&self) {
        self.lacking.send_replace(lock(&self.state).pinned.chain.statements());
    }

    /// Logs each refusal of a move once, when it has lasted.
    #[boxed]
    pub async fn log_refusals(self: Arc<Self>, stop: CancellationToken) {
        let mut has_refusals = self.has_refusals.subscribe();
        let log = async {
            while has_refusals.wait_for(|any| *any).await.is_ok() {
                tokio::time::sleep(LOG_INTERVAL).await;
                self.log_lasting_refusals();
            }
        };
        stop.run_until_cancelled(log).await;
    }

    fn log_lasting_refusals(&self) {
        let (mut state, now) = (lock(&self.state), self.clock.boot());
        // A refused chain has been logged with its own remedy, and no failover can replace a missing anchor.
        if self.missing_anchor(&state.pinned.chain).is_some() {
            return;
        }
        for (scope, refusal) in state.refusals.iter_mut().filter(|(_, it)| it.has_lasted(now)) {
            if !std::mem::replace(&mut refusal.is_logged, true) {
                let why = refusal.reason.as_str();
                tracing::error!(%scope, why, "move refused; the scope is read-only until a signed failover");
            }
        }
    }

    fn missing_anchor(&self, chain: &RosterChain) -> Option<Hash> {
        self.anchor.filter(|anchor| chain.entries().all(|entry| entry.hash != *anchor))
    }

    /// Pins the entries that the cluster has sent, and notes those that the cluster lacks.
    fn receive_chain(&self, state: &mut GuardState, entries: &[SignedStatement]) {
        let error = state.pinned.update(entries, self.anchor).err();
        let chain = &state.pinned.chain;
        let missing_anchor = self.missing_anchor(chain);
        let error = error.or(missing_anchor.map(ChainError::UnknownAnchor));
        // A new cluster has a roster of its own until it adopts the workers' data.
        let is_new_cluster = missing_anchor.is_none() && is_roster_of_new_cluster(entries);
        let refusal = error.map(|error| {
            let adopt = if is_new_cluster { "finish `cryptorun cluster adopt`, or " } else { "" };
            format!(
                "{error}; {adopt}check `cryptorun roster show` with the other users, set `roster:` in worker.yaml \
                 to the hash of the last entry, and restart the worker"
            )
        });
        match refusal.as_deref() {
            why if why == state.chain_refusal.as_deref() => {}
            Some(why) if is_new_cluster => tracing::warn!(why, "the cluster's roster is refused"),
            Some(why) => tracing::error!(why, "the cluster's roster is refused"),
            None => tracing::info!("the cluster's roster is accepted"),
        }
        state.chain_refusal = refusal;

        let is_prefix = entries.iter().all(|signed| chain.contains(signed));
        let shared = entries.iter().take_while(|signed| chain.contains(signed)).count();
        let skipped = if is_prefix { shared } else { 0 };
        let lacking = chain.entries().skip(skipped).map(|entry| entry.record.signed.clone());
        let can_help = missing_anchor.is_none() && shared < chain.entries().count();
        self.lacking.send_replace(lacking.filter(|_| can_help).collect());
    }

    /// Verifies a directive and records its holder. Returns the reason for a refusal, with the claim if its proof failed.
    fn find_fault(
        &self,
        state: &mut GuardState,
        directive: &Directive,
    ) -> Option<(String, Option<Claim>)> {
        let Directive { scope, want, .. } = directive;
        let GuardState { pinned, refusals, .. } = state;
        if self.missing_anchor(&pinned.chain).is_some() {
            return Some(("the cluster has not sent the roster in worker.yaml".to_owned(), None));
        }
        pinned.chain.current()?;
        pinned.note_ended(scope, &directive.ended_statements);
        let (epoch, proof) = (directive.epochs.last(), directive.proof.as_ref());
        let claim =
            Claim { epoch: epoch.cloned(), proof: proof.cloned(), chain: pinned.chain.last_hash() };
        if let Some(known) = refusals.get(scope).filter(|it| it.failed.as_ref() == Some(&claim)) {
            return Some((known.reason.clone(), Some(claim)));
        }
        let checked = pinned.check_epoch(scope, epoch, directive.roster.unwrap_or(0), proof);
        pinned.note_ended(scope, &directive.ended_statements);
        if let Err(error) = checked {
            let to = epoch.map_or(&self.region, |epoch| &epoch.region);
            return Some((format!("the move to {to} is refused: {error}"), Some(claim)));
        }
        let writes = matches!(want, Want::Primary { .. } | Want::Drain { .. } | Want::HandOver(_));
        let reason = match pinned.holders.get(scope).map(|holder| &holder.region) {
            None if writes || epoch.is_some() => "the roster has no rule for the scope".to_owned(),
            Some(holder) if writes && !pinned.may_write(scope, &self.region) => {
                format!("no signed approval has moved the scope from {holder}")
            }
            _ => return None,
        };
        Some((reason, None))
    }

    /// Returns the form of a directive that this worker carries out, and records or ends the scope's refusal.
    fn check_directive(&self, state: &mut GuardState, directive: &Directive) -> Directive {
        let (fault, scope) = (self.find_fault(state, directive), &directive.scope);
        let before = state.refusals.remove(scope);
        let Some((reason, failed)) = fault else {
            if before.is_some_and(|it| it.is_logged) {
                tracing::info!(%scope, "the scope's holder is verified again");
            }
            return without_unverified_upstream(directive.clone(), &state.pinned);
        };
        let is_entry_missing = state.chain_refusal.is_none()
            && directive.roster > Some(state.pinned.chain.last_number());
        let report_after = if is_entry_missing { REPORT_MISSING_ENTRY_AFTER } else { REPORT_AFTER };
        let (since, is_logged) =
            before.map_or((self.clock.boot(), false), |it| (it.since, it.is_logged));
        let refusal = MoveRefusal { reason, since, report_after, is_logged, failed };
        state.refusals.insert(scope.clone(), refusal);
        let verified = state.pinned.holders.get(scope).map_or(Token::NONE, |holder| holder.token);
        sanitized(directive.clone(), verified)
    }

    /// Returns the scopes whose leases count in this region, or `None` if all do.
    fn writable_scopes(&self, state: &GuardState) -> Option<BTreeSet<ScopeId>> {
        let GuardState { pinned, refusals, .. } = state;
        if self.missing_anchor(&pinned.chain).is_some() {
            return Some(BTreeSet::new());
        }
        pinned.chain.current()?;
        let scopes = pinned.holders.keys().filter(|scope| !refusals.contains_key(scope));
        Some(scopes.filter(|scope| pinned.may_write(scope, &self.region)).cloned().collect())
    }

    fn publish(&self, pinned: &PinnedRoster) {
        self.pinned.send_if_modified(|known| {
            let is_longer = known.chain.last_hash() != pinned.chain.last_hash();
            if let Some(hash) = pinned.chain.last_hash().filter(|_| is_longer) {
                tracing::info!(entry = pinned.chain.last_number(), %hash, "roster pinned");
            }
            let is_changed = is_longer || known.holders != pinned.holders;
            if is_changed {
                known.clone_from(pinned);
            }
            is_changed
        });
    }
}

impl DirectiveCheck for RosterGuard {
    fn check(
        &self,
        users: Option<&PeopleTable>,
        directives: &BTreeMap<ScopeId, Directive>,
    ) -> CheckedDirectives {
        let (state, mut checked) = (&mut *lock(&self.state), CheckedDirectives::default());
        if let Some(users) = users {
            self.receive_chain(state, &users.roster);
        }
        state.refusals.retain(|scope, _| directives.contains_key(scope));
        for (scope, directive) in directives {
            checked.directives.insert(scope.clone(), self.check_directive(state, directive));
        }
        checked.permissions.only = self.writable_scopes(state);
        checked.permissions.refusals =
            state.refusals.iter().map(|(scope, it)| (scope.clone(), it.reason.clone())).collect();
        self.publish(&state.pinned);
        self.has_refusals.send_replace(!state.refusals.is_empty());
        checked
    }
}

impl MoveRefusal {
    fn has_lasted(&self, now: BootTime) -> bool {
        self.is_logged || now - self.since >= self.report_after
    }
}

/// Returns a refused directive in a form under which nothing is written or replicated above the token `verified`.
fn sanitized(mut directive: Directive, verified: Token) -> Directive {
    directive.want = match directive.want {
        // The seal rejects the records of every epoch, so the epochs can stay. They must: the sink has to cut its log as
        // they say before it reports its end, or the next epoch would start after records that are cut later.
        Want::Seal { token } | Want::FetchTail { token, .. }
            if directive.epochs.iter().all(|epoch| epoch.token < token) =>
        {
            return directive;
        }
        // The token stays, because a holder releases its lease when it is told to follow that token.
        Want::Replica { token, .. } => Want::Replica { upstream: None, token },
        // A holder keeps its lease and reports that it cannot write. After a release, the cluster would grant it again.
        _ => Want::Idle,
    };
    directive.epochs.retain(|epoch| epoch.token <= verified);
    Directive { reconcile: None, ..directive }
}

/// Removes an upstream that is not the verified holder, because the hot tier serves the upstream's feed.
fn without_unverified_upstream(mut directive: Directive, pinned: &PinnedRoster) -> Directive {
    if let Want::Replica { upstream, .. } = &mut directive.want {
        upstream.take_if(|region| !pinned.may_write(&directive.scope, region));
    }
    directive
}

fn is_roster_of_new_cluster(entries: &[SignedStatement]) -> bool {
    matches!(entries, [only] if Roster::read(&only.statement).is_some_and(|it| it.users.len() == 1))
}

#[cfg(test)]
pub(crate) mod tests;
