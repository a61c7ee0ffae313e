//! Delta encoding of history lines: a report or record that was written before is stored as its differences.
//!
//! Invariants:
//!  1. A file can be decoded from its first line, and its records from any full snapshot.
//!  2. A delta whose base is unknown is skipped, never guessed.
//!  3. Deltas are applied to records as they were written. Only the result is converted from an earlier release's form.

use super::{HistoryLine, LineBody, OwnReport, Records, difference};
use cryptorun_core::migrate::from_json;
use cryptorun_core::model::promotion::PromotionId;
use cryptorun_core::model::record::Clock;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::model::session::SessionKey;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::WallTime;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// A delta-encoded line. Exactly one of `report_changes` and `changes` is set.
#[derive(Serialize)]
struct DeltaLine {
    at: WallTime,
    /// The differences from this node's previous report.
    #[serde(skip_serializing_if = "Option::is_none")]
    report_changes: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    changes: Option<Box<Changes<Records>>>,
}

/// Delta-encoded state machine records.
#[derive(Serialize, Deserialize)]
struct Changes<R> {
    /// Records without an earlier version, stored in full.
    new: R,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    regions: Deltas<RegionName>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    sessions: Deltas<SessionKey>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    scopes: Deltas<ScopeId>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    promotions: Deltas<PromotionId>,
}

/// [`Records`] as they were written.
#[derive(Deserialize)]
struct WrittenRecords {
    index: u64,
    whole: bool,
    clock: Clock,
    cluster: Option<Value>,
    #[serde(default)]
    regions: Vec<Value>,
    #[serde(default)]
    sessions: Vec<Value>,
    #[serde(default)]
    ended: Vec<SessionKey>,
    #[serde(default)]
    scopes: Vec<Value>,
    #[serde(default)]
    promotions: Vec<Value>,
}

/// A line of any kind as it was written.
#[derive(Deserialize)]
struct WrittenLine {
    at: WallTime,
    report: Option<Value>,
    report_changes: Option<Value>,
    late: Option<Box<OwnReport>>,
    records: Option<WrittenRecords>,
    changes: Option<Changes<WrittenRecords>>,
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
        let line: WrittenLine = serde_json::from_slice(bytes).ok()?;
        let at = line.at;
        let what = match line {
            WrittenLine { report: Some(own), .. } => {
                LineBody::Report(Box::deserialize(&*self.last_report.insert(own)).ok()?)
            }
            WrittenLine { report_changes: Some(delta), .. } => {
                let own = self.last_report.as_mut()?;
                difference::apply(own, delta);
                LineBody::Report(Box::deserialize(&*own).ok()?)
            }
            WrittenLine { late: Some(late), .. } => LineBody::Late(late),
            WrittenLine { records: Some(new), .. } => {
                let (regions, sessions, scopes, promotions) = Default::default();
                LineBody::Records(self.apply_deltas(Changes {
                    new,
                    regions,
                    sessions,
                    scopes,
                    promotions,
                })?)
            }
            WrittenLine { changes, .. } => LineBody::Records(self.apply_deltas(changes?)?),
        };
        Some(HistoryLine { at, what })
    }

    fn forget_records(&mut self) {
        *self = Self { last_report: self.last_report.take(), ..Self::default() };
    }

    fn reset_to_snapshot(&mut self, records: &Records) {
        self.forget_records();
        records.regions.iter().for_each(|it| self.regions.update_base(&it.name, it));
        records.sessions.iter().for_each(|it| self.sessions.update_base(&it.key, it));
        records.scopes.iter().for_each(|it| self.scopes.update_base(&it.id, it));
        // Finished promotions are numerous and never change, so they are not remembered as a base for later deltas.
        let open = records.promotions.iter().filter(|promotion| promotion.is_open());
        open.for_each(|it| self.promotions.update_base(&it.id, it));
    }

    fn encode_deltas(&mut self, records: &Records) -> Changes<Records> {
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
        self.forget_finished(records);
        changes
    }

    fn apply_deltas(&mut self, changes: Changes<WrittenRecords>) -> Option<Box<Records>> {
        let Changes { new, regions, sessions, scopes, promotions } = changes;
        if new.whole {
            self.forget_records();
        }
        new.ended.iter().for_each(|key| drop(self.sessions.0.remove(key)));
        let records = Records {
            index: new.index,
            whole: new.whole,
            clock: new.clock,
            cluster: new.cluster.map(|it| from_json("Cluster", it)).transpose().ok()?,
            regions: self.regions.apply_deltas(("RegionRecord", "name"), new.regions, regions)?,
            sessions: self.sessions.apply_deltas(("Session", "key"), new.sessions, sessions)?,
            ended: new.ended,
            scopes: self.scopes.apply_deltas(("Scope", "id"), new.scopes, scopes)?,
            promotions: self.promotions.apply_deltas(
                ("Promotion", "id"),
                new.promotions,
                promotions,
            )?,
        };
        self.forget_finished(&records);
        Some(Box::new(records))
    }

    fn forget_finished(&mut self, records: &Records) {
        let finished = records.promotions.iter().filter(|promotion| !promotion.is_open());
        finished.for_each(|promotion| drop(self.promotions.0.remove(&promotion.id)));
    }
}

/// The last written version of each record of one kind.
struct RecordBases<K>(BTreeMap<K, Value>);

impl<K> Default for RecordBases<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord + Clone + DeserializeOwned> RecordBases<K> {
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

    /// Returns the new and the changed records of a type, whose field `id` identifies them.
    fn apply_deltas<T: DeserializeOwned>(
        &mut self,
        (name, id): (&str, &str),
        mut records: Vec<Value>,
        deltas: Deltas<K>,
    ) -> Option<Vec<T>> {
        for record in &records {
            self.0.insert(K::deserialize(&record[id]).ok()?, record.clone());
        }
        for (key, delta) in deltas {
            let record = self.0.get_mut(&key)?;
            difference::apply(record, delta);
            records.push(record.clone());
        }
        records.into_iter().map(|record| from_json(name, record).ok()).collect()
    }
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
