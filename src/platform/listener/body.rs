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
const REST_BYTES_MAX: usize = 1 << 20;
const REST_WITHIN: Duration = Duration::from_secs(1);

/// A request body. If dropped before its end, it passes the remainder to its [`UnreadBody`].
#[derive(Debug)]
pub struct RequestBody {
    body: Option<Incoming>,
    unread: Option<oneshot::Sender<Incoming>>,
}

impl RequestBody {
    /// Wraps a body that need not be drained, because HTTP/2 gives each request its own stream.
    pub(super) fn alone(request: Request<Incoming>) -> Request<Self> {
        request.map(|body| Self { body: Some(body), unread: None })
    }

    pub(super) fn with_rest(request: Request<Incoming>) -> (Request<Self>, UnreadBody) {
        let awaits_leave = request.headers().contains_key(header::EXPECT);
        let (unread, rest) = oneshot::channel();
        let request = request.map(|body| Self { body: Some(body), unread: Some(unread) });
        (request, UnreadBody { rest, awaits_leave })
    }
}

/// The part of a request body that the handler did not read.
pub(super) struct UnreadBody {
    rest: oneshot::Receiver<Incoming>,
    /// Whether the request has an `Expect` header. Reading the body would then prompt the client to send it.
    awaits_leave: bool,
}

impl UnreadBody {
    /// Drains the unread body, and returns whether the connection can be reused.
    pub(super) async fn read_to_end(mut self) -> bool {
        let Ok(rest) = self.rest.try_recv() else {
            // The handler still holds the body, and reads it while the response streams.
            return true;
        };
        if rest.is_end_stream() || self.awaits_leave {
            return rest.is_end_stream();
        }
        let mut rest = Limited::new(rest, REST_BYTES_MAX);
        let read = async {
            loop {
                match rest.frame().await {
                    Some(Ok(_)) => {}
                    ended => return ended.is_none(),
                }
            }
        };
        tokio::time::timeout(REST_WITHIN, read).await.unwrap_or(false)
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
    use crate::listener::{Handler, Limits, PlainListener, serve_http};
    use crate::testkit::PATIENCE;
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
    struct Refuses(Arc<Notify>);

    impl Handler<SocketAddr> for Refuses {
        async fn answer(self, request: Request<RequestBody>, _: SocketAddr) -> Response {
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
            let any = "127.0.0.1:0".parse().unwrap();
            let listener = PlainListener::bind(any, Limits::default()).await.unwrap();
            let stream = TcpStream::connect(listener.addr()).await.unwrap();
            let refuses = Refuses::default();
            let refused = Arc::clone(&refuses.0);
            tokio::spawn(serve_http(listener, refuses, CancellationToken::new()));
            Self { stream, refused }
        }

        /// Sends a request head, waits for its rejection, sends the body, and returns the response head.
        async fn ask(&mut self, headers: &str, body: &[u8]) -> String {
            let head = format!("POST / HTTP/1.1\r\nhost: here\r\n{headers}\r\n\r\n");
            self.stream.write_all(head.as_bytes()).await.unwrap();
            self.refused.notified().await;
            self.stream.write_all(body).await.unwrap();
            let mut answer = Vec::new();
            while !answer.ends_with(b"\r\n\r\n") {
                let byte = tokio::time::timeout(PATIENCE, self.stream.read_u8()).await;
                answer.push(byte.expect("the server responds").unwrap());
            }
            String::from_utf8(answer).unwrap()
        }
    }

    #[tokio::test]
    async fn a_connection_goes_on_behind_a_body_that_nobody_wanted() {
        let mut client = Client::connected().await;
        for _ in 0..3 {
            let answer = client.ask("content-length: 4", b"body").await;
            assert!(answer.starts_with("HTTP/1.1 403"), "{answer}");
            assert!(!answer.contains("connection: close"), "{answer}");
        }
    }

    #[tokio::test]
    async fn a_client_is_told_where_the_rest_is_too_much_or_was_not_asked_for() {
        let more = vec![0; REST_BYTES_MAX + 1];
        let length = format!("content-length: {}", 2 * more.len());
        let unasked = "content-length: 4\r\nexpect: 100-continue";
        for (headers, body) in [(length.as_str(), &more[..]), (unasked, b"")] {
            let answer = Client::connected().await.ask(headers, body).await;
            assert!(answer.starts_with("HTTP/1.1 403"), "{answer}");
            assert!(answer.contains("connection: close"), "{answer}");
        }
    }
}
