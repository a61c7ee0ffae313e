//! Drivers that deliver notices outside the cluster: to pagers and chat, and to load balancers that route clients.
//!
//! Drivers are configured in `cluster.yaml`. Their credentials are in files on each node, never in the log. Every
//! delivery has a timeout, and a failure is described in one sentence.

mod alertmanager;
pub(crate) mod command;
mod post;
mod services;
#[cfg(test)]
pub(crate) mod tests;

use alertmanager::Alert;
use async_trait::async_trait;
use cryptorun_core::model::notify::{Driver, Lead, Way};
use cryptorun_core::wire::NoticeSent;
use cryptorun_platform::clock::Clock;
use cryptorun_platform::dial::Endpoint;
use cryptorun_platform::settings::read_secret;
use cryptorun_platform::web::{Web, WebClient};
use services::ServiceRequest;
pub(crate) use services::for_driver;
use std::fmt::Display;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The time limit of a delivery, from connecting until the response. It is shorter than the request timeout of a client
/// that tests a driver.
pub const DELIVERY_TIMEOUT: Duration = Duration::from_secs(7);
/// Prefix of a driver URL that names a local file with the real URL, which may be secret.
const FILE_SCHEME: &str = "file://";

/// The cause of a failed delivery.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeliveryError {
    /// The delivery failed and will be retried.
    #[error("{0}")]
    Failed(String),
    /// The receiver rejected the notice: a webhook with status 409, or a program with exit code 3.
    #[error("{0}")]
    Refused(String),
}

impl From<String> for DeliveryError {
    fn from(why: String) -> Self {
        Self::Failed(why)
    }
}

fn delivery_failure(cause: impl Display) -> DeliveryError {
    DeliveryError::Failed(cause.to_string())
}

/// Delivers notices through drivers.
#[async_trait]
pub trait NotificationSender: Send + Sync + 'static {
    /// Sends one notice through `driver`.
    async fn send(&self, driver: &Driver, notice: &NoticeSent) -> Result<(), DeliveryError>;

    /// Repeats the active and the resolved notices to a receiver that does not persist them, such as Alertmanager, or sends
    /// a heartbeat.
    async fn remind(
        &self,
        driver: &Driver,
        active: &[NoticeSent],
        resolved: &[NoticeSent],
    ) -> Result<(), DeliveryError>;

    /// Checks, without sending anything, that this node has the files and the program that a driver needs.
    fn check(&self, _driver: &Driver) -> Result<(), DeliveryError> {
        Ok(())
    }
}

/// The production [`NotificationSender`], which sends HTTP requests and runs local programs.
pub struct Drivers {
    web: Arc<dyn Web>,
    clock: Arc<dyn Clock>,
    programs: Vec<PathBuf>,
}

impl Drivers {
    /// Creates the sender. `programs` lists the files and folders that command drivers may run on this host.
    ///
    /// # Errors
    /// Fails if the TLS library has no usable cipher.
    pub fn new(clock: Arc<dyn Clock>, programs: Vec<PathBuf>) -> std::io::Result<Self> {
        Ok(Self { web: Arc::new(WebClient::new()?), clock, programs })
    }

    async fn post_alerts(
        &self,
        url: &str,
        key: &str,
        bearer: Option<&str>,
        alerts: &[Alert],
    ) -> Result<(), DeliveryError> {
        if alerts.is_empty() {
            return Ok(());
        }
        let body = serde_json::to_string(alerts).map_err(delivery_failure)?;
        let url = format!("{}/api/v2/alerts", resolve_url(url)?);
        post::post(&*self.web, &url, key, bearer.map(as_bearer), body).await
    }

    async fn deliver(&self, driver: &Driver, notice: &NoticeSent) -> Result<(), DeliveryError> {
        let secret = read_driver_secret(driver)?;
        let (bearer, key) = (secret.as_deref(), format!("{}/{}", notice.cluster_id, notice.id));
        let (json, api_key) = (
            || serde_json::to_string(notice).map_err(delivery_failure),
            bearer.unwrap_or_default(),
        );
        let request = match &driver.way {
            Way::Heartbeat { .. } => return self.remind(driver, &[], &[]).await,
            Way::Webhook { url } => {
                let (body, url) = (json()?, resolve_url(url)?);
                return post::post(&*self.web, &url, &key, bearer.map(as_bearer), body).await;
            }
            Way::Alertmanager { url } => {
                let alerts = alertmanager::alerts_for_notice(notice, self.clock.wall());
                return self.post_alerts(url, &key, bearer, &alerts).await;
            }
            Way::Command { argv } => {
                self.may_run(argv)?;
                return command::run(argv, &environment_of(notice), json()?).await;
            }
            Way::Pagerduty { url } => services::pagerduty(&resolve_url(url)?, api_key, notice),
            Way::Opsgenie { url } => services::opsgenie(&resolve_url(url)?, api_key, notice),
            Way::Slack { url } => Some(services::slack(&resolve_url(url)?, notice)),
        };
        let Some(ServiceRequest { url, authorization, body }) = request else { return Ok(()) };
        post::post(&*self.web, &url, &key, authorization, body.to_string()).await
    }

