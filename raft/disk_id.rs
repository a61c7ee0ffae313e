//! Disk identity: a node that has lost its disk is a different node, even if it has the same node id.
//!
//! A disk gets a random id with the first segment of its Raft log, and a member joins with that id. The id is stored in
//! the log because the log holds the data that must not be lost: votes and entries. Every call and stream between nodes
//! names the sender's disk and the intended receiver's disk. A message is rejected if the sender's disk is not the one
//! it joined with, or if it is addressed to another disk. So a wiped node cannot vote a second time under its old
//! identity, and the old nodes of a cluster that was restored elsewhere cannot talk to their successors.
//!
//! This module only detects a mismatch. A wiped node must join again under a new node id.

use crate::types::Membership;
use async_trait::async_trait;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use cryptorun_platform::net::{CallError, Duplex, Peers};
use cryptorun_platform::random::Random;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

/// Size of the sender's and receiver's disk ids, which precede every call's body and are a stream's first message.
const ENVELOPE_BYTES: usize = 16;

/// The random, non-zero identifier of a node's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DiskId(u64);

impl DiskId {
    /// Returns `None` for zero, which stands for an unknown disk.
    pub fn new(number: u64) -> Option<Self> {
        (number != 0).then_some(Self(number))
    }

    pub fn generate(random: &dyn Random) -> Self {
        Self(random.next_u64().max(1))
    }

    pub fn number(self) -> u64 {
        self.0
    }
}

impl fmt::Display for DiskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// This node's disk id, and the disk id that each cluster member had when it joined.
#[derive(Debug)]
pub(crate) struct MemberDisks {
    own: DiskId,
    members: RwLock<BTreeMap<u64, DiskId>>,
}

/// The reason why a message fails the disk id check.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WrongDisk {
    #[error("the message has no disk ids")]
    NoEnvelope,
    #[error(
        "node {node} has disk {presented} but joined with {joined}; a node that lost its disk must join under \
         a new number"
    )]
    Sender { node: u64, presented: DiskId, joined: DiskId },
    #[error("the message is for disk {addressed_to}, but this node has disk {own}")]
    Receiver { own: DiskId, addressed_to: DiskId },
}

impl MemberDisks {
    pub fn new(own: DiskId) -> Self {
        Self { own, members: RwLock::default() }
    }

    pub fn own(&self) -> DiskId {
        self.own
    }

    /// Replaces the members' disk ids with those in `membership`.
    pub fn set_membership(&self, membership: &Membership) {
        let disks = membership.nodes().filter_map(|(id, member)| Some((*id, member.disk?)));
        *self.members.write().unwrap_or_else(PoisonError::into_inner) = disks.collect();
    }

    /// Returns the id of the disk that a member joined with.
    pub fn disk_id_at_join(&self, node: u64) -> Option<DiskId> {
        self.members.read().unwrap_or_else(PoisonError::into_inner).get(&node).copied()
    }

    /// Prefixes `body` with this node's disk id and that of member `to`.
    pub fn add_envelope(&self, to: u64, body: &[u8]) -> Bytes {
        let mut message = BytesMut::with_capacity(ENVELOPE_BYTES + body.len());
        message.put_u64(self.own.0);
        message.put_u64(self.disk_id_at_join(to).map_or(0, DiskId::number));
        message.put_slice(body);
        message.freeze()
    }

    /// Checks the disk ids in a message from `node`, and returns the body.
    pub fn open_envelope(&self, node: u64, mut message: Bytes) -> Result<Bytes, WrongDisk> {
        if message.len() < ENVELOPE_BYTES {
            return Err(WrongDisk::NoEnvelope);
        }
        let shown = DiskId::new(message.get_u64()).ok_or(WrongDisk::NoEnvelope)?;
        if let Some(joined) = self.disk_id_at_join(node).filter(|joined| *joined != shown) {
            return Err(WrongDisk::Sender { node, presented: shown, joined });
        }
        match DiskId::new(message.get_u64()) {
            Some(meant) if meant != self.own => {
                Err(WrongDisk::Receiver { own: self.own, addressed_to: meant })
            }
            _ => Ok(message),
        }
    }
}

/// A [`Peers`] wrapper that adds the disk ids to every call and stream.
pub(crate) struct PeersWithDiskIds {
    pub peers: Arc<dyn Peers>,
    pub disks: Arc<MemberDisks>,
}

#[async_trait]
impl Peers for PeersWithDiskIds {
    async fn call(
        &self,
        to: u64,
        kind: u8,
        body: Bytes,
        ttl: Duration,
    ) -> Result<Bytes, CallError> {
        self.peers.call(to, kind, self.disks.add_envelope(to, &body), ttl).await
    }

    async fn stream(&self, to: u64, kind: u8) -> Result<Duplex, CallError> {
        let duplex = self.peers.stream(to, kind).await?;
        let envelope = self.disks.add_envelope(to, &[]);
        duplex.tx.send(envelope).await.map_err(|_| CallError::Unreachable)?;
        Ok(duplex)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Member;
    use std::collections::BTreeSet;

    const OWN: DiskId = DiskId(7);
    const OTHER: DiskId = DiskId(9);

    fn disks(own: DiskId, members: &[(u64, DiskId)]) -> MemberDisks {
        let disks = MemberDisks::new(own);
        let member = |disk| Member { disk: Some(disk), ..Member::default() };
        let nodes: BTreeMap<u64, Member> =
            members.iter().map(|(id, disk)| (*id, member(*disk))).collect();
        let voters: BTreeSet<u64> = nodes.keys().copied().collect();
        disks.set_membership(&Membership::new(vec![voters], nodes).expect("is a membership"));
        disks
    }

    #[test]
    fn members_with_their_original_disks_are_accepted() {
        let (a, b) = (disks(OWN, &[(1, OWN), (2, OTHER)]), disks(OTHER, &[(1, OWN), (2, OTHER)]));
        assert_eq!(
            b.open_envelope(1, a.add_envelope(2, b"hello")),
            Ok(Bytes::from_static(b"hello"))
        );
    }

    #[test]
    fn node_without_a_membership_can_send_and_receive() {
        let (empty, member) = (MemberDisks::new(OTHER), disks(OWN, &[(1, OWN), (2, OTHER)]));
        assert!(empty.open_envelope(1, member.add_envelope(2, b"append")).is_ok());
        assert!(member.open_envelope(2, empty.add_envelope(1, b"hello")).is_ok());
    }

    #[test]
    fn messages_from_and_to_a_wiped_member_are_rejected() {
        let (member, wiped) = (disks(OWN, &[(1, OWN), (2, OTHER)]), MemberDisks::new(DiskId(99)));
        let vote = member.open_envelope(2, wiped.add_envelope(1, b"vote"));
        assert_eq!(vote, Err(WrongDisk::Sender { node: 2, presented: DiskId(99), joined: OTHER }));
        let append = wiped.open_envelope(1, member.add_envelope(2, b"append"));
        assert_eq!(append, Err(WrongDisk::Receiver { own: DiskId(99), addressed_to: OTHER }));
        assert_eq!(
            wiped.open_envelope(1, Bytes::from_static(b"short")),
            Err(WrongDisk::NoEnvelope)
        );
    }
}
