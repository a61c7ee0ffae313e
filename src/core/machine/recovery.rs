//! Continues from an earlier state: a backup, an earlier release, or the workers' data.

mod adopt;
pub(super) mod restore;
mod upgrade;

use crate::model::restore::Restored;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RecoveryState {
    pub(super) restored: Option<Restored>,
}
