//! Replays recorded history as a sequence of state machine states.
//!
//! A replay starts at the newest full snapshot before the window and applies the later changes. A day has about 100,000
//! lines, so irrelevant ones are skipped by their header without being parsed.

use crate::history::{
    HistoryLine, LineBody, LineHeader, LineKind, OwnReport, Records, ReportHistory,
};
use cryptorun_core::machine::Machine;
use cryptorun_core::model::record::Record;
use cryptorun_core::types::time::{Millis, WallTime};
use std::io;

/// How far before a window to search for a full snapshot. Every day's file has one.
const LOOK_BACK: Millis = Millis::mins(24 * 60);
/// How long after a time window's end to search for other nodes' uncommitted health reports, which arrive only once the
/// quorum is back.
const LATE_REPORT_HORIZON: Millis = Millis::mins(24 * 60);

pub(crate) enum ReplayEvent<'a> {
    /// The state changed. `reports` counts the region and session records in the change.
    State { at: WallTime, machine: &'a Machine, reports: usize },
    /// A health report that this node made about its region.
    Report { at: WallTime, own: &'a OwnReport },
    /// Another node's uncommitted report, received at most a day after the window's end.
    Late(&'a OwnReport),
}

/// Calls `each` for every event in the window, in order.
pub(crate) fn replay(
    history: &ReportHistory,
    (start, end): (WallTime, WallTime),
    mut each: impl FnMut(ReplayEvent<'_>),
) -> io::Result<()> {
    let mut rebuilt = RebuiltMachine::default();
    lines(history, (start, end), |line| match line.what {
        LineBody::Records(records) => {
            let reports = records.regions.len() + records.sessions.len();
            rebuilt.apply(*records);
            if line.at >= start {
                each(ReplayEvent::State { at: line.at, machine: &rebuilt.machine, reports });
            }
        }
        LineBody::Report(own) => each(ReplayEvent::Report { at: line.at, own: &own }),
        LineBody::Late(report) => each(ReplayEvent::Late(&report)),
    })
}

/// Returns the state machine as of `start`, or `None` if nothing was recorded before then.
pub(crate) fn machine_at(history: &ReportHistory, start: WallTime) -> io::Result<Option<Machine>> {
    let mut rebuilt = RebuiltMachine::default();
    lines(history, (start, start), |line| {
        if let LineBody::Records(records) = line.what {
            rebuilt.apply(*records);
        }
    })?;
    Ok(Some(rebuilt.machine).filter(|machine| machine.cluster().is_some()))
}

/// Emits the history lines needed to replay a time window offline: a full snapshot from just before the window,
/// followed by the lines within the window.
pub(crate) fn export_window(
    history: &ReportHistory,
    (start, end): (WallTime, WallTime),
    mut each: impl FnMut(&HistoryLine),
) -> io::Result<()> {
    let at = start - Millis(1); // Date the snapshot just before the window, so that replaying it triggers no decision.
    let all = |before: RebuiltMachine| {
        let records = Box::new(Records::all(&before.machine, before.index));
        HistoryLine { at, what: LineBody::Records(records) }
    };
    let mut before = Some(RebuiltMachine::default());
    lines(history, (start, end), |line| {
        if line.at < start {
            if let (LineBody::Records(records), Some(rebuilt)) = (line.what, &mut before) {
                rebuilt.apply(*records);
            }
            return;
        }
        if let Some(before) = before.take() {
            each(&all(before));
        }
        each(&line);
    })?;
    if let Some(before) = before.filter(|before| before.machine.cluster().is_some()) {
        each(&all(before));
    }
    Ok(())
}

/// Reads the lines needed to replay a window.
fn lines(
    history: &ReportHistory,
    (start, end): (WallTime, WallTime),
    each: impl FnMut(HistoryLine),
) -> io::Result<()> {
    let first = history.last_snapshot_time(start - LOOK_BACK, start)?.unwrap_or(start - LOOK_BACK);
    let wanted = |head: LineHeader| match head.kind {
        LineKind::Records | LineKind::Snapshot => head.at >= first && head.at <= end,
        LineKind::Report => head.at >= start && head.at <= end,
        LineKind::Late => head.at >= start,
    };
    history.read((first, end + LATE_REPORT_HORIZON), wanted, each)
}

/// A state machine rebuilt from history, with only the records that decisions need.
#[derive(Default)]
struct RebuiltMachine {
    index: u64,
    machine: Machine,
}

impl RebuiltMachine {
    fn apply(&mut self, records: Records) {
        if records.whole {
            self.machine = Machine::default();
        }
        self.index = records.index;
        let machine = &mut self.machine;
        machine.load(Record::Clock(records.clock));
        records.cluster.into_iter().for_each(|it| machine.load(Record::Cluster(it)));
        records.ended.iter().for_each(|key| machine.unload_session(key));
        records.regions.into_iter().for_each(|it| machine.load(Record::Region(it)));
        records.sessions.into_iter().for_each(|it| machine.load(Record::Session(it)));
        records.scopes.into_iter().for_each(|it| machine.load(Record::Scope(it)));
        records.promotions.into_iter().for_each(|it| machine.load(Record::Promotion(it)));
    }
}
