//! Row snapshots that other regions are copying. Each pins the store's state at one position, so it expires soon after
//! its last request.

use crate::replication::protocol::RowsHead;
use crate::storage::fenced_log::fence::{RowsCopy, Sink};
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::lock;
use cryptorun_platform::net::ServiceError;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

/// A snapshot expires after this long without a request, and its reader must start over.
const SNAPSHOT_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Limits concurrent snapshots: enough for two other regions and one retry.
const OPEN_SNAPSHOTS_MAX: usize = 3;
/// Target size of the rows in one response. The frame limit is 16 MiB.
const PAGE_BYTES: usize = 4 << 20;

#[derive(Default)]
pub struct OpenSnapshots(Mutex<BTreeMap<u64, OpenSnapshot>>);

struct OpenSnapshot {
    copy: RowsCopy,
    last_used: BootTime,
}

impl OpenSnapshots {
    /// Returns the next page of an open snapshot, or the first page of a new one, with the page's header.
    pub async fn page(
        &self,
        sink: &Sink,
        cursor: Option<(u64, String)>,
        now: BootTime,
    ) -> Result<(RowsHead, RowsCopy, Vec<Vec<u8>>), ServiceError> {
        lock(&self.0).retain(|_, open| now - open.last_used < SNAPSHOT_IDLE_TIMEOUT);
        let (number, after, copy) = match cursor {
            Some((number, after)) => {
                let mut open = lock(&self.0);
                let known =
                    open.get_mut(&number).ok_or("this copy has expired; start a new one")?;
                known.last_used = now;
                (number, Some(after), known.copy.clone())
            }
            None => {
                let copy = sink.copy_rows().await?;
                let mut open = lock(&self.0);
                if open.len() >= OPEN_SNAPSHOTS_MAX {
                    return Err("other regions are copying; retry later".into());
                }
                let number = open.last_key_value().map_or(1, |(last, _)| last + 1);
                open.insert(number, OpenSnapshot { copy: copy.clone(), last_used: now });
                (number, None, copy)
            }
        };
        let page = sink.read_page(&copy, after, PAGE_BYTES).await?;
        if page.next.is_none() {
            lock(&self.0).remove(&number);
        }
        let head = RowsHead { copy: number, at: copy.at, count: copy.row_count, next: page.next };
        Ok((head, copy, page.rows))
    }
}
