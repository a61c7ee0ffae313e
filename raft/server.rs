//! The server side of Raft's peer protocol.
//!
//! Invariant: a caller's certificate identifies it as a node of this cluster, and as the member that its message names.
//! A vote or append in another node's name is rejected before openraft sees it. Decoding copies accepted messages out
//! of the receive buffer.

use crate::codec::frame::FrameKind;
use crate::codec::rpc::{self, AppendRequest, Chunk, ChunkReply};
use crate::disk_id::WrongDisk;
use crate::network::lane;
use crate::node::{Inner, Node};
use crate::types::{LogId, SnapshotOf, Vote};
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_platform::identity::IdentityClass;
use cryptorun_platform::lock;
use cryptorun_platform::net::{Duplex, Peer, PeerHandler, ServiceError};
use futures_util::StreamExt;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// Maximum size of an incoming snapshot. A real state machine takes only megabytes.
const SNAPSHOT_MAX: u64 = 1 << 30;
/// Maximum number of audit entries in one response.
const AUDIT_ENTRIES_MAX: usize = 1000;
/// Maximum number of append requests queued for openraft, per stream.
const QUEUED_APPENDS_MAX: usize = 64;

const DISK_NOT_CURRENT: &str = "its disk is not known to be current";
const OTHER_HISTORY: &str = "its committed history differs";

/// Handles all calls and streams from peers.
pub(crate) struct PeerService {
    pub node: Arc<Inner>,
    /// Partially received snapshots, by sender.
    pub incoming_snapshots: Mutex<BTreeMap<u64, IncomingSnapshot>>,
}

/// The chunks of a snapshot that have been received so far.
pub(crate) struct IncomingSnapshot {
    vote: Vote,
    last: Option<LogId>,
    bytes: Vec<u8>,
}

impl PeerService {
    pub fn new(node: Arc<Inner>) -> Self {
        Self { node, incoming_snapshots: Mutex::new(BTreeMap::new()) }
    }

    /// Returns the id of the member that the peer's certificate belongs to.
    fn authenticate(&self, peer: &Peer, lane: u8) -> Result<u64, ServiceError> {
        let id = &peer.id;
        if id.class != IdentityClass::Node || id.cluster != self.node.cluster {
            return Err(ServiceError(format!("{id} is not a node of {}", self.node.cluster)));
        }
        self.node
            .member_by_certificate(&id.region, &id.id, lane)
            .ok_or_else(|| ServiceError(format!("{id} is not a member")))
    }

    /// Returns a message's body, if it came from the disk that the sender joined with and is addressed to this disk.
    fn open_envelope(&self, from: u64, message: Bytes) -> Result<Bytes, ServiceError> {
        self.node.disks.open_envelope(from, message).map_err(|error| {
            if matches!(error, WrongDisk::Sender { .. }) {
                self.node.recovery.mark_wiped(from);
            }
            tracing::warn!(from, %error, "message rejected");
            to_service_error(error)
        })
    }

    /// Fails unless `vote` names the sender as its leader or candidate.
    fn ensure_vote_matches_sender(from: u64, vote: &Vote) -> Result<(), ServiceError> {
        if vote.leader_id.node_id == from {
            return Ok(());
        }
        Err(ServiceError(format!("node {from} sent a message as node {}", vote.leader_id.node_id)))
    }

    /// Fails if this node's disk may have been restored from a backup, in which case the node must not vote.
    async fn ensure_may_vote(&self, from: u64) -> Result<(), ServiceError> {
        match self.node.recovery.may_vote_with(from).await {
            true => Ok(()),
            false => Err(DISK_NOT_CURRENT.into()),
        }
    }

