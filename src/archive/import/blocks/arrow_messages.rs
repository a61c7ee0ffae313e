//! Splits an Arrow IPC file or stream into messages. Unlike the readers of `arrow_ipc`, it limits their size.
//!
//! ```text
//! file    = "ARROW1" | message* | footer | footer length u32 | "ARROW1"
//! stream  = message* | 0xFFFFFFFF | 0 u32
//! message = 0xFFFFFFFF | metadata length u32 | metadata | body
//! ```

use super::UNPACKED_BYTES_MAX;
use crate::import::ImportError;
use arrow_buffer::{Buffer, MutableBuffer};
use arrow_ipc::convert::try_fb_to_schema;
use arrow_ipc::reader::read_footer_length;
use arrow_ipc::{Message, root_as_footer, root_as_message};
use arrow_schema::Schema;
use std::fmt::Display;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};

const CONTINUATION: [u8; 4] = [0xFF; 4];
/// The bytes after a file's footer.
const TRAILER_BYTES: i64 = 10;

pub(super) struct ArrowMessages {
    file: File,
    file_bytes: u64,
    /// The positions of the remaining messages, dictionaries first; `None` while a stream is read in sequence.
    offsets: Option<std::vec::IntoIter<i64>>,
}

pub(super) struct ArrowMessage {
    metadata: Buffer,
    pub body: Buffer,
}

impl ArrowMessage {
    pub fn metadata(&self) -> Result<Message<'_>, ImportError> {
        root_as_message(&self.metadata).map_err(arrow_error)
    }
}

impl ArrowMessages {
    pub fn open(file: File) -> Result<(Self, Schema), ImportError> {
        let file_bytes = file.metadata().map_err(arrow_error)?.len();
        let mut messages = Self { file, file_bytes, offsets: None };
        let schema = if messages.read_array()? == CONTINUATION {
            messages.seek(SeekFrom::Start(0))?;
            let first = messages.next()?.ok_or_else(ImportError::empty_file)?;
            parse_schema(first.metadata()?.header_as_schema())?
        } else {
            messages.read_footer()?
        };
        Ok((messages, schema))
    }

    /// Returns the next message, or `None` at the end.
    pub fn next(&mut self) -> Result<Option<ArrowMessage>, ImportError> {
        if let Some(offsets) = &mut self.offsets {
            let Some(offset) = offsets.next() else { return Ok(None) };
            self.seek(SeekFrom::Start(offset.cast_unsigned()))?;
        }
        let length = match self.read_array()? {
            CONTINUATION => self.read_array()?,
            before_arrow_1 => before_arrow_1,
        };
        if length == [0; 4] && self.offsets.is_none() {
            self.offsets = Some(Vec::new().into_iter());
            return match self.remaining_bytes()? {
                0 => Ok(None),
                _ => Err(arrow_error("more data follows the end of its stream")),
            };
        }
        let metadata = self.read_buffer(u32::from_le_bytes(length).into())?;
        let body_bytes = root_as_message(&metadata).map_err(arrow_error)?.bodyLength();
        Ok(Some(ArrowMessage { metadata, body: self.read_buffer(body_bytes.cast_unsigned())? }))
    }

    fn read_footer(&mut self) -> Result<Schema, ImportError> {
        self.seek(SeekFrom::End(-TRAILER_BYTES))?;
        let length = read_footer_length(self.read_array()?).map_err(|_| incomplete())?;
        self.seek(SeekFrom::End(-TRAILER_BYTES - length as i64))?;
        let footer = self.read_buffer(length as u64)?;
        let footer = root_as_footer(&footer).map_err(arrow_error)?;
        let batches = footer.recordBatches().ok_or_else(incomplete)?;
        let blocks = footer.dictionaries().into_iter().flatten().chain(batches);
        self.offsets = Some(Vec::from_iter(blocks.map(|it| it.offset())).into_iter());
        parse_schema(footer.schema())
    }

    fn read_array<const N: usize>(&mut self) -> Result<[u8; N], ImportError> {
        self.read_buffer(N as u64)?.first_chunk().copied().ok_or_else(incomplete)
    }

    fn read_buffer(&mut self, length: u64) -> Result<Buffer, ImportError> {
        if length > self.remaining_bytes()? {
            return Err(incomplete());
        }
        check_size(length)?;
        let mut buffer = MutableBuffer::from_len_zeroed(length as usize);
        self.file.read_exact(&mut buffer).map_err(arrow_error)?;
        Ok(buffer.into())
    }

    fn remaining_bytes(&mut self) -> Result<u64, ImportError> {
        Ok(self.file_bytes.saturating_sub(self.file.stream_position().map_err(arrow_error)?))
    }

    fn seek(&mut self, to: SeekFrom) -> Result<(), ImportError> {
        self.file.seek(to).map(drop).map_err(|_| incomplete())
    }
}

pub(super) fn check_size(bytes: u64) -> Result<(), ImportError> {
    if bytes <= UNPACKED_BYTES_MAX {
        return Ok(());
    }
    let reason = format!(
        "one of its record batches is too large: more than {} MiB",
        UNPACKED_BYTES_MAX >> 20
    );
    Err(ImportError::for_whole_file(reason)
        .hint("save it without columns of long texts, or in smaller batches: to_feather(FILE, chunksize=10000)"))
}

pub(super) fn arrow_error(cause: impl Display) -> ImportError {
    let cause = cause.to_string();
    let cause = cause.lines().next().unwrap_or_default();
    ImportError::for_whole_file(format!("it cannot be read as Feather or Arrow: {cause:.200}"))
}

pub(super) fn incomplete() -> ImportError {
    arrow_error("it is incomplete or damaged")
}

fn parse_schema(schema: Option<arrow_ipc::Schema<'_>>) -> Result<Schema, ImportError> {
    let schema = schema.ok_or_else(incomplete)?;
    if !schema.endianness().equals_to_target_endianness() {
        return Err(arrow_error("its byte order is not that of this host"));
    }
    try_fb_to_schema(schema).map_err(arrow_error)
}
