//! The pairs that each scope follows.

mod assignment;
mod universe;

use crate::model::scope::ScopeId;
use crate::model::universe::Universe;
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct MarketState {
    pub(super) universes: BTreeMap<(ScopeId, String), Universe>,
}
