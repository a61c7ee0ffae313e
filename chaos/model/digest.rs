//! A reference-counted value with a precomputed digest, which keeps model states small and fast to compare.
//!
//! The digest covers the value's `Debug` output, so new fields are included automatically. Equality still compares the
//! values; only the checker's visited set relies on 64-bit hashes.

use std::collections::hash_map::DefaultHasher;
use std::fmt::{self, Debug, Write};
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;

pub struct Digested<T> {
    value: Arc<T>,
    digest: u64,
}

impl<T: Debug> Digested<T> {
    pub fn new(value: T) -> Self {
        let digest = digest_of(&value);
        Self { value: Arc::new(value), digest }
    }

    /// Wraps `value` with a caller-supplied digest, which must be the same for equal values.
    pub fn with_digest(digest: u64, value: T) -> Self {
        Self { value: Arc::new(value), digest }
    }

    /// Applies `change` to a copy of the value, and replaces the value with that copy. Returns the result of `change`.
    pub fn update<R>(&mut self, change: impl FnOnce(&mut T) -> R) -> R
    where
        T: Clone,
    {
        let mut value = T::clone(self);
        let result = change(&mut value);
        *self = Self::new(value);
        result
    }

    pub fn digest(&self) -> u64 {
        self.digest
    }
}

/// Returns the hash of a value's `Debug` output.
pub fn digest_of(value: &impl Debug) -> u64 {
    let mut sink = HashWriter(DefaultHasher::new());
    // Hashing cannot fail. A failing `Debug` implementation would only weaken the digest, since equality compares the
    // values.
    let _ = write!(sink, "{value:?}");
    sink.0.finish()
}

struct HashWriter(DefaultHasher);

impl Write for HashWriter {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0.write(text.as_bytes());
        Ok(())
    }
}

impl<T> Clone for Digested<T> {
    fn clone(&self) -> Self {
        Self { value: Arc::clone(&self.value), digest: self.digest }
    }
}

impl<T> Deref for Digested<T> {
    type Target = T;
    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T: PartialEq> PartialEq for Digested<T> {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest
            && (Arc::ptr_eq(&self.value, &other.value) || self.value == other.value)
    }
}

impl<T: Eq> Eq for Digested<T> {}

impl<T> Hash for Digested<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.digest);
    }
}

impl<T: Debug> Debug for Digested<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.value.fmt(f)
    }
}
