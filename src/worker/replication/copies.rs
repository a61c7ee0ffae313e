//! Copies of rows that other regions are reading. Each holds the state of one moment, so it ends soon after
//! nobody asks for more.

use crate::replication::protocol::RowsHead;
use crate::storage::fenced_log::fence::{RowsCopy, Sink, SinkError};
use cryptorun_platform::clock::BootTime;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A reader that is silent for longer begins anew.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// Two other regions, and one that asks again.
const OPEN_MAX: usize = 3;
/// Rows in one answer. The frame is 16 MiB.
const PAGE_BYTES: usize = 4 << 20;

#[derive(Default)]
pub struct Copies(Mutex<BTreeMap<u64, Open>>);

struct Open {
    copy: RowsCopy,
    used: BootTime,
}

impl Copies {
    /// A page with what comes before it.
    pub async fn page(
        &self,
        sink: &Sink,
        asked: Option<(u64, String)>,
        now: BootTime,
    ) -> Result<(RowsHead, RowsCopy, Vec<Vec<u8>>), String> {
        self.open().retain(|_, open| now - open.used < IDLE_MAX);
        let (number, after, copy) = match asked {
            Some((number, after)) => {
                let mut open = self.open();
                let known =
                    open.get_mut(&number).ok_or("this copy has expired; start a new one")?;
                known.used = now;
                (number, Some(after), known.copy.clone())
            }
            None => {
                let copy = sink.copy_rows().await.map_err(|error| error.to_string())?;
                let mut open = self.open();
                if open.len() >= OPEN_MAX {
                    return Err("other regions are copying; retry later".to_owned());
                }
                let number = open.last_key_value().map_or(1, |(last, _)| last + 1);
                open.insert(number, Open { copy: copy.clone(), used: now });
                (number, None, copy)
            }
        };
        let page = sink.page(&copy, after, PAGE_BYTES).await;
        let page = page.map_err(|error: SinkError| error.to_string())?;
        if page.next.is_none() {
            self.open().remove(&number);
        }
        let head = RowsHead { copy: number, at: copy.at, count: copy.count, next: page.next };
        Ok((head, copy, page.rows))
    }

    fn open(&self) -> MutexGuard<'_, BTreeMap<u64, Open>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
