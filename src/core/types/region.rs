//! Region names, their aliases, and a region's connectivity state.

use crate::types::name::Name;
use crate::types::parse::ParseError;
use serde::{Deserialize, Serialize};
use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt;

/// The canonical name of a region, such as `us-east-1`. User input goes through [`resolve`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(value_type = String))]
pub struct RegionName(pub Name);

impl RegionName {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<&str> for RegionName {
    fn from(text: &str) -> Self {
        Self(text.into())
    }
}

impl From<String> for RegionName {
    fn from(text: String) -> Self {
        Self(text.into())
    }
}

impl Borrow<str> for RegionName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for RegionName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// The built-in aliases of each region, which apply unless the configuration overrides them.
pub const SHIPPED_ALIASES: [(&str, &[&str]); 3] = [
    ("us-east-1", &["us-east"]),
    ("us-west-2", &["us-west"]),
    ("eu-west-1", &["eu-west", "eu-central"]),
];

/// Resolves user input to a region by name or alias, ignoring case.
///
/// # Errors
/// Returns a message that lists the known regions and suggests a similar name, if there is one.
pub fn resolve(
    typed: &str,
    known: &BTreeMap<RegionName, Vec<String>>,
) -> Result<RegionName, ParseError> {
    if known.contains_key(typed) {
        return Ok(RegionName::from(typed));
    }
    let is_match = |(name, aliases): &(&RegionName, &Vec<String>)| {
        let mut names = aliases.iter().map(String::as_str).chain([name.as_str()]);
        names.any(|name| name.eq_ignore_ascii_case(typed))
    };
    if let Some((name, _)) = known.iter().find(is_match) {
        return Ok(name.clone());
    }
    let list: Vec<String> = known
        .iter()
        .map(|(name, aliases)| match aliases.is_empty() {
            true => name.to_string(),
            false => format!("{name} ({})", aliases.join(", ")),
        })
        .collect();
    let near = known
        .iter()
        .flat_map(|(name, aliases)| aliases.iter().map(String::as_str).chain([name.as_str()]))
        .map(|candidate| (strsim::levenshtein(typed, candidate), candidate))
        .min()
        .filter(|(distance, _)| *distance <= 3);
    let hint = near.map(|(_, name)| format!(". Did you mean {name}?")).unwrap_or_default();
    Err(ParseError::unknown_name("region", typed, &(list.join(", ") + &hint)))
}

/// A region's connectivity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Link {
    /// Connected to a quorum.
    #[default]
    Connected,
    /// Cut off. Local ingestion continues, and its writes are marked for review.
    Isolated {
        /// The time at which the cluster detected the isolation.
        since: crate::types::time::LogTime,
    },
    /// Reconnected. Promotions to the region are blocked until its queues have drained.
    Reconciling {
        /// The number of queued records.
        queued: u64,
        /// The time at which `queued` last fell. After ten minutes without progress, the region counts as isolated again.
        progress: crate::types::time::LogTime,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    fn default_regions() -> BTreeMap<RegionName, Vec<String>> {
        SHIPPED_ALIASES
            .iter()
            .map(|(name, aliases)| {
                ((*name).into(), aliases.iter().map(|a| a.to_string()).collect())
            })
            .collect()
    }

    #[test]
    fn aliases_resolve_and_typos_list_the_known_regions() {
        assert_eq!(resolve("eu-central", &default_regions()).unwrap().as_str(), "eu-west-1");
        assert_eq!(resolve("US-East", &default_regions()).unwrap().as_str(), "us-east-1");
        assert_eq!(resolve("US-WEST-2", &default_regions()).unwrap().as_str(), "us-west-2");
        assert_eq!(
            resolve("us-est", &default_regions()).unwrap_err().to_string(),
            "no region 'us-est'; known: eu-west-1 (eu-west, eu-central), us-east-1 (us-east), \
             us-west-2 (us-west). Did you mean us-east?"
        );
    }
}
