//! The Helm chart, and the values and Secrets of the regions that run on Kubernetes.

use super::bundles::Bundles;
use super::file::{Deployment, HostEntry, PROMETHEUS};
use super::settings::{merged, ordered_mapping, to_yaml};
use super::{DeployError, file_error};
use cryptorun_control::settings::sources_beside;
use cryptorun_platform::identity::IdentityClass;
use cryptorun_platform::settings::{Reader, SettingsProblems};
use cryptorun_platform::text::{self, InvalidBytes};
use cryptorun_platform::tls::ENROLLMENT_FILE;
use cryptorun_view::args::shell_quote;
use cryptorun_view::contexts::BUNDLE_FILE;
use cryptorun_worker::app::backup::Destination;
use serde_json::json;
use serde_yaml_ng::{Mapping, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

macro_rules! chart_files {
    ($($name:literal),*) => {
        [$(($name, include_str!(concat!("../../../packaging/chart/", $name)))),*]
    };
}

/// The chart's `alerts.yaml` is left out: it is a symbolic link, which not every checkout keeps.
const CHART: [(&str, &str); 10] = chart_files![
    "Chart.yaml",
    "values.yaml",
    "values.schema.json",
    "templates/_helpers.tpl",
    "templates/disruption-budget.yaml",
    "templates/network-policy.yaml",
    "templates/prometheus.yaml",
    "templates/service.yaml",
    "templates/settings.yaml",
    "templates/statefulsets.yaml"
];
pub const CHART_FOLDER: &str = "chart";
const SCHEMA_FILE: &str = "values.schema.json";
/// A region's values, and the values that hold its secrets.
const VALUES_FILE: &str = "values.yaml";
const SECRETS_FILE: &str = "secrets.yaml";
/// The manifest of a service's Secret, for the pods of the user's own programs.
const SERVICE_SECRET_FILE: &str = "secret.yaml";
/// The folder in which a service's pod keeps its key.
const SERVICE_KEY_FOLDER: &str = "/var/lib/cryptorun/tls/service";
/// The settings that the chart's volumes and ports depend on.
const FIXED_SETTINGS: [&str; 3] = ["data", "tls", "listen"];

/// The files of a Secret, by name.
type SecretFiles = BTreeMap<&'static str, String>;

/// Asks `r` for every key in the chart's schema, so that it reports any other key as unknown.
pub fn request_known_values(r: &Reader) {
    fn request(r: &Reader, part: &serde_json::Value, schema: &serde_json::Value) {
        for (key, inner) in part["properties"].as_object().into_iter().flatten() {
            let shared =
                inner["$ref"].as_str().and_then(|it| schema.pointer(it.strip_prefix('#')?));
            let inner = shared.unwrap_or(inner);
            if r.has(key) && inner["properties"].is_object() {
                request(&r.map(key), inner, schema);
            }
        }
    }
    let schema = CHART.iter().find(|(name, _)| *name == SCHEMA_FILE);
    let schema = schema.and_then(|(_, text)| serde_json::from_str(text).ok()).unwrap_or_default();
    request(r, &schema, &schema);
}

/// Returns the chart's values for a region, without its settings files and keys.
pub fn values(
    deployment: &Deployment,
    host: &HostEntry,
    backup: Option<&Destination>,
) -> Result<Mapping, SettingsProblems> {
    let refuse = |reason: &str| {
        let reason = format!("{} runs on Kubernetes, so {reason}", host.region);
        Err(SettingsProblems::whole_file(&deployment.path.display().to_string(), reason))
    };
    let (common, own) = (&deployment.overrides, &host.overrides);
    for (role, keys) in
        [common, own].iter().flat_map(|it| [("node", &it.node), ("worker", &it.worker)])
    {
        if let Some(key) = FIXED_SETTINGS.iter().find(|key| keys.contains_key(**key)) {
            return refuse(&format!("the chart sets `{role}.{key}`; remove that key"));
        }
    }
    if let Some(service) = service_with_taken_secret(deployment, host) {
        return refuse(&format!(
            "the Secret {} has another owner; rename the service {service}",
            secret_name(&service)
        ));
    }
    let folder = match backup {
        Some(Destination::Folder(folder)) => Some(folder),
        _ => None,
    };
    let [nodes, workers] = deployment.scrape_targets();
    let derived = ordered_mapping([
        ("region", json!(host.region)),
        ("basePort", json!(host.base_port)),
        ("backup", json!({ "folder": folder })),
        ("prometheus", json!({ "targets": { "node": nodes, "worker": workers } })),
    ]);
    let given = common.kubernetes.iter().chain(&own.kubernetes);
    let values = given.fold(derived, |values, more| merged(values, [more]));
    let is_text = |it: Option<&Value>| it.and_then(Value::as_str).is_some_and(|it| !it.is_empty());
    let has_own_secret = |role: &&str| {
        is_text(values.get(*role).and_then(|it| it.get("existingSecret")?.get("name")))
    };
    let claim = values.get("backup").and_then(|it| it.get("claim"));
    // The parsed folder has already been resolved against this machine's folder.
    let written_folder =
        [own, common].into_iter().find_map(|it| it.worker.get("backup")?.get("folder")?.as_str());
    if !is_text(values.get("image")) {
        refuse("`kubernetes.image` must name the image in your registry")
    } else if deployment.certificates.own_ca.is_some()
        && !["node", "worker"].iter().all(has_own_secret)
    {
        refuse(
            "your own CA must issue its certificates there; set `existingSecret.name` under `kubernetes.node` and `kubernetes.worker`",
        )
    } else if folder.is_some() && !is_text(claim) {
        refuse("`kubernetes.backup.claim` must name the volume claim for `worker.backup.folder`")
    } else if written_folder.is_some_and(|it| !it.starts_with('/')) {
        refuse("`worker.backup.folder` must be an absolute path")
    } else {
        Ok(values)
    }
}

/// Writes a region's values.
pub fn write_region(
    bundles: &mut Bundles<'_>,
    folder: &Path,
    values: &Mapping,
    [node, worker]: [&str; 2],
) -> Result<(), DeployError> {
    let deployment = bundles.deployment;
    // A ConfigMap holds UTF-8, and the user's file may be UTF-16.
    let sources = sources_beside(&deployment.path).map(|path| Reader::open(&path)).transpose()?;
    let sources = sources.and_then(|it| Some(to_yaml(it.raw()?.as_mapping()?)));
    let settings = ordered_mapping([
        ("node", json!({ "settings": node })),
        ("worker", json!({ "settings": worker })),
        ("dataSources", json!(sources)),
    ]);
    bundles
        .write_public(folder.join(VALUES_FILE), &to_yaml(&merged(values.clone(), [&settings])))?;

    let mut owners: Vec<(&str, PathBuf, PathBuf)> =
        ["node", "worker"].map(|role| (role, folder.to_owned(), folder.join(role))).into();
    if values.get("prometheus").and_then(|it| it.get("enabled")?.as_bool()).unwrap_or(false) {
        let bundle = bundles.user_folder(PROMETHEUS);
        bundles.installed_by_chart.insert(bundle.clone());
        owners.push(("prometheus", bundle.clone(), bundle));
    }
    let mut secrets = BTreeMap::new();
    for (name, bundle, keys) in owners {
        secrets.insert(name, secret_files(&bundle, &keys)?);
    }
    let secrets = ordered_mapping([
        ("secretsRegion", json!(values.get("region"))),
        ("secrets", json!(secrets)),
    ]);
    bundles.write_if_changed(folder.join(SECRETS_FILE), &to_yaml(&secrets), 0o600)
}

/// Writes the chart, and a Secret into the bundle of each service.
pub fn write_chart_and_services(bundles: &mut Bundles<'_>) -> Result<(), DeployError> {
    for (name, text) in CHART.into_iter().chain([("alerts.yaml", super::bundles::ALERTING_RULES)]) {
        bundles.write_public(bundles.out.join(CHART_FOLDER).join(name), text)?;
    }
    for identity in bundles.identities.clone() {
        if identity.id.class != IdentityClass::Service {
            continue;
        }
        let files = secret_files(&identity.bundle, &identity.folder)?;
        let secret = ordered_mapping([
            ("apiVersion", json!("v1")),
            ("kind", json!("Secret")),
            ("metadata", json!({ "name": secret_name(&identity.id.id) })),
            ("stringData", json!(files)),
        ]);
        let path = identity.bundle.join(SERVICE_SECRET_FILE);
        bundles.write_if_changed(path, &to_yaml(&secret), 0o600)?;
    }
    Ok(())
}

/// Returns the command that installs or updates a region from its bundle.
pub fn helm_command(out: &Path, bundle: &Path, region: &str) -> String {
    let [chart, values, secrets] =
        [out.join(CHART_FOLDER), bundle.join(VALUES_FILE), bundle.join(SECRETS_FILE)]
            .map(|path| shell_quote(path.display()));
    format!(
        "helm upgrade --install cryptorun {chart} --kube-context {region} -f {values} -f {secrets}"
    )
}

/// Returns the command that installs or updates a service's Secret in a region.
pub fn kubectl_command(bundle: &Path, region: &str) -> String {
    let path = bundle.join(SERVICE_SECRET_FILE);
    format!("kubectl --context {region} apply -f {}", shell_quote(path.display()))
}

fn secret_name(owner: &str) -> String {
    let name = owner.to_lowercase().replace(['_', '.'], "-");
    format!("cryptorun-{}", name.trim_end_matches('-'))
}

/// Returns a service whose Secret would replace one of the chart or of another service in the region.
fn service_with_taken_secret(deployment: &Deployment, host: &HostEntry) -> Option<String> {
    let users = deployment.read_users.iter().filter(|user| user.name != PROMETHEUS);
    let users = users.filter_map(|user| Some(user.name.strip_prefix("service:")?.to_owned()));
    let candidates =
        deployment.service_regions().into_iter().filter(|(_, region)| *region == host.region);
    let services: BTreeSet<String> = users.chain(candidates.map(|(service, _)| service)).collect();
    let mut taken = BTreeSet::from(["node", "worker", "prometheus"].map(secret_name));
    services.into_iter().find(|service| !taken.insert(secret_name(service)))
}

/// Reads those of an identity's files that exist. With an enrollment, the pod creates its key on its own volume.
fn secret_files(bundle: &Path, keys: &Path) -> Result<SecretFiles, DeployError> {
    let enrolls = keys.join(ENROLLMENT_FILE).exists();
    let own: &[&str] = if enrolls { &[ENROLLMENT_FILE] } else { &["cert.pem", "key.pem"] };
    let shared = ["ca.pem", "crl.pem", BUNDLE_FILE].map(|name| (name, bundle.join(name)));
    let present = own
        .iter()
        .map(|name| (*name, keys.join(name)))
        .chain(shared)
        .filter(|(_, path)| path.exists());
    let mut files = present
        .map(|(name, path)| Ok((name, read_text(&path)?)))
        .collect::<Result<SecretFiles, DeployError>>()?;
    if let Some(context) = files.get_mut(BUNDLE_FILE).filter(|_| enrolls) {
        for name in ["cert.pem", "key.pem"] {
            *context =
                context.replace(&format!(": {name}"), &format!(": {SERVICE_KEY_FOLDER}/{name}"));
        }
    }
    Ok(files)
}

fn read_text(path: &Path) -> Result<String, DeployError> {
    text::read(path, InvalidBytes::Replace).map_err(file_error(path))
}
