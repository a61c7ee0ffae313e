//! The server side of Raft's peer protocol.
//!
//! Invariant: a caller's certificate identifies it as a node of this cluster, and as the member that its message names.
//! A vote or append in another node's name is rejected before openraft sees it. Decoding copies accepted messages out
//! of the receive buffer.

use crate::codec::frame::Kind;
use crate::codec::rpc::{self, Chunk, ChunkReply, ReadFrom};
use crate::disk_id::WrongDisk;
use crate::network::lane;
use crate::node::Inner;
use crate::types::{SnapshotOf, Vote};
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_platform::identity::Class;
use cryptorun_platform::net::{Duplex, Peer, Service, ServiceError};
use futures_util::StreamExt;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// Maximum size of an incoming snapshot. A real state machine takes only megabytes.
const SNAPSHOT_MAX: u64 = 1 << 30;
/// Maximum number of audit entries in one response.
const AUDIT_MAX: usize = 1000;
/// Maximum number of append requests queued for openraft, per stream.
const APPENDS_MAX: usize = 64;

const NOT_CURRENT: &str = "its disk is not known to be current";

/// Handles all calls and streams from peers.
pub(crate) struct PeerService {
    pub node: Arc<Inner>,
    /// Partially received snapshots, by sender.
    pub arriving: Mutex<BTreeMap<u64, IncomingSnapshot>>,
}

/// The chunks of a snapshot that have been received so far.
pub(crate) struct IncomingSnapshot {
    vote: Vote,
    last: Option<crate::types::LogId>,
    bytes: Vec<u8>,
}

impl PeerService {
    pub fn new(node: Arc<Inner>) -> Self {
        Self { node, arriving: Mutex::new(BTreeMap::new()) }
    }

    /// Returns the id of the member that the peer's certificate belongs to.
    fn bind(&self, peer: &Peer, lane: u8) -> Result<u64, ServiceError> {
        let id = &peer.id;
        if id.class != Class::Node || id.cluster != self.node.cluster {
            return Err(ServiceError(format!("{id} is not a node of {}", self.node.cluster)));
        }
        self.node
            .member_by_certificate(&id.region, &id.id, lane)
            .ok_or_else(|| ServiceError(format!("{id} is not a member")))
    }

    /// Returns a message's body, if it came from the disk that the sender joined with and is addressed to this disk.
    fn open(&self, from: u64, message: Bytes) -> Result<Bytes, ServiceError> {
        self.node.disks.open(from, message).map_err(|error| {
            if matches!(error, WrongDisk::Sender { .. }) {
                self.node.recovery.saw_other_disk(from);
            }
            tracing::warn!(from, %error, "message rejected");
            to_service(error)
        })
    }

    /// Fails unless `vote` names the sender as its leader or candidate.
    fn speaks_for_itself(from: u64, vote: &Vote) -> Result<(), ServiceError> {
        if vote.leader_id.node_id == from {
            return Ok(());
        }
        Err(ServiceError(format!("node {from} sent a message as node {}", vote.leader_id.node_id)))
    }

    /// Refuses to take part in an election with a disk that may have been restored.
    async fn ensure_may_vote(&self, from: u64) -> Result<(), ServiceError> {
        let recovery = &self.node.recovery;
        match recovery.check_with(from).await && recovery.may_vote() {
            true => Ok(()),
            false => Err(ServiceError(NOT_CURRENT.to_owned())),
        }
    }

    async fn take_chunk(&self, from: u64, piece: Chunk) -> Result<ChunkReply, ServiceError> {
        if piece.total > SNAPSHOT_MAX {
            return Err(ServiceError(format!("a snapshot of {} bytes is refused", piece.total)));
        }
        let last = piece.meta.last_log_id;
        let whole = {
            let mut arriving = self.arriving.lock().unwrap_or_else(PoisonError::into_inner);
            let so_far = arriving.entry(from).or_insert_with(|| IncomingSnapshot {
                vote: piece.vote,
                last,
                bytes: Vec::new(),
            });
            if piece.offset == 0 || (so_far.vote, so_far.last) != (piece.vote, last) {
                *so_far = IncomingSnapshot { vote: piece.vote, last, bytes: Vec::new() };
            }
            if piece.offset != so_far.bytes.len() as u64 {
                return Ok(ChunkReply::Next(so_far.bytes.len() as u64));
            }
            so_far.bytes.extend_from_slice(&piece.bytes);
            let have = so_far.bytes.len() as u64;
            if have > piece.total {
                arriving.remove(&from);
                return Err(ServiceError("a snapshot is longer than announced".to_owned()));
            }
            if have < piece.total {
                return Ok(ChunkReply::Next(have));
            }
            arriving.remove(&from).map(|done| done.bytes).unwrap_or_default()
        };
        // Validate the snapshot first: once openraft acts on it, this node's own records are gone.
        crate::codec::snapshot::decode(&whole).map_err(|error| {
            self.node.heard_newer(from, &error);
            to_service(error)
        })?;
        let snapshot = SnapshotOf { meta: piece.meta, snapshot: Bytes::from(whole) };
        let raft = self.node.raft();
        let answer = raft.install_full_snapshot(piece.vote, snapshot).await.map_err(to_service)?;
        Ok(ChunkReply::Done(answer.vote))
    }
}

