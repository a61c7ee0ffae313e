//! Derives the notifications that are due from the state machine and its receipts.

mod authority;
pub mod due;
pub mod firing;
pub mod incidents;
mod isolation;
pub(super) mod receipts;
mod removed_drivers;
mod rule_changes;
#[cfg(test)]
pub(crate) mod tests;

use crate::machine::Machine;
use crate::model::notify::{CallKey, Receipt};
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct NotifyState {
    pub(super) receipts: BTreeMap<CallKey, Receipt>,
}

impl Machine {
    /// Returns the receipts of delivered and failed notifications.
    pub fn receipts(&self) -> &BTreeMap<CallKey, Receipt> {
        &self.notify.receipts
    }
}
