//! The serialized forms of [`ClusterConfig`].
//!
//! Released programs store the configuration in bincode, which cannot skip a field. A configuration without `market`,
//! `services`, `detection` and `retention` encodes to the same bytes as in those programs. Each of these fields that is
//! present sets a flag in `version` and is appended.

use super::ClusterConfig;
use serde::de::{self, SeqAccess, Visitor};
use serde::ser::SerializeTuple;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;

const HAS_MARKET: u64 = 1 << 63;
const HAS_SERVICES: u64 = 1 << 62;
const HAS_DETECTION: u64 = 1 << 61;
const HAS_RETENTION: u64 = 1 << 60;
const OPTIONAL_FIELD_FLAGS: u64 = HAS_MARKET | HAS_SERVICES | HAS_DETECTION | HAS_RETENTION;
const FIELD_COUNT: usize = 13;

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
            services,
            detection,
            retention,
        } = self;
        let flag = |is_empty: bool, flag: u64| if is_empty { 0 } else { flag };
        let flags = flag(market.is_empty(), HAS_MARKET)
            | flag(services.is_empty(), HAS_SERVICES)
            | flag(detection.is_empty(), HAS_DETECTION)
            | flag(retention.is_empty(), HAS_RETENTION);
        let mut fields = to.serialize_tuple(FIELD_COUNT)?;
        fields.serialize_element(&((version & !OPTIONAL_FIELD_FLAGS) | flags))?;
        fields
            .serialize_element(&(name, timing, regions, people, scopes, limits, notify, traffic))?;
        if !market.is_empty() {
            fields.serialize_element(market)?;
        }
        if !services.is_empty() {
            fields.serialize_element(services)?;
        }
        if !detection.is_empty() {
            fields.serialize_element(detection)?;
        }
        if !retention.is_empty() {
            fields.serialize_element(retention)?;
        }
        fields.end()
    }
}

impl<'de> Deserialize<'de> for ClusterConfig {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        match from.is_human_readable() {
            true => Self::deserialize(from),
            false => from.deserialize_tuple(FIELD_COUNT, BinaryVisitor),
        }
    }
}

struct BinaryVisitor;

impl<'de> Visitor<'de> for BinaryVisitor {
    type Value = ClusterConfig;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a cluster configuration")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<ClusterConfig, A::Error> {
        let flagged: u64 = required(&mut fields)?;
        let (name, timing, regions, people, scopes, limits, notify, traffic) =
            required(&mut fields)?;
        let market = optional(&mut fields, flagged & HAS_MARKET)?;
        let services = optional(&mut fields, flagged & HAS_SERVICES)?;
        let detection = optional(&mut fields, flagged & HAS_DETECTION)?;
        let retention = optional(&mut fields, flagged & HAS_RETENTION)?;
        let version = flagged & !OPTIONAL_FIELD_FLAGS;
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
            services,
            detection,
            retention,
        })
    }
}

fn required<'de, A: SeqAccess<'de>, T: Deserialize<'de>>(fields: &mut A) -> Result<T, A::Error> {
    fields.next_element()?.ok_or_else(|| de::Error::custom("the configuration is truncated"))
}

/// Reads the next field of the binary encoding if `flag` marks that field as present.
fn optional<'de, A, T>(fields: &mut A, flag: u64) -> Result<T, A::Error>
where
    A: SeqAccess<'de>,
    T: Deserialize<'de> + Default,
{
    if flag == 0 { Ok(T::default()) } else { required(fields) }
}

/// Before cluster version 3, a hash of this `Debug` text is part of the state, so newer fields are omitted when empty.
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
        if !self.services.is_empty() {
            fields.field("services", &self.services);
        }
        if !self.detection.is_empty() {
            fields.field("detection", &self.detection);
        }
        if !self.retention.is_empty() {
            fields.field("retention", &self.retention);
        }
        fields.finish()
    }
}
