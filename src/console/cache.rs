//! Responses that are refreshed in the background, so that an unresponsive region never blocks a page.

use cryptorun_platform::lock;
use cryptorun_view::failure::Failure;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// How long a page waits for a value before it shows a placeholder.
const PLACEHOLDER_DELAY: Duration = Duration::from_millis(200);
/// A value is stale once its refresh is overdue by this much.
const OVERDUE_MAX: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The refresh interval is at least this multiple of the request's duration, so slow requests run less often.
const REFRESH_BACKOFF_FACTOR: u32 = 10;
const ENTRIES_MAX: usize = 16;

/// The last value that was fetched, and the error of the last attempt if it failed.
pub struct Reading<V> {
    pub value: Option<Arc<V>>,
    pub error: Option<String>,
    received_at: Instant,
    refresh_due_at: Instant,
}

impl<V> Reading<V> {
    pub fn pending() -> Self {
        Self {
            value: None,
            error: None,
            received_at: Instant::now(),
            refresh_due_at: Instant::now(),
        }
    }

    /// Records the result of a fetch and schedules the next one. A failure keeps the previous value.
    pub fn update(&mut self, result: Result<V, Failure>, refresh: Duration) {
        let now = Instant::now();
        match result {
            Ok(value) => {
                let value = Some(Arc::new(value));
                *self =
                    Self { value, error: None, received_at: now, refresh_due_at: now + refresh };
            }
            Err(failure) => {
                (self.error, self.refresh_due_at) =
                    (Some(describe_failure(&failure)), now + RETRY_DELAY)
            }
        }
    }

    /// Returns whether the first fetch is still running.
    pub fn is_pending(&self) -> bool {
        self.value.is_none() && self.error.is_none()
    }

    pub fn age(&self) -> Duration {
        self.received_at.elapsed()
    }

    pub fn is_stale(&self) -> bool {
        self.error.is_some() || self.refresh_due_at.elapsed() > OVERDUE_MAX
    }
}

impl<V> Clone for Reading<V> {
    fn clone(&self) -> Self {
        Self { value: self.value.clone(), error: self.error.clone(), ..*self }
    }
}

/// A cache of responses by key, with least-recently-used eviction.
pub struct ResponseCache<V> {
    refresh_interval: Duration,
    entries: Mutex<BTreeMap<String, Entry<V>>>,
}

struct Entry<V> {
    reading: watch::Sender<Reading<V>>,
    fetch: Option<JoinHandle<()>>,
    fetch_started_at: Instant,
    last_used_at: Instant,
    /// A reader briefly waits for a value that is newer than this.
    expired_at: Option<Instant>,
}

impl<V> Drop for Entry<V> {
    fn drop(&mut self) {
        self.fetch.iter().for_each(JoinHandle::abort);
    }
}

impl<V: Send + Sync + 'static> ResponseCache<V> {
    pub fn new(refresh_interval: Duration) -> Self {
        Self { refresh_interval, entries: Mutex::default() }
    }

    /// Returns the cached value for `key`, and starts a refresh if one is due. `fetch` receives the previous value.
    pub async fn get<F>(&self, key: &str, fetch: impl FnOnce(Option<Arc<V>>) -> F) -> Reading<V>
    where
        F: Future<Output = Result<V, Failure>> + Send + 'static,
    {
        let (mut reading, started, expired_at) = self.subscribe(key, fetch);
        let is_usable = |it: &Reading<V>| {
            it.error.is_some()
                || it.value.is_some() && !it.is_stale() && Some(it.received_at) >= expired_at
        };
        let _ =
            tokio::time::timeout_at(started + PLACEHOLDER_DELAY, reading.wait_for(is_usable)).await;
        reading.borrow().clone()
    }

    /// Makes every value due for a refresh, and abandons the fetches that began earlier.
    pub fn expire(&self) {
        let now = Instant::now();
        for entry in lock(&self.entries).values_mut() {
            entry.fetch.take().iter().for_each(JoinHandle::abort);
            entry.expired_at = Some(now);
            entry.reading.send_modify(|it| it.refresh_due_at = it.refresh_due_at.min(now));
        }
    }

    fn subscribe<F>(
        &self,
        key: &str,
        fetch: impl FnOnce(Option<Arc<V>>) -> F,
    ) -> (watch::Receiver<Reading<V>>, Instant, Option<Instant>)
    where
        F: Future<Output = Result<V, Failure>> + Send + 'static,
    {
        let mut entries = lock(&self.entries);
        if entries.len() >= ENTRIES_MAX && !entries.contains_key(key) {
            let unused =
                entries.iter().min_by_key(|(_, it)| it.last_used_at).map(|(key, _)| key.clone());
            entries.retain(|key, _| Some(key) != unused.as_ref());
        }
        let entry = entries.entry(key.to_owned()).or_insert_with(|| {
            let (reading, now) = (watch::Sender::new(Reading::pending()), Instant::now());
            Entry {
                reading,
                fetch: None,
                fetch_started_at: now,
                last_used_at: now,
                expired_at: None,
            }
        });
        let (last, now) = (entry.reading.borrow().clone(), Instant::now());
        if last.refresh_due_at <= now && entry.fetch.as_ref().is_none_or(JoinHandle::is_finished) {
            let (request, reading, refresh) =
                (fetch(last.value), entry.reading.clone(), self.refresh_interval);
            entry.fetch_started_at = now;
            entry.fetch = Some(tokio::spawn(async move {
                let result = request.await;
                reading.send_modify(|it| {
                    it.update(result, refresh.max(now.elapsed() * REFRESH_BACKOFF_FACTOR))
                });
            }));
        }
        entry.last_used_at = now;
        (entry.reading.subscribe(), entry.fetch_started_at, entry.expired_at)
    }
}

/// Describes a failed read in one line.
fn describe_failure(failure: &Failure) -> String {
    match failure {
        Failure::Unreachable { tried, .. } => {
            let causes = tried.iter().map(|it| match it.cause.contains(&it.endpoint) {
                true => it.cause.clone(),
                false => format!("{}: {}", it.endpoint, it.cause),
            });
            causes.collect::<Vec<_>>().join("; ")
        }
        other => other.to_string(),
    }
}
