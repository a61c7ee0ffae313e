//! Carries out an admin's destructive request once its permit is approved.
//!
//! The worker keeps the request itself, so a node alone can never make it destroy history. The request is repeated with
//! the same checks. It is forgotten when the worker restarts.

use super::WorkerApi;
use super::errors::ApiResult;
use cryptorun_core::model::rules::RuleId;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_platform::lock;
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// As long as a permit can still be approved and used.
const KEPT: Duration = Duration::from_secs(24 * 60 * 60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// Several permits of the largest size.
const REQUESTS_MAX: usize = 1_000;

/// Marks the response to a request that needs a permit.
#[derive(Clone, Copy)]
pub(super) struct NeedsPermit;

/// The descriptions of the requests that wait.
#[derive(Default)]
pub(super) struct DeferredRequests(Mutex<BTreeSet<String>>);

impl WorkerApi {
    /// If `result` asks for a permit, runs `request` whenever the scope gets one, until it no longer asks.
    pub(super) fn defer_until_permitted<T, F>(
        &self,
        result: &ApiResult<T>,
        (scope, what): (&str, String),
        request: impl Fn() -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = ApiResult<()>> + Send,
    {
        let Ok(handle) = self.find_scope(Some(scope), None) else { return };
        let (api, scope) = (self.clone(), handle.sink.scope().clone());
        let (what, mut waiting) = (format!("{what} in {scope}"), lock(&self.deferred.0));
        if !needs_permit(result) || waiting.len() >= REQUESTS_MAX || !waiting.insert(what.clone()) {
            return;
        }
        let (deadline, mut seen) = (Instant::now() + KEPT, self.last_permit(&scope));
        let task = async move {
            while Instant::now() < deadline {
                sleep(POLL_INTERVAL).await;
                let permit = api.last_permit(&scope);
                if permit.is_none() || permit == seen {
                    continue;
                }
                match request().await {
                    Ok(()) => {
                        tracing::info!(what, "an approved change was made");
                        break;
                    }
                    result if needs_permit(&result) => seen = permit,
                    Err(error) if error.0.status().is_server_error() => sleep(RETRY_AFTER).await,
                    Err(error) => {
                        let status = error.0.status().as_u16();
                        tracing::warn!(
                            what,
                            status,
                            "a change that waited for approval is no longer possible"
                        );
                        break;
                    }
                }
            }
            lock(&api.deferred.0).remove(&what);
        };
        let task = self.stopped.clone().run_until_cancelled_owned(task);
        drop(self.platform.spawn.spawn("deferred", Box::pin(async { _ = task.await })));
    }

    fn last_permit(&self, scope: &ScopeId) -> Option<RuleId> {
        self.session.directive(scope)?.last_permit
    }
}

fn needs_permit<T>(result: &ApiResult<T>) -> bool {
    result.as_ref().is_err_and(|it| it.0.extensions().get::<NeedsPermit>().is_some())
}
