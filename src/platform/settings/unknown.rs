//! Detects unknown settings keys and suggests the closest known key.

use super::document::EXTENSION_KEY_PREFIX;
use super::{SettingsProblem, display_value, join};
use serde_yaml_ng::Value;
use std::collections::BTreeMap;

/// Recursively adds a problem to `found` for each key in the file that the program never asked for.
pub(super) fn unknown_keys(
    value: &Value,
    path: &str,
    requested: &BTreeMap<String, bool>,
    found: &mut Vec<SettingsProblem>,
) {
    match value {
        Value::Mapping(entries) => {
            for (key, inner) in entries {
                let name = key.as_str().map_or_else(|| display_value(key), str::to_owned);
                if path.is_empty() && name.starts_with(EXTENSION_KEY_PREFIX) {
                    continue;
                }
                let at = join(path, &name);
                match requested.get(&at) {
                    Some(true) => unknown_keys(inner, &at, requested, found),
                    Some(false) => {}
                    None => found.push(SettingsProblem {
                        example: suggest_key(path, &name, requested),
                        key: at,
                        value: String::new(),
                        reason: "is not a known key".into(),
                    }),
                }
            }
        }
        Value::Sequence(items) => {
            for (at, inner) in items.iter().enumerate() {
                unknown_keys(inner, &format!("{path}[{at}]"), requested, found);
            }
        }
        _ => {}
    }
}

/// Returns the known sibling key that is most similar to `name`, or an empty string if none is close.
fn suggest_key(path: &str, name: &str, requested: &BTreeMap<String, bool>) -> String {
    let prefix = if path.is_empty() { String::new() } else { format!("{path}.") };
    requested
        .keys()
        .filter_map(|known| known.strip_prefix(&prefix))
        .filter(|known| !known.contains(['.', '[']))
        .map(|known| (strsim::levenshtein(name, known), known))
        .filter(|(far, known)| *far <= known.len().max(3) / 3)
        .min()
        .map(|(_, known)| known.to_owned())
        .unwrap_or_default()
}
