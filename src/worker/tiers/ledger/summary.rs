//! The summary of a ledger that workers exchange. It uses bincode, so adding a field requires a new call number.

use crate::ingest::ids::IdSet;
use crate::ingest::model::Source;
use crate::scope::conflict::Conflict;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::trade_id::TradeId;
use serde::{Deserialize, Serialize};

/// The sources that one worker follows, and the trade ids that it holds.
#[derive(Debug, Serialize, Deserialize)]
pub struct CoverageSummary {
    pub(crate) worker: String,
    pub(crate) sources: Vec<SourceSummary>,
    pub(crate) conflicts: Vec<Conflict>,
    /// For each source whose data must stay in one region, the hash of its name and that region. Other regions use this
    /// to reject imports of those sources.
    pub(crate) resident: Vec<(Hash, RegionName)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SourceSummary {
    pub source: Source,
    /// The ids in the sender's event log.
    pub available: IdSet,
    pub lost: IdSet,
    /// Id and time of the first and the last trade known to the sender.
    pub ends: Option<((TradeId, Micros), (TradeId, Micros))>,
}
