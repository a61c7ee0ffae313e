//! The serialized forms of [`ClusterConfig`].
//!
//! Released programs store it in bincode, which cannot skip a field. A configuration without `market` keeps their
//! bytes. One with it sets [`EXTENDED`] in `version` and appends the field.

use super::ClusterConfig;
use serde::de::{self, SeqAccess, Visitor};
use serde::ser::SerializeTuple;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;

const EXTENDED: u64 = 1 << 63;
const FIELDS: usize = 10;

impl Serialize for ClusterConfig {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() {
            return Self::serialize(self, to);
        }
        let Self {
            version,
            name,
            timing,
            regions,
            people,
            scopes,
            limits,
            notify,
            traffic,
            market,
        } = self;
        let flag = if market.is_empty() { 0 } else { EXTENDED };
        let mut fields = to.serialize_tuple(FIELDS)?;
        fields.serialize_element(&((version & !EXTENDED) | flag))?;
        fields
            .serialize_element(&(name, timing, regions, people, scopes, limits, notify, traffic))?;
        if !market.is_empty() {
            fields.serialize_element(market)?;
        }
        fields.end()
    }
}

impl<'de> Deserialize<'de> for ClusterConfig {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        match from.is_human_readable() {
            true => Self::deserialize(from),
            false => from.deserialize_tuple(FIELDS, Binary),
        }
    }
}

struct Binary;

impl<'de> Visitor<'de> for Binary {
    type Value = ClusterConfig;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a cluster configuration")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<ClusterConfig, A::Error> {
        let short = || de::Error::custom("the configuration is truncated");
        let flagged: u64 = fields.next_element()?.ok_or_else(short)?;
        let (name, timing, regions, people, scopes, limits, notify, traffic) =
            fields.next_element()?.ok_or_else(short)?;
        let market = match flagged & EXTENDED {
            0 => Default::default(),
            _ => fields.next_element()?.ok_or_else(short)?,
        };
        let version = flagged & !EXTENDED;
        Ok(ClusterConfig {
            version,
            name,
            timing,
            regions,
            people,
            scopes,
            limits,
            notify,
            traffic,
            market,
        })
    }
}

/// Before cluster version 3 a hash of this text is part of the state, so an empty `market` is left out.
impl fmt::Debug for ClusterConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("ClusterConfig");
        fields
            .field("version", &self.version)
            .field("name", &self.name)
            .field("timing", &self.timing)
            .field("regions", &self.regions)
            .field("people", &self.people)
            .field("scopes", &self.scopes)
            .field("limits", &self.limits)
            .field("notify", &self.notify)
            .field("traffic", &self.traffic);
        if !self.market.is_empty() {
            fields.field("market", &self.market);
        }
        fields.finish()
    }
}
