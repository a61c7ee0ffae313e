//! A real Prometheus that scrapes a lab and evaluates the shipped rules.

use crate::world::{ScenarioError, World};
use cryptorun_core::types::time::Millis;
use cryptorun_lab::http;
use cryptorun_lab::protocol::Addresses;
use cryptorun_lab::supervisor::ChildSettings;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

const RULES: &str = include_str!("../../../../config/prometheus/alerts.yaml");
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The last port of the lab's block, which the lab does not use.
const PORT_OFFSET: u16 = 63;

pub struct Prometheus {
    address: SocketAddr,
}

impl Prometheus {
    /// Starts Prometheus under the lab's supervisor, and waits until all targets are up and all rules are healthy.
    pub async fn start(world: &World) -> Result<Self, ScenarioError> {
        let folder = world.lab.folder.join("prometheus");
        let address = SocketAddr::from(([127, 0, 0, 1], world.options.base_port + PORT_OFFSET));
        let targets: Vec<SocketAddr> = world
            .lab
            .sites
            .iter()
            .flat_map(|site| [site.node_health, site.worker_health])
            .collect();
        let config = json!({
            "global": { "scrape_interval": "15s", "evaluation_interval": "15s" },
            "rule_files": ["alerts.yaml"],
            "scrape_configs": [{ "job_name": "cryptorun", "static_configs": [{ "targets": targets }] }],
        });
        std::fs::create_dir_all(&folder)?;
        std::fs::write(folder.join("alerts.yaml"), RULES)?;
        std::fs::write(folder.join("prometheus.yaml"), config.to_string())?;
        let child = ChildSettings {
            name: "prometheus".to_owned(),
            role: "prometheus".to_owned(),
            region: None,
            program: "prometheus".into(),
            args: vec![
                format!("--config.file={}", folder.join("prometheus.yaml").display()),
                format!("--storage.tsdb.path={}", folder.join("data").display()),
                format!("--web.listen-address={address}"),
            ],
            env: Vec::new(),
            addresses: Addresses::new(),
            restart: false,
            stop_order: 0,
            grace: REQUEST_TIMEOUT,
        };
        world.lab.supervisor.start(child).await.map_err(|error| {
            let error = ScenarioError::from(error);
            ScenarioError::new(format!(
                "{error}; install the package prometheus, or pass --no-prometheus"
            ))
        })?;
        let prometheus = Self { address };
        let wanted = (targets.len(), RULES.matches("- alert:").count());
        let is_ready = async |_: &World| {
            let found = (prometheus.targets_up().await?, prometheus.healthy_rules().await?);
            if found == wanted { Ok(Some(())) } else { Err(format!("{found:?} of {wanted:?}")) }
        };
        world.wait_for("Prometheus with all targets and rules", Millis::secs(90), is_ready).await?;
        Ok(prometheus)
    }

    /// Returns each firing alert's name, followed by its class, venue and cause where it has them.
    pub async fn firing(&self) -> Result<BTreeSet<String>, String> {
        let data = self.get("/api/v1/alerts").await?;
        let alerts = data["alerts"].as_array().ok_or("Prometheus lists no alerts")?;
        let name = |alert: &Value| {
            let label = |key| alert["labels"][key].as_str();
            let words = ["alertname", "class", "venue", "cause"].into_iter().filter_map(label);
            words.collect::<Vec<_>>().join(" ")
        };
        Ok(alerts.iter().filter(|alert| alert["state"] == "firing").map(name).collect())
    }

    async fn targets_up(&self) -> Result<usize, String> {
        let data = self.get("/api/v1/targets").await?;
        let targets = data["activeTargets"].as_array().into_iter().flatten();
        Ok(targets.filter(|target| target["health"] == "up").count())
    }

    async fn healthy_rules(&self) -> Result<usize, String> {
        let data = self.get("/api/v1/rules").await?;
        let groups = data["groups"].as_array().into_iter().flatten();
        let rules = groups.filter_map(|group| group["rules"].as_array()).flatten();
        Ok(rules.filter(|rule| rule["health"] == "ok").count())
    }

    async fn get(&self, path: &str) -> Result<Value, String> {
        let response = http::get::<Value>(self.address, path, REQUEST_TIMEOUT).await;
        response.map(|mut response| response["data"].take()).map_err(|error| error.to_string())
    }
}
