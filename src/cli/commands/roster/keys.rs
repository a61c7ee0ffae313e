//! Sorts the keys that the cluster has seen by what the roster says about them.

use cryptorun_core::model::roster::Roster;
use cryptorun_core::model::tls_key::{KeyStanding, TlsKey};
use cryptorun_core::model::users::OperatorId;
use cryptorun_core::model::worker_key::WorkerKey;
use cryptorun_core::wire::RosterStatus;
use std::collections::BTreeSet;

/// Returns the latest key of each worker process that has no listed key. A process that fell silent before the listed
/// one began is a host that was replaced.
pub fn unlisted_workers(status: &RosterStatus) -> Vec<&WorkerKey> {
    let Some(listed) = status.current.as_ref().and_then(Roster::workers) else { return Vec::new() };
    let is_unlisted = |offer: &&WorkerKey| {
        let offers = status.worker_keys.iter().filter(|it| it.worker == offer.worker);
        let in_force = offers.clone().find(|it| listed.get(&it.worker) == Some(&it.key));
        in_force.is_none_or(|it| !it.shares_process_with(offer) && it.since.log <= offer.seen.log)
            && offers.rev().find(|it| it.shares_process_with(offer)) == Some(offer)
    };
    status.worker_keys.iter().filter(is_unlisted).collect()
}

/// Returns the TLS keys that give access.
pub fn held_tls_keys(status: &RosterStatus) -> Vec<(OperatorId, TlsKey)> {
    let held: BTreeSet<_> =
        signed(status).chain(seen(status, |it| it == KeyStanding::InUse)).collect();
    held.into_iter().collect()
}

/// Returns the TLS keys that have connected and are not in the signed roster.
pub fn unsigned_tls_keys(status: &RosterStatus) -> Vec<(OperatorId, TlsKey)> {
    seen(status, |_| true).filter(|key| signed(status).all(|it| it != *key)).collect()
}

pub fn refused_tls_keys(status: &RosterStatus) -> Vec<(OperatorId, TlsKey)> {
    seen(status, |it| it == KeyStanding::Unlisted).collect()
}

fn signed(status: &RosterStatus) -> impl Iterator<Item = (OperatorId, TlsKey)> {
    let all = status.current.iter().flat_map(|it| &it.listed).flat_map(|it| &it.tls_keys);
    all.flat_map(|(user, keys)| keys.iter().map(|key| (user.clone(), key.clone())))
}

fn seen(
    status: &RosterStatus,
    is_wanted: fn(KeyStanding) -> bool,
) -> impl Iterator<Item = (OperatorId, TlsKey)> {
    let wanted = status
        .certificates
        .iter()
        .filter(move |it| is_wanted(it.standing))
        .map(|it| &it.certificate);
    wanted
        .filter(|it| !it.user.is_process())
        .filter_map(|it| Some((it.user.clone(), it.tls.clone()?)))
}
