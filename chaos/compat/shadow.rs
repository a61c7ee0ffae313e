//! Checks the current state machine against a released one. The `compare` script copies this module into the released
//! `cryptorun-core`, whose state machine then also applies each entry to the current one in its `shadow` field.

use crate::command::Entry;
use crate::machine::{Applied, Machine};
use crate::record::{Record, RecordKey, RecordRef};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::Debug;

/// The current state machine. Ignored when tests compare two released state machines for equality.
#[derive(Clone, Default, Eq)]
pub struct Shadow(pub today::machine::Machine);

impl PartialEq for Shadow {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Machine {
    /// Applies the entry to both state machines. Panics if their responses or changed records differ.
    pub fn apply(&mut self, index: u64, entry: &Entry) -> Applied {
        let mut shadow = std::mem::take(&mut self.shadow.0);
        self.copy_test_edits(&mut shadow);
        let new = shadow.apply(index, &transcode(entry));
        let old = self.apply_released(index, entry);
        assert_same(entry, &old.answer, &new.answer);
        assert_same(entry, &old.changed, &new.changed_records);
        for (old, new) in old.changed.iter().zip(&new.changed_records) {
            let old = self.record(old).map(RecordRef::to_record);
            assert_same(entry, &old, &shadow.record(new).map(today::model::record::RecordRef::to_record));
        }
        self.shadow.0 = shadow;
        old
    }

    /// Loads the record into both state machines.
    pub fn load(&mut self, record: Record) {
        self.shadow.0.load(transcode(&record));
        self.load_released(record);
    }

    /// Copies the cluster, scope and promotion records to `shadow`, because some tests edit them without a log entry.
    fn copy_test_edits(&self, shadow: &mut today::machine::Machine) {
        let old = (self.cluster(), self.scopes(), self.promotions());
        if bytes(&old) == bytes(&(shadow.cluster(), shadow.scopes(), shadow.promotions())) {
            return;
        }
        for key in self.keys() {
            if let RecordKey::Cluster | RecordKey::Scope(_) | RecordKey::Promotion(_) = key {
                shadow.load(transcode(&self.record(&key).expect("is listed").to_record()));
            }
        }
    }
}

fn assert_same(entry: &Entry, old: &(impl Serialize + Debug), new: &(impl Serialize + Debug)) {
    assert!(bytes(old) == bytes(new), "after {entry:?}\nreleased: {old:?}\ntoday:    {new:?}");
}

fn transcode<T: DeserializeOwned>(released: &impl Serialize) -> T {
    today::types::codec::get(&bytes(released)).expect("today's program reads what the released one wrote")
}

fn bytes(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(1024);
    today::types::codec::put(&mut bytes, value).expect("encodes");
    bytes
}
