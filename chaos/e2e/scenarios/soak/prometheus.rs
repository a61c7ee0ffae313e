//! A real Prometheus that scrapes a lab and evaluates the shipped rules.

use crate::world::World;
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::Site;
use cryptorun_lab::http;
use cryptorun_lab::probe::{OrFail, ProbeError, Result, ensure, fail, wait_for};
use cryptorun_lab::supervisor::ChildSettings;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

const RULES: &str = include_str!("../../../../config/prometheus/alerts.yaml");
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Prometheus {
    address: SocketAddr,
}

impl Prometheus {
    /// Starts Prometheus under the lab's supervisor, and waits until all targets are up and all rules are healthy.
    pub async fn start(world: &World) -> Result<Self> {
        let folder = world.lab.folder.join("prometheus");
        let address = world.lab.spare_address(0);
        let health = |site: &Site| [site.node_health, site.worker_health];
        let targets: Vec<SocketAddr> = world.lab.sites.iter().flat_map(health).collect();
        let config = json!({
            "global": { "scrape_interval": "15s", "evaluation_interval": "15s" },
            "rule_files": ["alerts.yaml"],
            "scrape_configs": [{ "job_name": "cryptorun", "static_configs": [{ "targets": targets }] }],
        });
        fs::create_dir_all(&folder)?;
        fs::write(folder.join("alerts.yaml"), RULES)?;
        fs::write(folder.join("prometheus.yaml"), config.to_string())?;
        let args = vec![
            format!("--config.file={}", folder.join("prometheus.yaml").display()),
            format!("--storage.tsdb.path={}", folder.join("data").display()),
            format!("--web.listen-address={address}"),
        ];
        let child = ChildSettings::new("prometheus", "prometheus", "prometheus", args);
        if let Err(error) =
            world.lab.supervisor.start(ChildSettings { restart: false, ..child }).await
        {
            let advice = "install the package prometheus, or pass --no-prometheus";
            return fail(format!("{}; {advice}", ProbeError::from(error)));
        }
        let prometheus = Self { address };
        let wanted = (targets.len(), RULES.matches("- alert:").count());
        let is_ready = async || {
            let found = (prometheus.targets_up().await?, prometheus.healthy_rules().await?);
            ensure(found == wanted, format!("{found:?} of {wanted:?}"))
        };
        wait_for("Prometheus with all targets and rules", Millis::secs(90), is_ready).await?;
        Ok(prometheus)
    }

    /// Returns each firing alert's name, followed by its subject, venue and cause where it has them.
    pub async fn firing(&self) -> Result<BTreeSet<String>> {
        let data = self.get("/api/v1/alerts").await?;
        let alerts = data["alerts"].as_array().or_fail("Prometheus lists no alerts")?;
        let name = |alert: &Value| {
            let label = |key| alert["labels"][key].as_str();
            let words = ["alertname", "subject", "venue", "cause"].into_iter().filter_map(label);
            words.collect::<Vec<_>>().join(" ")
        };
        Ok(alerts.iter().filter(|alert| alert["state"] == "firing").map(name).collect())
    }

    async fn targets_up(&self) -> Result<usize> {
        let data = self.get("/api/v1/targets").await?;
        let targets = data["activeTargets"].as_array().into_iter().flatten();
        Ok(targets.filter(|target| target["health"] == "up").count())
    }

    async fn healthy_rules(&self) -> Result<usize> {
        let data = self.get("/api/v1/rules").await?;
        let groups = data["groups"].as_array().into_iter().flatten();
        let rules = groups.filter_map(|group| group["rules"].as_array()).flatten();
        Ok(rules.filter(|rule| rule["health"] == "ok").count())
    }

    async fn get(&self, path: &str) -> Result<Value> {
        Ok(http::get::<Value>(self.address, path, REQUEST_TIMEOUT).await?["data"].take())
    }
}
