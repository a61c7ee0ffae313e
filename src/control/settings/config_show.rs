//! Parses the output of `config show -o json` or `-o yaml` as a configuration file.
//!
//! The input is converted to the `cluster.yaml` format first, so that it passes the same validation.

use super::cluster::cluster;
use super::writer::write_cluster;
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_platform::settings::{Reader, SettingsProblems};
use serde_json::{Map, Value as Json};
use serde_yaml_ng::Value;

/// Keys that only the output of `config show` has.
const KEYS: [&str; 2] = ["name", "timing"];

pub(super) fn is_config_show_output(file: &Reader) -> bool {
    KEYS.iter().all(|key| file.raw().is_some_and(|value| value.get(key).is_some()))
}

/// Parses and validates the output of `config show`.
pub(super) fn read(file: &Reader) -> Result<ClusterConfig, SettingsProblems> {
    let name = file.file();
    let broken = |reason: String| SettingsProblems::whole_file(&name, reason);
    let given =
        file.raw().and_then(json).ok_or_else(|| broken("has a key that is not text".into()))?;
    let config: ClusterConfig = serde_json::from_value(given.clone())
        .map_err(|error| broken(format!("looks like the output of config show, but {error}")))?;
    let known = serde_json::to_value(&config).map_err(|error| broken(error.to_string()))?;
    if let Some(key) = find_unknown_key(&given, &known, "") {
        return Err(broken(format!("has {key}, which is not a known key")));
    }
    let checked = Reader::parse(&name, &write_cluster(&config))?.build(|r| cluster(r, None))?;
    // Keep the timings as given. The cluster itself manages its version and timings, so no file can change them.
    let checked = ClusterConfig { timing: config.timing, ..checked };
    match (ClusterConfig { version: checked.version, ..config }) == checked {
        true => Ok(checked),
        false => Err(broken("has values that cluster.yaml cannot express".into())),
    }
}

/// Converts YAML to JSON. A YAML tag, which marks a driver's kind, becomes an object key.
fn json(value: &Value) -> Option<Json> {
    Some(match value {
        Value::Tagged(tagged) => {
            let name = tagged.tag.to_string().trim_start_matches('!').to_owned();
            Json::Object(Map::from_iter([(name, json(&tagged.value)?)]))
        }
        Value::Sequence(items) => Json::Array(items.iter().map(json).collect::<Option<_>>()?),
        Value::Mapping(entries) => {
            let entry =
                |(key, value): (&Value, &Value)| Some((key.as_str()?.to_owned(), json(value)?));
            Json::Object(entries.iter().map(entry).collect::<Option<_>>()?)
        }
        scalar => serde_json::to_value(scalar).ok()?,
    })
}

/// Returns the path of the first key that parsing ignored. Ignoring a key could silently drop a safety setting.
fn find_unknown_key(given: &Json, known: &Json, path: &str) -> Option<String> {
    match (given, known) {
        (Json::Object(given), Json::Object(known)) => given.iter().find_map(|(key, value)| {
            let path = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
            match known.get(key) {
                Some(known) => find_unknown_key(value, known, &path),
                // Serialization may omit null values.
                None => (!value.is_null()).then_some(path),
            }
        }),
        (Json::Array(given), Json::Array(known)) => {
            given.iter().zip(known).find_map(|(given, known)| find_unknown_key(given, known, path))
        }
        _ => None,
    }
}
