//! `deploy apply`: installs the hosts' bundles with `scp` and `ssh`, one host at a time, and requests the configuration.

use super::file::HostEntry;
use super::settings::RenderedSettings;
use super::{DeployError, Location};
use crate::deploy::file::Deployment;
use clap::Args;
use cryptorun_cli::Exit;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::ClusterStatus;
use cryptorun_view::args::shell_quote;
use cryptorun_view::failure::Failure;
use cryptorun_worker::app::backup::CLUSTER_STATE;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

#[derive(Clone, Debug, Args)]
pub struct Apply {
    #[command(flatten)]
    pub deployment: Location,
    /// Install only this region's host; can be repeated
    #[arg(long = "host", value_name = "REGION")]
    hosts: Vec<String>,
    /// Also install this Debian package, as a new host needs
    #[arg(long, value_name = "FILE")]
    package: Option<PathBuf>,
    /// After all hosts were lost: restore each worker's backup before it starts, and fetch the cluster's state
    #[arg(long, conflicts_with = "hosts")]
    restore: bool,
    /// Reason for a change of the configuration, for the approvers
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

impl Apply {
    pub(super) fn run(
        &self,
        deployment: &Deployment,
        rendered: &RenderedSettings,
    ) -> Result<Exit, DeployError> {
        let all = &deployment.read_hosts;
        if let Some(name) = self.hosts.iter().find(|it| all.iter().all(|host| host.region != **it))
        {
            return Err(Failure::usage(format!(
                "--host {name}: the deployment has no such region"
            ))
            .into());
        }
        let is_chosen = |it: &HostEntry| self.hosts.is_empty() || self.hosts.contains(&it.region);
        let (out, mut states) = (self.deployment.folder(), Vec::new());
        for (host, settings) in all.iter().zip(&rendered.hosts).filter(|it| is_chosen(it.0)) {
            let bundle = out.join("hosts").join(&host.region);
            if deployment.is_on_kubernetes(host) {
                say!(
                    "{} runs on Kubernetes; run: {}",
                    host.region,
                    super::kubernetes::helm_command(&out, &bundle, &host.region)
                );
                continue;
            }
            self.install(host, &bundle)?;
            if self.restore {
                states.extend(fetch_state(host, &settings.processes[1].data)?);
            }
        }
        match self.restore {
            true => save_newest_state(states, &out, all.len()),
            false if self.hosts.is_empty() => self.request_configuration(&out),
            false => Ok(Exit::Done),
        }
    }

    /// Removes the copy of the bundle afterwards, because it holds enrollments. A signing request in it is still needed.
    fn install(&self, host: &HostEntry, bundle: &Path) -> Result<(), DeployError> {
        let HostEntry { region, address, .. } = host;
        let target =
            if address.contains(':') { format!("[{address}]:") } else { format!("{address}:") };
        let mut copy = Command::new("scp");
        let files = self.package.iter().map(PathBuf::as_path).chain([bundle]);
        copy.arg("-r").args(files.map(|it| Path::new(".").join(it))).arg(target);
        run(&mut copy, host)?;
        let package = self.package.as_deref().and_then(Path::file_name);
        let package =
            package.map(|it| shell_quote(Path::new(".").join(it).display())).unwrap_or_default();
        let restore = if self.restore { "--restore" } else { "" };
        let script = format!("sudo ./{region}/install {restore} {package} && rm -r ./{region}");
        run(Command::new("ssh").arg(address).arg(script), host)
    }

    fn request_configuration(&self, out: &Path) -> Result<Exit, DeployError> {
        let (program, file) =
            (cryptorun_platform::processes::own_program(), out.join("cluster.yaml"));
        let quoted = shell_quote(file.display());
        if is_uninitialized(&program) {
            say!(
                "the hosts are installed; for a new cluster, run: cryptorun cluster init --config {quoted} --wait"
            );
            return Ok(Exit::Done);
        }
        let reason = self.reason.as_deref().unwrap_or("deploy apply");
        let mut apply = Command::new(&program);
        apply.args(["config", "apply", "--execute", "--reason", reason]).arg(&file);
        match apply.status().map_err(super::file_error(&program))?.code() {
            Some(0) => Ok(Exit::Done),
            Some(code) if code == i32::from(Exit::Pending.code()) => Ok(Exit::Pending),
            _ => {
                say!(
                    "the hosts are installed; to request the configuration again, run: cryptorun config apply {quoted} --execute"
                );
                Ok(Exit::CheckFailed)
            }
        }
    }
}

/// Returns whether the nodes respond, and belong to no cluster yet.
fn is_uninitialized(program: &Path) -> bool {
    let output = Command::new(program).args(["cluster", "status", "-o", "json"]).output();
    let status = output.ok().and_then(|it| serde_json::from_slice(&it.stdout).ok());
    status.is_some_and(|it: ClusterStatus| it.id.is_none())
}

fn run(command: &mut Command, host: &HostEntry) -> Result<(), DeployError> {
    let program = PathBuf::from(command.get_program());
    match command.status().map_err(super::file_error(&program))? {
        status if status.success() => Ok(()),
        status => Err(DeployError::Host { region: host.region.clone(), program, status }),
    }
}

/// Returns the cluster's state from a restored data folder, or `None` if the host has restored none.
fn fetch_state(host: &HostEntry, data: &Path) -> Result<Option<(WallTime, Vec<u8>)>, DeployError> {
    let path = data.join(CLUSTER_STATE);
    let script = format!("sudo test ! -e {0} || sudo cat {0}", shell_quote(path.display()));
    let output =
        Command::new("ssh").arg(&host.address).arg(script).stderr(Stdio::inherit()).output();
    let output = output.map_err(super::file_error(Path::new("ssh")))?;
    if !output.status.success() {
        let (region, program) = (host.region.clone(), "ssh".into());
        return Err(DeployError::Host { region, program, status: output.status });
    }
    if output.stdout.is_empty() {
        return Ok(None);
    }
    let taken = cryptorun_cli::read_cluster_state(output.stdout.as_slice(), &path)?.header.taken;
    Ok(Some((taken.wall, output.stdout)))
}

fn save_newest_state(
    states: Vec<(WallTime, Vec<u8>)>,
    out: &Path,
    nodes: usize,
) -> Result<Exit, DeployError> {
    let Some((taken, bytes)) = states.into_iter().max_by_key(|it| it.0) else {
        say!("no host has restored a backup; mount the backups' volume, and run this again");
        return Ok(Exit::CheckFailed);
    };
    let path = out.join(CLUSTER_STATE);
    cryptorun_platform::disk::private::write(&path, &bytes).map_err(super::file_error(&path))?;
    let path = shell_quote(path.display());
    say!(
        "the cluster's state of {taken} is in {path}; run: cryptorun cluster restore --from {path} --expect {nodes}"
    );
    Ok(Exit::Done)
}
