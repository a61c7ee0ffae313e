//! The metadata that every read route reports with its data: whether this copy is the primary, its fencing token, and
//! its age.

use super::worker_state::WorkerState;
use crate::tiers::handle::{ScopeData, ScopeHandle};
use cryptorun_core::model::scope::SinkRole;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::types::token::Token;

/// The origin and age of the data in a response.
pub struct Provenance {
    pub authority: &'static str,
    pub token: Token,
    pub staleness: Millis,
    pub watermark: WallTime,
}

impl WorkerState {
    pub fn provenance(&self, handle: &ScopeHandle) -> Provenance {
        let view = handle.sink.view();
        let last = view.last_header;
        let token = last.map(|last| last.token).unwrap_or_default();
        let held = self.session.holds(handle.sink.scope()).is_some_and(|held| {
            held.token == token && handle.status.borrow().role == SinkRole::Primary
        });
        let is_read_only = handle.read_only_reason(self.platform.clock.boot()).is_some();
        let is_degraded = handle.chain_failure().is_some()
            || self.session.is_cut_off()
            || self.is_quarantined(handle, &self.region);
        let authority = match (held, is_degraded) {
            _ if is_read_only => "degraded",
            (true, _) => "primary",
            (false, true) => "degraded",
            (false, false) => "replica",
        };
        let watermark = last.map(|last| last.watermark).unwrap_or_default();
        Provenance { authority, token, staleness: handle.staleness(&self.session), watermark }
    }

    pub(crate) fn is_quarantined(&self, handle: &ScopeHandle, region: &RegionName) -> bool {
        self.session.is_quarantined(handle.sink.scope(), region)
    }

    /// Returns the provenance for readers in this region, who are also served the candles that the region wrote without
    /// a lease while it was cut off from the cluster.
    pub(crate) fn local_provenance(&self, handle: &ScopeHandle) -> Provenance {
        let facts = self.provenance(handle);
        let isolated = match &handle.rows {
            ScopeData::Candles(candles) => candles.isolated_rows().freshness(),
            ScopeData::Tables(_) | ScopeData::None => None,
        };
        match isolated {
            Some((proofs, watermark)) => {
                let staleness = self.age(proofs.newest().unwrap_or(watermark));
                Provenance { authority: "fork", staleness, watermark, ..facts }
            }
            None => facts,
        }
    }

    /// Returns `scope` with its staleness measured from `proven_to`, the time up to which the requested sources are
    /// known to be complete. Leaves the staleness unchanged if that time is `None`.
    pub(crate) fn with_staleness_since(
        &self,
        scope: Provenance,
        proven_to: Option<WallTime>,
    ) -> Provenance {
        Provenance { staleness: proven_to.map_or(scope.staleness, |at| self.age(at)), ..scope }
    }

    pub(crate) fn age(&self, at: WallTime) -> Millis {
        self.session.age_of(at)
    }
}
