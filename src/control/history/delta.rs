//! Delta encoding of history lines: a report or record that was written before is stored as its differences.
//!
//! Invariants:
//!  1. A file can be decoded from its first line, and its records from any full snapshot.
//!  2. A delta whose base is unknown is skipped, never guessed.
//!  3. Lines without delta encoding, as older versions wrote them, remain readable.

use super::{HistoryLine, LineBody, OwnReport, Records, difference};
use cryptorun_core::model::promotion::{Promotion, PromotionId};
use cryptorun_core::model::report::RegionRecord;
use cryptorun_core::model::scope::{Scope, ScopeId};
use cryptorun_core::model::session::{Session, SessionKey};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::WallTime;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// A delta-encoded line. Exactly one of `report_changes` and `changes` is set.
#[derive(Serialize, Deserialize)]
struct DeltaLine {
    at: WallTime,
    /// The differences from this node's previous report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    report_changes: Option<Value>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    changes: Option<Box<Changes>>,
}

/// Delta-encoded state machine records.
#[derive(Serialize, Deserialize)]
struct Changes {
    /// Records without an earlier version, stored in full.
    new: Records,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    regions: Deltas<RegionName>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    sessions: Deltas<SessionKey>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    scopes: Deltas<ScopeId>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    promotions: Deltas<PromotionId>,
}

/// Each record's differences from its last written version.
type Deltas<K> = BTreeMap<K, Value>;

/// The latest report and records, against which the next line is encoded or decoded.
#[derive(Default)]
pub(super) struct DeltaBase {
    last_report: Option<Value>,
    regions: RecordBases<RegionName>,
    sessions: RecordBases<SessionKey>,
    scopes: RecordBases<ScopeId>,
    promotions: RecordBases<PromotionId>,
}

impl DeltaBase {
    /// Encodes the next line and updates the base.
    pub fn write(&mut self, line: &HistoryLine) -> serde_json::Result<Vec<u8>> {
        let delta_line =
            |report_changes, changes| DeltaLine { at: line.at, report_changes, changes };
        match &line.what {
            LineBody::Report(own) => {
                let now = serde_json::to_value(own)?;
                let before = self.last_report.replace(now.clone());
                match before.filter(|before| before.get("region") == now.get("region")) {
                    Some(before) => {
                        let delta = difference::diff_values(&before, &now);
                        serde_json::to_vec(&delta_line(Some(delta), None))
                    }
                    None => serde_json::to_vec(line),
                }
            }
            LineBody::Late(_) => serde_json::to_vec(line),
            LineBody::Records(records) if records.whole => {
                self.reset_to_snapshot(records);
                serde_json::to_vec(line)
            }
            LineBody::Records(records) => {
                let changes = self.encode_deltas(records);
                serde_json::to_vec(&delta_line(None, Some(Box::new(changes))))
            }
        }
    }

    /// Decodes the next line. Returns `None` if it is truncated or its base is unknown.
    pub fn read(&mut self, bytes: &[u8]) -> Option<HistoryLine> {
        if !is_delta_line(bytes) {
            let line = serde_json::from_slice::<HistoryLine>(bytes).ok()?;
            match &line.what {
                LineBody::Report(own) => self.last_report = serde_json::to_value(own).ok(),
                LineBody::Records(records) if records.whole => self.reset_to_snapshot(records),
                LineBody::Records(records) => self.update_base(records),
                LineBody::Late(_) => {}
            }
            return Some(line);
        }
        let DeltaLine { at, report_changes, changes } = serde_json::from_slice(bytes).ok()?;
        let what = match (report_changes, changes) {
            (Some(delta), _) => {
                let own = self.last_report.as_mut()?;
                difference::apply(own, delta);
                LineBody::Report(Box::new(OwnReport::deserialize(&*own).ok()?))
            }
            (None, Some(changes)) => LineBody::Records(Box::new(self.apply_deltas(*changes)?)),
            (None, None) => return None,
        };
        Some(HistoryLine { at, what })
    }

    fn reset_to_snapshot(&mut self, records: &Records) {
        let last_report = self.last_report.take();
        *self = Self { last_report, ..Self::default() };
        self.update_base(records);
    }

    fn update_base(&mut self, records: &Records) {
        for key in &records.ended {
            self.sessions.0.remove(key);
        }
        records.regions.iter().for_each(|it| self.regions.update_base(&it.name, it));
        records.sessions.iter().for_each(|it| self.sessions.update_base(&it.key, it));
        records.scopes.iter().for_each(|it| self.scopes.update_base(&it.id, it));
        // Finished promotions are numerous and never change, so they are not remembered as a base for later deltas.
        let open = records.promotions.iter().filter(|promotion| promotion.is_open());
        open.for_each(|it| self.promotions.update_base(&it.id, it));
    }

    fn encode_deltas(&mut self, records: &Records) -> Changes {
        for key in &records.ended {
            self.sessions.0.remove(key);
        }
        let mut new = records.clone();
        let changes = Changes {
            regions: self.regions.extract_deltas(&mut new.regions, |it| &it.name),
            sessions: self.sessions.extract_deltas(&mut new.sessions, |it| &it.key),
            scopes: self.scopes.extract_deltas(&mut new.scopes, |it| &it.id),
            promotions: self.promotions.extract_deltas(&mut new.promotions, |it| &it.id),
            new,
        };
        let finished = records.promotions.iter().filter(|promotion| !promotion.is_open());
        finished.for_each(|promotion| drop(self.promotions.0.remove(&promotion.id)));
        changes
    }

