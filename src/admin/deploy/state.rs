//! The state that `deploy render` keeps between runs: node ids and the default primary region.

use super::file::Deployment;
use super::{DeployError, file_error};
use cryptorun_platform::pki;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

const FILE: &str = "state.json";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RenderState {
    /// The node id of each region.
    pub nodes: BTreeMap<String, u64>,
    /// The highest node id assigned so far. Ids are never reused, because Raft would reject them.
    last_node: u64,
    /// The default primary region of the scopes. Reordering the hosts does not change it.
    pub primary: String,
}

impl RenderState {
    /// Loads the state from the output folder. Returns `None` before the first render.
    pub fn load(out: &Path) -> Result<Option<Self>, DeployError> {
        let path = out.join(FILE);
        match std::fs::read(&path) {
            Ok(bytes) => {
                serde_json::from_slice(&bytes).map_err(io::Error::other).map_err(file_error(&path))
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(file_error(&path)(error)),
            // The folder may already contain a CA from `pki init`.
            Err(_) => {
                let mut entries = out.read_dir().into_iter().flatten().flatten();
                if entries.all(|it| it.file_name() == "ca") {
                    return Ok(None);
                }
                Err(DeployError::Refused(format!(
                    "{} is not empty and has no {FILE}; restore that file, or choose another folder with --out",
                    out.display()
                )))
            }
        }
    }

    pub fn updated(mut self, deployment: &Deployment) -> Self {
        let hosts = &deployment.read_hosts;
        self.nodes.retain(|region, _| hosts.iter().any(|host| host.region == *region));
        self.nodes
            .extend(hosts.iter().filter_map(|host| Some((host.region.clone(), host.node_id?))));
        self.last_node = self.nodes.values().copied().fold(self.last_node, u64::max);
        for host in hosts {
            self.nodes.entry(host.region.clone()).or_insert_with(|| {
                self.last_node = self.last_node.saturating_add(1);
                self.last_node
            });
        }
        if !self.nodes.contains_key(&self.primary) {
            self.primary = hosts.first().map(|host| host.region.clone()).unwrap_or_default();
        }
        self
    }

    pub fn node(&self, region: &str) -> u64 {
        self.nodes.get(region).copied().unwrap_or_default()
    }

    pub fn save(&self, out: &Path) -> Result<(), DeployError> {
        Ok(pki::replace(&out.join(FILE), &format!("{:#}\n", serde_json::json!(self)), 0o644)?)
    }
}
