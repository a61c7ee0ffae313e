//! The layout of the output folder, and the files in each bundle.

use super::alertmanager::Alertmanager;
use super::file::{Deployment, HostEntry, PROMETHEUS, User};
use super::kubernetes::{self, CHART_FOLDER};
use super::settings::{
    self, DATA_FOLDER, HostSettings, ProcessSettings, RenderedSettings, is_plain_path,
    ordered_mapping,
};
use super::state::RenderState;
use super::{DeployError, NO_REGION, file_error};
use cryptorun_control::settings::sources_beside;
use cryptorun_platform::disk::private;
use cryptorun_platform::identity::{IdentityClass, SpiffeId};
use cryptorun_platform::pki::{self, PkiError};
use cryptorun_view::args::shell_quote;
use cryptorun_view::contexts::BUNDLE_FILE;
use cryptorun_view::signing::KEY_FILE;
use serde_json::json;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const INSTALL_SCRIPT: &str = include_str!("../../../packaging/install");
const SYSTEMD_UNITS: [&str; 2] = [
    include_str!("../../../packaging/cryptorun-node.service"),
    include_str!("../../../packaging/cryptorun-worker.service"),
];
pub(super) const ALERTING_RULES: &str = include_str!("../../../config/prometheus/alerts.yaml");
/// The folders that hold one bundle per host, user or service.
const BUNDLE_PARENT_FOLDERS: [&str; 3] = ["hosts", "users", "services"];

pub struct Bundles<'a> {
    pub deployment: &'a Deployment,
    pub out: &'a Path,
    pub identities: Vec<Identity>,
    /// The folders of the users who have no valid certificate, and whose keys this run may not create.
    pub keyless: BTreeSet<PathBuf>,
    /// The bundles of the services whose keys are among the chart's Secrets.
    pub installed_by_chart: BTreeSet<PathBuf>,
    /// The files that this run has written.
    changed_files: BTreeSet<PathBuf>,
}

/// The owner of one key and certificate.
#[derive(Clone)]
pub struct Identity {
    pub id: SpiffeId,
    /// The host names to put into a server's certificate. Empty for a client.
    pub hosts: Vec<String>,
    /// The folder that holds `ca.pem` and `crl.pem`.
    pub bundle: PathBuf,
    /// The folder that holds `cert.pem` and `key.pem`.
    pub folder: PathBuf,
}

impl Identity {
    pub fn host_names(&self) -> Vec<&str> {
        self.hosts.iter().map(String::as_str).collect()
    }

    /// Returns whether its key gives leases or a region's resident data, and must be created on its own host.
    pub fn creates_own_key(&self, deployment: &Deployment) -> bool {
        self.id.class != IdentityClass::Person
            && self.id.region != NO_REGION
            && !deployment.is_on_one_machine()
    }

    /// Returns the identity of a user or service, whose bundle is a single folder.
    fn of_client(id: SpiffeId, folder: PathBuf) -> Self {
        Self { id, hosts: Vec::new(), bundle: folder.clone(), folder }
    }
}

impl<'a> Bundles<'a> {
    pub fn new(
        deployment: &'a Deployment,
        state: &RenderState,
        out: &'a Path,
    ) -> Result<Self, DeployError> {
        let (keyless, installed_by_chart, changed_files) = Default::default();
        let mut bundles = Self {
            deployment,
            out,
            identities: Vec::new(),
            keyless,
            installed_by_chart,
            changed_files,
        };
        let id = |class, region: &str, name: &str| {
            let domain = &deployment.certificates.trust_domain;
            SpiffeId::new(domain, &deployment.cluster, class, region, name).map_err(PkiError::from)
        };
        for host in &deployment.read_hosts {
            let (region, bundle) = (&host.region, bundles.host_folder(&host.region));
            for (class, name) in [
                (IdentityClass::Node, state.node(region).to_string()),
                (IdentityClass::Worker, format!("w-{region}")),
            ] {
                let (hosts, folder) = (vec![host.address.clone()], bundle.join(class.as_str()));
                let id = id(class, region, &name)?;
                bundles.identities.push(Identity { id, hosts, bundle: bundle.clone(), folder });
            }
        }
        for User { name, region, .. } in &deployment.read_users {
            let (class, short) = name
                .strip_prefix("service:")
                .map_or((IdentityClass::Person, name.as_str()), |it| (IdentityClass::Service, it));
            let id = id(class, region.as_deref().unwrap_or(NO_REGION), short)?;
            bundles.identities.push(Identity::of_client(id, bundles.user_folder(name)));
        }
        for (service, region) in deployment.service_regions() {
            let folder = bundles.candidate_folder(&service, region);
            bundles
                .identities
                .push(Identity::of_client(id(IdentityClass::Service, region, &service)?, folder));
        }
        Ok(bundles)
    }

