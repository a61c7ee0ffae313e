//! The scope `hot/<region>`: whose feed that region is served. Its lease says it; its chain has no rows, since
//! every region has the trades anyway, and each record tells how far its writer had heard them.

use crate::fenced_log::record::{RecordError, decode_header};
use crate::fenced_log::sqlite::{SharedStore, Table};
use crate::fenced_log::store::Page;
use crate::ingest::feed::FeedReport;
use crate::scope::ScopeParts;
use crate::scope::tier::{ForkMergeResult, PendingWrite, Tier, TierError};
use async_trait::async_trait;
use cryptorun_core::position::Hash;
use cryptorun_core::region::RegionName;
use cryptorun_core::time::WallTime;
use cryptorun_core::token::Token;
use cryptorun_platform::segments::Position;
use futures_util::future::BoxFuture;
use rusqlite::{Connection, Transaction};
use std::future::pending;
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// What is behind such a chain.
pub struct NoRows;

pub type Chain = SharedStore<NoRows>;

/// A record without rows is all that fits.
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

/// This region's feed, for as long as it is the one that is served.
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
    type Input = ();
    type Forked = ();

    async fn begin(&mut self) -> Result<(), TierError> {
        Ok(())
    }

    fn end(&mut self) {}

    async fn next(&mut self) -> Result<(), TierError> {
        pending().await
    }

    async fn take(&mut self, (): ()) -> Result<(), TierError> {
        Ok(())
    }

    async fn take_all(&mut self) -> Result<(), TierError> {
        Ok(())
    }

    async fn drain(&mut self, before: WallTime, _: Token) -> Result<PendingWrite, TierError> {
        Ok(PendingWrite { watermark: before.max(self.heard_to()), ..PendingWrite::default() })
    }

    fn in_flight(&mut self, _: WallTime) -> PendingWrite {
        PendingWrite::default()
    }

    fn owes(&self) -> bool {
        false
    }

    fn written(&mut self, _: Position) {}

    fn followed(&mut self, _: WallTime) {}

    fn has_room(&self) -> bool {
        false
    }

    fn gather(
        &self,
        _: &ScopeParts,
        _: Vec<RegionName>,
        _: Hash,
    ) -> BoxFuture<'static, Result<(), String>> {
        Box::pin(async { Ok(()) })
    }

    async fn take_in(&mut self, (): &()) -> Result<ForkMergeResult, TierError> {
        Ok(ForkMergeResult::default())
    }

    async fn go_on_isolated(&mut self, parts: &ScopeParts, stop: &CancellationToken) {
        stop.run_until_cancelled(parts.session.heard()).await;
    }
}
