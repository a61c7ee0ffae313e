//! Subscriptions to changes of state machine records.
//!
//! Without them, a subscriber would have to scan years of accumulated records each time to find the few that changed.

use crate::node::Node;
use cryptorun_core::model::record::RecordKey;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// The changes since a subscriber last called [`ChangeFeed::take`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changed {
    /// The state machine was replaced, so any record may have changed.
    pub all: bool,
    /// Keys of the records that were written or removed.
    pub keys: BTreeSet<RecordKey>,
}

/// One subscriber's pending changes. If taken inside [`Node::with_machine`], they are exactly the changes since the
/// previous such call.
#[derive(Debug)]
pub struct Changes(Arc<Mutex<Changed>>);

impl Changes {
    /// Returns and clears the changes since the last call, or since the subscription started.
    pub fn take(&self) -> Changed {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// All subscribers. A subscriber is removed after its [`ChangeFeed`] is dropped.
#[derive(Debug, Default)]
pub struct Subscribers(Mutex<Vec<Subscriber>>);

#[derive(Debug)]
struct Subscriber {
    /// Selects the keys that the subscriber is interested in.
    of: fn(&RecordKey) -> bool,
    list: Weak<Mutex<Changed>>,
}

impl Subscribers {
    /// Subscribes to future changes of the records that `filter` selects.
    pub fn add(&self, of: fn(&RecordKey) -> bool) -> Changes {
        let list = Arc::new(Mutex::default());
        self.each(|followers| followers.push(Subscriber { of, list: Arc::downgrade(&list) }));
        Changes(list)
    }

    /// Records that an entry changed these keys.
    pub fn record(&self, keys: &BTreeSet<RecordKey>) {
        self.change(|of, changed| changed.keys.extend(keys.iter().filter(|key| of(key)).cloned()));
    }

    /// Records that the whole state machine was replaced.
    pub fn record_all(&self) {
        self.change(|_, changed| changed.all = true);
    }

    fn change(&self, change: impl Fn(fn(&RecordKey) -> bool, &mut Changed)) {
        self.each(|followers| {
            followers.retain(|follower| {
                let list = follower.list.upgrade();
                if let Some(list) = &list {
                    change(follower.of, &mut list.lock().unwrap_or_else(PoisonError::into_inner));
                }
                list.is_some()
            });
        });
    }

    fn each(&self, with: impl FnOnce(&mut Vec<Subscriber>)) {
        with(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner));
    }
}

impl Node {
    /// Subscribes to future changes, on this node, of the records that `filter` selects.
    pub fn changes(&self, of: fn(&RecordKey) -> bool) -> Changes {
        self.0.machine.inner().followers().add(of)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_hears_of_what_it_asked_for_once_and_of_another_machine() {
        let followers = Subscribers::default();
        let changes = followers.add(|key| matches!(key, RecordKey::Region(_)));
        let region = RecordKey::Region("us-east-1".into());
        followers.record(&BTreeSet::from([RecordKey::Clock, region.clone()]));
        assert_eq!(changes.take(), Changed { all: false, keys: BTreeSet::from([region]) });
        assert_eq!(changes.take(), Changed::default());
        followers.record_all();
        assert!(changes.take().all);
        drop(changes);
        followers.record_all();
        followers.each(|followers| assert!(followers.is_empty()));
    }
}