    fn apply_deltas(&mut self, changes: Changes) -> Option<Records> {
        let Changes { new: mut records, regions, sessions, scopes, promotions } = changes;
        self.update_base(&records);
        records.regions.extend(self.regions.apply_deltas::<RegionRecord>(regions)?);
        records.sessions.extend(self.sessions.apply_deltas::<Session>(sessions)?);
        records.scopes.extend(self.scopes.apply_deltas::<Scope>(scopes)?);
        records.promotions.extend(self.promotions.apply_deltas::<Promotion>(promotions)?);
        Some(records)
    }
}

/// The last written version of each record of one kind.
struct RecordBases<K>(BTreeMap<K, Value>);

impl<K> Default for RecordBases<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord + Clone> RecordBases<K> {
    fn update_base<T: Serialize>(&mut self, key: &K, record: &T) {
        match serde_json::to_value(record) {
            Ok(value) => drop(self.0.insert(key.clone(), value)),
            Err(_) => drop(self.0.remove(key)), // Forget a record that cannot be serialized. It is then written in full the next time, instead of as a delta.
        }
    }

    /// Removes from `records` each record that was written before, and returns the differences from those earlier
    /// versions.
    fn extract_deltas<T: Serialize>(
        &mut self,
        records: &mut Vec<T>,
        key: fn(&T) -> &K,
    ) -> Deltas<K> {
        let mut deltas = BTreeMap::new();
        records.retain(|record| {
            let key = key(record);
            let before = self.0.remove(key);
            self.update_base(key, record);
            let Some((before, now)) = before.zip(self.0.get(key)) else { return true };
            deltas.insert(key.clone(), difference::diff_values(&before, now));
            false
        });
        deltas
    }

    fn apply_deltas<T: DeserializeOwned>(&mut self, deltas: Deltas<K>) -> Option<Vec<T>> {
        let whole = |(key, delta)| {
            let record = self.0.get_mut(&key)?;
            difference::apply(record, delta);
            T::deserialize(&*record).ok()
        };
        deltas.into_iter().map(whole).collect()
    }
}

/// Returns whether a line is delta-encoded, judging by its first bytes.
fn is_delta_line(line: &[u8]) -> bool {
    let rest = line.strip_prefix(b"{\"at\":").unwrap_or_default();
    let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let keys: [&[u8]; 2] = [super::REPORT_CHANGES_KEY, super::RECORD_CHANGES_KEY];
    keys.iter().any(|key| rest[digits..].starts_with(key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::world::region_record;
    use cryptorun_core::model::report::RegionReport;

    fn report(at: u64) -> HistoryLine {
        let report = RegionReport { wall: WallTime(at), ..RegionReport::default() };
        let own = OwnReport { region: "us-east-1".into(), report, committed: Some(at) };
        HistoryLine { at: WallTime(at), what: LineBody::Report(Box::new(own)) }
    }

    fn records(at: u64, whole: bool, regions: &[&str]) -> HistoryLine {
        let regions = regions.iter().map(|name| region_record(name, at)).collect();
        let records = Records { index: at, whole, regions, ..Records::default() };
        HistoryLine { at: WallTime(at), what: LineBody::Records(Box::new(records)) }
    }

    #[test]
    fn delta_encoded_lines_round_trip() {
        let lines = [
            report(1),
            records(2, true, &["us-east-1", "us-west-2"]),
            report(3),
            records(4, false, &["us-west-2"]),
            records(5, false, &["eu-west-1"]),
            records(6, false, &["eu-west-1", "us-west-2"]),
            report(7),
        ];
        let (mut writer, mut reader) = (DeltaBase::default(), DeltaBase::default());
        for line in &lines {
            let bytes = writer.write(line).unwrap();
            let mut read = reader.read(&bytes).unwrap();
            if let LineBody::Records(records) = &mut read.what {
                records.regions.sort_by(|a, b| a.name.cmp(&b.name));
            }
            assert_eq!(read, *line);
        }
        let again = writer.write(&report(8)).unwrap();
        assert_eq!(
            String::from_utf8(again.clone()).unwrap(),
            r#"{"at":8,"report_changes":{"committed":8,"report":{"wall":8}}}"#
        );
        assert_eq!(DeltaBase::default().read(&again), None, "the delta has no base");
        assert_eq!(reader.read(&again[..20]), None, "cut off");
        let short = writer.write(&records(9, false, &["us-west-2"])).unwrap();
        let long = serde_json::to_vec(&records(9, false, &["us-west-2"])).unwrap();
        assert!(short.len() < long.len() * 2 / 3, "{}", String::from_utf8_lossy(&short));
    }

    #[test]
    fn plain_and_delta_lines_can_be_mixed() {
        let mut reader = DeltaBase::default();
        let older = |line: &HistoryLine| serde_json::to_vec(line).unwrap();
        for line in [records(1, true, &["us-east-1"]), records(2, false, &["us-east-1"]), report(3)]
        {
            assert_eq!(reader.read(&older(&line)), Some(line));
        }
        let mut writer = DeltaBase::default();
        for line in [report(4), report(5), records(6, false, &["us-east-1"])] {
            assert_eq!(reader.read(&writer.write(&line).unwrap()), Some(line));
        }
    }
}
