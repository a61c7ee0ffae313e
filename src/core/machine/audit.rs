//! The audit log.

mod data;
mod entries;

use crate::machine::Machine;
use crate::model::audit::{AuditEntry, AuditHead, Mark};
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct AuditState {
    pub(super) head: AuditHead,
    pub(super) entries: BTreeMap<u64, AuditEntry>,
    pub(super) marks: Vec<Mark>,
}

impl Machine {
    pub fn audit_head(&self) -> &AuditHead {
        &self.audit.head
    }

    /// Returns the head of the audit chain just before the oldest entry that is still retained anywhere.
    pub fn audit_start(&self) -> AuditHead {
        self.audit.marks.first().map(|mark| mark.head.clone()).unwrap_or_default()
    }

    pub(crate) fn audit_marks(&self) -> &[Mark] {
        &self.audit.marks
    }

    /// Returns the last [`crate::model::audit::IN_MEMORY_ENTRIES_MAX`] audit entries by sequence number.
    pub fn audit(&self) -> &BTreeMap<u64, AuditEntry> {
        &self.audit.entries
    }
}
