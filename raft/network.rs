//! The client side of Raft's peer protocol, on top of a [`Peers`] transport.
//!
//! Appends are pipelined: the next request is sent before the previous response arrives. Otherwise an append that
//! carries only a new commit index would occupy the single slot for a round trip, and every write over a WAN would take
//! two. Responses arrive in request order, because the underlying stream is ordered.
//!
//! Connections are managed by `Peers`, and retries by openraft.

use crate::codec::log::entry_size;
use crate::codec::rpc::{
    self, AppendReply, AppendRequest, Chunk, ChunkReply, RequestVote, VoteReply,
};
use crate::codec::{MESSAGE_MAX, RaftCodecError};
use crate::recovery::Recovery;
use crate::types::{LogId, Member, SnapshotData, SnapshotOf, TypeConfig, Vote};
use bytes::Bytes;
use cryptorun_platform::net::{CallError, Duplex, Peers};
use futures_util::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, v2::RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, Sleep};

/// Identifiers for the kinds of calls and streams between nodes.
pub mod lane {
    /// A stream of append requests.
    pub const APPEND: u8 = 1;
    pub const VOTE: u8 = 2;
    pub const PRE_VOTE: u8 = 3;
    /// One chunk of a snapshot.
    pub const SNAPSHOT: u8 = 4;
    /// A leadership transfer.
    pub const TRANSFER: u8 = 5;
    /// A request for the index that a linearizable read must wait for.
    pub const READ_INDEX: u8 = 6;
    /// A request for audit entries.
    pub const AUDIT: u8 = 7;
    /// A request forwarded to the leader's control layer.
    pub const FORWARD: u8 = 8;
    /// An exchange of the nodes' counts of synced log batches, which detects a disk that was restored from a backup.
    pub const PROGRESS: u8 = 9;
    /// A request for the end of an earlier release's log.
    pub const UPGRADE: u8 = 10;

    /// Returns whether a follower needs this kind of message to catch up after an absence.
    pub(crate) fn is_raft_traffic(lane: u8) -> bool {
        matches!(lane, APPEND | VOTE | PRE_VOTE | SNAPSHOT | PROGRESS)
    }
}

/// Maximum number of unacknowledged append requests. At 4 000 writes per second and a round trip of 100 ms, each
/// request then carries six entries.
const IN_FLIGHT_MAX: usize = 64;
/// How long an append request without entries is held back, in case a later request can carry its commit index. This
/// saves a message, its response and four task wake-ups per write. If no request follows, followers apply the committed
/// entries later by this delay.
const COMMIT_INDEX_DELAY: Duration = Duration::from_millis(1);
/// Size of a snapshot chunk: small enough that appends can be sent between chunks.
const CHUNK_BYTES: usize = 256 << 10;
/// Timeout after which a snapshot chunk is sent again.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of consecutive attempts to send one chunk.
const CHUNK_TRIES: usize = 3;

/// Creates a [`Connection`] for each peer.
#[derive(Clone)]
pub(crate) struct Network {
    pub peers: Arc<dyn Peers>,
    pub recovery: Arc<Recovery>,
    /// How long a response may take that waits for the peer's disk. openraft proposes less than a heartbeat for an
    /// append, after which a slow disk would count as a lost peer.
    pub response_timeout: Duration,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, _: &Member) -> Connection {
        let Self { peers, recovery, response_timeout } = self.clone();
        Connection { peers, recovery, response_timeout, to: target }
    }
}

/// The Raft RPC client for one peer.
pub(crate) struct Connection {
    peers: Arc<dyn Peers>,
    recovery: Arc<Recovery>,
    response_timeout: Duration,
    to: u64,
}

type Rpc<T> = Result<T, RPCError<TypeConfig>>;

impl Connection {
    async fn call(&self, lane: u8, body: Vec<u8>) -> Rpc<Bytes> {
        let response = self.peers.call(self.to, lane, body.into(), self.response_timeout);
        response.await.map_err(to_rpc_error)
    }

    fn ensure_same_history(&self) -> Result<(), CallError> {
        self.recovery.divergence.allows(self.to).then_some(()).ok_or(CallError::Unreachable)
    }

