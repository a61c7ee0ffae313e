//! The demo's layout: its folder, certificates, ports, links and processes.

mod files;
mod options;

pub use options::{DemoOptions, REQUESTS_PER_SECOND, RegionLinks};

use super::DemoError;
use super::operator::Operator;
use super::signing::generate_key;
use crate::netns::Namespaces;
use crate::ports::PortBlock;
use crate::protocol::Addresses;
use crate::supervisor::{ChildSettings, Supervisor, SupervisorSettings};
use crate::wan::{Links, PathSettings, RELAY_BUFFER_BYTES, RouteSettings, Wan, WanSettings};
use cryptorun_platform::boxed;
use cryptorun_platform::clock::{Clock, SystemClock};
use cryptorun_platform::identity::{IdentityClass, SpiffeId};
use cryptorun_platform::pki::{Authority, Validity};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// The regions, in the order of their node ids.
pub const REGIONS: [&str; 3] = ["us-east-1", "us-west-2", "eu-west-1"];
pub const USERS: [&str; 3] = ["ana", "ben", "eve"];
/// The name of the demo's application service, which may hold the lease of the scope `app/scanner`.
pub const SERVICE: &str = "scanner";
/// The cluster name in every certificate.
pub const CLUSTER: &str = "demo";
pub const TRUST_DOMAIN: &str = "demo.cryptorun";
/// The file to which the demo's pager appends notifications, one per line.
const PAGER_LOG_FILE: &str = "pages.jsonl";
/// The marker file that identifies a folder as created by a demo, and therefore safe to empty.
const MARKER_FILE: &str = "cryptorun-demo";
/// The default first port of the demo's port block.
pub const BASE_PORT: u16 = 17_400;
/// The size of a lab's port block.
pub const PORT_COUNT: u16 = 64;
/// The offset, within the lab's port block, of the first spare port that is left for additional servers.
const SPARE_PORTS_OFFSET: u16 = 50;
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(30 * 24 * 3600);
const LOG_BYTES_MAX: u64 = 16 << 20;

/// The addresses of one region's node and worker.
#[derive(Clone, Debug)]
pub struct Site {
    pub name: &'static str,
    /// The node's id.
    pub node: u64,
    pub node_api: SocketAddr,
    pub node_raft: SocketAddr,
    pub node_health: SocketAddr,
    pub worker_api: SocketAddr,
    pub worker_data: SocketAddr,
    pub worker_health: SocketAddr,
}

impl Site {
    pub fn node_process_name(&self) -> String {
        format!("node-{}", self.name)
    }

    /// Returns the name of the region's service certificate.
    pub fn service_certificate_name(&self) -> String {
        format!("{SERVICE}-{}", self.name)
    }

    pub fn worker_process_name(&self) -> String {
        format!("worker-{}", self.name)
    }
}

/// A three-region cluster on this machine, with its processes and simulated links.
pub struct Lab {
    pub folder: PathBuf,
    pub program: PathBuf,
    pub sites: Vec<Site>,
    pub supervisor: Supervisor,
    pub links: Links,
    pub routes: Vec<RouteSettings>,
    /// The number of leaf certificates issued.
    pub certificate_count: usize,
    /// The address of the demo's control API, which `cryptorun lab` calls.
    pub control: SocketAddr,
    pub venue_control: Option<SocketAddr>,
    pub namespaces: Option<Namespaces>,
    /// The processes to run, in start order.
    plan: Vec<ChildSettings>,
    stop: CancellationToken,
    /// The task that relays traffic over the simulated links between regions. The relay ports are free once the task
    /// has finished.
    wan_task: Mutex<Option<JoinHandle<()>>>,
}

#[derive(Clone, Copy)]
struct VenuePorts {
    websocket: SocketAddr,
    rest: SocketAddr,
    control: SocketAddr,
}

