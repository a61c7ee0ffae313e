//! Tests that corruption is detected and reported, never returned as data or mistaken for a torn tail.

use super::*;
use crate::disk::DiskFault;
use format::{FORMAT, SegmentHeader, file_name};

type OpenResult = Result<Vec<SegmentRecord>, SegmentOpenError>;

/// Writes a log of several segments, closes it if `sealed`, and crashes the disk. Returns the disk, the records and the
/// start of the last batch of records.
fn write_log_and_crash(
    settings: &Settings,
    sealed: bool,
) -> (SimDisk, Vec<SegmentRecord>, LogOffset) {
    let disk = SimDisk::new();
    let last = block_on(async {
        let (log, _) = open(&disk, settings).unwrap();
        let mut before_last = LogOffset::default();
        for (id, len) in
            [40, 700, 1100, 90, 1600, 1900, 30, 800, 1200, 20, 900, 700].into_iter().enumerate()
        {
            before_last = log.end();
            log.append_durable(1, &vec![id as u8 + 1; len]).await.unwrap();
        }
        assert!(log.current_segment() >= 2 && log.end().segment == before_last.segment);
        if sealed {
            log.close().await.unwrap();
        }
        before_last
    });
    disk.crash(CrashSurvival::Nothing);
    let disk = disk.restarted();
    let records = recover_records(&disk.copy(), settings).unwrap();
    (disk, records, last)
}

/// Corrupts each byte in turn, and passes the result of opening the log to `verdict`.
fn corrupt_each_byte(
    settings: &Settings,
    change: fn(u8, usize) -> u8,
    mut verdict: impl FnMut(LogOffset, LogOffset, &[SegmentRecord], OpenResult),
) {
    let (disk, records, last) = write_log_and_crash(settings, false);
    for segment in 0..=last.segment {
        let path = Path::new(DIR).join(file_name(segment));
        let bytes = disk.read(&path).unwrap();
        for at in 0..bytes.len() {
            // Long runs of zeros behave alike, so only sample them.
            let around = &bytes[at.saturating_sub(40)..bytes.len().min(at + 40)];
            if format::all_zero(around) && !at.is_multiple_of(61) {
                continue;
            }
            let disk = disk.copy();
            let changed = change(bytes[at], at);
            if changed != bytes[at] {
                disk.corrupt(&path, |bytes| bytes[at] = changed).unwrap();
                let here = LogOffset { segment, offset: at as u64 };
                verdict(here, last, &records, recover_records(&disk, settings));
            }
        }
    }
}

#[test]
fn bit_flip_in_any_record_is_reported_with_its_offset() {
    for (layout, segment) in [(BatchLayout::Dense, 4096), (BatchLayout::Padded, 16 << 10)] {
        let settings = settings(layout, segment);
        let flip_bit = |byte: u8, at: usize| byte ^ (1 << (at % 8));
        corrupt_each_byte(&settings, flip_bit, |here, _, records, opened| {
            let used = records.last().map(|last| last.next.offset + 11);
            let tail =
                here.segment == records.last().unwrap().at.segment && here.offset >= used.unwrap();
            match opened {
                Err(SegmentOpenError::Corrupt { segment, offset, .. }) => {
                    assert!(!tail, "{here:?}");
                    assert_eq!(segment, here.segment, "{here:?}");
                    assert!(offset <= here.offset, "{here:?} named as {offset}");
                    // Except for header errors, the reported offset is within one record (at most 1900 bytes) of
                    // the corruption.
                    assert!(offset + 2000 > here.offset || offset == 0, "{here:?} as {offset}");
                }
                Ok(found) => assert!(tail && found == records, "{here:?} was not noticed"),
                Err(other) => panic!("{here:?}: {other}"),
            }
        });
    }
}

