//! Remembers which sources were recorded as resident, because their trades stay in the event log after their scope has
//! dropped them or has been retired.

use crate::ingest::model::Source;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::time::{Millis, WallTime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A removed source is still received for up to a minute and a half.
const RECEIVED_AFTER_REMOVAL: Millis = Millis::mins(2);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Residents(#[serde(with = "super::source_map")] BTreeMap<Source, Resident>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resident {
    pub scope: ScopeId,
    /// The time from which the source's trades are not resident; `None` while it is recorded as resident.
    pub until: Option<WallTime>,
}

impl Residents {
    pub fn get(&self, source: &Source) -> Option<&Resident> {
        self.0.get(source)
    }

    /// Returns the scopes that have recorded resident rows here.
    pub fn scopes(&self) -> impl Iterator<Item = &ScopeId> {
        self.0.values().map(|it| &it.scope)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records the sources that only resident scopes have at `now`, each with one of those scopes.
    pub fn record(&mut self, current: BTreeMap<Source, ScopeId>, now: WallTime) {
        for resident in self.0.values_mut() {
            resident.until.get_or_insert(now + RECEIVED_AFTER_REMOVAL);
        }
        let open = |(source, scope)| (source, Resident { scope, until: None });
        self.0.extend(current.into_iter().map(open));
    }
}