    pub fn user_folder(&self, name: &str) -> PathBuf {
        match name.strip_prefix("service:") {
            _ if name == PROMETHEUS => self.out.join("prometheus"),
            Some(service) => self.out.join("services").join(service),
            None => self.out.join("users").join(name),
        }
    }

    /// Returns the bundles of hosts and users that are no longer in the deployment.
    pub fn obsolete_folders(&self) -> Vec<PathBuf> {
        let all = BUNDLE_PARENT_FOLDERS
            .iter()
            .filter_map(|group| self.out.join(group).read_dir().ok())
            .flatten()
            .flatten();
        let is_obsolete = |path: &PathBuf| {
            path.join("ca.pem").exists() && self.identities.iter().all(|it| it.bundle != *path)
        };
        all.map(|entry| entry.path()).filter(is_obsolete).collect()
    }

    /// Writes a file that every user may read, unless it already has this content.
    pub fn write_public(&mut self, path: PathBuf, text: &str) -> Result<(), DeployError> {
        self.write_if_changed(path, text, 0o644)
    }

    pub fn write_if_changed(
        &mut self,
        path: PathBuf,
        text: &str,
        mode: u32,
    ) -> Result<(), DeployError> {
        // Embedded files have the line ends of the checkout that the program was built from.
        let text = &text.replace("\r\n", "\n");
        if std::fs::read(&path).is_ok_and(|old| old == text.as_bytes()) {
            return Ok(());
        }
        let folder = path.parent().unwrap_or(self.out);
        private::create_folder(folder).map_err(file_error(folder))?;
        pki::replace(&path, text, mode)?;
        self.changed_files.insert(path);
        Ok(())
    }

    /// Deletes a file, if it exists.
    pub fn remove(&mut self, path: PathBuf) -> Result<(), DeployError> {
        if path.exists() {
            std::fs::remove_file(&path).map_err(file_error(&path))?;
            self.changed_files.insert(path);
        }
        Ok(())
    }

    /// Writes all bundle files except the certificates.
    pub fn write(&mut self, rendered: &RenderedSettings) -> Result<(), DeployError> {
        let deployment = self.deployment;
        self.write_public(self.out.join(".gitignore"), "# This folder holds the CA's key.\n*\n")?;
        self.write_if_changed(self.out.join("cluster.yaml"), &rendered.cluster, 0o600)?;
        self.copy_data_sources(self.out)?;
        for user in deployment.read_users.iter().filter(|user| user.name != PROMETHEUS) {
            self.write_context(&self.user_folder(&user.name), &user.name.replace(':', "-"), None)?;
        }
        for (service, region) in deployment.service_regions() {
            let folder = self.candidate_folder(&service, region);
            self.write_context(&folder, &format!("service-{service}"), Some(region))?;
        }
        let folder = self.user_folder(PROMETHEUS);
        self.write_public(folder.join("alerts.yaml"), ALERTING_RULES)?;
        self.write_public(folder.join("prometheus.yaml"), &prometheus_config(deployment))?;
        // The hosts come last, because a region's Secrets include the contexts of services.
        for (host, settings) in deployment.read_hosts.iter().zip(&rendered.hosts) {
            self.write_host(&self.host_folder(&host.region), settings)?;
        }
        match rendered.hosts.iter().any(|host| host.values.is_some()) {
            true => kubernetes::write_chart_and_services(self),
            false => Ok(()),
        }
    }

