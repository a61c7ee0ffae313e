//! Submits an import job to the writer, and waits until two regions have the result.

use super::import::{BatchImportError, BatchOrder, ImportJob, ImportJobResult};
use super::last_replicated_seq;
use super::scope::ColdScope;
use crate::storage::fenced_log::fence::Sink;
use cryptorun_client::session::state::SessionState;
use cryptorun_core::controller::directive::DirectivePeer;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

/// How often a waiting job checks the lease, which can expire without a notification.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a job waits for a second region. Must be shorter than the API's request timeout.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(90);

impl ColdScope {
    /// Submits a job to the writer, and returns once a second region has the result. `audit` runs before any change.
    pub async fn submit(
        &self,
        sink: &Sink,
        session: &SessionState,
        work: ImportJob,
        audit: impl AsyncFnOnce() -> Result<(), BatchImportError>,
    ) -> Result<ImportJobResult, BatchImportError> {
        self.submit_in_order(sink, session, work, BatchOrder::default(), audit).await
    }

    /// Works like [`Self::submit`], for a batch that may have to wait for the one before it.
    pub async fn submit_in_order(
        &self,
        sink: &Sink,
        session: &SessionState,
        work: ImportJob,
        order: BatchOrder<'_>,
        audit: impl AsyncFnOnce() -> Result<(), BatchImportError>,
    ) -> Result<ImportJobResult, BatchImportError> {
        if let Some(number) = order.after {
            self.imports.wait_for_batch(order.import, number).await?;
        }
        let token = session.holds(&self.id).map(|held| held.token);
        let writes = || token.is_some() && session.holds(&self.id).map(|held| held.token) == token;
        work.validate(session)?;
        let is_dry = work.is_dry_run();
        let (own, directive) = (sink.region(), session.directive(&self.id));
        let reaches = |peer: &DirectivePeer| {
            peer.region != *own && self.regions.is_reachable(&self.id, &peer.region)
        };
        let directive = directive.filter(|it| it.has_other_members(own));
        if !is_dry && directive.is_some_and(|it| !it.peers.iter().any(reaches)) {
            return Err(BatchImportError::NotReplicated);
        }
        if !is_dry && !matches!(work, ImportJob::Rebuild) {
            self.imports.audit_once(work.note(), audit).await?;
            work.note()
                .iter()
                .for_each(|it| self.imports.record_job(&it.id, session.cluster_time()));
        }
        let (answer, mut answered) = oneshot::channel();
        self.imports.add(work, answer)?;
        let reply = loop {
            match timeout(POLL_INTERVAL, &mut answered).await {
                Ok(reply) => break reply.map_err(|_| BatchImportError::NotWriter)??,
                Err(_) if writes() => {}
                Err(_) => return Err(BatchImportError::NotWriter),
            }
        };
        order.number.into_iter().for_each(|number| self.imports.record_batch(order.import, number));
        let (end, mut views) = (sink.view().end.seq, sink.watch());
        let deadline = Instant::now() + REPLICATION_TIMEOUT;
        while !is_dry && last_replicated_seq(sink, session) < end {
            if Instant::now() > deadline {
                return Err(BatchImportError::NotReplicated);
            }
            if !writes() {
                return Err(BatchImportError::NotWriter);
            }
            let _ = timeout(POLL_INTERVAL, views.changed()).await;
        }
        Ok(reply)
    }
}
