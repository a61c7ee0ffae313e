//! Returns pinned roster entries to a cluster that lacks them, after a restore or the loss of all nodes.
//!
//! The cluster sends its entries when a session opens and when its configuration changes. Each time leads to at most
//! one offer, which ends with the cluster's first refusal.

use super::RosterGuard;
use cryptorun_client::session::client::SessionClient;
use cryptorun_client::session::control::Answer;
use cryptorun_core::model::statement::SignedStatement;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Half of the largest request body that a node accepts.
pub(super) const BATCH_BYTES_MAX: usize = 512 << 10;
const RETRY_DELAY_MIN: Duration = Duration::from_millis(500);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// Returns the task that offers the entries.
pub fn run(
    guard: &RosterGuard,
    client: Arc<SessionClient>,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    let mut lacking = guard.lacking.subscribe();
    let offers = async move {
        loop {
            let entries = lacking.borrow_and_update().clone();
            let once = async {
                if !entries.is_empty() {
                    offer(&client, &entries).await;
                }
                std::future::pending::<()>().await;
            };
            tokio::select! {
                biased;
                changed = lacking.changed() => if changed.is_err() { return },
                () = once => {}
            }
        }
    };
    Box::pin(async move { _ = stop.run_until_cancelled(offers).await })
}

async fn offer(client: &SessionClient, entries: &[SignedStatement]) {
    for batch in batches(entries) {
        let mut delay = RETRY_DELAY_MIN;
        loop {
            match client.offer_roster(batch).await {
                Answer::Done(_) => break,
                Answer::Refused(problem) => {
                    let why = problem.detail;
                    return tracing::warn!(why, "the cluster does not take the pinned roster");
                }
                Answer::NoAnswer(error) => tracing::debug!(%error, "roster offer not answered"),
            }
            tokio::time::sleep(delay).await;
            delay = RETRY_DELAY_MAX.min(delay * 2);
        }
    }
    tracing::info!(entries = entries.len(), "pinned roster entries offered to the cluster");
}

/// Splits entries into runs of at most [`BATCH_BYTES_MAX`] of JSON. A larger entry is alone in its run.
fn batches(mut entries: &[SignedStatement]) -> Vec<&[SignedStatement]> {
    let mut batches = Vec::new();
    while !entries.is_empty() {
        let mut bytes = 0;
        let fits = |entry: &&SignedStatement| {
            bytes += serde_json::to_vec(entry).map_or(0, |json| json.len());
            bytes <= BATCH_BYTES_MAX
        };
        let (batch, rest) = entries.split_at(entries.iter().take_while(fits).count().max(1));
        batches.push(batch);
        entries = rest;
    }
    batches
}
