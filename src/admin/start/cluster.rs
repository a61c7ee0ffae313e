//! Initializes the cluster of `start`, or applies changed options to it.

use super::deployment::LocalDeployment;
use cryptorun_client::api::transport::Method;
use cryptorun_control::settings::read_cluster;
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::config::edit::Edit;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::wire::{InitRequest, RuleAsked, RuleRequest, SessionStatus};
use cryptorun_view::args::shell_quote;
use cryptorun_view::client::CliClient;
use cryptorun_view::failure::{Failure, settings_failure};
use cryptorun_view::render::text::list;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Allows for the replay of a long log on a slow disk.
const NODE_TIMEOUT: Duration = Duration::from_secs(300);
/// After this time the monitor takes over, and reports what keeps the worker from its scopes.
const WORKER_TIMEOUT: Duration = Duration::from_secs(60);

/// Waits for the node, and returns the configuration that is then in effect.
///
/// Only the addresses and, with `sets_listing`, the pairs are changed, so that a `config apply` is not undone.
pub async fn configure(
    client: &CliClient,
    deployment: &LocalDeployment,
    sets_listing: bool,
) -> Result<ClusterConfig, Failure> {
    let file = deployment.cluster_file();
    let wanted = read_cluster(&file).map_err(settings_failure)?;
    let current = initialize(client, &wanted).await?;
    let is_own = |edit: &Edit| match edit {
        Edit::Region { was: Some(_), becomes: Some(_), .. } => true,
        Edit::Listing { id, was: Some(_), becomes: Some(_) } => {
            sets_listing && id.group == "global"
        }
        // `start` only ever adds the map of a venue that has none.
        Edit::SymbolMaps { was, becomes } => {
            was.iter().all(|(venue, map)| becomes.get(venue) == Some(map))
        }
        _ => false,
    };
    let (edits, others): (Vec<Edit>, Vec<Edit>) =
        current.edits_to(&wanted).unwrap_or_default().into_iter().partition(is_own);
    let review = format!("cryptorun config apply {}", shell_quote(file.display()));
    if !others.is_empty() {
        say!("the running configuration differs from deploy.yaml; to compare them: {review}");
    }
    if edits.is_empty() {
        return Ok(current);
    }
    let reason = Some("changed options".to_owned());
    let request = RuleRequest { change: RuleAsked::Configuration { edits }, reason };
    match client.change(Method::Post, "/v1/rules", &request).await.map(|it| it.outcome) {
        Ok(Outcome::Rule { id, people_missing: 1.. }) => {
            say!("the changed options wait for approval: cryptorun replication approve {id}");
        }
        Ok(_) => {}
        Err(failure) => {
            say!("warning: cannot apply the options: {failure}; to try again: {review}")
        }
    }
    client.get("/v1/config").await
}

/// Waits until this run's worker holds the warm scope, which `warm scan` reads.
pub async fn wait_for_worker(client: &CliClient, deployment: &LocalDeployment) {
    let worker = deployment.worker(client);
    let begun = Instant::now();
    while begun.elapsed() < WORKER_TIMEOUT {
        let sessions: Vec<SessionStatus> = client.get("/v1/sessions").await.unwrap_or_default();
        // After a crash, the session of the earlier process still lists its leases.
        if sessions.iter().flat_map(|it| &it.holds).any(|lease| lease.scope.tier == Tier::Warm)
            && worker.get::<serde_json::Value>("/v1/data/factors?limit=1").await.is_ok()
        {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Says which pairs are followed.
pub fn describe(config: &ClusterConfig) -> String {
    let Some(listing) = config.market.scopes.get(&ScopeId::new(Tier::Warm, "global")) else {
        return format!("running the scopes {}", list(config.scopes.keys()));
    };
    let mut parts = Vec::from_iter((!listing.symbols.is_empty()).then(|| list(&listing.symbols)));
    parts.extend(listing.rule.as_ref().map(|rule| match rule.top {
        Some(top) => format!("the {top} most traded pairs of {}", list(&rule.patterns)),
        None => list(&rule.patterns),
    }));
    let with_quote =
        |venue: &String| match config.market.maps.get(venue).and_then(|it| it.get("USD")) {
            Some(quote) => format!("{venue} (with {quote} for USD)"),
            None => venue.clone(),
        };
    format!("following {} at {}", parts.join(" and "), list(listing.venues.iter().map(with_quote)))
}

/// Returns the cluster's configuration, after initializing the cluster if the node has none.
async fn initialize(client: &CliClient, config: &ClusterConfig) -> Result<ClusterConfig, Failure> {
    let request = InitRequest { expect: 1, config: config.clone(), signing_key: None };
    let begun = Instant::now();
    loop {
        let attempt = async {
            if client.get::<ClusterConfig>("/v1/config?consistency=stale").await.is_err() {
                client.change(Method::Post, "/v1/cluster/init", &request).await?;
            }
            client.get("/v1/config").await
        };
        match attempt.await {
            Err(_) if begun.elapsed() < NODE_TIMEOUT => tokio::time::sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}
