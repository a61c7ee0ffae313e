//! Request body that is drained even if the handler does not read it.
//!
//! In HTTP/1.1, the next request follows the current body. If a body is left unread, hyper closes the connection after
//! it has already advertised keep-alive, so the client's next request would fail.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::{Request, header};
use tokio::sync::oneshot;

/// Size and time limits for draining an unread body. If either is exceeded, the response includes `Connection: close`.
const DRAIN_BYTES_MAX: usize = 1 << 20;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// A request body. If dropped before its end, it passes the remainder to its [`UnreadBody`].
#[derive(Debug)]
pub struct RequestBody {
    body: Option<Incoming>,
    unread: Option<oneshot::Sender<Incoming>>,
}

impl RequestBody {
    /// Wraps a body that need not be drained, because HTTP/2 gives each request its own stream.
    pub(super) fn without_drain(request: Request<Incoming>) -> Request<Self> {
        request.map(|body| Self { body: Some(body), unread: None })
    }

    pub(super) fn with_drain(request: Request<Incoming>) -> (Request<Self>, UnreadBody) {
        let expects_continue = request.headers().contains_key(header::EXPECT);
        let (unread, rest) = oneshot::channel();
        let request = request.map(|body| Self { body: Some(body), unread: Some(unread) });
        (request, UnreadBody { rest, expects_continue })
    }
}

/// The part of a request body that the handler did not read.
pub(super) struct UnreadBody {
    rest: oneshot::Receiver<Incoming>,
    /// Whether the request has an `Expect` header. Reading the body would then prompt the client to send it.
    expects_continue: bool,
}

impl UnreadBody {
    /// Drains the unread body, and returns whether the connection can be reused.
    pub(super) async fn read_to_end(mut self) -> bool {
        let Ok(rest) = self.rest.try_recv() else {
            // The handler still holds the body, and reads it while the response streams.
            return true;
        };
        if rest.is_end_stream() || self.expects_continue {
            return rest.is_end_stream();
        }
        let mut rest = Limited::new(rest, DRAIN_BYTES_MAX);
        let read = async {
            loop {
                match rest.frame().await {
                    Some(Ok(_)) => {}
                    ended => return ended.is_none(),
                }
            }
        };
        tokio::time::timeout(DRAIN_TIMEOUT, read).await.unwrap_or(false)
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        match &mut self.body {
            Some(body) => Pin::new(body).poll_frame(cx),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(SizeHint::default, Incoming::size_hint)
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        if let (Some(unread), Some(body)) = (self.unread.take(), self.body.take()) {
            let _ = unread.send(body);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::listener::{Handler, ListenerLimits, PlainListener, serve_http};
    use crate::testkit::{ANY_PORT, HANG_TIMEOUT};
    use axum::http::StatusCode;
    use axum::response::{IntoResponse as _, Response};
    use std::net::SocketAddr;
    use std::sync::Arc;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;
    use tokio::sync::Notify;
    use tokio_util::sync::CancellationToken;

    /// Handler that rejects each request without reading its body, then notifies the test.
    #[derive(Clone, Default)]
    struct RejectingHandler(Arc<Notify>);

    impl Handler<SocketAddr> for RejectingHandler {
        async fn handle(self, request: Request<RequestBody>, _: SocketAddr) -> Response {
            drop(request);
            self.0.notify_one();
            StatusCode::FORBIDDEN.into_response()
        }
    }

    struct Client {
        stream: TcpStream,
        refused: Arc<Notify>,
    }

    impl Client {
        async fn connected() -> Self {
            let listener = PlainListener::bind(ANY_PORT, ListenerLimits::default()).await.unwrap();
            let stream = TcpStream::connect(listener.addr()).await.unwrap();
            let refuses = RejectingHandler::default();
            let refused = Arc::clone(&refuses.0);
            tokio::spawn(serve_http(listener, refuses, CancellationToken::new()));
            Self { stream, refused }
        }

        /// Sends a request head, waits for its rejection, sends the body, and returns the response head.
        async fn post(&mut self, headers: &str, body: &[u8]) -> String {
            let head = format!("POST / HTTP/1.1\r\nhost: here\r\n{headers}\r\n\r\n");
            self.stream.write_all(head.as_bytes()).await.unwrap();
            self.refused.notified().await;
            self.stream.write_all(body).await.unwrap();
            let mut answer = Vec::new();
            while !answer.ends_with(b"\r\n\r\n") {
                let byte = tokio::time::timeout(HANG_TIMEOUT, self.stream.read_u8()).await;
                answer.push(byte.expect("the server responds").unwrap());
            }
            String::from_utf8(answer).unwrap()
        }
    }

    #[tokio::test]
    async fn connection_is_reused_after_an_unread_body() {
        let mut client = Client::connected().await;
        for _ in 0..3 {
            let answer = client.post("content-length: 4", b"body").await;
            assert!(answer.starts_with("HTTP/1.1 403"), "{answer}");
            assert!(!answer.contains("connection: close"), "{answer}");
        }
    }

    #[tokio::test]
    async fn oversized_or_withheld_unread_body_closes_the_connection() {
        let more = vec![0; DRAIN_BYTES_MAX + 1];
        let length = format!("content-length: {}", 2 * more.len());
        let unasked = "content-length: 4\r\nexpect: 100-continue";
        for (headers, body) in [(length.as_str(), &more[..]), (unasked, b"")] {
            let answer = Client::connected().await.post(headers, body).await;
            assert!(answer.starts_with("HTTP/1.1 403"), "{answer}");
            assert!(answer.contains("connection: close"), "{answer}");
        }
    }
}
