//! Ways out of the cluster, carried out by whoever leads: to people's telephones, and to whatever leads
//! clients to the region that writes.
//!
//! A driver is configured in `cluster.yaml` and agreed on; what it takes to be let in stands in files on
//! each node, never in the log. Each call is bounded in time and says in a sentence why it failed.

mod alertmanager;
pub(crate) mod command;
mod post;
mod services;
#[cfg(test)]
pub(crate) mod tests;

use alertmanager::Alert;
use async_trait::async_trait;
use cryptorun_core::model::notify::Lead;
use cryptorun_core::model::notify::{Driver, Way};
use cryptorun_core::wire::NoticeSent;
use cryptorun_platform::clock::Clock;
use cryptorun_platform::dial::Endpoint;
use cryptorun_platform::settings::secret;
use cryptorun_platform::web::{Web, WebClient};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// From dialling to the answer; a pager that takes longer is tried again. Less than an attempt of the
/// client that tries it.
pub const CALL_MAX: Duration = Duration::from_secs(7);
/// In a URL's place: the file on each node that holds it.
const FILE_SCHEME: &str = "file://";

/// Why a call was not taken, in a sentence.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeliveryError {
    /// It will be tried again.
    #[error("{0}")]
    Failed(String),
    /// Somebody heard it, and says no: a webhook by 409, a program by exit code 3.
    #[error("{0}")]
    Refused(String),
}

impl From<String> for DeliveryError {
    fn from(why: String) -> Self {
        Self::Failed(why)
    }
}

/// Carries notices to people.
#[async_trait]
pub trait NotificationSender: Send + Sync + 'static {
    /// Tells it through that driver.
    ///
    /// # Errors
    /// Why it was not taken.
    async fn send(&self, driver: &Driver, notice: &NoticeSent) -> Result<(), DeliveryError>;

    /// Tells a driver that forgets what stands, and what is over.
    ///
    /// # Errors
    /// Why it was not taken.
    async fn remind(
        &self,
        driver: &Driver,
        standing: &[NoticeSent],
        over: &[NoticeSent],
    ) -> Result<(), DeliveryError>;

    /// Checks, without sending anything, that this node has the files and the program that a driver needs.
    ///
    /// # Errors
    /// The cause.
    fn check(&self, _driver: &Driver) -> Result<(), String> {
        Ok(())
    }
}

/// The real one.
pub struct Drivers {
    web: Arc<dyn Web>,
    clock: Arc<dyn Clock>,
    programs: Vec<PathBuf>,
}

impl Drivers {
    /// Over this machine's network, and by `programs` of this machine: files, or folders with all that is in
    /// them. The cluster's configuration says what to run, this machine's what may be.
    ///
    /// # Errors
    /// The TLS library has no usable cipher.
    pub fn new(clock: Arc<dyn Clock>, programs: Vec<PathBuf>) -> std::io::Result<Self> {
        Ok(Self { web: Arc::new(WebClient::new()?), clock, programs })
    }

    async fn alert(
        &self,
        url: &str,
        key: &str,
        bearer: Option<&str>,
        alerts: &[Alert],
    ) -> Result<(), DeliveryError> {
        if alerts.is_empty() {
            return Ok(());
        }
        let body = serde_json::to_string(alerts).map_err(|error| error.to_string())?;
        let url = format!("{}/api/v2/alerts", place(url)?);
        post::post(&*self.web, &url, key, bearer.map(as_bearer), body).await
    }

    async fn call_service(
        &self,
        request: Option<services::ServiceRequest>,
        key: &str,
    ) -> Result<(), DeliveryError> {
        let Some(services::ServiceRequest { url, authorization, body }) = request else {
            return Ok(());
        };
        post::post(&*self.web, &url, key, authorization, body.to_string()).await
    }

    fn may_run(&self, argv: &[String]) -> Result<(), String> {
        let program = Path::new(argv.first().map_or("", String::as_str));
        let climbs = program.components().any(|part| part == Component::ParentDir);
        match !climbs && self.programs.iter().any(|allowed| program.starts_with(allowed)) {
            true => Ok(()),
            false => Err(format!(
                "this node may not run {}: add it or its folder to `programs` in node.yaml",
                program.display()
            )),
        }
    }
}