    async fn receive_chunk(&self, from: u64, chunk: Chunk) -> Result<ChunkReply, ServiceError> {
        if chunk.total > SNAPSHOT_MAX {
            return Err(ServiceError(format!("a snapshot of {} bytes is refused", chunk.total)));
        }
        let last = chunk.meta.last_log_id;
        let whole = {
            let mut arriving = lock(&self.incoming_snapshots);
            let empty = || IncomingSnapshot { vote: chunk.vote, last, bytes: Vec::new() };
            let so_far = arriving.entry(from).or_insert_with(empty);
            if chunk.offset == 0 || (so_far.vote, so_far.last) != (chunk.vote, last) {
                *so_far = empty();
            }
            if chunk.offset != so_far.bytes.len() as u64 {
                return Ok(ChunkReply::Next(so_far.bytes.len() as u64));
            }
            so_far.bytes.extend_from_slice(&chunk.bytes);
            let have = so_far.bytes.len() as u64;
            if have > chunk.total {
                arriving.remove(&from);
                return Err("a snapshot is longer than announced".into());
            }
            if have < chunk.total {
                return Ok(ChunkReply::Next(have));
            }
            arriving.remove(&from).map(|done| done.bytes).unwrap_or_default()
        };
        // Validate the snapshot first: once openraft acts on it, this node's own records are gone.
        let (state, _) = crate::codec::snapshot::decode(&whole).map_err(to_service_error)?;
        if !self.node.divergence.admits_snapshot(from, &state) {
            return Err(OTHER_HISTORY.into());
        }
        if let Some(last) = last {
            self.truncate_superseded_tail(from, chunk.vote, last).await?;
        }
        let snapshot = SnapshotOf { meta: chunk.meta, snapshot: Bytes::from(whole) };
        let raft = &self.node.raft;
        let response =
            raft.install_full_snapshot(chunk.vote, snapshot).await.map_err(to_service_error)?;
        Ok(ChunkReply::Done(response.vote))
    }

    /// Drops uncommitted entries that lie before the `last` entry of a snapshot, but are from a later leadership.
    ///
    /// openraft looks for a conflict only at the snapshot's index. It would take a shorter log with such entries for
    /// the newer one, and after a crash during the installation would start with a gap before its applied state.
    async fn truncate_superseded_tail(
        &self,
        from: u64,
        vote: Vote,
        last: LogId,
    ) -> Result<(), ServiceError> {
        let first = self.node.log.first_index_after_leader(last.leader_id);
        let Some(index) = first.filter(|index| *index < last.index) else { return Ok(()) };
        tracing::info!(index, "dropping uncommitted entries before a snapshot");
        // An append truncates the log where its previous entry does not match.
        let prev_log_id = Some(LogId { index, ..last });
        let request = AppendRequest { vote, prev_log_id, entries: Vec::new(), leader_commit: None };
        if !self.node.divergence.admits_append(from, &request) {
            return Err(OTHER_HISTORY.into());
        }
        self.node.raft.append_entries(request).await.map(drop).map_err(to_service_error)
    }
}

