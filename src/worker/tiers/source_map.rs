//! Serializes a map by source as a list of pairs, because the keys of a JSON object must be strings.

use crate::ingest::model::Source;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeMap;

pub fn serialize<S: Serializer, T: Serialize>(
    map: &BTreeMap<Source, T>,
    to: S,
) -> Result<S::Ok, S::Error> {
    to.collect_seq(map)
}

pub fn deserialize<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    from: D,
) -> Result<BTreeMap<Source, T>, D::Error> {
    Ok(Vec::deserialize(from)?.into_iter().collect())
}