    /// Sends a snapshot in chunks. Each response gives the offset to continue from.
    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: &SnapshotOf,
    ) -> Result<SnapshotResponse<TypeConfig>, CallError> {
        let (whole, meta) = (&snapshot.snapshot, &snapshot.meta);
        let (mut at, mut failures) = (0, 0);
        let refused = |error: RaftCodecError| CallError::Refused(error.to_string());
        loop {
            self.ensure_same_history()?;
            let end = whole.len().min(at + CHUNK_BYTES);
            let next_chunk = Chunk {
                vote,
                meta: meta.clone(),
                total: whole.len() as u64,
                offset: at as u64,
                bytes: whole[at..end].to_vec(),
            };
            let body = rpc::encode_chunk(&next_chunk).map_err(refused)?;
            // The response to the last chunk is sent only after the install, so allow more time.
            let ttl = if end == whole.len() { CHUNK_TIMEOUT * 4 } else { CHUNK_TIMEOUT };
            let response = self.peers.call(self.to, lane::SNAPSHOT, body.into(), ttl).await;
            match response.and_then(|bytes| rpc::decode_chunk_reply(&bytes).map_err(refused)) {
                Ok(ChunkReply::Done(vote)) => return Ok(SnapshotResponse { vote }),
                Ok(ChunkReply::Next(offset)) => {
                    at = usize::try_from(offset).unwrap_or(usize::MAX).min(whole.len());
                    failures = 0;
                }
                Err(error) if failures + 1 >= CHUNK_TRIES => return Err(error),
                Err(_) => failures += 1,
            }
        }
    }
}

impl RaftNetworkV2<TypeConfig> for Connection {
    type SnapshotData = SnapshotData;

    /// Sends a single append. openraft normally streams appends, and calls this only on its fallback paths.
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<AppendReply> {
        let mut responses =
            self.stream_append(futures_util::stream::iter([request]), option).await?;
        responses.next().await.unwrap_or_else(|| Err(to_rpc_error(CallError::TimedOut)))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Rpc<BoxStream<'s, Rpc<AppendReply>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            self.ensure_same_history().map_err(to_rpc_error)?;
            let pipe =
                AppendPipeline::new(input, self.peers.clone(), self.to, self.response_timeout);
            let responses: BoxStream<'s, _> = Box::pin(pipe.into_responses());
            Ok(responses)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        self.request_vote(lane::VOTE, &request).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        self.request_vote(lane::PRE_VOTE, &request).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = self.send_snapshot(vote, &snapshot) => sent.map_err(|error| {
                StreamingError::Unreachable(Unreachable::new(&error))
            }),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<TypeConfig>> {
        let body = rpc::encode_transfer(&request).map_err(codec_rpc_error)?;
        let response = self.call(lane::TRANSFER, body).await?;
        rpc::decode_transfer_reply(&response).map_err(codec_rpc_error)
    }
}

impl Connection {
    async fn request_vote(&self, lane: u8, request: &RequestVote) -> Rpc<VoteReply> {
        if !self.recovery.may_vote_with(self.to).await {
            return Err(to_rpc_error(CallError::Unreachable));
        }
        let body = rpc::encode_vote_request(request).map_err(codec_rpc_error)?;
        rpc::decode_vote_reply(&self.call(lane, body).await?).map_err(codec_rpc_error)
    }
}

/// A stream of append requests to one peer, sent without waiting for earlier responses.
/// The network stream is opened when the first request arrives.
struct AppendPipeline<S> {
    input: S,
    peers: Arc<dyn Peers>,
    to: u64,
    duplex: Option<Duplex>,
    /// The number of unanswered messages of each pending request, oldest first. A large request is split into several
    /// messages; only the last response is then reported, unless an earlier one is a rejection.
    pending: VecDeque<usize>,
    /// A deferred request without entries, and the time by which it must be sent. Any later request supersedes it, and
    /// openraft treats a response as covering all earlier requests.
    deferred: Option<(AppendRequest, Instant)>,
    /// Fires when the deferred request is due. It is not cancelled if the request is sent or superseded earlier,
    /// because resetting the timer for every request would wake the runtime each time.
    timer: Pin<Box<Sleep>>,
    is_timer_armed: bool,
    input_ended: bool,
    /// How long the stream may be idle while responses are outstanding.
    idle_timeout: Duration,
}

impl<S: Stream<Item = AppendRequest> + Unpin> AppendPipeline<S> {
    fn new(input: S, peers: Arc<dyn Peers>, to: u64, idle_timeout: Duration) -> Self {
        Self {
            input,
            peers,
            to,
            duplex: None,
            pending: VecDeque::new(),
            deferred: None,
            timer: Box::pin(tokio::time::sleep(Duration::ZERO)),
            is_timer_armed: false,
            input_ended: false,
            idle_timeout,
        }
    }

    /// Returns the responses up to the first error or rejection.
    fn into_responses(self) -> impl Stream<Item = Rpc<AppendReply>> {
        futures_util::stream::unfold(Some(self), |pipe| async move {
            let mut pipe = pipe?;
            let response = pipe.next().await?;
            let go_on = matches!(response, Ok(Ok(_)));
            Some((response, go_on.then_some(pipe)))
        })
    }

