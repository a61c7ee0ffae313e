//! Brings a store to the end of its log when a sink opens.

use crate::fenced_log::log::{LogError, RecordLog, ReplayedRecord};
use crate::fenced_log::store::{Store, StoreError};

/// Why a store cannot be brought to the end of the log.
pub(super) enum CatchUpError {
    Store(StoreError),
    Log(LogError),
}

impl From<StoreError> for CatchUpError {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl From<LogError> for CatchUpError {
    fn from(error: LogError) -> Self {
        Self::Log(error)
    }
}

/// Brings a store to the end of the log: back to where they agree, then forward.
pub(super) fn catch_up(store: &mut dyn Store, log: &RecordLog) -> Result<(), CatchUpError> {
    // A copy of another region's rows was on its way: the log says whether it goes on behind it.
    let staged = store.staged_at()?;
    store.take_staged(staged.is_some_and(|at| log.position_at(at.seq) == Some(at)))?;
    let mut at = store.position().seq.min(log.end().seq);
    while at > 0
        && let Some(position) = log.position_at(at)
        && store.hash_at(at)? != Some(position.hash)
    {
        at -= 1;
    }
    store.roll_back(at)?;
    if let Some(entries) = log.since(at) {
        for entry in entries {
            store.apply(&entry.bytes, entry.position.hash)?;
        }
        return Ok(());
    }
    // More than memory has: as it happened, from the first record that follows what is stored.
    let mut follows = false;
    log.replay(|past| -> Result<(), CatchUpError> {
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
        false => Err(StoreError::Unfollowed { at: store.position().seq }.into()),
    }
}