    fn write_host(&mut self, folder: &Path, host: &HostSettings) -> Result<(), DeployError> {
        self.copy_data_sources(folder)?;
        for ProcessSettings { role, yaml, .. } in &host.processes {
            self.write_public(folder.join(format!("{role}.yaml")), yaml)?;
        }
        if let Some(values) = &host.values {
            let settings = host.processes.each_ref().map(|it| it.yaml.as_str());
            return kubernetes::write_region(self, folder, values, settings);
        }
        self.write_if_changed(folder.join("install"), INSTALL_SCRIPT, 0o755)?;
        for (ProcessSettings { role, data, backups, .. }, unit) in
            host.processes.iter().zip(SYSTEMD_UNITS)
        {
            if !is_plain_path(data) {
                continue;
            }
            let mut unit = match data == &Path::new(DATA_FOLDER).join(role) {
                true => unit.to_owned(),
                false => {
                    let data = data.display();
                    let mounted =
                        format!("RequiresMountsFor={data}\n\n[Service]\nReadWritePaths={data}");
                    unit.replace("\n[Service]", &mounted)
                }
            };
            if let Some(backups) = backups.as_ref().filter(|it| it.is_absolute()) {
                // The worker starts without this volume too, and reports that its backups fail.
                let path = backups.display().to_string().replace('%', "%%");
                let writable = format!(
                    "After=remote-fs.target\n\n[Service]\nReadWritePaths={:?}",
                    format!("-{path}")
                );
                unit = unit.replace("\n[Service]", &writable);
            }
            self.write_public(folder.join(format!("cryptorun-{role}.service")), &unit)?;
        }
        Ok(())
    }

    /// Returns one line for each bundle that changed, which tells the operator what to do with the bundle.
    pub fn summary(&self, is_first: bool) -> String {
        let is_signed = self.deployment.signed_approvals;
        let has_changed =
            |path: &Path| self.changed_files.iter().any(|file| file.starts_with(path));
        let hosts = &self.deployment.read_hosts;
        let on_kubernetes = hosts.iter().filter(|host| self.deployment.is_on_kubernetes(host));
        let on_kubernetes: Vec<&str> = on_kubernetes.map(|host| host.region.as_str()).collect();
        let mut steps = Vec::new();
        for HostEntry { region, address, .. } in hosts {
            let folder = self.host_folder(region);
            if !on_kubernetes.contains(&region.as_str()) {
                let step = format!("copy to {address} and run its `install` as root");
                steps.extend(has_changed(&folder).then_some((folder, step)));
            } else if has_changed(&folder) || has_changed(&self.out.join(CHART_FOLDER)) {
                let step = kubernetes::helm_command(self.out, &folder, region);
                steps.push((folder, step));
            }
        }
        let mut invitations = Vec::new();
        for User { name, .. } in &self.deployment.read_users {
            let folder = self.user_folder(name);
            let step = match name.as_str() {
                _ if self.keyless.contains(&folder) => {
                    invitations.push((folder, self.invitation_step(name)));
                    continue;
                }
                _ if on_kubernetes.len() == hosts.len() && self.installed_by_chart.contains(&folder) => continue,
                PROMETHEUS if self.deployment.alertmanagers.is_empty() => {
                    "copy to your Prometheus server; its alerts reach nobody until `alertmanager` is set".to_owned()
                }
                PROMETHEUS => "copy to your Prometheus server".to_owned(),
                _ if is_signed && !name.contains(':') => {
                    match ["key.pem", KEY_FILE].iter().any(|key| folder.join(key).exists()) {
                        true => format!("holds {name}'s private key; give it to no other user"),
                        false => format!("holds no secret; send it to {name}, for `cryptorun user renew`"),
                    }
                }
                _ => format!("give to {name}, for `cryptorun context add`"),
            };
            steps.extend(has_changed(&folder).then_some((folder, step)));
        }
        for (service, region) in self.deployment.service_regions() {
            let folder = self.candidate_folder(&service, region);
            let step = match on_kubernetes.contains(&region) {
                _ if self.keyless.contains(&folder) => request_step(&folder, &self.identities),
                true => kubernetes::kubectl_command(&folder, region),
                false => {
                    format!(
                        "copy to the host of {service} in {region}, for `cryptorun context add`"
                    )
                }
            };
            steps.extend(has_changed(&folder).then_some((folder, step)));
        }
        let cluster = self.out.join("cluster.yaml");
        let command = match is_first {
            true => {
                format!("cryptorun cluster init --config {} --wait", shell_quote(cluster.display()))
            }
            false => format!("cryptorun config apply {}", shell_quote(cluster.display())),
        };
        steps.extend(has_changed(&cluster).then_some((cluster, command)));
        // The user's own CA returns certificates directly to the users, so this folder never learns of them.
        let is_managed = self.deployment.certificates.own_ca.is_none();
        steps.extend(invitations.into_iter().filter(|(path, _)| is_managed || has_changed(path)));
        let width = steps.iter().map(|(path, _)| path.as_os_str().len()).max();
        let Some(width) = width else { return format!("{} is up to date\n", self.out.display()) };
        steps
            .iter()
            .map(|(path, step)| format!("{:width$}  {step}\n", path.to_string_lossy()))
            .collect()
    }