    async fn next(&mut self) -> Option<Rpc<AppendReply>> {
        loop {
            if self.input_ended
                && let Err(error) = self.send_deferred().await
            {
                return Some(Err(error));
            }
            if self.input_ended && self.pending.is_empty() {
                return None;
            }
            let more = !self.input_ended && self.pending.len() < IN_FLIGHT_MAX;
            tokio::select! {
                biased;
                answer = receive(&mut self.duplex), if !self.pending.is_empty() => {
                    let Some(bytes) = answer else { return Some(Err(to_rpc_error(CallError::TimedOut))) };
                    match rpc::decode_append_reply(&bytes) {
                        Ok(answer) => if let Some(answer) = self.on_response(answer) {
                            return Some(Ok(answer));
                        },
                        Err(error) => return Some(Err(codec_rpc_error(error))),
                    }
                }
                request = self.input.next(), if more => match request {
                    None => self.input_ended = true,
                    Some(request) if request.entries.is_empty() => self.defer(request),
                    Some(request) => {
                        self.deferred = None;
                        if let Err(error) = self.send(request).await {
                            return Some(Err(error));
                        }
                    }
                },
                () = self.timer.as_mut(), if self.is_timer_armed => {
                    if let Err(error) = self.on_timer().await {
                        return Some(Err(error));
                    }
                }
                () = tokio::time::sleep(self.idle_timeout), if !self.pending.is_empty() => {
                    return Some(Err(to_rpc_error(CallError::TimedOut)));
                }
            }
        }
    }

    fn on_response(&mut self, response: AppendReply) -> Option<AppendReply> {
        let messages = self.pending.front_mut()?;
        *messages -= 1;
        if *messages == 0 || response.is_err() {
            self.pending.pop_front();
            return Some(response);
        }
        None
    }

    /// Holds back a request without entries. If a request is already held back, the new request replaces it and
    /// inherits its deadline.
    fn defer(&mut self, request: AppendRequest) {
        let deadline =
            self.deferred.as_ref().map_or(Instant::now() + COMMIT_INDEX_DELAY, |it| it.1);
        self.deferred = Some((request, deadline));
        self.arm_timer(deadline);
    }

    fn arm_timer(&mut self, at: Instant) {
        if !self.is_timer_armed {
            self.timer.as_mut().reset(at);
            self.is_timer_armed = true;
        }
    }

    async fn on_timer(&mut self) -> Rpc<()> {
        self.is_timer_armed = false;
        match &self.deferred {
            Some((_, deadline)) if *deadline > Instant::now() => {
                let deadline = *deadline;
                self.arm_timer(deadline);
                Ok(())
            }
            _ => self.send_deferred().await,
        }
    }

    /// Sends the deferred request, if there is one.
    async fn send_deferred(&mut self) -> Rpc<()> {
        match self.deferred.take() {
            Some((request, _)) => self.send(request).await,
            None => Ok(()),
        }
    }

    async fn send(&mut self, request: AppendRequest) -> Rpc<()> {
        let duplex = match &mut self.duplex {
            Some(duplex) => duplex,
            empty => {
                empty.insert(self.peers.stream(self.to, lane::APPEND).await.map_err(to_rpc_error)?)
            }
        };
        let mut messages = 0;
        for part in split_request(request) {
            let bytes = rpc::encode_append(&part).map_err(codec_rpc_error)?;
            messages += 1;
            if duplex.tx.send(bytes.into()).await.is_err() {
                return Err(to_rpc_error(CallError::TimedOut));
            }
        }
        self.pending.push_back(messages);
        Ok(())
    }
}

async fn receive(duplex: &mut Option<Duplex>) -> Option<Bytes> {
    duplex.as_mut()?.rx.recv().await
}

/// Splits a request so that each message stays below the transport's size limit.
fn split_request(request: AppendRequest) -> Vec<AppendRequest> {
    const SPLIT_THRESHOLD_BYTES: usize = MESSAGE_MAX / 2;
    let AppendRequest { vote, mut prev_log_id, entries, leader_commit } = request;
    let mut parts = Vec::with_capacity(1);
    let (mut part, mut size) = (Vec::new(), 0);
    for entry in entries {
        let bytes = entry_size(&entry);
        if size + bytes > SPLIT_THRESHOLD_BYTES && !part.is_empty() {
            let last: Option<LogId> =
                part.last().map(|entry: &crate::types::LogEntry| entry.log_id);
            let entries = std::mem::take(&mut part);
            parts.push(AppendRequest { vote, prev_log_id, entries, leader_commit });
            (prev_log_id, size) = (last, 0);
        }
        size += bytes;
        part.push(entry);
    }
    parts.push(AppendRequest { vote, prev_log_id, entries: part, leader_commit });
    parts
}

fn to_rpc_error(error: CallError) -> RPCError<TypeConfig> {
    match error {
        CallError::Unreachable => RPCError::Unreachable(Unreachable::new(&error)),
        CallError::TimedOut | CallError::Refused(_) => RPCError::Network(NetworkError::new(&error)),
    }
}

fn codec_rpc_error(error: RaftCodecError) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::new(&error))
}

#[cfg(test)]
#[path = "tests/network.rs"]
mod tests;
