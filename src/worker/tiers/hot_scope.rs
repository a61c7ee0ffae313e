//! The `hot/<region>` scope, whose lease decides which region's feed is served in that region.
//!
//! Its records have no rows, because every region has the trades anyway. Each record carries its writer's watermark.

use super::hot::HotTier;
use crate::ingest::feed::FeedReport;
use crate::scope::tier::{PendingWrite, TierError, TierWriter};
use crate::storage::fenced_log::record::{RecordError, decode_header};
use crate::storage::fenced_log::sqlite::{SharedStore, TierTables};
use crate::storage::fenced_log::store::RowPage;
use crate::tiers::context::{AssembledScope, TierContext};
use async_trait::async_trait;
use cryptorun_client::session::state::SessionState;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;
use rusqlite::{Connection, Transaction};
use std::sync::Arc;

/// The table of a hot scope, which stores no rows.
pub struct NoRows;

pub type HotScopeStore = SharedStore<NoRows>;

/// Validates a hot scope's record, which must have no rows.
pub fn validate_record(record: &[u8]) -> Result<(), RecordError> {
    match decode_header(record)?.rows {
        0 => Ok(()),
        _ => Err(RecordError::Malformed { field: "rows" }),
    }
}

impl TierTables for NoRows {
    type Row = ();
    type Observer = ();

    const SCHEMA: &'static str = "";
    const CREATE_STAGED: &'static str = "";
    const DROP_STAGED: &'static str = "";
    const INSTALL_STAGED: &'static str = "";

    fn decode_rows(record: &[u8]) -> Result<Vec<()>, RecordError> {
        validate_record(record).map(|()| Vec::new())
    }

    fn decode_row(_: &[u8]) -> Result<(), RecordError> {
        Err(RecordError::Malformed { field: "rows" })
    }

    fn put(_: &Transaction<'_>, _: u64, (): &()) -> rusqlite::Result<()> {
        Ok(())
    }

    fn put_staged(_: &Transaction<'_>, (): &()) -> rusqlite::Result<()> {
        Ok(())
    }

    fn undo(_: &Transaction<'_>, _: u64) -> rusqlite::Result<()> {
        Ok(())
    }

    fn discard_undo(_: &Transaction<'_>, _: u64) -> rusqlite::Result<()> {
        Ok(())
    }

    fn page(_: &Connection, _: Option<&str>, _: usize) -> rusqlite::Result<RowPage> {
        Ok(RowPage { rows: Vec::new(), next: None })
    }
}

/// The writer of a hot scope. While this worker holds the scope, it records the watermark of the local feeds.
struct ServedFeed {
    hot: Arc<HotTier>,
    session: Arc<SessionState>,
}

impl ServedFeed {
    fn watermark(&self) -> WallTime {
        let newest = |(_, feed): (_, Arc<FeedReport>)| {
            feed.symbols.values().map(|symbol| symbol.watermark_us).max().unwrap_or(Micros::ZERO)
        };
        // Without pairs there is nothing to be behind on.
        let newest_us = self.hot.feeds().map(newest).max();
        newest_us.map_or_else(|| self.session.cluster_time(), |us| us.wall())
    }
}

#[async_trait]
impl TierWriter for ServedFeed {
    type ForkData = ();

    async fn drain(&mut self, before: WallTime, _: Token) -> Result<PendingWrite, TierError> {
        Ok(PendingWrite { watermark: before.max(self.watermark()), ..PendingWrite::default() })
    }
}

pub(crate) fn assemble(context: &TierContext<'_>) -> AssembledScope {
    let feed = ServedFeed { hot: Arc::clone(context.hot), session: Arc::clone(context.session) };
    let scope_job = context.scope_job(feed, context.settings.seal_every, None);
    AssembledScope { scope_job, validator: None, coverage: None, jobs: vec![] }
}
