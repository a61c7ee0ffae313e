//! The configuration files of a lab's cluster, nodes and workers.

use super::{CLUSTER, DemoOptions, Lab, SERVICE, Site, VenuePorts};
use crate::demo::DemoError;
use cryptorun_core::model::scope::Tier;
use std::net::SocketAddr;
use std::path::Path;

/// The demo's pager: a shell script that appends its input as one line to the file named by its argument.
const PAGER_SCRIPT: &str = r#"printf '%s\n' "$(cat)" >> "$1""#;

impl Lab {
    /// Returns the address at which region `from` reaches a service in region `to`. This is the relay of the simulated
    /// link if there is one, and otherwise `direct`.
    fn address_from(&self, from: &str, to: &Site, purpose: &str, direct: SocketAddr) -> SocketAddr {
        self.routes
            .iter()
            .find(|r| r.from == from && r.to == to.name && r.purpose == purpose)
            .map_or(direct, |route| route.listen)
    }

    /// Returns the nodes' API addresses as seen from a region, with that region's own node first.
    pub fn endpoints_from(&self, site: &Site) -> Vec<String> {
        let mut nodes: Vec<&Site> = self.sites.iter().collect();
        nodes.sort_by_key(|other| other.name != site.name);
        nodes
            .iter()
            .map(|node| self.address_from(site.name, node, "api", node.node_api).to_string())
            .collect()
    }

    pub(super) fn write_files(
        &self,
        options: &DemoOptions,
        venue: VenuePorts,
    ) -> Result<(), DemoError> {
        self.write("cluster", &self.cluster_yaml(options))?;
        for site in &self.sites {
            self.write(&site.node_process_name(), &self.node_yaml(site, options))?;
            self.write(&site.worker_process_name(), &self.worker_yaml(site, options, venue))?;
        }
        Ok(())
    }

    fn write(&self, name: &str, text: &str) -> Result<(), DemoError> {
        let path = self.config_file(name);
        std::fs::write(&path, text)
            .map_err(|e| DemoError::cannot_start(format!("cannot write {}", path.display()), e))
    }

    fn cluster_yaml(&self, options: &DemoOptions) -> String {
        let profile = options.profile_name();
        let rtt = options.links().0.into_iter().max().unwrap_or_default().as_millis();
        let regions: String = self
            .sites
            .iter()
            .map(|site| {
                let aliases = cryptorun_core::types::region::SHIPPED_ALIASES
                    .iter()
                    .find(|(name, _)| *name == site.name)
                    .map_or(String::new(), |(_, aliases)| aliases.join(", "));
                format!(
                    "  {}: {{ node: {}, raft: \"{}\", api: \"{}\", aliases: [{aliases}] }}\n",
                    site.name, site.node, site.node_raft, site.node_api
                )
            })
            .collect();
        let fresh = if options.fast { "3s" } else { "10s" };
        let pages = self.pager_log().display().to_string();
        let pager = serde_json::json!(["/bin/sh", "-c", PAGER_SCRIPT, "page", pages]);
        let (warm_mode, cold_mode) = (options.mode(Tier::Warm), options.mode(Tier::Cold));
        let venues = if options.all_venues { "kraken, binance, coinbase, okx" } else { "kraken" };
        let (rule, cold_keys) = match options.whole_market {
            true => (
                format!("    symbols: [BTC/USD, \"*/USD\"]\n    venues: [{venues}]\n"),
                match options.hold && options.history {
                    true => "    quotes: true\n    lookback: 8d\n",
                    false => "    quotes: true\n",
                },
            ),
            false => (String::new(), ""),
        };
        let cold = match options.cold_tables {
            true => format!(
                "  cold/global:\n{rule}{cold_keys}    primary: us-east-1\n    mode: {cold_mode}\n    people: 2\n"
            ),
            false => String::new(),
        };
        let mut feeds = options.feed_scopes_yaml();
        if options.application {
            feeds.push_str(&format!(
                "  app/{SERVICE}: {{ primary: us-east-1, services: [{SERVICE}] }}\n"
            ));
        }
        let signed = if options.signed_approvals { "signed_approvals: true\n" } else { "" };
        format!(
            "cluster: {CLUSTER}\n{signed}profile: {profile}\nrtt: {rtt}ms\nregions:\n{regions}people:\n  \
             ana: {{ roles: [admin] }}\n  ben: {{ roles: [approver] }}\n  eve: {{ roles: [approver] }}\n\
             scopes:\n  warm/global:\n{rule}    primary: us-east-1\n    mode: {warm_mode}\n    people: 2\n  \
             warm/eu:\n    primary: eu-west-1\n    members: [eu-west-1]\n    residency: eu-west-1\n    \
             mode: approve\n    people: 2\n{cold}{feeds}notify:\n  drivers:\n    pager: {{ command: {pager} }}\nlimits:\n  \
             report_fresh: {fresh}\n  detection: {}ms\n",
            options.detection_time().0
        )
    }