#[test]
fn zeroed_byte_before_the_last_batch_is_corruption() {
    let settings = settings(BatchLayout::Dense, 4096);
    let mut cut = 0;
    let zero = |_, _| 0;
    corrupt_each_byte(&settings, zero, |here, last, records, opened| match opened {
        Err(SegmentOpenError::Corrupt { segment, .. }) => assert_eq!(segment, here.segment),
        Ok(found) => {
            // Opening may succeed only if the zeroed byte is one of the last batch's three marker bytes, which makes
            // that batch look like a torn write.
            assert!(here >= last, "{here:?}");
            assert_eq!(found, records[..records.len() - 1]);
            cut += 1;
        }
        Err(other) => panic!("{here:?}: {other}"),
    });
    assert_eq!(cut, 3);
}

#[test]
fn zeroed_sector_in_a_closed_log_is_corruption() {
    let settings = settings(BatchLayout::Dense, 4096);
    let (disk, records, _) = write_log_and_crash(&settings, true);
    let last = records.last().unwrap().at;
    let path = Path::new(DIR).join(file_name(last.segment));
    let sector = (last.offset as usize).next_multiple_of(512);
    disk.corrupt(&path, |bytes| bytes[sector..sector + 512].fill(0)).unwrap();
    let error = recover_records(&disk, &settings).unwrap_err();
    let SegmentOpenError::Corrupt { segment, offset, .. } = error else { panic!("{error}") };
    assert_eq!(LogOffset { segment, offset }, last);
}

#[test]
fn torn_batch_does_not_reappear_after_later_appends() {
    // Write two batches with the same number and offset: the first is torn, and the second is shorter.
    let settings = settings(BatchLayout::Dense, 16 << 10);
    let disk = SimDisk::new();
    block_on(async {
        let (log, _) = open(&disk, &settings).unwrap();
        for id in 0..6 {
            log.append(1, |buf| buf.extend(body(id, 500)), None);
        }
        append_unsynced(&log, &disk, Vec::new()).await;
    });
    // Keep all of the batch except its first sectors.
    let path = Path::new(DIR).join(file_name(0));
    disk.crash(CrashSurvival::Everything);
    disk.corrupt(&path, |bytes| bytes[64..600].fill(0)).unwrap();
    let disk = disk.restarted();
    block_on(async {
        let (log, records) = open(&disk, &settings).unwrap();
        assert_eq!(records, []);
        log.append_durable(1, &body(100, 5)).await.unwrap();
    });
    assert_eq!(ids_after_power_failure(&disk, &settings), [100]);
}

/// Returns a function that changes a segment's header and keeps its checksum valid.
fn change_header(change: fn(&mut SegmentHeader)) -> impl Fn(&mut Vec<u8>) {
    move |bytes| {
        let mut header = SegmentHeader::decode(bytes).unwrap();
        change(&mut header);
        bytes[..format::HEADER_BYTES].copy_from_slice(&header.encode());
    }
}

#[test]
fn each_open_failure_has_its_own_error_variant() {
    let mine = settings(BatchLayout::Dense, 4096);
    let (good, _, last) = write_log_and_crash(&mine, false);
    let path = |segment| Path::new(DIR).join(file_name(segment));

    let other = Settings { owner: Owner::new(7, 2), ..mine.clone() };
    let error = recover_records(&good.copy(), &other).unwrap_err();
    assert!(
        matches!(&error, SegmentOpenError::Foreign { path: p, .. } if *p == path(0)),
        "{error}"
    );

    let disk = good.copy();
    disk.corrupt(&path(last.segment), change_header(|h| h.format = FORMAT + 1)).unwrap();
    let error = recover_records(&disk, &mine).unwrap_err();
    assert!(
        matches!(&error, SegmentOpenError::Newer { path: p, found: 2, .. } if *p == path(last.segment))
    );

    let disk = good.copy();
    disk.remove(&path(1)).unwrap();
    let error = recover_records(&disk, &mine).unwrap_err();
    assert!(matches!(error, SegmentOpenError::Missing { segment: 1, .. }));

    let disk = good.copy();
    disk.rename(&path(0), &path(1)).unwrap();
    let error = recover_records(&disk, &mine).unwrap_err();
    assert!(matches!(error, SegmentOpenError::Corrupt { segment: 1, offset: 0, .. }));

    let disk = good.copy();
    disk.corrupt(&path(last.segment), |bytes| bytes.truncate(4000)).unwrap();
    let error = recover_records(&disk, &mine).unwrap_err();
    assert!(
        matches!(error, SegmentOpenError::Corrupt { segment, offset: 4000, .. } if segment == last.segment)
    );

    let disk = good.copy();
    disk.fail_after(1, DiskFault::Denied);
    let error = recover_records(&disk, &mine).unwrap_err();
    assert!(
        matches!(&error, SegmentOpenError::Denied { path: p, .. } if *p == path(last.segment)),
        "{error}"
    );
}

