//! The client side of Raft's peer protocol, on top of a [`Peers`] transport.
//!
//! Appends are pipelined: the next request is sent before the previous response arrives. Otherwise an append that
//! carries only a new commit index would occupy the single slot for a round trip, and every write over a WAN would take
//! two. Responses arrive in request order, because the underlying stream is ordered.
//!
//! Connections are managed by `Peers`, and retries by openraft.

use crate::codec::log::entry_size;
use crate::codec::rpc::{
    self, Append, AskVote, Chunk, ChunkReply, Transfer, TransferReply, VoteReply,
};
use crate::codec::{CodecError, MESSAGE_MAX};
use crate::next_index::NextIndex;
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
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendError,
    StreamAppendResult, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use std::collections::VecDeque;
use std::future::Future;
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
    /// An exchange of disk progress, which detects restored disks.
    pub const PROGRESS: u8 = 9;

    /// Returns whether a follower needs this kind of message to catch up after an absence.
    pub(crate) fn is_raft_traffic(lane: u8) -> bool {
        matches!(lane, APPEND | VOTE | PRE_VOTE | SNAPSHOT | PROGRESS)
    }
}

/// Maximum number of unacknowledged appends. At 4 000 writes per second and 100 ms, each carries six entries.
const IN_FLIGHT: usize = 64;
/// How long an append without entries waits for a later request to carry its commit index. This saves a message, its
/// response and four wake-ups per write. If no request follows, followers apply that much later.
const COMMIT_WAITS: Duration = Duration::from_millis(1);
/// Size of a snapshot chunk: small enough that appends can be sent between chunks.
const CHUNK_BYTES: usize = 256 << 10;
/// Timeout after which a snapshot chunk is sent again.
const CHUNK_TTL: Duration = Duration::from_secs(5);
/// Maximum number of consecutive attempts to send one chunk.
const CHUNK_TRIES: usize = 3;

/// Creates a [`Connection`] for each peer.
#[derive(Clone)]
pub(crate) struct Network {
    pub peers: Arc<dyn Peers>,
    pub next: NextIndex,
    pub recovery: Arc<Recovery>,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, _: &Member) -> Connection {
        let Self { peers, next, recovery } = self.clone();
        Connection { peers, next, recovery, to: target }
    }
}

/// The Raft RPC client for one peer.
#[derive(Clone)]
pub(crate) struct Connection {
    peers: Arc<dyn Peers>,
    next: NextIndex,
    recovery: Arc<Recovery>,
    to: u64,
}

type Rpc<T> = Result<T, RPCError<TypeConfig>>;

impl Connection {
    async fn call(&self, lane: u8, body: Vec<u8>, ttl: Duration) -> Rpc<Bytes> {
        self.peers.call(self.to, lane, body.into(), ttl).await.map_err(failed)
    }

