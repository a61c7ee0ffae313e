//! Lets a quorum of upgraded nodes continue from the newest of their earlier states.
//!
//! Each node asks the others how far their logs had come. The one that is furthest in a quorum starts Raft with the
//! earlier voters. A leader uploads its own converted state if it is the furthest, and otherwise passes leadership on.
//! Raft then makes exactly one upload take effect, because the state machine accepts none once it has a cluster.

use super::earlier::{EarlierNode, LogEnd};
use crate::codec::frame::{self, FieldReader, FrameKind, RaftCodecError};
use crate::codec::log::{get_log_id, get_membership, put_log_id, put_membership};
use crate::codec::{ENTRY_MAX, record, rpc};
use crate::network::lane;
use crate::node::{Inner, Node};
use crate::propose::Proposal;
use cryptorun_core::migrate::Converted;
use cryptorun_core::model::audit::AuditEntry;
use cryptorun_core::model::command::Command;
use cryptorun_core::model::record::Record;
use cryptorun_core::model::restore::{Act, Restore};
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::position::Hash;
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const SURVEY_INTERVAL: Duration = Duration::from_millis(250);
const SURVEY_TIMEOUT: Duration = Duration::from_secs(2);
const AUDIT_ENTRIES_PER_OFFER: usize = 1000;
/// The most audit entries in the upload's last step, which must fit into one log entry.
const LAST_STEP_ENTRIES_MAX: usize = 200;
const VERSION: u16 = 1;

type Failure = Box<dyn std::error::Error + Send + Sync>;

pub(crate) async fn run(node: Node) {
    let Some(earlier) = node.0.earlier.borrow().clone() else { return };
    tracing::info!(
        "this folder is from an earlier release; waiting for a quorum of upgraded nodes"
    );
    let mut audit = earlier.audit.clone();
    while earlier.replay.is_initialized() && node.with_machine(|it| it.cluster().is_none()) {
        match advance(&node, &earlier, &mut audit).await {
            Ok(true) => continue,
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(%error, "cannot take over the earlier release's state yet")
            }
        }
        tokio::time::sleep(SURVEY_INTERVAL).await;
    }
    node.0.earlier.send_replace(None);
    let disk = node.0.platform.disk.clone();
    match node.0.machine.inner().blocking.run(move || super::retire(&*disk)).await {
        Ok(()) => {
            tracing::info!(folder = super::KEPT, "upgraded; the earlier release's files are kept")
        }
        Err(error) => {
            tracing::error!(%error, folder = super::UPGRADING, "cannot rename the earlier release's folder")
        }
    }
}

/// Answers a peer's survey: with the end of the earlier log, and the audit entries from the number that it asks for.
pub(crate) fn offer(node: &Inner, request: &[u8]) -> Result<Vec<u8>, RaftCodecError> {
    let from = FieldReader(frame::open(request, FrameKind::Survey, VERSION)?).u64()?;
    let earlier = node.earlier.borrow().clone();
    frame::frame(FrameKind::Offer, VERSION, |out| {
        let Some((earlier, end)) = earlier.as_ref().and_then(|it| Some((it, it.end.as_ref()?)))
        else {
            return Ok(());
        };
        put_log_id(out, &end.last);
        put_membership(out, &end.membership)?;
        let audit: Vec<_> = earlier
            .audit
            .range(from..)
            .take(AUDIT_ENTRIES_PER_OFFER)
            .map(|it| it.1.clone())
            .collect();
        frame::put_length_prefixed(out, &rpc::encode_audit_entries(&audit)?)?;
        crate::codec::put(out, &end.batches)
    })
}

pub(crate) fn decode_offer(bytes: &[u8]) -> Result<(LogEnd, Vec<AuditEntry>), RaftCodecError> {
    let mut fields = FieldReader(frame::open(bytes, FrameKind::Offer, VERSION)?);
    let (last, membership) = (get_log_id(&mut fields)?, get_membership(&mut fields)?);
    let audit = rpc::decode_audit_entries(fields.length_prefixed_bytes()?)?;
    Ok((LogEnd { last, membership, batches: crate::codec::get(fields.rest())? }, audit))
}

