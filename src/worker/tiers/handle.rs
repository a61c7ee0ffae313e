//! The handle through which reports, the API and the metrics read one scope's state.

use crate::scope::ScopeWorkerStatus;
use crate::scope::validation::{CheckResults, Validator};
use crate::storage::fenced_log::fence::Sink;
use crate::tiers::cold::replica::TableReplica;
use crate::tiers::sources::ScopeSources;
use crate::tiers::warm::candles::CandleStoreHandle;
use cryptorun_client::session::state::SessionState;
use cryptorun_core::model::checks::{Check, CheckResult};
use cryptorun_core::model::scope::Tier;
use cryptorun_core::model::slo::Objective;
use cryptorun_core::types::time::Millis;
use cryptorun_platform::clock::BootTime;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long writes must fail before a holder reports itself read-only. The cluster acts on that report immediately.
const READ_ONLY_AFTER: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub struct ScopeHandle {
    pub sink: Sink,
    pub sources: ScopeSources,
    pub rows: ScopeData,
    pub status: watch::Receiver<ScopeWorkerStatus>,
    pub check_results: Arc<CheckResults>,
    pub validator: Option<Arc<dyn Validator>>,
}

/// The data that a scope serves to readers.
#[derive(Clone)]
pub enum ScopeData {
    Candles(CandleStoreHandle),
    Tables(Arc<TableReplica>),
    None,
}

impl ScopeHandle {
    /// Returns why this copy does not continue the committed history, if it does not.
    pub fn chain_failure(&self) -> Option<String> {
        let differs_at = self.status.borrow().differs_from_holder_at;
        let describe =
            |seq| format!("its log is not a prefix of the holder's: they differ at record {seq}");
        differs_at.map(describe).or_else(|| self.sink.view().degraded)
    }

    /// Returns whether this copy can take no part in a move, so that none should wait for it.
    pub fn is_excluded(&self) -> bool {
        self.check_results.is_disk_hung() || self.status.borrow().differs_from_holder_at.is_some()
    }

    /// Returns why this worker cannot write the scope, if it cannot.
    pub fn read_only_reason(&self, now: BootTime) -> Option<String> {
        if self.check_results.is_disk_hung() {
            return Some("its disk does not complete its writes".to_owned());
        }
        let (since, reason) = self.status.borrow().write_failure.clone()?;
        (now - since >= READ_ONLY_AFTER).then_some(reason)
    }

    /// Returns how far this replica is behind the market: the time since the latest point up to which any source is
    /// known to be complete. One quiet or unreachable source therefore does not make the replica stale. API responses
    /// report the age of the sources that they contain.
    pub fn staleness(&self, session: &SessionState) -> Millis {
        let proven_to = match &self.rows {
            ScopeData::Tables(replica) => replica.published_to(),
            ScopeData::Candles(_) | ScopeData::None => self.sink.view().proofs.newest(),
        };
        match proven_to {
            Some(proven_to) => session.age_of(proven_to),
            None => self.record_age(session),
        }
    }

    /// Returns the age of the newest record. If the writer's clock was too far off to be trusted, the age is measured
    /// from the record's watermark, which is in venue time.
    fn record_age(&self, session: &SessionState) -> Millis {
        let is_misdated = |token| session.is_misdated(self.sink.scope(), token);
        let last = self.sink.view().last_header;
        let stamp = last.map(|it| if is_misdated(it.token) { it.watermark } else { it.sealed_at });
        session.age_of(stamp.unwrap_or_default())
    }

    /// Updates the checks that depend only on the sink's state.
    pub fn refresh_checks(&self, session: &SessionState, now: BootTime) {
        let view = self.sink.view();
        self.check_results
            .set(Check::Chain, self.chain_failure().map_or(CheckResult::Pass, CheckResult::Fail));
        self.check_results.set(
            Check::Writable,
            self.read_only_reason(now).map_or(CheckResult::Pass, CheckResult::Fail),
        );
        let limit = match self.sink.scope().tier {
            Tier::Hot | Tier::App => return,
            Tier::Warm => Millis(Objective::WarmLag.thresholds().warning),
            Tier::Cold => Millis(Objective::ColdLag.thresholds().warning),
        };
        let result = match view.last_header {
            None => CheckResult::Inconclusive("nothing is written yet".to_owned()),
            Some(_) if self.record_age(session) > limit => {
                CheckResult::Fail(format!("the newest record is older than {limit}"))
            }
            Some(_) => CheckResult::Pass,
        };
        self.check_results.set(Check::Staleness, result);
    }
}
