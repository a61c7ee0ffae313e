//! Sends requests to the worker that writes a cold scope, and follows the scope when it moves.

use crate::commands::cold::REQUEST_TIMEOUT;
use crate::commands::warm::find_worker;
use crate::{Context, Failure};
use bytes::Bytes;
use cryptorun_archive::responses::ImportProgress;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_view::client::query;
use cryptorun_view::failure::FailedEndpoint;
use serde::de::DeserializeOwned;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long to keep retrying while the cold scope moves to another worker.
const HOLDER_CHANGE_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_AFTER: Duration = Duration::from_secs(1);
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub struct ColdHolderClient {
    scope: ScopeId,
    worker: Option<String>,
    has_received_response: bool,
}

impl ColdHolderClient {
    pub fn new(scope: ScopeId) -> Self {
        Self { scope, worker: None, has_received_response: false }
    }

    /// Posts to `/v1/cold/ROUTE` repeatedly until the worker reports that the work is done.
    pub async fn post_until_done(
        &mut self,
        route: &str,
        parameters: &str,
        context: &mut Context,
    ) -> Result<(), Failure> {
        while !self.post::<ImportProgress>(route, parameters, Bytes::new(), context).await?.done {}
        Ok(())
    }

    /// Posts an idempotent request, retrying while the scope's holder changes.
    pub async fn post<T: DeserializeOwned>(
        &mut self,
        route: &str,
        parameters: &str,
        body: Bytes,
        context: &mut Context,
    ) -> Result<T, Failure> {
        let (begun, mut has_warned) = (Instant::now(), false);
        loop {
            let failure = match self.try_post(route, parameters, body.clone(), context).await {
                Ok(response) => return Ok(response),
                Err(failure) => failure,
            };
            if !self.is_transient(&failure) || begun.elapsed() > HOLDER_CHANGE_TIMEOUT {
                return Err(match failure {
                    Failure::Check { message: cause, .. } => {
                        let tried =
                            vec![FailedEndpoint { endpoint: self.scope.to_string(), cause }];
                        let hint = "see why with `cryptorun status`, then run this command again";
                        Failure::Unreachable { tried, hint: Some(hint.to_owned()) }
                    }
                    other => other,
                });
            }
            if !std::mem::replace(&mut has_warned, true) {
                context.screen.print_stderr(format_args!("{failure}; waiting for the writer"));
            }
            self.worker = None;
            sleep(RETRY_AFTER).await;
        }
    }

    /// Tells the holder that an import has stopped before its end. If that fails, the holder concludes it from the
    /// import's silence.
    pub async fn report_stop(&mut self, id: &str, context: &Context) {
        let parameters = format!("&id={id}&stopped=true");
        let sent =
            self.try_post::<ImportProgress>("imports/finish", &parameters, Bytes::new(), context);
        let _ = timeout(STOP_TIMEOUT, sent).await;
    }

    /// Returns whether a request may succeed when it is repeated.
    pub(super) fn is_transient(&self, failure: &Failure) -> bool {
        match failure {
            Failure::Refused(problem) => {
                matches!(problem.name(), "not_the_writer" | "out_of_order")
            }
            Failure::Unreachable { .. } => self.has_received_response,
            // A `Check` failure means that the scope has no holder at the moment.
            Failure::Check { .. } => true,
            _ => false,
        }
    }

    /// Posts a request once, to the worker that answered the last one or else to the scope's holder.
    pub(super) async fn try_post<T: DeserializeOwned>(
        &mut self,
        route: &str,
        parameters: &str,
        body: Bytes,
        context: &Context,
    ) -> Result<T, Failure> {
        let worker = match self.worker.take() {
            Some(worker) => worker,
            None => {
                let (worker, scope) = find_worker(&self.scope, None, context).await?;
                self.scope = scope;
                worker
            }
        };
        let path = format!("/v1/cold/{route}?scope={}{parameters}", query(&self.scope.to_string()));
        let response = context.client.at(&worker).within(REQUEST_TIMEOUT).send(&path, body).await?;
        (self.worker, self.has_received_response) = (Some(worker), true);
        Ok(response)
    }
}
