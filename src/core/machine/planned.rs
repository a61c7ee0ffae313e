//! Moves that users approve in advance: drains, scheduled switchovers and drills.

pub mod drain_plan;
mod drains;
mod drills;
mod schedule;

use crate::model::drain::Drain;
use crate::model::drill::Drill;
use crate::model::schedule::Scheduled;
use crate::model::scope::ScopeId;
use crate::types::region::RegionName;
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PlannedState {
    pub(super) drains: BTreeMap<RegionName, Drain>,
    pub(super) schedule: BTreeMap<ScopeId, Scheduled>,
    pub(super) drills: BTreeMap<ScopeId, Drill>,
}