impl Lab {
    /// Creates the folder, certificates and links, without starting any process.
    #[boxed]
    pub async fn prepare(options: &DemoOptions) -> Result<Self, DemoError> {
        options.check()?;
        // Check the ports first: if another demo is still running, this fails before its folder is emptied.
        let mut ports = PortBlock::check_free(options.base_port, PORT_COUNT)?;
        let folder = empty_folder(&options.data)?;
        let namespaces = options.namespaces.as_ref();
        let mut next = |region: Option<&str>| -> Result<SocketAddr, DemoError> {
            let mut address = ports.next_address()?;
            match (namespaces, region) {
                (Some(namespaces), Some(region)) => address.set_ip(namespaces.address(region)),
                (Some(namespaces), None) => address.set_ip(namespaces.hub()),
                (None, _) => {}
            }
            Ok(address)
        };
        let control = next(None)?;
        let venue = VenuePorts { websocket: next(None)?, rest: next(None)?, control: next(None)? };
        let mut sites = Vec::new();
        for (name, node) in REGIONS.iter().zip(1..) {
            sites.push(Site {
                name,
                node,
                node_api: next(Some(name))?,
                node_raft: next(Some(name))?,
                node_health: next(Some(name))?,
                worker_api: next(Some(name))?,
                worker_data: next(Some(name))?,
                worker_health: next(Some(name))?,
            });
        }
        let mut routes = Vec::new();
        for from in &sites {
            for to in sites.iter().filter(|to| to.name != from.name && !options.links().is_direct())
            {
                for (purpose, target) in [
                    ("api", to.node_api),
                    ("raft", to.node_raft),
                    ("worker", to.worker_api),
                    ("data", to.worker_data),
                ] {
                    routes.push(RouteSettings {
                        from: from.name.to_owned(),
                        to: to.name.to_owned(),
                        purpose: purpose.to_owned(),
                        listen: next(None)?,
                        target,
                    });
                }
            }
        }
        let certificates = issue_certificates(&folder, &sites, options.application)?;
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        let stop = CancellationToken::new();
        let (links, wan_task) =
            start_wan(options, routes.clone(), clock.clone(), stop.clone()).await?;
        let supervisor = Supervisor::new(SupervisorSettings {
            logs: folder.join("logs"),
            log_bytes_max: LOG_BYTES_MAX,
            clock,
        })?;
        let mut lab = Self {
            program: options.program.clone(),
            sites,
            supervisor,
            links,
            routes,
            certificate_count: certificates,
            control,
            venue_control: (!options.use_live_venue).then_some(venue.control),
            namespaces: options.namespaces.clone(),
            plan: Vec::new(),
            stop,
            wan_task: Mutex::new(Some(wan_task)),
            folder,
        };
        lab.write_files(options, venue)?;
        for user in USERS.iter().filter(|_| options.signed_approvals) {
            lab.write_signing_key(user, &generate_key())?;
        }
        lab.plan(options, venue);
        Ok(lab)
    }

    pub fn site(&self, region: &str) -> Option<&Site> {
        self.sites.iter().find(|site| site.name == region)
    }

    /// Returns the sites other than `region`, in the order of [`REGIONS`].
    pub fn other_sites(&self, region: &str) -> impl Iterator<Item = &Site> {
        self.sites.iter().filter(move |site| site.name != region)
    }

