//! Hands a response to its client in pieces, and disconnects a client that stops reading.
//!
//! The server polls a body only while the client reads, so a task drives the body and keeps the deadline.

use crate::query::QueryError;
use crate::query::budget::ReadBudget;
use axum::body::{Body, Bytes, HttpBody};
use axum::http::header;
use axum::response::Response;
use cryptorun_platform::listener::Disconnect;
use cryptorun_platform::spawn::Spawn;
use futures_util::stream::{self, StreamExt};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;

/// A client must read a piece within this time.
pub const STALL_MAX: Duration = Duration::from_secs(60);
/// A complete response of at most this size is not counted, because a connection's buffers take it at once.
const UNCOUNTED_BYTES_MAX: u64 = 64 << 10;
const PIECE_BYTES: usize = 256 << 10;
/// The pieces of a download that wait for the connection, so that encoding and sending overlap.
const PIECES_AHEAD: usize = 16;
/// The most events that are sent as one piece.
const EVENTS_PER_PIECE: usize = 128;

/// The next piece, or `None` at the end of the body.
type Piece = Option<Result<Bytes, axum::Error>>;

/// Returns a response whose memory is counted, and is released if the client stalls.
pub(super) fn deliver(
    response: Response,
    budget: &ReadBudget,
    spawn: &dyn Spawn,
    disconnect: Disconnect,
) -> Result<Response, QueryError> {
    let length = response.body().size_hint().exact();
    if length.is_some_and(|it| it <= UNCOUNTED_BYTES_MAX) {
        return Ok(response);
    }
    let charge = length.map(|bytes| budget.charge(bytes)).transpose()?;
    let (mut head, body) = response.into_parts();
    head.headers.extend(length.map(|it| (header::CONTENT_LENGTH, it.into())));
    let has_events =
        head.headers.get(header::CONTENT_TYPE).is_some_and(|it| it == "text/event-stream");
    let (to, mut from) = mpsc::channel(if has_events { 1 } else { PIECES_AHEAD });
    let task = async move {
        let frames_per_piece = if has_events { EVENTS_PER_PIECE } else { 1 };
        tokio::select! {
            () = to.closed() => {}
            () = send_until_stalled(body, frames_per_piece, &to) => disconnect.0.cancel(),
        }
        drop(charge);
    };
    drop(spawn.spawn("response", Box::pin(task)));
    // Only an explicit end completes the response, so a task that dies aborts it.
    let aborted = || Some(Err(axum::Error::new(QueryError::Stopped)));
    let pieces = stream::poll_fn(move |it| from.poll_recv(it).map(|it| it.unwrap_or_else(aborted)));
    Ok(Response::from_parts(head, Body::from_stream(pieces.fuse())))
}

/// Returns only if the client has stalled.
async fn send_until_stalled(body: Body, frames_per_piece: usize, to: &mpsc::Sender<Piece>) {
    let joined = body.into_data_stream().ready_chunks(frames_per_piece).map(|frames| {
        let frames = frames.into_iter().collect::<Result<Vec<Bytes>, _>>()?;
        Ok(<[Bytes; 1]>::try_from(frames).map_or_else(|all| all.concat().into(), |[one]| one))
    });
    let split = |frame: Result<Bytes, axum::Error>| -> Vec<Piece> {
        match frame {
            Ok(all) => all.chunks(PIECE_BYTES).map(|it| Some(Ok(all.slice_ref(it)))).collect(),
            Err(error) => vec![Some(Err(error))],
        }
    };
    let mut pieces = joined.map(split).flat_map(stream::iter).chain(stream::iter([None]));
    while let Some(piece) = pieces.next().await {
        match timeout(STALL_MAX, to.send(piece)).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => break,
            Err(_) => return,
        }
    }
    // The queue still holds the last pieces.
    for taken in 1..=to.max_capacity() {
        if timeout(STALL_MAX, to.reserve_many(taken)).await.is_err() {
            return;
        }
    }
    std::future::pending().await
}
