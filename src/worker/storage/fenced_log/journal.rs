//! A sink's journal: which writes it accepted or rejected, and when.
//!
//! Overlap between two holders is computed from journals, never from the holders' claims. An entry is written after the
//! write that it describes, and becomes durable with the log's next sync. If a crash loses the entry but not the
//! record, opening the log restores it from the record's timestamps, which were taken before the write. Opening the
//! sink does the same for forks.
//!
//! Consecutive writes with the same fate and token form one range. Ranges never expire; [`RANGES_MAX`] bounds the
//! memory that a flapping writer can use.

use crate::storage::fenced_log::record::{self, FieldReader, RecordError};
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::{Fate, JournalRange};

/// The maximum number of ranges of writes in a journal; beyond that, the oldest are dropped. An epoch adds one range,
/// and a promotion adds a few.
pub const RANGES_MAX: usize = 10_000;

/// A point in time on both the wall clock and the boot clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timestamp {
    pub wall: WallTime,
    /// CLOCK_BOOTTIME in nanoseconds.
    pub boot_ns: u64,
}

/// The outcome of one write, or of consecutive writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalEntry {
    pub token: Token,
    pub fate: Fate,
    pub from_seq: u64,
    pub to_seq: u64,
    pub rows: u64,
    pub at: Timestamp,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct SinkJournal {
    ranges: Vec<JournalRange>,
}

impl SinkJournal {
    pub fn add_entry(&mut self, entry: JournalEntry) {
        let JournalEntry { token, fate, from_seq, to_seq, rows, at } = entry;
        if let Some(last) = self.ranges.iter_mut().rev().find(|range| range.fate == fate)
            && last.token == token
            && (last.to_seq + 1 == from_seq || fate == Fate::Fenced)
        {
            last.from_seq = last.from_seq.min(from_seq);
            last.to_seq = last.to_seq.max(to_seq);
            last.rows += rows;
            (last.last, last.last_boot_ns) = (at.wall, at.boot_ns);
            return;
        }
        if self.ranges.len() >= RANGES_MAX {
            self.ranges.remove(0);
        }
        self.ranges.push(JournalRange {
            token,
            fate,
            from_seq,
            to_seq,
            rows,
            first: at.wall,
            last: at.wall,
            first_boot_ns: at.boot_ns,
            last_boot_ns: at.boot_ns,
        });
    }

    /// Encodes the whole journal, so that it survives the deletion of the log segments that hold its entries.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend(u32::try_from(self.ranges.len()).unwrap_or(u32::MAX).to_le_bytes());
        for range in &self.ranges {
            out.push(fate_code(range.fate));
            record::put_token(out, range.token);
            let of = [range.from_seq, range.to_seq, range.rows, range.first.0, range.last.0];
            let numbers = of.into_iter().chain([range.first_boot_ns, range.last_boot_ns]);
            numbers.for_each(|number| out.extend(number.to_le_bytes()));
        }
    }

    pub(crate) fn decode(reader: &mut FieldReader<'_>) -> Result<Self, RecordError> {
        let mut ranges = Vec::new();
        for _ in 0..reader.u32("journal")? {
            let (fate, token) = (read_fate(reader)?, reader.token()?);
            let mut number = || reader.u64("journal");
            ranges.push(JournalRange {
                fate,
                token,
                from_seq: number()?,
                to_seq: number()?,
                rows: number()?,
                first: WallTime(number()?),
                last: WallTime(number()?),
                first_boot_ns: number()?,
                last_boot_ns: number()?,
            });
        }
        Ok(Self { ranges })
    }

    /// Returns the journal's ranges of consecutive writes with the same token and outcome, in the order in which they
    /// began.
    pub fn ranges(&self) -> &[JournalRange] {
        &self.ranges
    }

    /// Returns whether record `seq` is journaled as accepted under `token`.
    pub fn has_accepted(&self, token: Token, seq: u64) -> bool {
        self.ranges.iter().rev().any(|range| {
            range.token == token
                && matches!(range.fate, Fate::Visible | Fate::Replicated)
                && (range.from_seq..=range.to_seq).contains(&seq)
        })
    }

    /// Returns whether a single range in the journal records all of `from_seq..=to_seq` as moved to a fork.
    pub fn has_forked(&self, token: Token, from_seq: u64, to_seq: u64) -> bool {
        self.ranges.iter().any(|range| {
            range.token == token
                && range.fate == Fate::Forked
                && range.from_seq <= from_seq
                && range.to_seq >= to_seq
        })
    }

    /// Returns the times of the first and last visible write under `token`.
    pub fn visible_period(&self, token: Token) -> Option<(WallTime, WallTime)> {
        let mut of = self.ranges.iter().filter(|r| r.token == token && r.fate == Fate::Visible);
        let first = of.next()?;
        Some((first.first, of.next_back().unwrap_or(first).last))
    }

    /// Returns the time of the last visible local write under any token.
    pub fn last_visible(&self) -> Option<WallTime> {
        self.ranges.iter().filter(|r| r.fate == Fate::Visible).map(|r| r.last).max()
    }
}

