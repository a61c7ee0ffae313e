//! Checks a store's pages, records and rows for damage, at once or one range at a time.

use super::{TierTables, corrupt, packing, position, verified_record};
use crate::storage::fenced_log::store::{ExaminedTo, StepResult, StoreFault};
use rusqlite::Connection;
use std::path::Path;

/// The bytes of records, and of rows, in one range.
const RANGE_BYTES: usize = 4 << 20;

/// Checks the range after `from`, or without that the whole store.
pub(super) fn examine<T: TierTables>(
    db: &Connection,
    path: &Path,
    from: Option<ExaminedTo>,
) -> rusqlite::Result<StepResult> {
    let (path, is_whole) = (path.display(), from.is_none());
    if is_whole {
        // The pages come first, because no repair from the store's own rows is safe in a damaged file.
        examine_pages(db)?;
    }
    let bytes_max = if is_whole { usize::MAX } else { RANGE_BYTES };
    let (records, after) = match from.unwrap_or_default() {
        ExaminedTo::Start => (examine_records(db, None, bytes_max)?, None),
        ExaminedTo::Record(seq) => (examine_records(db, Some(seq), bytes_max)?, None),
        ExaminedTo::Row(cursor) => (StepResult::Intact, Some(cursor)),
    };
    let mut result = match records {
        StepResult::Intact => T::examine(db, after.as_deref(), bytes_max)?,
        other => other,
    };
    if result == StepResult::Intact && !is_whole {
        examine_pages(db)?;
    }
    for table in T::CHECKSUMMED {
        if result == StepResult::Intact && !table.is_intact(db, None)? {
            result = StepResult::Damaged(StoreFault::Tables(table.mismatch_message()));
        }
    }
    if let StepResult::Damaged(StoreFault::Tables(cause) | StoreFault::Records { cause, .. }) =
        &mut result
    {
        *cause = format!("{path}: {cause}");
    }
    Ok(result)
}

fn examine_pages(db: &Connection) -> rusqlite::Result<()> {
    let verdict: String = db.query_row("PRAGMA main.integrity_check(1)", [], |row| row.get(0))?;
    if verdict == "ok" { Ok(()) } else { Err(corrupt(verdict)) }
}

/// Walks the hash chain back from the record `verified`, or else from the store's position.
fn examine_records(
    db: &Connection,
    verified: Option<i64>,
    bytes_max: usize,
) -> rusqlite::Result<StepResult> {
    let mut expected = Some(position(db)?).filter(|_| verified.is_none());
    let mut query = db.prepare(
        "SELECT seq, hash, bytes, unpacked_len FROM batch WHERE seq <= ?1 ORDER BY seq DESC",
    )?;
    let (mut rows, mut bytes) = (query.query([verified.unwrap_or(i64::MAX)])?, 0);
    while let Some(row) = rows.next()? {
        let (seq, record) = (row.get(0)?, packing::unpack(row)?);
        let Some((header, _)) =
            verified_record(row, &record)?.filter(|(_, at)| expected.is_none_or(|it| it == *at))
        else {
            let cause = format!("record {seq} does not match the hash chain");
            return Ok(StepResult::Damaged(StoreFault::Records { to: seq, cause }));
        };
        expected = Some(header.prev);
        bytes += record.len();
        if bytes >= bytes_max && Some(seq) != verified {
            return Ok(StepResult::Reached(ExaminedTo::Record(seq)));
        }
    }
    Ok(StepResult::Intact)
}