#[async_trait]
impl NotificationSender for Drivers {
    async fn send(&self, driver: &Driver, notice: &NoticeSent) -> Result<(), DeliveryError> {
        let body = |body: Result<String, serde_json::Error>| body.map_err(|e| e.to_string());
        let call = async {
            let bearer = driver.bearer_file.as_deref().map(secret).transpose()?;
            let key = format!("{}/{}", notice.cluster_id, notice.id);
            match &driver.way {
                Way::Webhook { url } => {
                    let body = body(serde_json::to_string(notice))?;
                    post::post(
                        &*self.web,
                        &place(url)?,
                        &key,
                        bearer.as_deref().map(as_bearer),
                        body,
                    )
                    .await
                }
                Way::Alertmanager { url } => {
                    let alerts = alertmanager::news(notice, self.clock.wall());
                    self.alert(url, &key, bearer.as_deref(), &alerts).await
                }
                Way::Command { argv } => {
                    self.may_run(argv)?;
                    let body = body(serde_json::to_string(notice))?;
                    command::run(argv, &variables(notice), body).await
                }
                Way::Pagerduty { url } => {
                    let request =
                        services::pagerduty(&place(url)?, &bearer.unwrap_or_default(), notice);
                    self.call_service(request, &key).await
                }
                Way::Opsgenie { url } => {
                    let request =
                        services::opsgenie(&place(url)?, &bearer.unwrap_or_default(), notice);
                    self.call_service(request, &key).await
                }
                Way::Slack { url } => {
                    self.call_service(Some(services::slack(&place(url)?, notice)), &key).await
                }
            }
        };
        in_time(call).await
    }

    fn check(&self, driver: &Driver) -> Result<(), String> {
        driver.bearer_file.as_deref().map(secret).transpose()?;
        driver.way.url().map(|url| place(url)).transpose()?;
        let Way::Command { argv } = &driver.way else { return Ok(()) };
        self.may_run(argv)?;
        let program = argv.first().map_or("", String::as_str);
        rustix::fs::access(program, rustix::fs::Access::EXEC_OK)
            .map_err(|error| format!("cannot run {program}: {error}"))
    }

    async fn remind(
        &self,
        driver: &Driver,
        standing: &[NoticeSent],
        over: &[NoticeSent],
    ) -> Result<(), DeliveryError> {
        let Way::Alertmanager { url } = &driver.way else { return Ok(()) };
        let call = async {
            let bearer = driver.bearer_file.as_deref().map(secret).transpose()?;
            let now = self.clock.wall();
            let key = format!("standing/{now}");
            let alerts = alertmanager::repeated(standing, over, now);
            self.alert(url, &key, bearer.as_deref(), &alerts).await
        };
        in_time(call).await
    }
}

fn as_bearer(token: &str) -> String {
    format!("Bearer {token}")
}

async fn in_time(
    call: impl Future<Output = Result<(), DeliveryError>>,
) -> Result<(), DeliveryError> {
    let late = |_| Err(format!("no answer within {} s", CALL_MAX.as_secs()).into());
    tokio::time::timeout(CALL_MAX, call).await.unwrap_or_else(late)
}

/// What a script wants to know without reading JSON.
fn variables(notice: &NoticeSent) -> Vec<(&'static str, String)> {
    let mut known = vec![("CRYPTORUN_EVENT", notice.event.clone())];
    known.extend(notice.scope.clone().map(|scope| ("CRYPTORUN_SCOPE", scope)));
    if let Some(Lead { region, from, token }) = &notice.leads {
        let from = from.as_ref().map(ToString::to_string).unwrap_or_default();
        known.extend([("CRYPTORUN_REGION", region.to_string()), ("CRYPTORUN_FROM", from)]);
        known.push(("CRYPTORUN_TOKEN", token.to_string()));
    }
    known
}

/// Where to, where that may be secret itself.
fn place(url: &str) -> Result<String, String> {
    match url.strip_prefix(FILE_SCHEME) {
        Some(path) => secret(path).map(|url| url.trim_end_matches('/').to_owned()),
        None => Ok(url.to_owned()),
    }
}

/// A driver's place as anybody may see it: a host, a file, a program. Paths of webhooks often are
/// secrets.
pub fn shown(way: &Way) -> String {
    match (way, way.url()) {
        (Way::Command { argv }, _) => argv.first().cloned().unwrap_or_default(),
        (_, Some(url)) if url.starts_with(FILE_SCHEME) => url.clone(),
        (_, url) => {
            let uri: Option<axum::http::Uri> = url.and_then(|url| url.parse().ok());
            uri.as_ref().and_then(axum::http::Uri::host).unwrap_or("?").to_owned()
        }
    }
}

/// Whether a driver's place can be one: a URL of `http` or `https`, or a file that holds it.
///
/// # Errors
/// Why not.
pub fn check_place(url: &str) -> Result<(), String> {
    let wrong = || Err("must be an http://, https:// or file:// URL".to_owned());
    match url.strip_prefix(FILE_SCHEME) {
        Some(path) if Path::new(path).is_absolute() => Ok(()),
        None if url.starts_with("http") && Endpoint::of(url).is_ok() => Ok(()),
        Some(_) | None => wrong(),
    }
}