    fn node_yaml(&self, site: &Site, options: &DemoOptions) -> String {
        let profile = options.profile_name();
        let peers: String = self
            .other_sites(site.name)
            .map(|peer| {
                format!(
                    "  - {{ node: {}, region: {}, raft: \"{}\", api: \"{}\", relay: true }}\n",
                    peer.node,
                    peer.name,
                    // Raft traffic must go through the relay, or it would bypass a cut link.
                    self.address_from(site.name, peer, "raft", peer.node_raft),
                    // The API address is used to redirect clients, which belong to no region and connect directly.
                    peer.node_api,
                )
            })
            .collect();
        let tls = self.identity_folder(&site.node_process_name());
        format!(
            "node: {}\nregion: {}\nprofile: {profile}\ndata: {}\n{}listen:\n  api: {}\n  raft: {}\n  health: {}\n\
             peers:\n{peers}log:\n  level: info\n  format: text\nlimits:\n  requests_per_second: {}\n\
             programs: [/]\n",
            site.node,
            site.name,
            yaml_path(&self.folder.join(site.node_process_name())),
            tls_yaml(&tls),
            site.node_api,
            site.node_raft,
            site.node_health,
            options.requests_per_second,
        )
    }

    fn worker_yaml(&self, site: &Site, options: &DemoOptions, venue: VenuePorts) -> String {
        let control: String =
            self.endpoints_from(site).iter().map(|it| format!("  - \"{it}\"\n")).collect();
        let peers: String = self
            .other_sites(site.name)
            .map(|peer| {
                format!(
                    "  {}: {{ api: \"{}\", data: \"{}\" }}\n",
                    peer.name,
                    self.address_from(site.name, peer, "worker", peer.worker_api),
                    self.address_from(site.name, peer, "data", peer.worker_data),
                )
            })
            .collect();
        // The simulator applies its rate limits per client name.
        let client = format!("?client={}", site.name);
        let venue_yaml = |(name, path): (&str, &str)| {
            format!(
                "  {name}:\n    ws: \"ws://{}/{path}{client}\"\n    rest: \"http://{}{client}\"\n",
                venue.websocket, venue.rest
            )
        };
        let all =
            [("kraken", "v2"), ("binance", "stream"), ("coinbase", "coinbase"), ("okx", "okx")];
        let all = all.into_iter().take(if options.all_venues { all.len() } else { 1 });
        let names: Vec<&str> = all.clone().map(|(name, _)| name).collect();
        // Kraken is the default venue. Omitting the key also works with releases that support no other venue.
        let from = match &names[..] {
            ["kraken"] => String::new(),
            names => format!(", venues: [{}]", names.join(", ")),
        };
        // A rule is part of the cluster's configuration, not of a worker's.
        let (pairs, quotes) = match options.whole_market {
            true => (String::new(), ""),
            false => {
                (format!("symbols: [{}]{from}", options.symbols().join(", ")), ", quotes: true")
            }
        };
        // The cluster's configuration may add these venues. The demos that also run earlier releases lack them.
        let later = match options.whole_market {
            true => {
                let rest = format!("http://{}{client}", venue.rest);
                let funding = ["kraken-futures", "hyperliquid", "okx-swap"]
                    .map(|name| format!("  {name}: {{ rest: \"{rest}\" }}\n"));
                let ws = format!("ws://{}/binance.com{client}", venue.websocket);
                format!(
                    "  binance.com: {{ ws: \"{ws}\", rest: \"{rest}&venue=binance.com\" }}\n{}",
                    funding.concat()
                )
            }
            false => String::new(),
        };
        let venues = match options.use_live_venue {
            true => String::new(), // Without a `venues` section, the worker connects to the venue's public endpoint.
            false => format!("venues:\n{}{later}", all.map(venue_yaml).collect::<String>()),
        };
        // The data of `warm/eu` must stay in eu-west-1, so no other worker has a sink for that scope.
        let eu = match site.name {
            "eu-west-1" => "  warm/eu: { symbols: [ETH/USD], residency: eu-west-1 }\n",
            _ => "",
        };
        let every = options.batch_interval().0;
        let (cold, times) = match options.cold_tables {
            true => (
                format!("  cold/global: {{ {pairs}{quotes} }}\n"),
                // Short intervals make compaction, checkpoints and cleanup happen within a minute instead of a day.
                format!(
                    "cold: {{ commit_every: {}ms, sync_every: {every}ms, keep: {}ms }}\nscrub_every: {every}ms\n",
                    every / 2,
                    every * 10,
                ),
            ),
            false => (String::new(), String::new()),
        };
        let times = match options.shipped_timers {
            true => String::new(),
            false => format!("{times}seal_every: {every}ms\n"),
        };
        let feeds = options.feed_scopes_yaml();
        format!(
            "region: {}\ndata: {}\n{}listen:\n  api: {}\n  data: {}\n  health: {}\n\
             control:\n{control}peers:\n{peers}{venues}scopes:\n  \
             warm/global: {{ {pairs} }}\n{eu}{cold}{feeds}{times}log: info\n",
            site.name,
            yaml_path(&self.folder.join(site.worker_process_name())),
            tls_yaml(&self.identity_folder(&site.worker_process_name())),
            site.worker_api,
            site.worker_data,
            site.worker_health,
        )
    }
}

fn tls_yaml(folder: &Path) -> String {
    let line = |key: &str| format!("  {key}: {}\n", yaml_path(&folder.join(format!("{key}.pem"))));
    format!("tls:\n{}", ["cert", "key", "ca", "crl"].map(line).concat())
}

fn yaml_path(path: &Path) -> String {
    // Serializing a string cannot fail.
    serde_yaml_ng::to_string(&path.to_string_lossy()).unwrap_or_default().trim_end().to_owned()
}