impl JournalEntry {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(64);
        out.push(fate_code(self.fate));
        record::put_token(&mut out, self.token);
        let numbers = [self.from_seq, self.to_seq, self.rows, self.at.wall.0, self.at.boot_ns];
        numbers.iter().for_each(|number| out.extend(number.to_le_bytes()));
        out
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let mut reader = FieldReader { bytes, at: 0 };
        let fate = read_fate(&mut reader)?;
        let token = reader.token()?;
        let mut number = || reader.u64("note");
        let (from_seq, to_seq, rows) = (number()?, number()?, number()?);
        let at = Timestamp { wall: WallTime(number()?), boot_ns: number()? };
        reader.expect_end()?;
        Ok(Self { token, fate, from_seq, to_seq, rows, at })
    }
}

fn read_fate(reader: &mut FieldReader<'_>) -> Result<Fate, RecordError> {
    let value = reader.u8("fate")?;
    [Fate::Visible, Fate::Replicated, Fate::Fenced, Fate::Forked]
        .into_iter()
        .find(|fate| fate_code(*fate) == value)
        .ok_or(RecordError::Unknown { field: "fate", value })
}

fn fate_code(fate: Fate) -> u8 {
    match fate {
        Fate::Visible => 1,
        Fate::Replicated => 2,
        Fate::Fenced => 3,
        Fate::Forked => 4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(epoch: u64, fate: Fate, seq: u64) -> JournalEntry {
        let at = Timestamp { wall: WallTime(seq * 10), boot_ns: seq };
        let token = Token { incarnation: 0, epoch };
        JournalEntry { token, fate, from_seq: seq, to_seq: seq, rows: 2, at }
    }

    #[test]
    fn rejected_writes_do_not_split_the_range_of_an_epoch() {
        let mut journal = SinkJournal::default();
        journal.add_entry(entry(2, Fate::Visible, 5));
        journal.add_entry(entry(1, Fate::Fenced, 6));
        journal.add_entry(entry(1, Fate::Fenced, 6));
        journal.add_entry(entry(2, Fate::Visible, 6));
        let [epoch, fenced] = journal.ranges() else { panic!("{:?}", journal.ranges()) };
        assert_eq!((epoch.from_seq, epoch.to_seq, epoch.rows), (5, 6, 4));
        assert_eq!((fenced.from_seq, fenced.to_seq, fenced.rows), (6, 6, 4));
        assert_eq!(journal.visible_period(epoch.token), Some((WallTime(50), WallTime(60))));
        assert_eq!((epoch.token.epoch, fenced.token.epoch), (2, 1));
        assert!(journal.has_accepted(epoch.token, 6) && !journal.has_accepted(fenced.token, 6));
    }

    #[test]
    fn journal_entry_round_trips() {
        for fate in [Fate::Visible, Fate::Replicated, Fate::Fenced, Fate::Forked] {
            let made = entry(3, fate, 9);
            assert_eq!(JournalEntry::decode(&made.encode()), Ok(made));
        }
    }
}
