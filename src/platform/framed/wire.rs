//! Wire format of frames: `body length u32 | type u8 | kind u8 | id u64 | body`, little-endian.

use std::io;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use super::FRAME_BYTES_MAX;
use super::compression::Decompressor;

pub const HEADER_BYTES: usize = 14;
/// Size of the read buffer. It fits several hundred small frames, or four TLS records of the maximum size.
const READ_BUFFER_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameType {
    /// Sent once by the server to confirm that it accepted the connection.
    Hello = 0,
    Call = 1,
    Response = 2,
    /// Error response to a call. The body contains the reason.
    Refusal = 3,
    Open = 4,
    Data = 5,
    /// The sender has finished sending on this stream.
    End = 6,
    /// The sender has stopped reading this stream.
    Reset = 7,
    /// Grants more send credit on a stream. The body is the number of bytes, as a `u32`.
    Credit = 8,
    Ping = 9,
    Pong = 10,
    /// Sent by the server to stop new calls on this connection. In-flight calls still complete.
    Bye = 11,
    /// All later bytes from the sender are compressed. A client sends it after the hello, and the server follows.
    Compress = 12,
}

impl FrameType {
    const ALL: [FrameType; 13] = [
        FrameType::Hello,
        FrameType::Call,
        FrameType::Response,
        FrameType::Refusal,
        FrameType::Open,
        FrameType::Data,
        FrameType::End,
        FrameType::Reset,
        FrameType::Credit,
        FrameType::Ping,
        FrameType::Pong,
        FrameType::Bye,
        FrameType::Compress,
    ];
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    pub typ: FrameType,
    /// Application-defined type of the call or stream.
    pub kind: u8,
    pub id: u64,
    pub body: Bytes,
}

impl Frame {
    pub fn new(typ: FrameType, kind: u8, id: u64, body: Bytes) -> Self {
        Self { typ, kind, id, body }
    }

    pub fn without_body(typ: FrameType, id: u64) -> Self {
        Self::new(typ, 0, id, Bytes::new())
    }

    pub fn encode(&self, buffer: &mut BytesMut) {
        // Callers limit bodies to `FRAME_BYTES_MAX`, which fits in a `u32`.
        buffer.put_u32_le(u32::try_from(self.body.len()).unwrap_or(u32::MAX));
        buffer.put_u8(self.typ as u8);
        buffer.put_u8(self.kind);
        buffer.put_u64_le(self.id);
        buffer.extend_from_slice(&self.body);
    }
}

pub struct FrameReader<R> {
    io: R,
    buffer: BytesMut,
    decompressor: Option<Decompressor>,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub fn new(io: R) -> Self {
        Self { io, buffer: BytesMut::with_capacity(READ_BUFFER_BYTES), decompressor: None }
    }

    /// Reads the next frame. Returns `None` if the peer closed the connection at a frame boundary.
    pub async fn next(&mut self) -> io::Result<Option<Frame>> {
        while self.buffer.len() < HEADER_BYTES {
            if self.fill().await? == 0 {
                return self.buffer.is_empty().then_some(None).ok_or_else(truncated_frame_error);
            }
        }
        let mut header = &self.buffer[..HEADER_BYTES];
        let length = header.get_u32_le() as usize;
        let (typ, kind, id) = (header.get_u8(), header.get_u8(), header.get_u64_le());
        if length > FRAME_BYTES_MAX {
            return Err(protocol_error(format!("a frame of {length} bytes is too large")));
        }
        let typ = FrameType::ALL
            .into_iter()
            .find(|known| *known as u8 == typ)
            .ok_or_else(|| protocol_error(format!("frame type {typ} is unknown")))?;
        self.buffer.advance(HEADER_BYTES);
        let body = self.body(length).await?;
        if typ == FrameType::Compress && self.decompressor.is_none() {
            self.decompressor = Some(Decompressor::new(std::mem::take(&mut self.buffer))?);
        }
        Ok(Some(Frame { typ, kind, id, body }))
    }

