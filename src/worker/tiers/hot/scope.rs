//! The `hot/<region>` scope, whose lease decides which region's feed is served in that region.
//!
//! Its records have no rows, because every region has the trades anyway. Each record carries its writer's watermark.

use crate::ingest::feed::FeedReport;
use crate::scope::tier::{PendingWrite, Tier, TierError};
use crate::storage::fenced_log::record::{RecordError, decode_header};
use crate::storage::fenced_log::sqlite::{SharedStore, Table};
use crate::storage::fenced_log::store::Page;
use crate::tiers::context::{AssembledScope, ScopeContext, scope_job};
use crate::tiers::handle::Rows;
use async_trait::async_trait;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;
use rusqlite::{Connection, Transaction};
use std::sync::Arc;
use tokio::sync::watch;

/// The table of a hot scope, which stores no rows.
pub struct NoRows;

pub type Chain = SharedStore<NoRows>;

/// Validates a hot scope's record, which must have no rows.
pub fn check(record: &[u8]) -> Result<(), RecordError> {
    match decode_header(record)?.rows {
        0 => Ok(()),
        _ => Err(RecordError::Malformed { field: "rows" }),
    }
}

impl Table for NoRows {
    type Row = ();
    type Observer = ();

    const SCHEMA: &'static str = "";
    const STAGE: &'static str = "";
    const DROP_STAGED: &'static str = "";
    const TAKE_STAGED: &'static str = "";

    fn rows(record: &[u8]) -> Result<Vec<()>, RecordError> {
        check(record).map(|()| Vec::new())
    }

    fn row(_: &[u8]) -> Result<(), RecordError> {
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

    fn settle(_: &Transaction<'_>, _: u64) -> rusqlite::Result<()> {
        Ok(())
    }

    fn page(_: &Connection, _: Option<&str>, _: usize) -> rusqlite::Result<Page> {
        Ok(Page { rows: Vec::new(), next: None })
    }
}

/// The writer of a hot scope. It records the watermark of this region's feeds while they are the ones served.
pub struct ServedFeed(pub Vec<watch::Receiver<Arc<FeedReport>>>);

impl ServedFeed {
    fn heard_to(&self) -> WallTime {
        let newest = |feed: &watch::Receiver<Arc<FeedReport>>| {
            feed.borrow().symbols.values().map(|symbol| symbol.watermark_us).max()
        };
        WallTime(self.0.iter().filter_map(newest).max().unwrap_or(0) / 1000)
    }
}

#[async_trait]
impl Tier for ServedFeed {
    type Forked = ();

    async fn drain(&mut self, before: WallTime, _: Token) -> Result<PendingWrite, TierError> {
        Ok(PendingWrite { watermark: before.max(self.heard_to()), ..PendingWrite::default() })
    }
}

pub(crate) fn assemble(context: &ScopeContext<'_>) -> AssembledScope {
    let reports = context.hot.parts.feeds.values().map(|feed| feed.report.clone());
    let scope =
        scope_job(context.parts(context.settings.seal_every, None), ServedFeed(reports.collect()));
    AssembledScope { scope, rows: Rows::None, validator: None, coverage: None, jobs: Vec::new() }
}
