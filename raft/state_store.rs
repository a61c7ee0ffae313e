//! Persists the applied state machine between runs, so that a start need not replay everything.
//!
//! Invariant: the store is never the only copy. It can be rebuilt from the snapshot and the log, so it may lose its
//! newest writes, and it is discarded on any inconsistency.
//!
//! Each batch contains the changed records together with the resulting applied state, so after a crash the store holds
//! a consistent earlier state.

use crate::codec::snapshot::{AppliedState, decode_applied_state, encode_applied_state};
use crate::codec::{RaftCodecError, record};
use cryptorun_core::machine::Machine;
use cryptorun_core::model::record::RecordKey;
use cryptorun_platform::disk::private;
use cryptorun_platform::lock;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

/// The reason why a state store is unusable. The caller recovers with [`StateStore::reset`].
#[derive(Debug, thiserror::Error)]
pub enum StateStoreError {
    /// sled returned an error or panicked.
    #[error("state store: {0}")]
    Engine(String),
    /// A record does not decode.
    #[error("cannot decode the state store")]
    Codec(#[from] RaftCodecError),
    /// The store's directory could not be renamed to make room for a new store.
    #[error("cannot move {path} aside")]
    MoveAside { path: PathBuf, source: std::io::Error },
}

/// Encoded records by encoded key. `None` removes the record.
pub(crate) type Records = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// Records to write and remove atomically.
#[derive(Clone, Debug, Default)]
pub struct WriteBatch {
    pub(crate) records: Records,
    pub(crate) applied_state: Vec<u8>,
}

/// A key-value store for the state machine's records.
pub trait StateStore: Send + Sync + 'static {
    /// Returns all keys and values. A store that was never written is empty.
    fn read(&self) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, StateStoreError>;

    /// Applies a batch atomically.
    ///
    /// # Errors
    /// The batch may be lost, but the previous content is not.
    fn write(&self, changes: WriteBatch) -> Result<(), StateStoreError>;

    /// Replaces all content. The old content is moved aside or dropped.
    ///
    /// # Errors
    /// The store is unusable.
    fn reset(&self, content: WriteBatch) -> Result<(), StateStoreError>;
}

/// The key of the applied state. It sorts before every record's key.
pub(crate) const APPLIED_STATE_KEY: &[u8] = &[0];

/// Loads the state machine from a store. Returns `None` if the store has no applied state.
pub(crate) fn load(
    store: &dyn StateStore,
) -> Result<Option<(AppliedState, Machine)>, StateStoreError> {
    let mut content = store.read()?;
    let Some(at) = content.remove(APPLIED_STATE_KEY) else { return Ok(None) };
    let at = decode_applied_state(&at)?;
    let mut machine = Machine::default();
    for bytes in content.values() {
        machine.load(record::decode(bytes)?);
    }
    Ok(Some((at, machine)))
}

/// Returns a batch with all records of the state machine, for [`StateStore::reset`].
pub(crate) fn all_records(
    machine: &Machine,
    at: &AppliedState,
) -> Result<WriteBatch, RaftCodecError> {
    batch_for_keys(machine, &machine.keys(), at)
}

/// Returns a batch that writes the current records for `keys`, and removes those that no longer exist.
pub(crate) fn batch_for_keys<'a>(
    machine: &Machine,
    keys: impl IntoIterator<Item = &'a RecordKey>,
    at: &AppliedState,
) -> Result<WriteBatch, RaftCodecError> {
    let mut records = Records::new();
    for key in keys {
        let content = machine.record(key).map(record::encode).transpose()?;
        records.insert(record::encode_key(key)?, content);
    }
    Ok(WriteBatch { records, applied_state: encode_applied_state(at)? })
}

/// An in-memory store for simulations, where the test decides how much of it survives a crash.
#[derive(Clone, Debug, Default)]
pub struct MemoryStore(Arc<Mutex<BTreeMap<Vec<u8>, Vec<u8>>>>);

impl MemoryStore {
    /// Returns an independent copy: the content that a crash at this moment would leave.
    #[must_use]
    pub fn crash_copy(&self) -> Self {
        Self(Arc::new(Mutex::new(lock(&self.0).clone())))
    }
}

impl StateStore for MemoryStore {
    fn read(&self) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, StateStoreError> {
        Ok(lock(&self.0).clone())
    }