    fn may_run(&self, argv: &[String]) -> Result<(), DeliveryError> {
        let program = Path::new(argv.first().map_or("", String::as_str));
        let has_parent_component = program.components().any(|part| part == Component::ParentDir);
        match !has_parent_component
            && self.programs.iter().any(|allowed| program.starts_with(allowed))
        {
            true => Ok(()),
            false => Err(delivery_failure(format!(
                "this node may not run {}: add it or its folder to `programs` in node.yaml",
                program.display()
            ))),
        }
    }
}

#[async_trait]
impl NotificationSender for Drivers {
    async fn send(&self, driver: &Driver, notice: &NoticeSent) -> Result<(), DeliveryError> {
        with_delivery_timeout(self.deliver(driver, notice)).await
    }

    fn check(&self, driver: &Driver) -> Result<(), DeliveryError> {
        read_driver_secret(driver)?;
        driver.way.url().map(|url| resolve_url(url)).transpose()?;
        let Way::Command { argv } = &driver.way else { return Ok(()) };
        self.may_run(argv)?;
        let program = argv.first().map_or("", String::as_str);
        rustix::fs::access(program, rustix::fs::Access::EXEC_OK)
            .map_err(|error| delivery_failure(format!("cannot run {program}: {error}")))
    }

    async fn remind(
        &self,
        driver: &Driver,
        active: &[NoticeSent],
        resolved: &[NoticeSent],
    ) -> Result<(), DeliveryError> {
        let call = async {
            let (bearer, now) = (read_driver_secret(driver)?, self.clock.wall());
            let (bearer, key) = (bearer.as_deref(), format!("standing/{now}"));
            match &driver.way {
                Way::Alertmanager { url } => {
                    let alerts = alertmanager::alerts_to_repeat(active, resolved, now);
                    self.post_alerts(url, &key, bearer, &alerts).await
                }
                Way::Heartbeat { url } => {
                    post::post(
                        &*self.web,
                        &resolve_url(url)?,
                        &key,
                        bearer.map(as_bearer),
                        "{}".to_owned(),
                    )
                    .await
                }
                _ => Ok(()),
            }
        };
        with_delivery_timeout(call).await
    }
}

/// Reads the driver's bearer token or API key, if it has one.
fn read_driver_secret(driver: &Driver) -> Result<Option<String>, DeliveryError> {
    driver.bearer_file.as_deref().map(read_secret).transpose().map_err(delivery_failure)
}

fn as_bearer(token: &str) -> String {
    format!("Bearer {token}")
}

async fn with_delivery_timeout(
    call: impl Future<Output = Result<(), DeliveryError>>,
) -> Result<(), DeliveryError> {
    let late = |_| Err(format!("no answer within {} s", DELIVERY_TIMEOUT.as_secs()).into());
    tokio::time::timeout(DELIVERY_TIMEOUT, call).await.unwrap_or_else(late)
}

/// Returns environment variables with the notice's main fields, so that a script need not parse JSON.
fn environment_of(notice: &NoticeSent) -> Vec<(&'static str, String)> {
    let mut known = vec![("CRYPTORUN_EVENT", notice.event.clone())];
    known.extend(notice.scope.clone().map(|scope| ("CRYPTORUN_SCOPE", scope)));
    if let Some(Lead { region, from, token }) = &notice.leads {
        let from = from.as_ref().map(ToString::to_string).unwrap_or_default();
        known.extend([("CRYPTORUN_REGION", region.to_string()), ("CRYPTORUN_FROM", from)]);
        known.push(("CRYPTORUN_TOKEN", token.to_string()));
    }
    known
}

/// Returns the URL itself or, for a `file://` URL, the secret URL stored in that file.
fn resolve_url(url: &str) -> Result<String, DeliveryError> {
    match url.strip_prefix(FILE_SCHEME) {
        Some(path) => {
            Ok(read_secret(path).map_err(delivery_failure)?.trim_end_matches('/').to_owned())
        }
        None => Ok(url.to_owned()),
    }
}

/// Returns a driver's host, file or program for display. URL paths are omitted, because they are often secret.
pub fn redacted_destination(way: &Way) -> String {
    match (way, way.url()) {
        (Way::Command { argv }, _) => argv.first().cloned().unwrap_or_default(),
        (_, Some(url)) if url.starts_with(FILE_SCHEME) => url.clone(),
        (_, url) => {
            let uri: Option<axum::http::Uri> = url.and_then(|url| url.parse().ok());
            uri.as_ref().and_then(axum::http::Uri::host).unwrap_or("?").to_owned()
        }
    }
}

/// Returns whether `url` is an `http` or `https` URL, or a `file://` URL with an absolute path.
pub fn is_driver_url(url: &str) -> bool {
    match url.strip_prefix(FILE_SCHEME) {
        Some(path) => Path::new(path).is_absolute(),
        None => url.starts_with("http") && Endpoint::of(url).is_ok(),
    }
}
