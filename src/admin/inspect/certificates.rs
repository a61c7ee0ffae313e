//! Checks a process's certificate files against its settings.

use super::{Process, Settings};
use crate::pki::{load_on_trial, wall_time};
use cryptorun_cli::commands::doctor::{Finding, FindingBuilder};
use cryptorun_control::caller::node_number;
use cryptorun_platform::tls::{TlsFiles, TlsStore, error_chain};
use std::io::ErrorKind;
use std::sync::Arc;

/// Returns a failure for the first certificate file that cannot be opened.
pub(super) fn find_unreadable_file(process: &Process<'_>) -> Option<Finding> {
    let TlsFiles { cert, key, ca, crl } = &process.tls;
    let own = match process.tls.enrollment().filter(|_| !cert.exists()) {
        Some(_) => &[][..],
        None => &[("cert", cert), ("key", key)],
    };
    let mut files =
        own.iter().copied().chain([("ca", ca)]).chain(crl.iter().map(|crl| ("crl", crl)));
    let (name, path, error) =
        files.find_map(|(name, path)| Some((name, path, std::fs::File::open(path).err()?)))?;
    let fix = match error.kind() {
        ErrorKind::PermissionDenied => "run this as root or as the service's user",
        _ => "put the file there, or correct the path",
    };
    let probe = FindingBuilder::new("certificate", process.file.display());
    Some(probe.fail(format!("tls.{name}: cannot read {}: {error}", path.display()), fix))
}

/// Checks a process's certificate files. Returns the findings, and also the loaded TLS credentials if the process could
/// start with them.
pub(super) fn check(
    process: &Process<'_>,
    settings: &Settings,
) -> (Vec<Finding>, Option<Arc<TlsStore>>) {
    let probe = FindingBuilder::new("certificate", process.file.display());
    let unusable = |message: String, fix: &str| (vec![probe.fail(message, fix)], None);
    let tls = match load_on_trial(process.tls.clone()) {
        Ok(tls) => tls,
        Err(error) => {
            return unusable(error_chain(&error), "correct the files, or install a renewed bundle");
        }
    };
    let id = tls.id();
    let is_own_number = process.node.is_none_or(|node| node_number(&id.id) == Some(node));
    if id.class != process.class || id.region != process.region.as_str() || !is_own_number {
        let number = process.node.map(|node| format!(" {node}")).unwrap_or_default();
        let Process { class, region, .. } = process;
        let message = format!("the certificate is for {id}, not for {class}{number} in {region}");
        return unusable(message, "use this process's own certificate, or correct the settings");
    }
    if let Some((_, cluster)) =
        settings.cluster.as_ref().filter(|(_, cluster)| cluster.name != id.cluster)
    {
        let message =
            format!("the certificate is for cluster {}, not for {}", id.cluster, cluster.name);
        return unusable(message, "use this cluster's certificate, or correct `cluster`");
    }
    let mut findings = vec![probe.ok(format!("{id}, valid until {}", wall_time(tls.not_after())))];
    let due = tls.expiry_warnings().into_iter();
    findings.extend(due.map(|warning| {
        probe.warn(format!("the {warning}"), "run `cryptorun pki renew` and install the bundle")
    }));
    if tls.host_names().is_empty() {
        findings.push(probe.warn(
            "the certificate has no host name, so curl and Prometheus cannot verify it",
            "issue it with --host NAME",
        ));
    }
    (findings, Some(tls))
}