    /// Returns the step by which a user gets a certificate for a key of their own.
    fn invitation_step(&self, name: &str) -> String {
        let identity = self.identities.iter().find(|it| it.folder == self.user_folder(name));
        let mut users = self.deployment.read_users.iter();
        let takes_backups = users.any(|it| it.name == name && it.role == "backup");
        match (&self.deployment.certificates.own_ca, identity) {
            _ if takes_backups => format!(
                "has no key; for a program, name it service:{name} in the deployment file; for a user, run: cryptorun user invite {name}"
            ),
            (Some(_), Some(identity)) => request_step(&identity.folder, &self.identities),
            _ => format!(
                "has no key; when the cluster lists {name}, run: cryptorun user invite {name}"
            ),
        }
    }

    /// Writes a client's context (its connection settings), with the node in `region` as the first endpoint.
    fn write_context(
        &mut self,
        folder: &Path,
        name: &str,
        region: Option<&str>,
    ) -> Result<(), DeployError> {
        let deployment = self.deployment;
        let mut hosts: Vec<_> = deployment.read_hosts.iter().collect();
        hosts.sort_by_key(|host| Some(host.region.as_str()) != region);
        let endpoints: Vec<String> =
            hosts.iter().map(|host| host.endpoint(host.base_port)).collect();
        let context = ordered_mapping([
            ("name", json!(format!("{name}@{}", deployment.cluster))),
            ("endpoints", json!(endpoints)),
            ("ca", json!("ca.pem")),
            ("crl", json!(settings::crl_file_name(deployment))),
            ("cert", json!("cert.pem")),
            ("key", json!("key.pem")),
        ]);
        self.write_public(folder.join(BUNDLE_FILE), &settings::to_yaml(&context))
    }

    fn candidate_folder(&self, service: &str, region: &str) -> PathBuf {
        self.out.join("services").join(format!("{service}@{region}"))
    }

    fn host_folder(&self, region: &str) -> PathBuf {
        self.out.join("hosts").join(region)
    }

    fn copy_data_sources(&mut self, folder: &Path) -> Result<(), DeployError> {
        let target = folder.join("data_sources.yaml");
        let wanted = sources_beside(&self.deployment.path)
            .map(|path| std::fs::read(&path).map_err(file_error(&path)));
        let written = match wanted.transpose()? {
            wanted if wanted == std::fs::read(&target).ok() => return Ok(()),
            Some(bytes) => std::fs::write(&target, bytes),
            None => std::fs::remove_file(&target),
        };
        written.map_err(file_error(&target))?;
        self.changed_files.insert(target);
        Ok(())
    }
}

/// Returns the step by which the owner of a bundle creates a key for the user's own CA to certify.
fn request_step(folder: &Path, identities: &[Identity]) -> String {
    let Some(Identity { id, .. }) = identities.iter().find(|it| it.folder == folder) else {
        return String::new();
    };
    format!("has no key; send it to {}, who runs: cryptorun pki request {id} FOLDER", id.id)
}

/// Returns the Prometheus settings. They scrape the mutual TLS API ports, so the health ports can stay on loopback.
fn prometheus_config(deployment: &Deployment) -> String {
    let [nodes, workers] = deployment.scrape_targets();
    let job = |role: &str, targets: Vec<String>| {
        json!({
            "job_name": format!("cryptorun-{role}"),
            "scheme": "https",
            "tls_config": { "ca_file": "ca.pem", "cert_file": "cert.pem", "key_file": "key.pem" },
            "static_configs": [{ "targets": targets }],
        })
    };
    let receivers: Vec<_> = deployment.alertmanagers.iter().map(Alertmanager::config).collect();
    let alerting = (!receivers.is_empty()).then(|| json!({ "alertmanagers": receivers }));
    settings::to_yaml(&ordered_mapping([
        ("global", json!({ "scrape_interval": "15s", "evaluation_interval": "15s" })),
        ("rule_files", json!(["alerts.yaml"])),
        ("alerting", json!(alerting)),
        ("scrape_configs", json!([job("node", nodes), job("worker", workers)])),
    ]))
}