    /// Returns a loopback address in the lab's block for an additional server. `index` must be below 14.
    pub fn spare_address(&self, index: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.control.port() + SPARE_PORTS_OFFSET + index))
    }

    /// Returns the configuration file of a process, or of the cluster if `name` is `cluster`.
    pub fn config_file(&self, name: &str) -> PathBuf {
        self.folder.join(format!("{name}.yaml"))
    }

    /// Returns the folder with an identity's certificate, key and CA certificate.
    pub fn identity_folder(&self, name: &str) -> PathBuf {
        self.folder.join("pki").join(name)
    }

    /// Issues a certificate for the user or service `id` into the identity folder `name`, unless that exists. Returns a
    /// client that presents the certificate.
    pub fn issue_client(
        &self,
        class: IdentityClass,
        id: &str,
        name: &'static str,
    ) -> Result<Operator, DemoError> {
        if !self.identity_folder(name).exists() {
            let authority = Authority::load(&self.identity_folder("authority"))
                .map_err(|e| DemoError::cannot_start("cannot read the demo's CA", e))?;
            issue_certificate(&authority, class, REGIONS[0], id, &self.identity_folder(name))?;
        }
        Operator::new(self, name)
    }

    /// Returns the path of the pager's log, with one notification per line. The first notification creates the file.
    pub fn pager_log(&self) -> PathBuf {
        self.folder.join(PAGER_LOG_FILE)
    }

    /// Starts every process that has the given role.
    #[boxed]
    pub async fn start(&self, role: &str) -> Result<(), DemoError> {
        for child in self.plan.iter().filter(|child| child.role == role) {
            self.supervisor.start(self.in_namespace(child.clone())).await?;
        }
        Ok(())
    }

    /// Adds environment variables to a process that has not been started yet.
    pub fn add_environment(
        &mut self,
        process: &str,
        env: impl IntoIterator<Item = (String, String)>,
    ) {
        if let Some(child) = self.plan.iter_mut().find(|child| child.name == process) {
            child.env.extend(env);
        }
    }

    /// Wraps a process's command so that it runs in its region's network namespace, if namespaces are used.
    fn in_namespace(&self, mut child: ChildSettings) -> ChildSettings {
        if let (Some(namespaces), Some(region)) = (&self.namespaces, &child.region) {
            (child.program, child.args) =
                namespaces.wrap_command(region, child.program, child.args);
        }
        child
    }

    /// Stops all processes and links, and waits for them to finish.
    #[boxed]
    pub async fn stop(&self) {
        self.supervisor.shutdown().await;
        self.stop.cancel();
        if let Some(wan_task) = self.wan_task.lock().await.take() {
            let _ = wan_task.await;
        }
    }

    /// Returns the settings that run a node or worker in `site`, with the configuration file of `name`.
    pub fn process_settings(&self, name: &str, role: &str, site: &Site) -> ChildSettings {
        let config = self.config_file(name).display().to_string();
        let args = vec![role.to_owned(), "--config".to_owned(), config];
        let child = ChildSettings::new(name, role, &self.program, args);
        ChildSettings { region: Some(site.name.to_owned()), ..child }
    }

    /// Builds the list of processes and their stop order: workers, then nodes, then the venue.
    fn plan(&mut self, options: &DemoOptions, venue: VenuePorts) {
        let addresses = |pairs: [(&str, SocketAddr); 3]| -> Addresses {
            pairs.map(|(purpose, address)| (purpose.to_owned(), address)).into()
        };
        let mut plan = Vec::new();
        for site in &self.sites {
            let node =
                [("api", site.node_api), ("raft", site.node_raft), ("health", site.node_health)];
            let worker = [
                ("api", site.worker_api),
                ("data", site.worker_data),
                ("health", site.worker_health),
            ];
            for (role, listens, stop_order) in [("node", node, 1), ("worker", worker, 0)] {
                let child = self.process_settings(&format!("{role}-{}", site.name), role, site);
                plan.push(ChildSettings { addresses: addresses(listens), stop_order, ..child });
            }
        }
        if !options.use_live_venue {
            let mut args: Vec<String> = ["lab", "venue", "--websocket"].map(str::to_owned).to_vec();
            args.extend([venue.websocket.to_string(), "--rest".into(), venue.rest.to_string()]);
            args.extend(["--control".into(), venue.control.to_string()]);
            if options.trade_rate_factor != 1 {
                args.extend(["--busy".into(), options.trade_rate_factor.to_string()]);
            }
            if options.whole_market {
                args.push("--whole-market".into());
            }

            args.extend(["--pairs".into(), options.pairs.to_string()]);

            if let Some(frames) = &options.frames {
                args.extend(["--frames".into(), frames.display().to_string()]);
            }
            let listens =
                [("websocket", venue.websocket), ("rest", venue.rest), ("control", venue.control)];
            let child = ChildSettings::new("venue-kraken", "venue", &self.program, args);
            plan.push(ChildSettings { addresses: addresses(listens), stop_order: 2, ..child });
        }
        self.plan = plan;
    }
}

/// Creates an empty folder and returns its canonical path. Deletes contents only if an earlier demo created them.
fn empty_folder(path: &Path) -> Result<PathBuf, DemoError> {
    let cannot =
        |what: &str, e| DemoError::cannot_start(format!("cannot {what} {}", path.display()), e);
    match std::fs::read_dir(path) {
        Ok(mut entries) => {
            let marked = path.join(MARKER_FILE).exists();
            if !marked && entries.next().is_some() {
                return Err(DemoError::Options(format!(
                    "{} is not empty and no earlier demo made it; name another folder with --data",
                    path.display()
                )));
            }
            std::fs::remove_dir_all(path).map_err(|e| cannot("empty", e))?;
        }
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => {}
        Err(e) => return Err(cannot("read", e)),
    }
    std::fs::create_dir_all(path).map_err(|e| cannot("make", e))?;
    std::fs::write(path.join(MARKER_FILE), "made by cryptorun demo; emptied by the next one\n")
        .map_err(|e| cannot("write in", e))?;
    path.canonicalize().map_err(|e| cannot("find", e))
}

