//! Minimal HTTP/1.1 client of the load generator. Writes each request in one piece and reads the complete response.
//!
//! An HTTP library would use several times the CPU per request, on cores that the measured servers need. This client
//! supports only what both systems send: a status line, headers, and a body with a `Content-Length`.

use crate::load::{LoadRequest, ServerEndpoint};
use crate::{BenchError, BoxError, ResultExt};
use std::io::Write as _;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const HEADERS_MAX: usize = 32;
const READ_CHUNK_BYTES: usize = 8 << 10;

/// A byte stream, with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

pub struct Http1Client {
    stream: Box<dyn Stream>,
    write_buffer: Vec<u8>,
    /// The bytes of the latest response that have been received so far.
    read_buffer: Vec<u8>,
    /// Offset of the response body in `read_buffer`.
    body_offset: usize,
}

pub async fn dial(endpoint: &ServerEndpoint) -> Result<Box<dyn Stream>, BenchError> {
    Ok(match endpoint {
        ServerEndpoint::Plain(addr) => {
            let tcp = TcpStream::connect(addr).await.response_context(addr)?;
            tcp.set_nodelay(true).response_context(addr)?;
            Box::new(tcp)
        }
        ServerEndpoint::MutualTls(addr, tls) => {
            Box::new(tls.dial(&addr.to_string(), CONNECT_TIMEOUT).await.response_context(addr)?)
        }
    })
}

impl Http1Client {
    pub async fn connect(endpoint: &ServerEndpoint) -> Result<Self, BenchError> {
        let (write_buffer, read_buffer) = Default::default();
        Ok(Self { stream: dial(endpoint).await?, write_buffer, read_buffer, body_offset: 0 })
    }

    /// Sends a request and waits for the complete response.
    /// Fails if the connection closes, or the response is malformed or its status is not 200.
    pub async fn send(&mut self, request: &LoadRequest) -> Result<(), BoxError> {
        self.write_buffer.clear();
        self.read_buffer.clear();
        let LoadRequest { method, path, body } = request;
        let length = body.len();
        write!(
            self.write_buffer,
            "{method} {path} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n\
             content-length: {length}\r\n\r\n"
        )?;
        self.write_buffer.extend_from_slice(body);
        self.stream.write_all(&self.write_buffer).await?;
        self.stream.flush().await?;
        let head = loop {
            if let Some(head) = ResponseHead::parse(&self.read_buffer)? {
                break head;
            }
            self.read_more().await?;
        };
        let end = head.head_len + head.body_len;
        while self.read_buffer.len() < end {
            self.read_more().await?;
        }
        if head.status != 200 {
            let text = String::from_utf8_lossy(&self.read_buffer[head.head_len..end]);
            return Err(format!("{}: {text}", head.status).into());
        }
        self.body_offset = head.head_len;
        Ok(())
    }

    pub fn response_body(&self) -> &[u8] {
        self.read_buffer.get(self.body_offset..).unwrap_or_default()
    }

    async fn read_more(&mut self) -> std::io::Result<()> {
        self.read_buffer.reserve(READ_CHUNK_BYTES);
        match self.stream.read_buf(&mut self.read_buffer).await? {
            0 => Err(std::io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }
}

struct ResponseHead {
    status: u16,
    /// Length of the status line and headers, in bytes.
    head_len: usize,
    body_len: usize,
}

impl ResponseHead {
    /// Parses a response head. Returns `None` if it is still incomplete.
    fn parse(read: &[u8]) -> Result<Option<Self>, BoxError> {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut response = httparse::Response::new(&mut headers);
        let httparse::Status::Complete(head_len) = response.parse(read)? else { return Ok(None) };
        let length = response
            .headers
            .iter()
            .find(|header| header.name.eq_ignore_ascii_case("content-length"))
            .and_then(|header| std::str::from_utf8(header.value).ok()?.parse().ok())
            .ok_or("the response has no content-length")?;
        Ok(Some(Self { status: response.code.unwrap_or(0), head_len, body_len: length }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_head_parses_only_when_complete() {
        let whole = b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello";
        for cut in 0..whole.len() - 5 {
            assert!(ResponseHead::parse(&whole[..cut]).unwrap().is_none(), "{cut} bytes");
        }
        let head = ResponseHead::parse(whole).unwrap().unwrap();
        assert_eq!((head.status, head.head_len, head.body_len), (200, whole.len() - 5, 5));
        assert!(ResponseHead::parse(b"HTTP/1.1 200 OK\r\n\r\n").is_err(), "no length");
    }
}
