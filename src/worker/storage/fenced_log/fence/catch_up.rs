//! Applies to a store the log records that it lacks.

use super::SinkError;
use crate::storage::fenced_log::log::{RecordLog, ReplayedRecord};
use crate::storage::fenced_log::store::{Store, StoreError};

/// Applies the log's records until the store is at the end of the log. If the log lacks the records for that, makes the
/// store reject all reads until it is rebuilt.
pub(super) fn catch_up(store: &mut dyn Store, log: &RecordLog) -> Result<(), SinkError> {
    use StoreError::{Diverged, Gap, NoSuccessorInLog, RollbackTooDeep};
    // A copy of another region's rows may have been interrupted after all rows were staged. Install those rows if the
    // log continues from their position.
    if store.staged_at()?.is_some_and(|at| log.position_at(at.seq) == Some(at)) {
        store.install_or_discard_staged(true)?;
    }
    store.ensure_readable()?;
    roll_back_and_replay(store, log).inspect_err(|error| {
        if let SinkError::Store(
            Diverged { .. } | Gap { .. } | RollbackTooDeep { .. } | NoSuccessorInLog { .. },
        ) = error
        {
            store.withhold(&error.to_string());
        }
    })
}

/// Rolls the store back to the last record that it shares with the log, then applies the log's later records.
fn roll_back_and_replay(store: &mut dyn Store, log: &RecordLog) -> Result<(), SinkError> {
    let mut at = store.position().seq.min(log.end().seq);
    while at > 0
        && let Some(position) = log.position_at(at)
        && store.hash_at(at)? != Some(position.hash)
    {
        at -= 1;
    }
    store.roll_back(at)?;
    if let Some(entries) = log.entries_after(at) {
        for entry in entries {
            store.apply(&entry.bytes, entry.position.hash)?;
        }
        return Ok(());
    }
    // The store lacks records that are no longer in memory. Replay the disk in order, from the first record that
    // follows the store's position.
    let mut follows = false;
    log.replay(|past| -> Result<(), SinkError> {
        match past {
            ReplayedRecord::Record(bytes, hash, header) => {
                follows |= header.prev == store.position();
                if follows {
                    store.apply(&bytes, hash)?;
                }
            }
            ReplayedRecord::Cut(to) if follows => store.roll_back(to)?,
            ReplayedRecord::Cut(_) => {}
        }
        Ok(())
    })?;
    match store.position() == log.end() {
        true => Ok(()),
        false => Err(StoreError::NoSuccessorInLog { at: store.position().seq }.into()),
    }
}
