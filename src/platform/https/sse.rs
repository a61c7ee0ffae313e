//! Client-side parsing of server-sent events.

use crate::boxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use tokio::time::timeout;

use super::{Cause, HttpError, cause_of, no_answer};

/// Maximum event size. The largest event is the full state, which the server sends to a client that has missed events.
const EVENT_BYTES_MAX: usize = 16 << 20;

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
        let mut parser = Parser::default();
        parser.feed(body.as_bytes()).and_then(|()| parser.feed(b"\n\n")).ok()?;
        parser.ready.pop_front()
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
            if let Some(event) = self.parser.ready.pop_front() {
                return Some(Ok(event));
            }
            let cause = match timeout(self.idle, self.body.frame()).await {
                Ok(None) => return None,
                Ok(Some(Ok(frame))) => {
                    match self.parser.feed(&frame.into_data().unwrap_or_default()) {
                        Ok(()) => continue,
                        Err(reason) => Cause::Events(reason),
                    }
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

/// Incremental event parser; see <https://html.spec.whatwg.org/multipage/server-sent-events.html>.
#[derive(Default)]
pub(super) struct Parser {
    ready: std::collections::VecDeque<SseEvent>,
    line: Vec<u8>,
    /// Whether the previous byte was a carriage return, in which case a following newline is part of the same line
    /// ending.
    after_cr: bool,
    id: String,
    name: String,
    data: String,
    has_data: bool,
}

impl Parser {
    fn feed(&mut self, bytes: &[u8]) -> Result<(), &'static str> {
        for byte in bytes {
            match byte {
                b'\n' if std::mem::take(&mut self.after_cr) => {}
                b'\n' => self.end_of_line()?,
                b'\r' => {
                    self.end_of_line()?;
                    self.after_cr = true;
                }
                other => {
                    self.after_cr = false;
                    self.line.push(*other);
                    if self.line.len() + self.data.len() > EVENT_BYTES_MAX {
                        return Err("an event is too large");
                    }
                }
            }
        }
        Ok(())
    }

    fn end_of_line(&mut self) -> Result<(), &'static str> {
        let line = std::mem::take(&mut self.line);
        let line = std::str::from_utf8(&line).map_err(|_| "it is not text")?;
        if line.is_empty() {
            self.end_of_event();
            return Ok(());
        }
        let (field, value) = line.split_once(':').unwrap_or((line, ""));
        let value = value.strip_prefix(' ').unwrap_or(value);
        match field {
            "event" => self.name = value.to_owned(),
            "data" => {
                if self.has_data {
                    self.data.push('\n');
                }
                self.has_data = true;
                self.data.push_str(value);
            }
            "id" if !value.contains('\0') => self.id = value.to_owned(),
            // Ignore other lines: comments only keep the connection alive, and the `retry` field is meant for browsers.
            _ => {}
        }
        Ok(())
    }

    fn end_of_event(&mut self) {
        let (name, data) = (std::mem::take(&mut self.name), std::mem::take(&mut self.data));
        if !std::mem::take(&mut self.has_data) {
            return;
        }
        let name = if name.is_empty() { "message".to_owned() } else { name };
        self.ready.push_back(SseEvent { id: self.id.clone(), name, data });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(chunks: &[&[u8]]) -> Vec<SseEvent> {
        let mut parser = Parser::default();
        for chunk in chunks {
            parser.feed(chunk).unwrap();
        }
        parser.ready.into_iter().collect()
    }

    fn event(id: &str, name: &str, data: &str) -> SseEvent {
        SseEvent { id: id.into(), name: name.into(), data: data.into() }
    }

    #[test]
    fn events_parse_across_any_chunk_boundary() {
        let text = b": hello\n\nid: 7\nevent: lease\ndata: {\"a\":1}\ndata: more\n\ndata:x\r\n\r\nevent: none\n\nid: 9\rdata\r\r";
        let expected = [
            event("7", "lease", "{\"a\":1}\nmore"),
            event("7", "message", "x"),
            event("9", "message", ""),
        ];
        assert_eq!(parse(&[text]), expected);
        for cut in 1..text.len() {
            let (left, right) = text.split_at(cut);
            assert_eq!(parse(&[left, right]), expected, "cut at {cut}");
        }
    }

    #[test]
    fn oversized_event_is_rejected() {
        let mut parser = Parser::default();
        let line = [b"data: ".as_slice(), &[b'x'; 1 << 20], b"\n"].concat();
        let refused = (0..20).any(|_| parser.feed(&line).is_err());
        assert!(refused);
    }
}