#[async_trait]
impl Service for PeerService {
    async fn call(&self, peer: &Peer, kind: u8, message: Bytes) -> Result<Bytes, ServiceError> {
        let from = self.bind(peer, kind)?;
        let body = self.open(from, message)?;
        let raft = self.node.raft();
        let answer = match kind {
            lane::VOTE | lane::PRE_VOTE => {
                let request = rpc::read_ask_vote(&body).map_err(to_service)?;
                Self::speaks_for_itself(from, &request.vote)?;
                self.ensure_may_vote(from).await?;
                if self.node.promise.forbids(&request) {
                    let why = "it has just started and may have promised its vote to the leader";
                    return Err(ServiceError(why.to_owned()));
                }
                let voted = if kind == lane::VOTE {
                    raft.vote(request).await.map_err(to_service)?
                } else {
                    raft.pre_vote(request).await.map_err(to_service)?
                };
                rpc::voted(&voted)
            }
            lane::SNAPSHOT => {
                let piece = rpc::read_chunk(&body).map_err(to_service)?;
                Self::speaks_for_itself(from, &piece.vote)?;
                let recovery = &self.node.recovery;
                if !(recovery.check_with(from).await && recovery.may_follow(&piece.vote)) {
                    return Err(ServiceError(NOT_CURRENT.to_owned()));
                }
                rpc::taken(&self.take_chunk(from, piece).await?)
            }
            lane::TRANSFER => {
                let request = rpc::read_transfer(&body).map_err(to_service)?;
                if let Some(short) = self.node.no_space() {
                    return Err(ServiceError(format!("it declined leadership: {short}")));
                }
                Self::speaks_for_itself(from, request.from_leader())?;
                self.ensure_may_vote(from).await?;
                let answer = raft.handle_transfer_leader(request).await.map_err(to_service)?;
                rpc::transferred(&answer)
            }
            lane::READ_INDEX => {
                let lease = rpc::read_read_index(&body).map_err(to_service)?;
                let (index, term) = self.node.confirm(lease).await.map_err(to_service)?;
                rpc::read_from(ReadFrom { index, term })
            }
            lane::PROGRESS => {
                let request = rpc::read_progress(&body).map_err(to_service)?;
                rpc::progress(&self.node.recovery.respond(&self.node, from, &request).await)
            }
            lane::AUDIT => {
                let (first, max) = rpc::read_audit_fetch(&body).map_err(to_service)?;
                let max = (max as usize).min(AUDIT_MAX);
                let bodies = self.node.read_audit(first, max).await.map_err(to_service)?;
                rpc::audit_bodies(&bodies)
            }
            lane::FORWARD => {
                let request = rpc::read_opaque(&body, Kind::Forward).map_err(to_service)?;
                let Some(handler) = self.node.forward_handler().await else {
                    return Err(ServiceError(
                        "this node does not handle forwarded requests yet".to_owned(),
                    ));
                };
                let answer = handler.handle(from, Bytes::copy_from_slice(request)).await;
                rpc::opaque(Kind::Forwarded, &answer)
            }
            other => return Err(ServiceError(format!("call kind {other} is unknown"))),
        };
        answer.map(Bytes::from).map_err(to_service)
    }

    async fn stream(&self, peer: &Peer, kind: u8, duplex: Duplex) {
        let Ok(from) = self.bind(peer, kind) else { return };
        if kind != lane::APPEND {
            return;
        }
        let Duplex { tx, mut rx } = duplex;
        let Some(envelope) = rx.recv().await else { return };
        if self.open(from, envelope).is_err() || !self.node.recovery.check_with(from).await {
            return;
        }
        let node = self.node.clone();
        let (hand_on, requests) = tokio::sync::mpsc::channel(APPENDS_MAX);
        let requests = futures_util::stream::unfold(requests, |mut requests| async move {
            requests.recv().await.map(|request| (request, requests))
        });
        let feed = async move {
            while let Some(bytes) = rx.recv().await {
                let request = match rpc::read_append(&bytes) {
                    Ok(request) => request,
                    Err(error) => return node.heard_newer(from, &error),
                };
                if Self::speaks_for_itself(from, &request.vote).is_err()
                    || !node.recovery.may_follow(&request.vote)
                {
                    return;
                }
                node.heard_from(from);
                if hand_on.send(request).await.is_err() {
                    return;
                }
            }
        };
        let answers = self.node.raft().stream_append(requests);
        let answer = async move {
            let mut answers = std::pin::pin!(answers);
            while let Some(Ok(answer)) = answers.next().await {
                let Ok(bytes) = rpc::appended(&answer) else { return };
                if tx.send(bytes.into()).await.is_err() {
                    return;
                }
            }
        };
        // The two directions end together. openraft ends the responses at the first rejection, which stops reading. If
        // the requests end first, the remaining responses are sent unless the sender is gone.
        let mut feed = std::pin::pin!(feed);
        let mut answer = std::pin::pin!(answer);
        tokio::select! {
            biased;
            () = &mut answer => {}
            () = &mut feed => answer.await,
        }
    }
}

fn to_service(error: impl std::fmt::Display) -> ServiceError {
    ServiceError(error.to_string())
}
