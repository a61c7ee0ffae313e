//! The outside services that can receive a worker's rows. Peers and readers name their region in a certificate instead.

use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::ResidentDestination;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outlet {
    pub kind: OutletKind,
    pub name: String,
    /// The declared region, or [`super::access::UNDECLARED_REGION`].
    pub region: RegionName,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutletKind {
    Broker,
    Tables,
    Backups,
}

impl Outlet {
    /// Returns whether rows that must stay in `home` may go here.
    pub fn admits(&self, home: &RegionName) -> bool {
        self.region == *home
    }

    /// Describes this outlet for a resident scope, unless it never gets rows of that tier.
    pub fn describe(&self, scope: &ScopeId, home: &RegionName) -> Option<ResidentDestination> {
        let kind = match self.kind {
            OutletKind::Broker => "broker",
            OutletKind::Tables if scope.tier != Tier::Cold => return None,
            OutletKind::Tables => "bucket",
            OutletKind::Backups => "backups",
        };
        Some(ResidentDestination {
            scope: scope.clone(),
            residency: home.clone(),
            kind: kind.to_owned(),
            name: self.name.clone(),
            region: self.region.clone(),
            gets_rows: self.admits(home),
        })
    }
}