#[tokio::test]
async fn reads_detect_corruption_in_an_open_log() {
    let disk = SimDisk::new();
    let (log, _) = open(&disk, &settings(BatchLayout::Dense, 16 << 10)).unwrap();
    let mut places = Vec::new();
    for id in 0..5 {
        places.push(log.append_durable(1, &body(id, 1000)).await.unwrap());
    }
    let hole = places[2].offset as usize;
    let path = Path::new(DIR).join(file_name(0));
    for change in [hole..hole + 1, hole + 500..hole + 501, hole - 25..hole + 1021] {
        let copy = disk.read(&path).unwrap();
        disk.corrupt(&path, |bytes| bytes[change].fill(0)).unwrap();
        let error = log.read(LogOffset::default(), usize::MAX).unwrap_err();
        assert!(matches!(error, SegmentReadError::Corrupt { segment: 0, .. }), "{error}");
        disk.corrupt(&path, |bytes| *bytes = copy).unwrap();
    }
    let error = log.read(LogOffset { segment: 0, offset: places[1].offset + 1 }, 1).unwrap_err();
    assert!(matches!(error, SegmentReadError::Corrupt { .. }), "{error}");
    assert_eq!(ids(&log.read(places[3], usize::MAX).unwrap()), [3, 4]);
}

/// Structurally invalid segments are rejected with a specific reason, even if their checksums are valid.
#[test]
fn invalid_segments_are_rejected_with_a_reason() {
    let settings = settings(BatchLayout::Dense, 4096);
    let whole = SimDisk::new();
    block_on(async {
        let (log, _) = open(&whole, &settings).unwrap();
        log.append_durable(1, &body(0, 100)).await.unwrap();
        log.append_durable(1, &body(1, 100)).await.unwrap();
        log.close().await.unwrap();
    });
    whole.crash(CrashSurvival::Nothing);
    let begin = |bytes: u32| {
        move |file: &mut Vec<u8>| {
            let header = format::SegmentHeader::decode(file).unwrap();
            let begin = format::BatchBegin { number: 0, bytes, padded: false };
            let record = header.salt().record(format::BEGIN, &begin.body(), 64);
            file[64..64 + record.len()].copy_from_slice(&record);
        }
    };
    type Change = Box<dyn Fn(&mut Vec<u8>)>;
    let wrongs: [(Change, &str); 9] = [
        (Box::new(|bytes| bytes.truncate(0)), "shorter than a segment header"),
        (Box::new(|bytes| bytes.truncate(63)), "shorter than a segment header"),
        (Box::new(|bytes| bytes[0] = b'x'), "has no segment header"),
        (Box::new(|bytes| bytes[20] ^= 1), "the header's checksum is wrong"),
        (Box::new(change_header(|h| h.start = 65)), "invalid start offset"),
        (Box::new(change_header(|h| h.start = u32::MAX)), "invalid start offset"),
        (Box::new(change_header(|h| h.size = 1 << 40)), "length differs from its header"),
        (Box::new(begin(u32::MAX)), "does not fit its segment"),
        (Box::new(begin(3)), "does not fit its segment"),
    ];
    for (change, reason) in wrongs {
        let disk = whole.copy();
        let path = Path::new(DIR).join(format::file_name(0));
        disk.corrupt(&path, change).unwrap();
        let text = recover_records(&disk, &settings).expect_err(reason).to_string();
        assert!(text.contains(reason), "{reason}: {text:?}");
        assert!(text.contains("log/00000000000000000000.seg"), "{text}");
    }
}
