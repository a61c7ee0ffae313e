//! The client side of server-sent events.

use crate::boxed;
use std::num::NonZeroUsize;
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use sse_core::{PayloadTooLargeError, SseDecoder};
use tokio::time::timeout;

use super::{Cause, HttpError, cause_of, no_answer};

/// Maximum event size. The largest event is the full state, which the server sends to a client that has missed events.
const EVENT_BYTES_MAX: NonZeroUsize = NonZeroUsize::new(16 << 20).unwrap();

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SseEvent {
    /// The most recent event id on the stream, used to resume it. Empty until the server sends an id.
    pub id: String,
    /// The event type, or `message` if the server sent none.
    pub name: String,
    pub data: String,
}

impl SseEvent {
    /// Parses the first event of a complete body. The final blank line may be missing.
    pub fn parse(body: &str) -> Option<Self> {
        Parser { unread: format!("{body}\n\n").into(), ..Parser::default() }.next_event()?.ok()
    }
}

/// An open event stream.
pub struct SseStream {
    pub(super) endpoint: String,
    pub(super) body: Incoming,
    pub(super) parser: Parser,
    pub(super) idle: Duration,
    /// Keeps the connection open while the body is being read.
    pub(super) _connection: Option<SendRequest<Full<Bytes>>>,
}

impl SseStream {
    /// Returns the next event, or `None` once the server has ended the stream.
    #[boxed]
    pub async fn next(&mut self) -> Option<Result<SseEvent, HttpError>> {
        loop {
            if let Some(event) = self.parser.next_event() {
                return Some(event.map_err(|_| no_answer(&self.endpoint, Cause::TooLarge)));
            }
            let cause = match timeout(self.idle, self.body.frame()).await {
                Ok(None) => return None,
                Ok(Some(Ok(frame))) => {
                    self.parser.unread = frame.into_data().unwrap_or_default();
                    continue;
                }
                Ok(Some(Err(error))) => cause_of(error),
                Err(_) => Cause::Timeout(self.idle),
            };
            return Some(Err(no_answer(&self.endpoint, cause)));
        }
    }

    /// Converts into a `Stream` that ends after its first error.
    pub fn into_stream(self) -> impl Stream<Item = Result<SseEvent, HttpError>> + Send {
        futures_util::stream::unfold(Some(self), |state| async move {
            let mut events = state?;
            let next = events.next().await?;
            let rest = next.is_ok().then_some(events);
            Some((next, rest))
        })
    }
}

pub(super) struct Parser {
    decoder: SseDecoder,
    unread: Bytes,
}

impl Default for Parser {
    fn default() -> Self {
        Self { decoder: SseDecoder::with_limit(EVENT_BYTES_MAX), unread: Bytes::new() }
    }
}

impl Parser {
    /// Returns the next event, or `None` once all bytes are read.
    fn next_event(&mut self) -> Option<Result<SseEvent, PayloadTooLargeError>> {
        std::iter::from_fn(|| self.decoder.next(&mut self.unread)).find_map(|found| match found {
            Ok(sse_core::SseEvent::Message(event)) => {
                let id = event.last_event_id.as_deref().unwrap_or_default().to_owned();
                Some(Ok(SseEvent { id, name: event.event.into_owned(), data: event.data }))
            }
            // The field `retry` is meant for browsers.
            Ok(sse_core::SseEvent::Retry(_)) => None,
            Err(error) => Some(Err(error)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_read_up_to_their_size_limit() {
        let parse = |bytes| SseEvent::parse(&format!("retry: 1\ndata: {}", "x".repeat(bytes)));
        assert_eq!(parse(15 << 20).map(|event| event.data.len()), Some(15 << 20));
        assert_eq!(parse(17 << 20), None);
    }
}
