//! The transport interface of the API client: mutual TLS in production, or a mock in tests.

use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_platform::https;
use futures_util::stream::BoxStream;
use serde::Serialize;
use std::time::Duration;

/// The HTTP methods that the API uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// Reads a resource.
    Get,
    /// Submits a query or a change.
    Post,
    /// Removes a resource or withdraws a change.
    Delete,
}

impl Method {
    /// Returns the method's name in HTTP.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Post => "POST",
            Self::Delete => "DELETE",
        }
    }
}

/// An HTTP request.
#[derive(Clone, Debug)]
pub struct Request {
    /// Whether the request reads, submits or removes a resource.
    pub method: Method,
    /// The path and query string.
    pub path: String,
    /// The headers, with names in lower case.
    pub headers: Vec<(String, String)>,
    /// The request body, which may be empty.
    pub body: Bytes,
}

impl Request {
    /// Creates a request without headers or a body.
    pub fn new(method: Method, path: &str) -> Self {
        Self { method, path: path.to_owned(), headers: Vec::new(), body: Bytes::new() }
    }

    /// Adds a header.
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Sets a JSON body. Serialization cannot fail, because JSON can represent all wire types.
    pub fn json(mut self, body: &impl Serialize) -> Self {
        self.body = Bytes::from(serde_json::to_vec(body).unwrap_or_default());
        self.header("content-type", "application/json")
    }
}

/// An HTTP response.
#[derive(Clone, Debug)]
pub struct Reply {
    /// The HTTP status code.
    pub status: u16,
    /// The headers as pairs of name and value. See [`Self::header`].
    pub headers: Vec<(String, String)>,
    /// The complete body, which may be empty.
    pub body: Bytes,
}

impl Reply {
    /// Returns the value of a header, ignoring the case of its name.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(n, _)| n.eq_ignore_ascii_case(name)).map(|(_, v)| v.as_str())
    }
}

/// The reason why a request got no response. The variant determines whether a change is safe to retry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SendError {
    /// The request was not sent.
    NotSent(String),
    /// The request may have reached the server.
    NoAnswer(String),
}

/// A server-sent event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The event's name, or `message` if it has none.
    pub name: String,
    /// The event's payload.
    pub data: String,
}

impl Event {
    /// Parses a body that contains a single event.
    pub fn parse(body: &str) -> Option<Self> {
        let https::SseEvent { name, data, .. } = https::SseEvent::parse(body)?;
        (!data.is_empty()).then_some(Self { name, data })
    }
}

/// A stream of events, which continues until the connection closes or fails.
pub type Events = BoxStream<'static, Result<Event, String>>;

/// A response whose body is still arriving.
pub struct Download {
    /// The headers as pairs of name and value, with names in lower case.
    pub headers: Vec<(String, String)>,
    /// The parts of the body, until it ends or the connection fails.
    pub chunks: BoxStream<'static, Result<Bytes, String>>,
}

/// Sends HTTP requests to an endpoint.
#[async_trait]
pub trait Transport: Send + Sync {
    /// Sends one request and waits for its response.
    async fn send(
        &self,
        endpoint: &str,
        request: &Request,
        timeout: Duration,
    ) -> Result<Reply, SendError>;

    /// Opens a stream of server-sent events, or returns the response that came instead.
    async fn events(&self, endpoint: &str, path: &str) -> Result<Result<Events, Reply>, SendError>;

    /// Streams a body of any length, or returns the response that came instead. `idle` limits the wait for each chunk.
    async fn download(
        &self,
        endpoint: &str,
        path: &str,
        idle: Duration,
    ) -> Result<Result<Download, Reply>, SendError> {
        let reply = self.send(endpoint, &Request::new(Method::Get, path), idle).await?;
        Ok(if reply.status == 200 {
            let chunks = Box::pin(futures_util::stream::iter([Ok(reply.body)]));
            Ok(Download { headers: reply.headers, chunks })
        } else {
            Err(reply)
        })
    }
}
