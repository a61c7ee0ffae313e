//! Tests of segment repair: only corrupt batches are lost, other records keep their offsets, and appends continue.

use super::*;
use format::file_name;

const FILLER: u8 = 9;
const LENGTHS: [usize; 12] = [40, 700, 1100, 90, 1600, 1900, 30, 800, 1200, 20, 900, 700];

#[derive(Clone, Copy, Debug)]
enum Corruption {
    Flip(usize),
    Zero(usize),
    Truncate(usize),
    Delete,
}

impl Corruption {
    fn in_each_segment() -> impl Iterator<Item = (u64, Self)> {
        let flips = (0..160).chain((160..4096).step_by(37)).map(Self::Flip);
        let sectors = (0..4096).step_by(512).map(Self::Zero);
        let cuts = [0, 63, 900, 4095].map(Self::Truncate);
        let all = flips.chain(sectors).chain(cuts).chain([Self::Delete]);
        all.flat_map(|corruption| (0..3).map(move |segment| (segment, corruption)))
    }

    /// Corrupts a segment and returns the range of offsets that may have changed.
    fn apply(self, disk: &SimDisk, segment: u64) -> std::ops::Range<u64> {
        let path = Path::new(DIR).join(file_name(segment));
        let (done, from, to) = match self {
            Self::Flip(at) => (disk.corrupt(&path, |it| it[at] ^= 4), at, at + 1),
            Self::Zero(at) => (disk.corrupt(&path, |it| it[at..at + 512].fill(0)), at, at + 512),
            Self::Truncate(at) => (disk.corrupt(&path, |it| it.truncate(at)), at, 4096),
            Self::Delete => (disk.remove(&path), 0, 4096),
        };
        done.unwrap();
        from as u64..to as u64
    }
}

async fn write_log(disk: &SimDisk, settings: &Settings) -> (SegmentedLog, Vec<SegmentRecord>) {
    let (log, _) = open(disk, settings).unwrap();
    for (id, len) in (0..).zip(LENGTHS) {
        log.append_durable(1, &body(id, len)).await.unwrap();
    }
    assert_eq!(log.current_segment(), 2);
    let records = log.read(LogOffset::default(), usize::MAX).unwrap();
    (log, records)
}

/// Appends a record, reopens the log without repair, and asserts that only records in the corrupted range were lost.
async fn assert_repaired(
    (disk, settings, log): (&SimDisk, &Settings, SegmentedLog),
    before: &[SegmentRecord],
    (segment, corrupted): (u64, std::ops::Range<u64>),
) {
    log.append_durable(1, &body(99, 10)).await.unwrap();
    let read = log.read(LogOffset::default(), usize::MAX).unwrap();
    log.close().await.unwrap();
    let (_, mut records) = open(disk, settings).unwrap();
    assert_eq!(records, read);
    records.retain(|record| record.kind != FILLER);
    assert_eq!(ids(&[records.pop().unwrap()]), [99]);
    assert!(records.iter().all(|record| before.contains(record)));
    for lost in before.iter().filter(|record| !records.contains(record)) {
        let from = lost.at.offset - format::BEGIN_SIZE as u64;
        let to = lost.next.offset + format::END_SIZE as u64;
        let is_harmed = lost.at.segment == segment && from < corrupted.end && corrupted.start < to;
        assert!(is_harmed, "{:?} was lost to damage at {segment}: {corrupted:?}", lost.at);
    }
}

#[test]
fn repairing_a_closed_log_loses_only_corrupt_batches() {
    let settings = Settings { at_segment_start: None, ..settings(BatchLayout::Dense, 4096) };
    for (segment, corruption) in Corruption::in_each_segment() {
        block_on(async {
            let disk = SimDisk::new();
            let (log, before) = write_log(&disk, &settings).await;
            log.close().await.unwrap();
            let corrupted = corruption.apply(&disk, segment);
            let log = loop {
                match open(&disk, &settings) {
                    Ok((log, _)) => break log,
                    Err(error) => {
                        repair_closed_log(&disk, Path::new(DIR), &settings, FILLER, error)
                            .unwrap_or_else(|error| panic!("{segment} {corruption:?}: {error}"))
                    }
                };
            };
            assert_repaired((&disk, &settings, log), &before, (segment, corrupted)).await;
        });
    }
}

#[test]
fn open_log_is_repaired_without_closing() {
    let settings = Settings { at_segment_start: None, ..settings(BatchLayout::Dense, 4096) };
    for (segment, corruption) in Corruption::in_each_segment() {
        block_on(async {
            let disk = SimDisk::new();
            let (log, before) = write_log(&disk, &settings).await;
            // The simulated lock creates no file, so create `LOCK` here. On a real disk, that file tells the log that
            // its directory still exists.
            crate::disk::replace(&disk, &Path::new(DIR).join("LOCK"), &[]).unwrap();
            let end = log.end();
            assert!((0..3).all(|segment| log.repair(segment, FILLER).unwrap().is_none()));
            let corrupted = corruption.apply(&disk, segment);
            if segment == end.segment
                && matches!(corruption, Corruption::Flip(at) if at as u64 >= end.offset)
            {
                return; // The flipped bit is beyond the last record.
            }
            let is_damaged = log.verify(segment).is_err();
            match log.repair(segment, FILLER) {
                Ok(repaired) => {
                    assert_eq!(repaired.is_some(), is_damaged, "{segment} {corruption:?}")
                }
                Err(_) => {
                    assert!(segment == end.segment && corrupted.contains(&(end.offset - 1)));
                    return assert!(log.append_durable(1, b"lost").await.is_err());
                }
            }
            assert_repaired((&disk, &settings, log), &before, (segment, corrupted)).await;
        });
    }
}
