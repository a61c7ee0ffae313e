//! Which records changed, for those who follow the machine: looking at all of them to find the few that
//! did would cost what the cluster has gathered in years, each time.

use crate::node::Node;
use cryptorun_core::model::record::RecordKey;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// What changed since somebody last asked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changed {
    /// Another machine took this one's place: anything may differ.
    pub all: bool,
    /// Records written or removed.
    pub keys: BTreeSet<RecordKey>,
}

/// One follower's list. Asked within a look at the machine, it names exactly what differs from the look
/// before.
#[derive(Debug)]
pub struct Changes(Arc<Mutex<Changed>>);

impl Changes {
    /// What changed since the last time, or since this began.
    pub fn take(&self) -> Changed {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Everybody who follows; whoever dropped their [`Changes`] is forgotten.
#[derive(Debug, Default)]
pub struct Subscribers(Mutex<Vec<Subscriber>>);

#[derive(Debug)]
struct Subscriber {
    /// What it wants to hear of.
    of: fn(&RecordKey) -> bool,
    list: Weak<Mutex<Changed>>,
}

impl Subscribers {
    /// From now on `of` these.
    pub fn add(&self, of: fn(&RecordKey) -> bool) -> Changes {
        let list = Arc::new(Mutex::default());
        self.each(|followers| followers.push(Subscriber { of, list: Arc::downgrade(&list) }));
        Changes(list)
    }

    /// An entry changed these.
    pub fn record(&self, keys: &BTreeSet<RecordKey>) {
        self.change(|of, changed| changed.keys.extend(keys.iter().filter(|key| of(key)).cloned()));
    }

    /// Another machine took this one's place.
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
    /// From now on, which records of those `of` chooses change here.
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
