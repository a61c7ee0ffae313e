//! Fuzz targets for log recovery. See [`crate::decoders`].

use std::path::Path;
use std::sync::Arc;

use super::format::{
    BEGIN, BatchBegin, END, FORMAT, HEADER_BYTES, NONZERO_END_BYTE, SegmentHeader, file_name,
    push_record,
};
use super::recover::recover;
use super::{Owner, SegmentOpenError, SegmentRecord, Settings};
use crate::disk::{BLOCK_BYTES, Disk, OpenMode, SimDisk};

const OWNER: Owner = Owner([7; 16]);

/// Like [`segment`], but builds a valid header and valid record checksums around the input.
pub fn segment_batches(bytes: &[u8]) {
    segment(&with_checksums(bytes));
}

/// Runs recovery on the bytes of a whole segment file.
pub fn segment(file: &[u8]) {
    let disk = SimDisk::new();
    let made = disk.create_dir_all(Path::new("log")).and_then(|()| {
        let path = Path::new("log").join(file_name(0));
        disk.open(&path, OpenMode::Create)?.write_at(file, 0)
    });
    assert!(made.is_ok(), "a simulated disk fails nothing by itself");
    if let Ok(first) = recover_records(&disk) {
        // A second recovery must return the same records as the first.
        assert_eq!(recover_records(&disk).ok(), Some(first));
    }
}

fn recover_records(disk: &SimDisk) -> Result<Vec<SegmentRecord>, SegmentOpenError> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let mut records = Vec::new();
    let settings = Settings::new(OWNER);
    recover(disk, "log".into(), &settings, |record| records.push(record))?;
    Ok(records)
}

/// Builds a segment by interpreting `bytes` as instructions: begin a batch, end a batch, add a record, or insert raw
/// bytes.
fn with_checksums(bytes: &[u8]) -> Vec<u8> {
    let size = (bytes.len() as u64 * 4 + 256).next_multiple_of(BLOCK_BYTES);
    let (format, start, segment) = (FORMAT, HEADER_BYTES as u32, 0);
    let header = SegmentHeader { format, start, owner: OWNER, segment, size, first_batch: 3 };
    let mut file = header.encode().to_vec();
    let mut rest = bytes;
    while let Some((&[opcode, a, b], after)) = rest.split_first_chunk() {
        rest = after;
        let at = file.len();
        match opcode {
            0..64 => {
                let begin = BatchBegin {
                    number: 3 + u64::from(opcode % 4),
                    bytes: u32::from(a) | u32::from(b & 0x7F) << 8,
                    padded: b & 0x80 != 0,
                };
                push_record(&mut file, BEGIN, 1, &begin.body());
            }
            64..96 => push_record(&mut file, END, 1, &[NONZERO_END_BYTE]),
            96..128 => {
                file.extend(std::iter::repeat_n(a, usize::from(b)));
                continue;
            }
            128.. => {
                let (body, after) = rest.split_at(usize::from(b).min(rest.len()));
                rest = after;
                push_record(&mut file, a, 1, body);
            }
        }
        header.salt().write_checksum(&mut file[at..], at as u64);
    }
    file.resize(size as usize, 0);
    file
}