    fn write(&self, changes: WriteBatch) -> Result<(), StateStoreError> {
        let mut content = lock(&self.0);
        for (key, value) in changes.records {
            match value {
                Some(value) => content.insert(key, value),
                None => content.remove(&key),
            };
        }
        content.insert(APPLIED_STATE_KEY.to_vec(), changes.applied_state);
        Ok(())
    }

    fn reset(&self, changes: WriteBatch) -> Result<(), StateStoreError> {
        lock(&self.0).clear();
        self.write(changes)
    }
}

/// A store that uses sled 0.34.7 in its own directory. sled's `flush` does not reach the disk, and after an unclean
/// shutdown sled may fail or panic on its files. That is why the store must be disposable.
pub struct SledStore {
    dir: PathBuf,
    db: Mutex<Option<sled::Db>>,
}

impl SledStore {
    /// Opens the store. If that fails, moves it aside and creates an empty one.
    ///
    /// # Errors
    /// The empty store cannot be created either.
    pub fn open(dir: &Path) -> Result<Self, StateStoreError> {
        let store = Self { dir: dir.to_owned(), db: Mutex::new(None) };
        let db = match catch_sled_panic(|| open_sled(dir)) {
            Ok(db) => db,
            Err(error) => {
                tracing::warn!(%error, dir = %dir.display(), "state store set aside");
                store.move_aside()?;
                catch_sled_panic(|| open_sled(dir))?
            }
        };
        *lock(&store.db) = Some(db);
        Ok(store)
    }

    fn with_db<T>(
        &self,
        act: impl FnOnce(&sled::Db) -> sled::Result<T>,
    ) -> Result<T, StateStoreError> {
        match lock(&self.db).as_ref() {
            Some(db) => catch_sled_panic(|| act(db)),
            None => Err(StateStoreError::Engine("closed".to_owned())),
        }
    }

    /// Moves the directory aside. Only the latest such copy is kept, for inspection.
    fn move_aside(&self) -> Result<(), StateStoreError> {
        let aside = self.dir.with_extension("bad");
        let failed = |source| StateStoreError::MoveAside { path: self.dir.clone(), source };
        if !self.dir.exists() {
            return Ok(());
        }
        if aside.exists() {
            std::fs::remove_dir_all(&aside).map_err(failed)?;
        }
        std::fs::rename(&self.dir, &aside).map_err(failed)
    }
}

fn open_sled(dir: &Path) -> sled::Result<sled::Db> {
    // sled would create the directory with world-readable files.
    private::create_folder(dir)?;
    // The store is read only once, at startup, so sled's default cache of 1 GiB would be wasted.
    sled::Config::new().path(dir).cache_capacity(16 << 20).open()
}

/// Frees the memory of values that sled has overwritten. sled leaves that work to `crossbeam`'s epoch-based garbage
/// collector, which runs only on every 128th batch. Without this function, two minutes of thousands of changes per
/// second would accumulate hundreds of megabytes.
fn free_replaced_memory(changes: usize) {
    /// How many changes one garbage collector flush cleans up after. A flush frees at most 8 groups of 64 objects, and
    /// each change discards a few objects.
    const CHANGES_PER_FLUSH: usize = 64;
    /// Minimum number of flushes: `crossbeam` frees a discarded object only after its epoch has advanced twice.
    const EPOCHS: usize = 3;
    for _ in 0..EPOCHS + changes / CHANGES_PER_FLUSH {
        crossbeam_epoch::pin().flush();
    }
}

/// Runs a sled operation and turns a panic into an error, because sled panics on some damaged files.
fn catch_sled_panic<T>(act: impl FnOnce() -> sled::Result<T>) -> Result<T, StateStoreError> {
    match catch_unwind(AssertUnwindSafe(act)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => Err(StateStoreError::Engine(error.to_string())),
        Err(_) => Err(StateStoreError::Engine("panicked".to_owned())),
    }
}

impl StateStore for SledStore {
    fn read(&self) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, StateStoreError> {
        self.with_db(|db| {
            db.iter().map(|pair| pair.map(|(key, value)| (key.to_vec(), value.to_vec()))).collect()
        })
    }

