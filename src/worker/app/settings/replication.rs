//! Parses the keys of `data_sources.yaml` that workers apply: conflict resolution and link lag thresholds.
//!
//! The `data_sources` setting gives the file's path; the default is next to `worker.yaml`. `config check` validates the
//! other keys.

use crate::tiers::hot::ConflictPolicy;
use cryptorun_core::types::time::Millis;
use cryptorun_platform::settings::{InvalidValue, Reader};
use std::path::Path;

const FILE: &str = "data_sources.yaml";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicationSettings {
    pub conflicts: ConflictPolicy,
    /// The delivery delay above which a hot tier (active-active) replication link is reported as lagging.
    pub active_active_lag: Millis,
    /// The delivery delay above which a warm or cold replica's link is reported as lagging.
    pub active_passive_lag: Millis,
}

impl Default for ReplicationSettings {
    fn default() -> Self {
        Self {
            conflicts: ConflictPolicy::default(),
            active_active_lag: Millis(500),
            active_passive_lag: Millis(5_000),
        }
    }
}

pub(super) fn read(r: &Reader, base: &Path) -> ReplicationSettings {
    let named = r.path("data_sources").example(FILE).optional().map(|path| base.join(path));
    let Some(path) = named.or(Some(base.join(FILE)).filter(|path| path.is_file())) else {
        return ReplicationSettings::default();
    };
    from_file(&path).unwrap_or_else(|why| {
        r.problem("data_sources", format!("names {}: {why}", path.display()), "");
        ReplicationSettings::default()
    })
}

fn from_file(path: &Path) -> Result<ReplicationSettings, InvalidValue> {
    let file = Reader::open(path).map_err(|error| error.to_string())?;
    let keys = file.map("cold").map("streaming").map("replication");
    let rule = keys.string("conflict_resolution").optional().map(|rule| rule.to_lowercase());
    let conflicts = match (rule.as_deref(), keys.string("primary_region").optional()) {
        (None | Some("timestamp_wins"), _) => ConflictPolicy::TimestampWins,
        (Some("manual_review"), _) => ConflictPolicy::ManualReview,
        (Some("primary_region_wins"), Some(region)) => {
            ConflictPolicy::PrimaryRegionWins(region.into())
        }
        (Some("primary_region_wins"), None) => {
            return Err("primary_region_wins needs primary_region".into());
        }
        (Some(rule), _) => {
            let known = "timestamp_wins, primary_region_wins or manual_review";
            return Err(format!("conflict_resolution is {rule}, not {known}").into());
        }
    };
    let lag = |policy: &str, default: Millis| {
        let keys = keys.map("policies").map(policy);
        match keys.integer("lag_threshold_ms").optional() {
            None if keys.has("lag_threshold_ms") => {
                Err(format!("{policy}.lag_threshold_ms is not a whole number"))
            }
            read => Ok(read.map_or(default, Millis)),
        }
    };
    let default = ReplicationSettings::default();
    Ok(ReplicationSettings {
        conflicts,
        active_active_lag: lag("active_active", default.active_active_lag)?,
        active_passive_lag: lag("active_passive", default.active_passive_lag)?,
    })
}
