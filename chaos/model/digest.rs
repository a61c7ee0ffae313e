//! A reference-counted value with a precomputed digest, which keeps model states small and fast to compare.
//!
//! A digest covers the value's `Debug` output or its stored encoding, so new fields are included automatically. Values
//! with the same digest count as equal, as they do in the checker's set of visited states.

use serde::Serialize;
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

    /// Wraps `value` with a caller-supplied digest, which must cover everything that tells two values apart.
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
fn digest_of(value: &impl Debug) -> u64 {
    let mut sink = HashWriter(DefaultHasher::new());
    write!(sink, "{value:?}").expect("writing to a hasher cannot fail");
    sink.0.finish()
}

/// Returns the hash of a value's binary encoding, which is several times faster to compute than its `Debug` output.
pub fn digest_of_encoding(value: &impl Serialize) -> u64 {
    let bytes = bincode::serde::encode_to_vec(value, bincode::config::standard());
    let mut hasher = DefaultHasher::new();
    hasher.write(&bytes.expect("records and commands are stored in this encoding"));
    hasher.finish()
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

impl<T> PartialEq for Digested<T> {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest
    }
}

impl<T> Eq for Digested<T> {}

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