    async fn body(&mut self, length: usize) -> io::Result<Bytes> {
        // Copy the body, because a slice would keep the whole receive buffer alive.
        let mut body = BytesMut::with_capacity(length);
        while body.len() < length {
            if self.buffer.is_empty() && self.fill().await? == 0 {
                return Err(truncated_frame_error());
            }
            let here = self.buffer.len().min(length - body.len());
            body.extend_from_slice(&self.buffer[..here]);
            self.buffer.advance(here);
        }
        Ok(body.freeze())
    }

    /// Adds bytes to the buffer, and returns their number, which is zero at the connection's end.
    async fn fill(&mut self) -> io::Result<usize> {
        self.buffer.reserve(READ_BUFFER_BYTES);
        let Some(decompressor) = &mut self.decompressor else {
            return self.io.read_buf(&mut self.buffer).await;
        };
        loop {
            let bytes = decompressor.decompress()?;
            if !bytes.is_empty() {
                self.buffer.extend_from_slice(bytes);
                return Ok(bytes.len());
            }
            decompressor.input.reserve(READ_BUFFER_BYTES);
            if self.io.read_buf(&mut decompressor.input).await? == 0 {
                return Ok(0);
            }
        }
    }
}

fn truncated_frame_error() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "closed in the middle of a frame")
}

pub fn protocol_error(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn frames_of_any_size_round_trip() {
        let sizes = [0, 1, 100, READ_BUFFER_BYTES, READ_BUFFER_BYTES + 1, 3 << 20];
        let frames: Vec<Frame> = sizes
            .into_iter()
            .zip(FrameType::ALL)
            .map(|(size, typ)| Frame::new(typ, 9, u64::MAX, Bytes::from(vec![7; size])))
            .collect();
        let mut bytes = BytesMut::new();
        for frame in &frames {
            frame.encode(&mut bytes);
        }
        let mut reader = FrameReader::new(&bytes[..]);
        for frame in frames {
            assert_eq!(reader.next().await.unwrap(), Some(frame));
        }
        assert_eq!(reader.next().await.unwrap(), None);
    }

    #[tokio::test]
    async fn frames_after_compress_are_read_from_one_stream() {
        let mut compressor = crate::framed::compression::Compressor::new().unwrap();
        let body = |size: u32| {
            Bytes::from_iter((0..size).map(|it| crc32c::crc32c(&it.to_be_bytes()) as u8))
        };
        let frames = [0, 2_000, 2_000, 65_522, 3 << 20]
            .map(|size| Frame::new(FrameType::Data, 1, 2, body(size)));
        let (mut bytes, mut sizes) = (BytesMut::new(), Vec::new());
        Frame::without_body(FrameType::Compress, 0).encode(&mut bytes);
        for frame in &frames {
            let mut plain = BytesMut::new();
            frame.encode(&mut plain);
            let part = compressor.compress(&plain).unwrap();
            sizes.push(part.len());
            bytes.extend(part);
        }
        assert!(sizes[2] < 50, "a repeated message is not sent again: {sizes:?}");
        let mut reader = FrameReader::new(&bytes[..]);
        assert_eq!(reader.next().await.unwrap().unwrap().typ, FrameType::Compress);
        for frame in frames {
            assert!(reader.next().await.unwrap() == Some(frame));
        }
        assert_eq!(reader.next().await.unwrap(), None);
    }

    #[tokio::test]
    async fn truncated_unknown_and_oversized_frames_are_errors() {
        let mut bytes = BytesMut::new();
        Frame::new(FrameType::Call, 1, 1, Bytes::from_static(b"body")).encode(&mut bytes);
        for cut in 1..bytes.len() {
            let error = FrameReader::new(&bytes[..cut]).next().await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof, "cut at {cut}");
        }
        bytes[4] = 200;
        assert!(FrameReader::new(&bytes[..]).next().await.is_err());
        bytes[4] = FrameType::Call as u8;
        bytes[..4].copy_from_slice(&(FRAME_BYTES_MAX as u32 + 1).to_le_bytes());
        assert!(FrameReader::new(&bytes[..]).next().await.is_err());
    }
}