    /// Sends a snapshot in chunks. Each response gives the offset to continue from.
    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: &SnapshotOf,
    ) -> Result<SnapshotResponse<TypeConfig>, CallError> {
        let (whole, meta) = (&snapshot.snapshot, &snapshot.meta);
        let (mut at, mut failures) = (0, 0);
        loop {
            let end = whole.len().min(at + CHUNK_BYTES);
            let piece = Chunk {
                vote,
                meta: meta.clone(),
                total: whole.len() as u64,
                offset: at as u64,
                bytes: whole[at..end].to_vec(),
            };
            let body = rpc::chunk(&piece).map_err(|error| CallError::Refused(error.to_string()))?;
            // The response to the last chunk is sent only after the install, so allow more time.
            let ttl = if end == whole.len() { CHUNK_TTL * 4 } else { CHUNK_TTL };
            let answer = self.peers.call(self.to, lane::SNAPSHOT, body.into(), ttl).await;
            match answer.and_then(|bytes| {
                rpc::read_taken(&bytes).map_err(|error| CallError::Refused(error.to_string()))
            }) {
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
    ) -> Rpc<AppendEntriesResponse<TypeConfig>> {
        let last = last_of(&request);
        let one = futures_util::stream::iter([request]);
        let mut answers = self.stream_append(one, option).await?;
        match answers.next().await {
            Some(Ok(Ok(matched))) if matched >= last => Ok(AppendEntriesResponse::Success),
            Some(Ok(Ok(matched))) => Ok(AppendEntriesResponse::PartialSuccess(matched)),
            Some(Ok(Err(StreamAppendError::Conflict(_)))) => Ok(AppendEntriesResponse::Conflict),
            Some(Ok(Err(StreamAppendError::HigherVote(vote)))) => {
                Ok(AppendEntriesResponse::HigherVote(vote))
            }
            Some(Err(error)) => Err(error),
            None => Err(failed(CallError::TimedOut)),
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Rpc<BoxStream<'s, Rpc<StreamAppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let connection = self.clone();
        Box::pin(async move {
            let pipe = Pipe {
                input,
                connection,
                duplex: None,
                waiting: VecDeque::new(),
                held: None,
                alarm: Box::pin(tokio::time::sleep(Duration::ZERO)),
                is_armed: false,
                asked: None,
                input_ended: false,
                patience: option.soft_ttl(),
            };
            let answers = futures_util::stream::unfold(Some(pipe), |pipe| async move {
                let mut pipe = pipe?;
                let answer = pipe.next().await?;
                let go_on = matches!(answer, Ok(Ok(_)));
                Some((answer, go_on.then_some(pipe)))
            });
            let answers: BoxStream<'s, _> = Box::pin(answers);
            Ok(answers)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        let answer = self.ask_vote(lane::VOTE, &request, option).await?;
        self.next.voted(self.to, &request, &answer);
        Ok(answer)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        self.ask_vote(lane::PRE_VOTE, &request, option).await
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
        option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<TypeConfig>> {
        self.transfer(&request, option).await
    }
}

impl Connection {
    async fn ask_vote(&self, lane: u8, request: &AskVote, option: RPCOption) -> Rpc<VoteReply> {
        if !(self.recovery.check_with(self.to).await && self.recovery.may_vote()) {
            return Err(failed(CallError::Unreachable));
        }
        let body = rpc::ask_vote(request).map_err(undecodable)?;
        rpc::read_voted(&self.call(lane, body, option.soft_ttl()).await?).map_err(undecodable)
    }

    async fn transfer(&self, request: &Transfer, option: RPCOption) -> Rpc<TransferReply> {
        let body = rpc::transfer(request).map_err(undecodable)?;
        let answer = self.call(lane::TRANSFER, body, option.soft_ttl()).await?;
        rpc::read_transferred(&answer).map_err(undecodable)
    }
}

/// A pipelined append stream.
///
/// The stream is opened only with the first request. openraft applies its retry backoff inside the input stream, so an
/// error before the input's first poll would be retried immediately and forever.
struct Pipe<S> {
    input: S,
    connection: Connection,
    duplex: Option<Duplex>,
    /// Requests that were sent and await a response, oldest first.
    waiting: VecDeque<Sent>,
    /// A deferred request without entries, and the time by which it must be sent. Any later request supersedes it, and
    /// openraft treats a response as covering all earlier requests.
    held: Option<(Append, Instant)>,
    /// Fires when the deferred request is due. It is not cancelled if the request is sent or superseded earlier,
    /// because resetting the timer for every request would wake the runtime each time.
    alarm: Pin<Box<Sleep>>,
    is_armed: bool,
    /// The last log id of openraft's original request, if [`NextIndex`] replaced that request with a later one. Debug
    /// builds of openraft assert that a response does not go beyond it.
    asked: Option<LogId>,
    input_ended: bool,
    /// How long the stream may be idle while responses are outstanding.
    patience: Duration,
}

/// A request that awaits its response. A large request is split into several messages; only the last response is then
/// reported, unless an earlier one is a rejection.
struct Sent {
    messages: usize,
}

impl<S: Stream<Item = Append> + Unpin> Pipe<S> {
    async fn next(&mut self) -> Option<Rpc<StreamAppendResult<TypeConfig>>> {
        loop {
            if self.input_ended
                && let Err(error) = self.let_go().await
            {
                return Some(Err(error));
            }
            if self.input_ended && self.waiting.is_empty() {
                return None;
            }
            let more = !self.input_ended && self.waiting.len() < IN_FLIGHT;
            tokio::select! {
                biased;
                answer = receive(&mut self.duplex), if !self.waiting.is_empty() => {
                    let Some(bytes) = answer else { return Some(Err(failed(CallError::TimedOut))) };
                    match rpc::read_appended(&bytes) {
                        Ok(answer) => if let Some(answer) = self.answered(answer) {
                            return Some(Ok(answer));
                        },
                        Err(error) => return Some(Err(undecodable(error))),
                    }
                }
                request = self.input.next(), if more => match request.map(|request| self.aim(request)) {
                    None => self.input_ended = true,
                    Some(request) if request.entries.is_empty() => self.hold(request),
                    Some(request) => {
                        self.held = None;
                        if let Err(error) = self.send(request).await {
                            return Some(Err(error));
                        }
                    }
                },
                () = self.alarm.as_mut(), if self.is_armed => {
                    if let Err(error) = self.on_timer().await {
                        return Some(Err(error));
                    }
                }
                () = tokio::time::sleep(self.patience), if !self.waiting.is_empty() => {
                    return Some(Err(failed(CallError::TimedOut)));
                }
            }
        }
    }

    fn answered(
        &mut self,
        answer: StreamAppendResult<TypeConfig>,
    ) -> Option<StreamAppendResult<TypeConfig>> {
        if let Err(StreamAppendError::Conflict(at)) = &answer {
            self.connection.next.conflicted(self.connection.to, *at);
        }
        let sent = self.waiting.front_mut()?;
        sent.messages -= 1;
        if sent.messages == 0 || answer.is_err() {
            self.waiting.pop_front();
            let asked = self.asked.take().filter(|_| cfg!(debug_assertions));
            return Some(answer.map(|matched| match asked {
                Some(asked) => matched.min(Some(asked)),
                None => matched,
            }));
        }
        None
    }

    fn aim(&mut self, request: Append) -> Append {
        let Some(aimed) = self.connection.next.aim(self.connection.to, &request) else {
            return request;
        };
        self.asked = last_of(&request);
        aimed
    }

    /// Defers a request without entries. It supersedes an already deferred request, but keeps that one's deadline.
    fn hold(&mut self, request: Append) {
        let leaves = match &self.held {
            Some((_, leaves)) => *leaves,
            None => Instant::now() + COMMIT_WAITS,
        };
        self.held = Some((request, leaves));
        self.arm(leaves);
    }

    fn arm(&mut self, at: Instant) {
        if !self.is_armed {
            self.alarm.as_mut().reset(at);
            self.is_armed = true;
        }
    }

    async fn on_timer(&mut self) -> Rpc<()> {
        self.is_armed = false;
        match &self.held {
            Some((_, leaves)) if *leaves > Instant::now() => {
                let leaves = *leaves;
                self.arm(leaves);
                Ok(())
            }
            _ => self.let_go().await,
        }
    }

    /// Sends the deferred request, if there is one.
    async fn let_go(&mut self) -> Rpc<()> {
        match self.held.take() {
            Some((request, _)) => self.send(request).await,
            None => Ok(()),
        }
    }

    async fn send(&mut self, request: Append) -> Rpc<()> {
        let duplex = match &mut self.duplex {
            Some(duplex) => duplex,
            empty => {
                let Connection { peers, to, .. } = &self.connection;
                empty.insert(peers.stream(*to, lane::APPEND).await.map_err(failed)?)
            }
        };
        let mut messages = 0;
        for part in parts(request) {
            let bytes = rpc::append(&part).map_err(undecodable)?;
            messages += 1;
            if duplex.tx.send(bytes.into()).await.is_err() {
                return Err(failed(CallError::TimedOut));
            }
        }
        self.waiting.push_back(Sent { messages });
        Ok(())
    }
}

/// Returns the last entry that the leader and the follower share once the request is accepted.
fn last_of(request: &Append) -> Option<LogId> {
    request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id)
}

async fn receive(duplex: &mut Option<Duplex>) -> Option<Bytes> {
    duplex.as_mut()?.rx.recv().await
}

/// Splits a request so that each message stays below the transport's size limit.
fn parts(request: Append) -> Vec<Append> {
    const FULL: usize = MESSAGE_MAX / 2;
    let Append { vote, mut prev_log_id, entries, leader_commit } = request;
    let mut parts = Vec::with_capacity(1);
    let (mut part, mut size) = (Vec::new(), 0);
    for entry in entries {
        let bytes = entry_size(&entry);
        if size + bytes > FULL && !part.is_empty() {
            let last: Option<LogId> =
                part.last().map(|entry: &crate::types::LogEntry| entry.log_id);
            let entries = std::mem::take(&mut part);
            parts.push(Append { vote, prev_log_id, entries, leader_commit });
            (prev_log_id, size) = (last, 0);
        }
        size += bytes;
        part.push(entry);
    }
    parts.push(Append { vote, prev_log_id, entries: part, leader_commit });
    parts
}

fn failed(error: CallError) -> RPCError<TypeConfig> {
    match error {
        CallError::Unreachable => RPCError::Unreachable(Unreachable::new(&error)),
        CallError::TimedOut | CallError::Refused(_) => RPCError::Network(NetworkError::new(&error)),
    }
}

fn undecodable(error: CodecError) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::new(&error))
}

#[cfg(test)]
#[path = "tests/network.rs"]
mod tests;