    fn write(&self, changes: WriteBatch) -> Result<(), StateStoreError> {
        let mut batch = sled::Batch::default();
        let count = changes.records.len();
        for (key, value) in changes.records {
            match value {
                Some(value) => batch.insert(key, value),
                None => batch.remove(key),
            }
        }
        batch.insert(APPLIED_STATE_KEY, changes.applied_state);
        self.with_db(|db| {
            db.apply_batch(batch)?;
            db.flush()?; // Otherwise an exiting process loses half a second of writes.
            free_replaced_memory(count);
            Ok(())
        })
    }

    fn reset(&self, content: WriteBatch) -> Result<(), StateStoreError> {
        if !self.with_db(|db| Ok(db.is_empty())).unwrap_or(false) {
            // Close the database first: two handles on one directory conflict over its lock.
            drop(lock(&self.db).take());
            self.move_aside()?;
            let db = catch_sled_panic(|| open_sled(&self.dir))?;
            *lock(&self.db) = Some(db);
        }
        self.write(content)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::types::position::Hash;
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    fn sample_applied_state(byte: u8) -> AppliedState {
        AppliedState { hash: Hash([byte; 32]), ..AppliedState::default() }
    }

    fn stores(dir: &Path) -> Vec<Box<dyn StateStore>> {
        let sled = SledStore::open(&dir.join("state")).expect("opens");
        vec![Box::new(MemoryStore::default()), Box::new(sled)]
    }

    #[test]
    fn state_machine_is_loaded_with_its_applied_state() {
        let dir = tempfile::tempdir().expect("a directory");
        for store in stores(dir.path()) {
            assert!(load(store.as_ref()).expect("reads").is_none());
            let machine = Machine::default();
            store
                .reset(all_records(&machine, &sample_applied_state(1)).expect("encodes"))
                .expect("resets");
            let applied_state = encode_applied_state(&sample_applied_state(2)).expect("encodes");
            store.write(WriteBatch { applied_state, ..WriteBatch::default() }).expect("writes");
            let (applied_state, read) = load(store.as_ref()).expect("reads").expect("is there");
            assert_eq!((applied_state, read), (sample_applied_state(2), machine));
        }
    }

    #[test]
    fn corrupted_store_is_moved_aside_and_recreated() {
        let root = tempfile::tempdir().expect("a directory");
        let dir = root.path().join("state");
        let store = SledStore::open(&dir).expect("opens");
        store
            .reset(all_records(&Machine::default(), &sample_applied_state(1)).expect("encodes"))
            .expect("resets");
        drop(store);
        std::fs::write(dir.join("db"), vec![0xAB; 70_000]).expect("writes");
        std::fs::write(dir.join("conf"), b"not what any sled would have written").expect("writes");
        let store = SledStore::open(&dir).expect("opens afresh");
        assert!(load(&store).expect("reads").is_none());
        assert!(root.path().join("state.bad").exists());
    }

    #[test]
    fn opening_makes_the_store_directory_private() {
        let root = tempfile::tempdir().expect("a directory");
        let dir = root.path().join("state");
        let mode = || dir.metadata().expect("is there").permissions().mode() & 0o777;
        drop(SledStore::open(&dir).expect("opens"));
        assert_eq!(mode(), 0o700);
        std::fs::set_permissions(&dir, Permissions::from_mode(0o755)).expect("changes");
        drop(SledStore::open(&dir).expect("opens"));
        assert_eq!(mode(), 0o700);
    }

    #[test]
    fn reset_moves_only_a_non_empty_store_aside() {
        let root = tempfile::tempdir().expect("a directory");
        let store = SledStore::open(&root.path().join("state")).expect("opens");
        store
            .reset(all_records(&Machine::default(), &sample_applied_state(1)).expect("encodes"))
            .expect("resets");
        assert!(!root.path().join("state.bad").exists());
        store
            .reset(all_records(&Machine::default(), &sample_applied_state(2)).expect("encodes"))
            .expect("resets");
        assert!(root.path().join("state.bad").exists());
        let (applied_state, _) = load(&store).expect("reads").expect("is there");
        assert_eq!(applied_state, sample_applied_state(2));
    }

    #[test]
    fn undecodable_record_fails_the_load() {
        let store = MemoryStore::default();
        store
            .reset(all_records(&Machine::default(), &sample_applied_state(1)).expect("encodes"))
            .expect("resets");
        if let Some(value) = lock(&store.0).values_mut().last() {
            value.truncate(crate::codec::frame::HEADER_BYTES);
        }
        assert!(matches!(load(&store), Err(StateStoreError::Codec(_))));
    }
}