/// Takes the next step, and returns whether another can follow at once.
async fn advance(
    node: &Node,
    earlier: &Arc<EarlierNode>,
    audit: &mut BTreeMap<u64, AuditEntry>,
) -> Result<bool, Failure> {
    let missing = earlier.replay.first_missing_audit(audit);
    let request = frame::wrap(FrameKind::Survey, VERSION, &missing.to_le_bytes())?;
    let ask = async |peer: u64| {
        let response =
            node.0.peers.call(peer, lane::UPGRADE, request.clone().into(), SURVEY_TIMEOUT).await;
        Some((peer, decode_offer(&response.ok()?).ok()?))
    };
    let peers = node.0.configured_nodes.keys().copied().filter(|id| *id != node.id());
    let mut ends: BTreeMap<u64, LogEnd> =
        earlier.end.clone().map(|end| (node.id(), end)).into_iter().collect();
    for (peer, (end, entries)) in join_all(peers.map(ask)).await.into_iter().flatten() {
        ends.insert(peer, end);
        audit.extend(entries.into_iter().map(|entry| (entry.seq, entry)));
    }
    if audit.contains_key(&missing) {
        return Ok(true);
    }
    let Some((furthest, end)) = furthest_of_quorum(&ends) else { return Ok(false) };
    let leadership = *node.0.leadership.borrow();
    if furthest != node.id() {
        if leadership.leading {
            node.transfer_leader(furthest).await?;
        }
    } else if node.members().voters.is_empty() {
        let voters = end.membership.get_joint_config().last().into_iter().flatten();
        node.initialize(
            voters.filter_map(|id| Some((*id, end.membership.get_node(id)?.clone()))).collect(),
        )
        .await?;
    } else if leadership.may_propose {
        let (earlier, audit) = (earlier.clone(), audit.clone());
        let converted = node
            .0
            .machine
            .inner()
            .blocking
            .run(move || Ok(earlier.replay.finish(&audit)))
            .await??;
        upload(node, converted.ok_or("it has no cluster")?, leadership.term).await?;
        return Ok(true);
    }
    Ok(false)
}

/// Returns the voter with the newest log, if enough logs are known to include every committed entry.
pub(super) fn furthest_of_quorum(ends: &BTreeMap<u64, LogEnd>) -> Option<(u64, &LogEnd)> {
    // A disk that was restored to an earlier state has forgotten entries that it had acknowledged.
    let is_current = |id: &u64, end: &LogEnd| {
        ends.values().all(|other| other.batches.get(id) <= end.batches.get(id))
    };
    let current = || ends.iter().filter(|(id, end)| is_current(id, end));
    let membership = &current().max_by_key(|(_, end)| end.last)?.1.membership;
    let has_quorum = |voters: &BTreeSet<u64>| {
        current().filter(|(id, _)| voters.contains(id)).count() * 2 > voters.len()
    };
    let voters = current().filter(|(id, _)| membership.voter_ids().any(|voter| voter == **id));
    let (id, end) = voters.max_by_key(|(id, end)| (end.last, **id))?;
    membership.get_joint_config().iter().all(has_quorum).then_some((*id, end))
}

async fn upload(node: &Node, converted: Converted, term: u64) -> Result<(), Failure> {
    let Converted { begin, mut records, mut replayed_audit, restored } = converted;
    let early = replayed_audit.len().saturating_sub(LAST_STEP_ENTRIES_MAX);
    records.extend(replayed_audit.drain(..early).map(Record::Audit));
    let (mut parts, mut bytes) = (Vec::<Vec<Record>>::new(), 0);
    for it in records {
        let size = record::encode(&it)?.len();
        match parts.last_mut().filter(|_| bytes + size <= ENTRY_MAX / 2) {
            Some(part) => part.push(it),
            None => {
                parts.push(vec![it]);
                bytes = 0;
            }
        }
        bytes += size;
    }
    let last = Act::Resume {
        audit: replayed_audit,
        parts: u32::try_from(parts.len())?,
        restored: restored.map(Box::new),
    };
    let parts = (0..).zip(parts).map(|(part, records)| Act::Part { part, records });
    let backup = Hash::of(&term.to_le_bytes());
    for act in [Act::Begin(Box::new(begin))].into_iter().chain(parts).chain([last]) {
        let command = Command::Restore(Restore { backup, act });
        node.propose(Proposal::new(Actor::Node(node.id()), command)).await?.answer?;
    }
    Ok(())
}
