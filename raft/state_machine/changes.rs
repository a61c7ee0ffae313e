//! Subscriptions to changes of state machine records.
//!
//! Without them, a subscriber would have to scan years of accumulated records each time to find the few that changed.

use crate::node::Node;
use cryptorun_core::model::record::RecordKey;
use cryptorun_platform::lock;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, Weak};

/// The changes since a subscriber last called [`ChangeFeed::take`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangedRecords {
    /// The state machine was replaced, so any record may have changed.
    pub is_full_replacement: bool,
    /// Keys of the records that were written or removed.
    pub keys: BTreeSet<RecordKey>,
}

/// One subscriber's pending record changes. If [`ChangeFeed::take`] is always called inside [`Node::with_machine`], it
/// returns exactly the changes between the two states that the caller saw.
#[derive(Debug)]
pub struct ChangeFeed(Arc<Mutex<ChangedRecords>>);

impl ChangeFeed {
    /// Returns and clears the changes since the last call, or since the subscription started.
    pub fn take(&self) -> ChangedRecords {
        std::mem::take(&mut *lock(&self.0))
    }
}

/// All subscribers. A subscriber is removed after its [`ChangeFeed`] is dropped.
#[derive(Debug, Default)]
pub struct Subscribers(Mutex<Vec<Subscriber>>);

#[derive(Debug)]
struct Subscriber {
    /// Selects the keys that the subscriber is interested in.
    filter: fn(&RecordKey) -> bool,
    pending_changes: Weak<Mutex<ChangedRecords>>,
}

impl Subscribers {
    /// Subscribes to future changes of the records that `filter` selects.
    pub fn add(&self, filter: fn(&RecordKey) -> bool) -> ChangeFeed {
        let list = Arc::new(Mutex::default());
        lock(&self.0).push(Subscriber { filter, pending_changes: Arc::downgrade(&list) });
        ChangeFeed(list)
    }

    /// Records that an entry changed these keys.
    pub fn record(&self, keys: &BTreeSet<RecordKey>) {
        self.update_all(|filter, changed| {
            changed.keys.extend(keys.iter().filter(|key| filter(key)).cloned())
        });
    }

    /// Records that the whole state machine was replaced.
    pub fn record_full_replacement(&self) {
        self.update_all(|_, changed| changed.is_full_replacement = true);
    }

    fn update_all(&self, change: impl Fn(fn(&RecordKey) -> bool, &mut ChangedRecords)) {
        lock(&self.0).retain(|subscriber| {
            let list = subscriber.pending_changes.upgrade();
            list.inspect(|list| change(subscriber.filter, &mut lock(list))).is_some()
        });
    }
}

impl Node {
    /// Subscribes to future changes, on this node, of the records that `filter` selects.
    pub fn changes(&self, filter: fn(&RecordKey) -> bool) -> ChangeFeed {
        self.0.machine.inner().subscribers.add(filter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscriber_receives_matching_changes_once_and_full_replacements() {
        let subscribers = Subscribers::default();
        let changes = subscribers.add(|key| matches!(key, RecordKey::Region(_)));
        let region = RecordKey::Region("us-east-1".into());
        subscribers.record(&BTreeSet::from([RecordKey::Clock, region.clone()]));
        assert_eq!(
            changes.take(),
            ChangedRecords { is_full_replacement: false, keys: BTreeSet::from([region]) }
        );
        assert_eq!(changes.take(), ChangedRecords::default());
        subscribers.record_full_replacement();
        assert!(changes.take().is_full_replacement);
        drop(changes);
        subscribers.record_full_replacement();
        assert!(lock(&subscribers.0).is_empty());
    }
}
