//! Diverged writes: their merges, comparisons and reviews.

mod reconcile;
mod reviews;
mod trade_comparison;

use crate::machine::Machine;
use crate::model::reconcile::Reconciliation;
use crate::model::record::Review;
use crate::model::scope::ScopeId;
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ForksState {
    pub(super) reviews: BTreeMap<u64, Review>,
    pub(super) reconciliations: BTreeMap<ScopeId, Reconciliation>,
}

impl Machine {
    pub fn reviews(&self) -> &BTreeMap<u64, Review> {
        &self.forks.reviews
    }
}
