//! Operations that read the roster, and that offer keys and entries for it.

use super::sessions::APPLY_TIMEOUT;
use super::submit::check_size;
use super::{ReadQuery, Service};
use crate::caller::Caller;
use crate::log::wait_applied;
use crate::problem::{ApiResult, RequestFailure};
use cryptorun_core::model::command::signing::{OfferKey, OfferRoster, OfferWorkerKey};
use cryptorun_core::model::command::{Command, Outcome};
use cryptorun_core::model::refusal::Refusal;
use cryptorun_core::model::roster::change::RosterChange;
use cryptorun_core::model::session::worker_name;
use cryptorun_core::model::worker_key::TlsKeyProof;
use cryptorun_core::types::ssh::{PublicKey, TEXT_BYTES_MAX};
use cryptorun_core::wire::{
    Accepted, OfferKeyRequest, OfferRosterRequest, PendingRecovery, RosterStatus,
};

/// The size limit of the names and settings in a request.
pub(super) const NAMES_BYTES_MAX: usize = 1024;
/// The maximum number of users in a first roster.
const FIRST_USERS_MAX: usize = 64;

impl Service {
    /// Handles `GET /v1/roster`.
    pub async fn roster(&self, query: ReadQuery) -> ApiResult<RosterStatus> {
        self.prepare_read(query).await?;
        Ok(self.read_machine(|machine, _| {
            let (chain, enrollment) = (machine.roster_chain(), machine.enrollment());
            let invitations = enrollment.invitations.values();
            let recoveries =
                machine.pending_recoveries().map(|(rule, due)| PendingRecovery::of(rule, due.wall));
            RosterStatus {
                current: chain.current().cloned(),
                first_hash: chain.first_hash(),
                entries: chain.statements(),
                offered_keys: enrollment.offered_keys.clone(),
                invitations: invitations
                    .filter(|it| !it.has_expired(machine.now()))
                    .cloned()
                    .collect(),
                recoveries: recoveries.collect(),
                worker_keys: machine.worker_keys().to_vec(),
                certificates: machine.certificates().to_vec(),
            }
        }))
    }

    /// Handles `POST /v1/roster/keys`.
    pub async fn offer_key(
        &self,
        caller: &Caller,
        key: Option<&str>,
        request: OfferKeyRequest,
    ) -> ApiResult<Accepted> {
        check_signing_key(&request.key)?;
        // The first roster takes the TLS keys that are recorded by then.
        self.record_certificates().await;
        self.submit(caller, key, Command::OfferKey(OfferKey { key: request.key })).await
    }

    /// Handles `POST /v1/roster/entries`. Repeating the request is harmless: known entries are skipped.
    pub async fn offer_roster(
        &self,
        caller: &Caller,
        OfferRosterRequest { entries }: OfferRosterRequest,
    ) -> ApiResult<Accepted> {
        if entries.is_empty() {
            return Err(RequestFailure::bad_request("an offer needs at least one roster entry"));
        }
        self.submit(caller, None, Command::OfferRoster(OfferRoster { entries })).await
    }

    /// Handles `POST /v1/roster/workers`. The offer of an unlisted worker is recorded too, and then refused.
    pub async fn offer_worker_key(
        &self,
        caller: &Caller,
        proof: TlsKeyProof,
    ) -> ApiResult<Accepted> {
        check_size("a worker's proof", &proof, TEXT_BYTES_MAX)?;
        let (worker, tls_key) =
            (worker_name(&caller.spiffe.region, &caller.spiffe.id), proof.tls_key);
        if tls_key != caller.tls_key {
            return Err(RequestFailure::bad_request(
                "the proof is not for this connection's TLS key",
            ));
        }
        let recorded = self.read_machine(|machine, index| {
            machine.cluster().map(|_| machine.has_recent_offer(&worker, &proof).then_some(index))
        });
        // A refusal would keep the worker of a new host from trying the nodes that are members.
        let recorded =
            recorded.ok_or_else(|| RequestFailure::not_ready("this node is in no cluster yet"))?;
        let accepted = match recorded {
            Some(index) => Accepted { index, outcome: Outcome::Done },
            None => {
                let address =
                    caller.address.map_or("an unknown address".to_owned(), |it| it.to_string());
                let offer = Command::OfferWorkerKey(OfferWorkerKey { proof, address });
                self.submit(caller, None, offer).await?
            }
        };
        if !wait_applied(self.log(), accepted.index, APPLY_TIMEOUT).await {
            return Err(RequestFailure::not_ready("this node has not applied the offer yet"));
        }
        match self.read_machine(|machine, _| machine.admits_worker(&worker, tls_key)) {
            true => Ok(accepted),
            false => Err(Refusal::UnlistedWorker { worker }.into()),
        }
    }
}

/// Rejects a key that could not sign, which includes an oversized one.
pub(super) fn check_signing_key(key: &PublicKey) -> ApiResult<()> {
    let refusal =
        |error| RequestFailure::bad_request(format!("the signing key is refused: {error}"));
    key.validate().map_err(refusal)
}

/// Limits the size of a change to the roster. The state machine checks its content.
pub(super) fn check_roster_change_size(change: &RosterChange) -> ApiResult<()> {
    match change {
        RosterChange::Start { keys } if keys.len() > FIRST_USERS_MAX => {
            Err(RequestFailure::bad_request(format!(
                "a first roster may have at most {FIRST_USERS_MAX} users; add the others afterwards"
            )))
        }
        RosterChange::Start { keys } => keys.iter().try_for_each(|(user, key)| {
            check_size("a user's name", user, NAMES_BYTES_MAX)?;
            check_signing_key(key)
        }),
        _ => check_size("a change of the roster", change, TEXT_BYTES_MAX + NAMES_BYTES_MAX),
    }
}
