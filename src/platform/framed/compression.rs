//! Compresses one direction of a connection as a single Zstandard stream.
//!
//! Most messages repeat much of an earlier one, which a stream refers to and separately compressed messages could not.

use bytes::{Buf, BytesMut};
use std::io::{self, Write};
use zstd::stream::raw::{DParameter, Decoder, Operation};
use zstd::stream::write::Encoder;

/// A window of 512 KiB. It also limits the memory that a peer can make the reader use.
const WINDOW_LOG: u32 = 19;
const LEVEL: i32 = 1;
const OUTPUT_BYTES: usize = 64 << 10;

pub struct Compressor(Encoder<'static, Vec<u8>>);

impl Compressor {
    pub fn new() -> io::Result<Self> {
        let mut encoder = Encoder::new(Vec::new(), LEVEL)?;
        encoder.window_log(WINDOW_LOG)?;
        Ok(Self(encoder))
    }

    /// Returns the next part of the stream, from which the peer can read all of `bytes`.
    pub fn compress(&mut self, bytes: &[u8]) -> io::Result<Vec<u8>> {
        self.0.write_all(bytes)?;
        self.0.flush()?;
        Ok(std::mem::take(self.0.get_mut()))
    }
}

pub struct Decompressor {
    decoder: Decoder<'static>,
    /// Received bytes that are not decompressed yet.
    pub input: BytesMut,
    output: Vec<u8>,
    /// Whether the last call filled `output`, so that the decoder may hold more.
    has_more: bool,
}

impl Decompressor {
    pub fn new(input: BytesMut) -> io::Result<Self> {
        let mut decoder = Decoder::new()?;
        decoder.set_parameter(DParameter::WindowLogMax(WINDOW_LOG))?;
        Ok(Self { decoder, input, output: vec![0; OUTPUT_BYTES], has_more: false })
    }

    /// Returns the next bytes of the stream, or none if more input is needed.
    pub fn decompress(&mut self) -> io::Result<&[u8]> {
        let mut length = 0;
        while length == 0 && (self.has_more || !self.input.is_empty()) {
            let status = self.decoder.run_on_buffers(&self.input, &mut self.output)?;
            self.input.advance(status.bytes_read);
            (length, self.has_more) = (status.bytes_written, status.bytes_written == OUTPUT_BYTES);
        }
        Ok(&self.output[..length])
    }
}
