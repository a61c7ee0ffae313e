//! HTTP/2 client of the load generator. Multiplexes JSON or gRPC requests over one connection.
//!
//! It uses `h2` directly to keep its CPU use low, because the load generator shares its cores with the servers that it
//! measures.

use crate::http1::{self, Stream};
use crate::load::{LoadRequest, ServerEndpoint};
use crate::{BenchError, BoxError, ResultExt};
use bytes::{BufMut as _, Bytes, BytesMut};
use h2::client::SendRequest;
use hyper::{HeaderMap, Request, StatusCode};
use std::sync::Arc;
use tokio::sync::OnceCell;

/// Number of clients that share one HTTP/2 connection.
pub const CLIENTS_PER_CONNECTION: usize = 16;

/// The encoding of a connection's requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestEncoding {
    Json,
    /// Protobuf messages, with the response status in the trailers.
    Grpc,
}

/// An HTTP/2 connection that several clients share. The first client to use it connects.
pub struct SharedConnection {
    endpoint: ServerEndpoint,
    encoding: RequestEncoding,
    sender: OnceCell<SendRequest<Bytes>>,
}

impl SharedConnection {
    pub fn new(endpoint: ServerEndpoint, encoding: RequestEncoding) -> Arc<Self> {
        Arc::new(Self { endpoint, encoding, sender: OnceCell::new() })
    }

    /// Returns a handle for one client, connecting first if necessary.
    pub async fn open(&self) -> Result<Http2Client, BenchError> {
        let connect = async {
            let io: Box<dyn Stream> = http1::dial(&self.endpoint).await?;
            let (sender, connection) =
                h2::client::handshake(io).await.response_context("http/2")?;
            // The task ends with the runtime. Connection errors surface through the requests in flight.
            tokio::spawn(connection);
            Ok::<_, BenchError>(sender)
        };
        let sender = self.sender.get_or_try_init(|| connect).await?.clone();
        Ok(Http2Client { sender, encoding: self.encoding, response_body: Vec::new() })
    }
}

pub struct Http2Client {
    sender: SendRequest<Bytes>,
    encoding: RequestEncoding,
    response_body: Vec<u8>,
}

impl Http2Client {
    pub fn response_body(&self) -> &[u8] {
        &self.response_body
    }

    /// Sends a request on a new stream and waits for the complete response.
    /// Fails if the connection or stream closes, or the response has an error status.
    pub async fn send(&mut self, load_request: LoadRequest) -> Result<(), BoxError> {
        let content = match self.encoding {
            RequestEncoding::Json => "application/json",
            RequestEncoding::Grpc => "application/grpc",
        };
        let mut request = Request::builder()
            .method(load_request.method)
            .uri(format!("http://localhost{}", load_request.path))
            .header("content-type", content);
        if self.encoding == RequestEncoding::Grpc {
            request = request.header("te", "trailers");
        }
        let request = request.body(())?;
        let empty = load_request.body.is_empty();
        std::future::poll_fn(|cx| self.sender.poll_ready(cx)).await?;
        let (response, mut body) = self.sender.send_request(request, empty)?;
        if !empty {
            body.send_data(load_request.body, true)?;
        }
        let (head, mut body) = response.await?.into_parts();
        self.response_body.clear();
        while let Some(bytes) = body.data().await {
            let bytes = bytes?;
            body.flow_control().release_capacity(bytes.len())?;
            self.response_body.extend_from_slice(&bytes);
        }
        let trailers = body.trailers().await?.unwrap_or_default();
        let refused = self.encoding == RequestEncoding::Grpc
            && !(is_grpc_ok(&trailers) || is_grpc_ok(&head.headers));
        if head.status != StatusCode::OK || refused {
            let text = String::from_utf8_lossy(&self.response_body);
            return Err(format!("{} {trailers:?}: {text}", head.status).into());
        }
        Ok(())
    }
}

fn is_grpc_ok(headers: &HeaderMap) -> bool {
    headers.get("grpc-status").is_some_and(|status| status == "0")
}

/// Encodes `fields` as the protobuf `bytes` fields 1, 2, ... of a length-prefixed gRPC message.
pub fn encode_grpc(fields: &[&[u8]]) -> Bytes {
    let mut message = BytesMut::new();
    for (number, field) in (1u8..).zip(fields) {
        message.put_u8(number << 3 | 2); // Wire type 2: length-delimited.
        let mut length = field.len();
        while length >= 0x80 {
            message.put_u8((length & 0x7f) as u8 | 0x80);
            length >>= 7;
        }
        message.put_u8(length as u8);
        message.put_slice(field);
    }
    let mut whole = BytesMut::with_capacity(5 + message.len());
    whole.put_u8(0); // The first byte of a gRPC message is the compression flag; 0 means uncompressed.
    whole.put_u32(u32::try_from(message.len()).unwrap_or(u32::MAX));
    whole.put_slice(&message);
    whole.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_encoding_matches_protobuf_wire_format() {
        // The test message is etcd's `PutRequest`, with the key "k" and a value of 300 bytes.
        let value = vec![7; 300];
        let written = encode_grpc(&[b"k", &value]);
        assert_eq!(&written[..5], [0, 0, 0, 1, 50]);
        assert_eq!(&written[5..11], [0x0a, 1, b'k', 0x12, 0xac, 0x02]);
        assert_eq!(written.len(), 5 + 306);
    }
}
