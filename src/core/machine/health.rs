//! What the regions report, and the incidents that follow from it.

mod backups;
mod incidents;
mod measures;
mod reports;
mod space;

use crate::machine::Machine;
use crate::model::incident::IncidentRecord;
use crate::model::report::RegionRecord;
use crate::types::name::Name;
use crate::types::region::RegionName;
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct HealthState {
    pub(super) regions: BTreeMap<RegionName, RegionRecord>,
    pub(super) incidents: BTreeMap<Name, IncidentRecord>,
}

impl Machine {
    pub fn regions(&self) -> &BTreeMap<RegionName, RegionRecord> {
        &self.health.regions
    }
}
