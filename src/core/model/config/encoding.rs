//! The serialized forms of [`ClusterConfig`] and [`Listing`].
//!
//! Released programs store the configuration in bincode, which cannot skip a field. A configuration without `market`,
//! `services`, `detection` and `retention` encodes to the same bytes as in those programs. Each of these fields that is
//! present sets a flag in `version` and is appended. A listing does the same with the byte that was its `quotes`.

use super::ClusterConfig;
use super::market::Listing;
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

const STORES_QUOTES: u8 = 1;
const STORES_LIQUIDITY: u8 = 1 << 1;
const HAS_RULE: u8 = 1 << 2;
const HAS_LOOKBACK: u8 = 1 << 3;
const LISTING_FLAGS: u8 = STORES_QUOTES | STORES_LIQUIDITY | HAS_RULE | HAS_LOOKBACK;
const LISTING_FIELD_COUNT: usize = 3;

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

impl Serialize for Listing {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() {
            return Self::serialize(self, to);
        }
        let Self { symbols, venues, quotes, rule, lookback, liquidity } = self;
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        let flags = flag(*quotes, STORES_QUOTES)
            | flag(*liquidity, STORES_LIQUIDITY)
            | flag(rule.is_some(), HAS_RULE)
            | flag(lookback.is_some(), HAS_LOOKBACK);
        let mut fields = to.serialize_tuple(LISTING_FIELD_COUNT)?;
        fields.serialize_element(&(symbols, venues, flags))?;
        if let Some(rule) = rule {
            fields.serialize_element(rule)?;
        }
        if let Some(lookback) = lookback {
            fields.serialize_element(lookback)?;
        }
        fields.end()
    }
}

impl<'de> Deserialize<'de> for Listing {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        match from.is_human_readable() {
            true => Self::deserialize(from),
            false => from.deserialize_tuple(LISTING_FIELD_COUNT, ListingVisitor),
        }
    }
}

struct ListingVisitor;

impl<'de> Visitor<'de> for ListingVisitor {
    type Value = Listing;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a scope's symbols and venues")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<Listing, A::Error> {
        let (symbols, venues, flags): (_, _, u8) = required(&mut fields)?;
        if flags & !LISTING_FLAGS != 0 {
            return Err(de::Error::custom("a scope has settings of a newer program"));
        }
        let has = |flag: u8| flags & flag != 0;
        let rule = has(HAS_RULE).then(|| required(&mut fields)).transpose()?;
        let lookback = has(HAS_LOOKBACK).then(|| required(&mut fields)).transpose()?;
        let (quotes, liquidity) = (has(STORES_QUOTES), has(STORES_LIQUIDITY));
        Ok(Listing { symbols, venues, quotes, rule, lookback, liquidity })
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

/// Omits the newer fields when they are unset, as the text of [`ClusterConfig`] does.
impl fmt::Debug for Listing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Listing");
        fields
            .field("symbols", &self.symbols)
            .field("venues", &self.venues)
            .field("quotes", &self.quotes);
        if let Some(rule) = &self.rule {
            fields.field("rule", rule);
        }
        if let Some(lookback) = &self.lookback {
            fields.field("lookback", lookback);
        }
        if self.liquidity {
            fields.field("liquidity", &self.liquidity);
        }
        fields.finish()
    }
}
