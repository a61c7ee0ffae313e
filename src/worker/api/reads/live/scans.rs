//! The event `scan` of `/v1/data/stream`: one for each finished minute, in order, with the factors of all current pairs.

use super::cursor::CursorAdvance;
use super::{SINCE_MAX, Step, reset_event};
use crate::api::WorkerApi;
use crate::query::budget::Grant;
use axum::response::sse::Event;
use cryptorun_archive::export::ExportFormat;
use cryptorun_archive::file::scan::Selection;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::market_time::Minute;
use cryptorun_platform::net::Peer;
use std::time::Duration;
use tokio::time::timeout;

/// A fork's minutes finish without a record.
const FORK_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A row of factors takes as much memory as this many candles.
const CANDLES_PER_ROW: u64 = 4;

pub struct ScanWatch {
    pub api: WorkerApi,
    pub peer: Peer,
    pub group: Option<String>,
    pub selection: Selection,
    pub format: ExportFormat,
    /// The next scan is that of the minute before this one.
    pub next: Minute,
    /// The memory of the event that is being sent.
    pub reserved: Option<Grant>,
}

/// Everything that an event's text depends on.
#[derive(PartialEq)]
pub struct ScanKey {
    scope: ScopeId,
    with_tables: bool,
    with_fork: bool,
    selection: Selection,
    format: ExportFormat,
    minute: Minute,
    /// The rows state their age.
    second: u64,
}

impl ScanWatch {
    /// Waits for the next minute and returns its event. Returns `None` once the caller may no longer read the scope.
    pub async fn step(mut self) -> Option<(Vec<Step>, Self)> {
        self.reserved = None;
        let scopes = loop {
            let scopes =
                self.api.readable_group_scopes(&self.peer, self.group.as_deref(), true).ok()?;
            let mut changes = scopes.warm.as_ref()?.sink.watch();
            if scopes.closing().finished >= self.next {
                break scopes;
            }
            timeout(FORK_POLL_INTERVAL, changes.changed()).await.unwrap_or(Ok(())).ok()?;
        };
        let (finished, mut steps) = (scopes.closing().finished, Vec::new());
        if finished.start() - self.next.start() > SINCE_MAX.micros() {
            self.next = finished;
            steps.push((Some(reset_event()), None));
        }
        let rows = scopes.main.sources.current().len() as u64;
        self.reserved = Some(self.api.budget.wait_for_memory(rows * CANDLES_PER_ROW).await.ok()?);
        let key = ScanKey {
            scope: scopes.main.sink.scope().clone(),
            with_tables: scopes.cold.is_some(),
            with_fork: scopes.with_fork,
            selection: self.selection.clone(),
            format: self.format,
            minute: self.next,
            second: self.api.session.reader_time().0 / 1_000,
        };
        let (api, selection, end) =
            (self.api.clone(), self.selection.clone(), self.next.start().wall());
        let text = self
            .api
            .stream_work
            .scans
            .get(key, || api.scan_text(scopes, selection, end, self.format));
        let event = Event::default().event("scan").data(&**self.api.or_abort(text.await)?);
        self.next = self.next + 1;
        steps.push((Some(event), Some(CursorAdvance::Scan(self.next))));
        Some((steps, self))
    }
}
