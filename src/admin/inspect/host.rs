//! Checks a process's data folder and ports on this machine.

use super::Process;
use cryptorun_cli::commands::doctor::{Finding, FindingBuilder};
use cryptorun_platform::listener::listen;
use cryptorun_platform::tls::{Expect, Protocol, TlsStore};
use cryptorun_view::args::shell_quote;
use rustix::fs::{Access, access, statvfs};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const GIB: u64 = 1 << 30;
/// With less free disk space than this, a node or worker will soon fail to write.
const FREE_BYTES_MIN: u64 = GIB;
/// The warning threshold for free disk space. The event log alone grows to 8 GiB by default.
const FREE_BYTES_LOW: u64 = 10 * GIB;

pub(super) fn check_disk(process: &Process<'_>) -> Option<Finding> {
    let probe = FindingBuilder::new("disk", process.data.display());
    let path = std::path::absolute(process.data).ok()?;
    let (folder, found) = path.ancestors().find_map(|it| Some((it, it.metadata().ok()?)))?;
    if !found.is_dir() {
        return Some(probe.fail(format!("{} is not a folder", folder.display()), "correct `data`"));
    }
    if let Err(error) = access(folder, Access::WRITE_OK) {
        let message = format!("cannot write to {}: {error}", folder.display());
        return Some(probe.fail(
            message,
            "give the folder to the service's user, and run this as that user or as root",
        ));
    }
    // The access check always passes for root, so also check for the service user, who owns the private key.
    let service_user = process.tls.key.metadata().map(|key| key.uid()).ok().filter(|uid| *uid != 0);
    if let Some(uid) = service_user
        .filter(|uid| folder == path && found.uid() != *uid && found.mode() & 0o022 == 0)
    {
        let message =
            format!("belongs to user {}, but the process runs as user {uid}", found.uid());
        return Some(
            probe.fail(message, format!("chown -R {uid} {}", shell_quote(path.display()))),
        );
    }
    let lock = path.join("lock").metadata().ok();
    if let Some(uid) = lock.map(|it| if found.uid() == 0 { it.uid() } else { found.uid() })
        && let Some((file, owner)) = file_of_another_user(&path, uid)
    {
        let message =
            format!("{} belongs to user {owner}, so the process cannot use it", file.display());
        return Some(
            probe.fail(message, format!("chown -R {uid} {}", shell_quote(path.display()))),
        );
    }
    let free = match statvfs(folder) {
        Ok(space) => space.f_bavail.saturating_mul(space.f_frsize),
        Err(error) => {
            return Some(
                probe.fail(format!("cannot read the free space: {error}"), "check the mount"),
            );
        }
    };
    let (message, fix) =
        (format!("{:.1} GiB free", free as f64 / GIB as f64), "free space, or enlarge the disk");
    Some(match free {
        ..FREE_BYTES_MIN => probe.fail(message, fix),
        FREE_BYTES_MIN..FREE_BYTES_LOW => probe.warn(message, fix),
        _ => probe.ok(format!("writable, {message}")),
    })
}

/// Returns a file or folder below `folder` that only a user other than `uid` may use, and that user.
fn file_of_another_user(folder: &Path, uid: u32) -> Option<(PathBuf, u32)> {
    let mut entries = folder.read_dir().ok()?.flatten().filter(|it| it.file_name() != "lost+found");
    entries.find_map(|entry| match entry.metadata().ok()? {
        it if uid != 0 && it.uid() != uid && it.mode() & 0o044 == 0 => {
            Some((entry.path(), it.uid()))
        }
        it => it.is_dir().then(|| file_of_another_user(&entry.path(), uid))?,
    })
}

pub(super) async fn check_ports(
    process: &Process<'_>,
    tls: Option<&Arc<TlsStore>>,
) -> Vec<Finding> {
    let (role, all) = (process.class, FindingBuilder::new("port", process.file.display()));
    if let Some(tls) = tls
        && is_running(process.listeners[0].1, tls).await
    {
        return vec![all.ok(format!("the {role} is running and listening"))];
    }
    let check = |(key, address): &(&str, SocketAddr)| {
        let error = listen(*address).err()?;
        let fix = match error.kind() {
            ErrorKind::AddrInUse => format!(
                "find its user with `ss -ltnp 'sport = {}'`, or choose another port",
                address.port()
            ),
            _ => "use an address of this machine, or 0.0.0.0".to_owned(),
        };
        Some(all.fail(format!("listen.{key}: cannot listen on {address}: {error}"), fix))
    };
    let failures: Vec<Finding> = process.listeners.iter().filter_map(check).collect();
    let idle = || {
        all.warn(
            format!("the ports are free, so the {role} is not running"),
            format!("systemctl start cryptorun-{role}"),
        )
    };
    if failures.is_empty() { vec![idle()] } else { failures }
}

/// Returns whether a process with the identity in `tls` listens at `address`.
async fn is_running(mut address: SocketAddr, tls: &Arc<TlsStore>) -> bool {
    if address.ip().is_unspecified() {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    let id = tls.id();
    let expect = Expect::any_of(&id.cluster, &[id.class]).in_region(&id.region).with_id(&id.id);
    tls.client(expect, Protocol::Http)
        .dial(&address.to_string(), super::peers::TIMEOUT)
        .await
        .is_ok()
}