/// Creates a temporary CA and a certificate for every node, worker, service and user. Returns their count.
fn issue_certificates(
    folder: &Path,
    sites: &[Site],
    application: bool,
) -> Result<usize, DemoError> {
    let pki = folder.join("pki");
    let broken = |e| DemoError::cannot_start("cannot create the demo's certificates", e);
    let authority = Authority::new(TRUST_DOMAIN, CLUSTER).map_err(broken)?;
    authority.write(&pki.join("authority")).map_err(broken)?;
    let mut issued = 0;
    let mut issue = |class, region: &str, id: &str, name: &str| {
        issued += 1;
        issue_certificate(&authority, class, region, id, &pki.join(name))
    };
    for site in sites {
        issue(IdentityClass::Node, site.name, &site.node.to_string(), &site.node_process_name())?;
        issue(
            IdentityClass::Worker,
            site.name,
            &format!("w-{}", site.name),
            &site.worker_process_name(),
        )?;
        if application {
            issue(IdentityClass::Service, site.name, SERVICE, &site.service_certificate_name())?;
        }
    }
    for user in USERS {
        issue(IdentityClass::Person, "us-east-1", user, user)?;
    }
    Ok(issued)
}

/// Writes a new certificate, its key and the revocation list to `folder`, which is beside the CA's folder.
fn issue_certificate(
    authority: &Authority,
    class: IdentityClass,
    region: &str,
    id: &str,
    folder: &Path,
) -> Result<(), DemoError> {
    let broken = |e| DemoError::cannot_start(format!("cannot create a certificate for {id}"), e);
    let id = SpiffeId::new(TRUST_DOMAIN, CLUSTER, class, region, id)
        .map_err(|e| DemoError::cannot_start("a name in the demo is not allowed", e))?;
    // Servers need host names because curl and Python verify them.
    let is_server = matches!(class, IdentityClass::Node | IdentityClass::Worker);
    let hosts: &[&str] = if is_server { &["127.0.0.1", "localhost"] } else { &[] };
    let leaf = authority.issue_with_hosts(&id, hosts, Validity::from_now(CERTIFICATE_LIFETIME));
    leaf.and_then(|leaf| leaf.write(authority, folder)).map_err(broken)?;
    let list = folder.join("crl.pem");
    std::fs::copy(folder.with_file_name("authority").join("crl.pem"), &list)
        .map_err(|e| DemoError::cannot_start(format!("cannot write {}", list.display()), e))?;
    Ok(())
}

async fn start_wan(
    options: &DemoOptions,
    routes: Vec<RouteSettings>,
    clock: Arc<dyn Clock>,
    stop: CancellationToken,
) -> Result<(Links, JoinHandle<()>), DemoError> {
    let [east_west, east_eu, west_eu] = options.links().0;
    let pairs = [
        (REGIONS[0], REGIONS[1], east_west),
        (REGIONS[0], REGIONS[2], east_eu),
        (REGIONS[1], REGIONS[2], west_eu),
    ];
    let paths =
        pairs.into_iter().flat_map(|(a, b, rtt)| PathSettings::both_directions(a, b, rtt, None));
    let wan = Wan::bind(WanSettings {
        paths: paths.collect(),
        routes,
        control: None,
        buffer_bytes: RELAY_BUFFER_BYTES,
        clock,
    })
    .await?;
    let links = wan.links();
    let wan_task = tokio::spawn(async move {
        if let Err(error) = wan.run(stop).await {
            tracing::error!(%error, "the links between regions stopped");
        }
    });
    Ok((links, wan_task))
}

/// Returns the certificate folder of each node, worker and user by name, for `demo.json`.
pub fn certificates(lab: &Lab) -> BTreeMap<String, PathBuf> {
    let sites =
        lab.sites.iter().flat_map(|site| [site.node_process_name(), site.worker_process_name()]);
    let users = USERS.iter().map(|user| (*user).to_owned());
    sites.chain(users).map(|name| (name.clone(), lab.identity_folder(&name))).collect()
}