#[async_trait]
impl PeerHandler for PeerService {
    async fn call(&self, peer: &Peer, kind: u8, message: Bytes) -> Result<Bytes, ServiceError> {
        let from = self.authenticate(peer, kind)?;
        let body = self.open_envelope(from, message)?;
        if !matches!(kind, lane::PROGRESS | lane::FORWARD) && !self.node.divergence.allows(from) {
            return Err(OTHER_HISTORY.into());
        }
        let raft = &self.node.raft;
        let response = match kind {
            lane::VOTE | lane::PRE_VOTE => {
                let request = rpc::decode_vote_request(&body).map_err(to_service_error)?;
                Self::ensure_vote_matches_sender(from, &request.vote)?;
                self.ensure_may_vote(from).await?;
                let voted = if kind == lane::VOTE {
                    raft.vote(request).await.map_err(to_service_error)?
                } else {
                    raft.pre_vote(request).await.map_err(to_service_error)?
                };
                rpc::encode_vote_reply(&voted)
            }
            lane::SNAPSHOT => {
                let chunk = rpc::decode_chunk(&body).map_err(to_service_error)?;
                Self::ensure_vote_matches_sender(from, &chunk.vote)?;
                let recovery = &self.node.recovery;
                if !(recovery.check_for_restore_with(from).await
                    && recovery.may_follow(&chunk.vote))
                {
                    return Err(DISK_NOT_CURRENT.into());
                }
                rpc::encode_chunk_reply(&self.receive_chunk(from, chunk).await?)
            }
            lane::TRANSFER => {
                let request = rpc::decode_transfer(&body).map_err(to_service_error)?;
                if let Some(short) = self.node.no_space() {
                    return Err(ServiceError(format!("it declined leadership: {short}")));
                }
                if *self.node.is_unfit.borrow() {
                    return Err("it declined leadership: its disk hangs".into());
                }
                Self::ensure_vote_matches_sender(from, request.from_leader())?;
                self.ensure_may_vote(from).await?;
                let response =
                    raft.handle_transfer_leader(request).await.map_err(to_service_error)?;
                rpc::encode_transfer_reply(&response)
            }
            lane::READ_INDEX => {
                let lease = rpc::decode_read_index(&body).map_err(to_service_error)?;
                let reply = Node(self.node.clone()).read_index_for(lease).await;
                rpc::encode_read_index_reply(reply.map_err(to_service_error)?)
            }
            lane::PROGRESS => {
                let request = rpc::decode_progress(&body).map_err(to_service_error)?;
                rpc::encode_progress(&self.node.recovery.respond(&self.node, from, &request).await)
            }
            lane::UPGRADE => crate::migrate::takeover::offer(&self.node, &body),
            lane::AUDIT => {
                let (first, max) = rpc::decode_audit_fetch(&body).map_err(to_service_error)?;
                let max = (max as usize).min(AUDIT_ENTRIES_MAX);
                let entries = self.node.read_audit(first, max).await.map_err(to_service_error)?;
                rpc::encode_audit_entries(&entries)
            }
            lane::FORWARD => {
                let request =
                    rpc::decode_opaque(&body, FrameKind::Forward).map_err(to_service_error)?;
                let Some(handler) = self.node.forward_handler().await else {
                    return Err("this node does not handle forwarded requests yet".into());
                };
                let response = handler.handle(from, Bytes::copy_from_slice(request)).await;
                rpc::encode_opaque(FrameKind::ForwardResponse, &response)
            }
            other => return Err(ServiceError(format!("call kind {other} is unknown"))),
        };
        response.map(Bytes::from).map_err(to_service_error)
    }

    async fn stream(&self, peer: &Peer, kind: u8, duplex: Duplex) {
        let Ok(from) = self.authenticate(peer, kind) else { return };
        if kind != lane::APPEND {
            return;
        }
        let Duplex { tx, mut rx } = duplex;
        let Some(envelope) = rx.recv().await else { return };
        if self.open_envelope(from, envelope).is_err()
            || !self.node.recovery.check_for_restore_with(from).await
        {
            return;
        }
        let node = self.node.clone();
        let (request_tx, requests) = tokio::sync::mpsc::channel(QUEUED_APPENDS_MAX);
        let requests = futures_util::stream::unfold(requests, |mut requests| async move {
            requests.recv().await.map(|request| (request, requests))
        });
        let feed = async move {
            while let Some(bytes) = rx.recv().await {
                let request = match rpc::decode_append(&bytes) {
                    Ok(request) => request,
                    Err(error) => return tracing::warn!(from, %error, "cannot decode an append"),
                };
                if Self::ensure_vote_matches_sender(from, &request.vote).is_err()
                    || !node.recovery.may_follow(&request.vote)
                    || !node.divergence.admits_append(from, &request)
                {
                    return;
                }
                node.record_append_from(from);
                if request_tx.send(request).await.is_err() {
                    return;
                }
            }
        };
        let responses = self.node.raft.stream_append(requests);
        let response = async move {
            let mut responses = std::pin::pin!(responses);
            while let Some(Ok(response)) = responses.next().await {
                let Ok(bytes) = rpc::encode_append_reply(&response) else { return };
                if tx.send(bytes.into()).await.is_err() {
                    return;
                }
            }
        };
        // Read requests and write responses until either side ends. openraft ends the response stream at its first
        // rejection, and reading then stops too. If the requests end first, the remaining responses are sent unless the
        // sender is gone.
        let mut feed = std::pin::pin!(feed);
        let mut response = std::pin::pin!(response);
        tokio::select! {
            biased;
            () = &mut response => {}
            () = &mut feed => response.await,
        }
    }
}

fn to_service_error(error: impl std::fmt::Display) -> ServiceError {
    ServiceError(error.to_string())
}
