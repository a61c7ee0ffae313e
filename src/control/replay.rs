//! Recorded history, read back: the machine as it stood, one state after another.
//!
//! A window begins with the newest whole records before it; what changed since is put on top. Lines that
//! nobody asks for are told by their first bytes and not parsed: a day has a hundred thousand.

use crate::history::{History, Line, LineBody, LineHeader, LineKind, OwnReport, Records};
use cryptorun_core::machine::Machine;
use cryptorun_core::model::record::Record;
use cryptorun_core::types::time::{Millis, WallTime};
use std::io;

/// Whole records are written each day.
const LOOK_BACK: Millis = Millis::mins(24 * 60);
/// What a region saw without a quorum is told by the others' histories once there is one again.
const TOLD_WITHIN: Millis = Millis::mins(24 * 60);

/// What history shows, in order.
pub(crate) enum ReplayEvent<'a> {
    /// The machine changed in what bears on decisions; so many reports of regions and workers came.
    State { at: WallTime, machine: &'a Machine, reports: usize },
    /// This node's own report.
    Report { at: WallTime, own: &'a OwnReport },
    /// Another's report that no quorum took, told within a day after the window's end.
    Late(&'a OwnReport),
}

/// Shows a window.
///
/// # Errors
/// The files cannot be read.
pub(crate) fn replay(
    history: &History,
    (start, end): (WallTime, WallTime),
    mut each: impl FnMut(ReplayEvent<'_>),
) -> io::Result<()> {
    let mut rebuilt = Rebuilt::default();
    lines(history, (start, end), |line| match line.what {
        LineBody::Records(records) => {
            let reports = records.regions.len() + records.sessions.len();
            rebuilt.take(*records);
            if line.at >= start {
                each(ReplayEvent::State { at: line.at, machine: &rebuilt.machine, reports });
            }
        }
        LineBody::Report(own) => each(ReplayEvent::Report { at: line.at, own: &own }),
        LineBody::Late(told) => each(ReplayEvent::Late(&told)),
    })
}

/// The machine as it stood when a window began; none where nothing was recorded before it.
///
/// # Errors
/// The files cannot be read.
pub(crate) fn begin(history: &History, start: WallTime) -> io::Result<Option<Machine>> {
    let mut rebuilt = Rebuilt::default();
    lines(history, (start, start), |line| {
        if let LineBody::Records(records) = line.what {
            rebuilt.take(*records);
        }
    })?;
    Ok(Some(rebuilt.machine).filter(|machine| machine.cluster().is_some()))
}

/// What it takes to replay a window elsewhere: everything as it stood just before, then what happened. A
/// window in which nothing did has the first alone.
///
/// # Errors
/// The files cannot be read.
pub(crate) fn incident(
    history: &History,
    (start, end): (WallTime, WallTime),
    mut each: impl FnMut(&Line),
) -> io::Result<()> {
    let at = start - Millis(1); // Not part of the window: nothing is decided on it.
    let all = |before: Rebuilt| {
        let records = Box::new(Records::all(&before.machine, before.index));
        Line { at, what: LineBody::Records(records) }
    };
    let mut before = Some(Rebuilt::default());
    lines(history, (start, end), |line| {
        if line.at < start {
            if let (LineBody::Records(records), Some(rebuilt)) = (line.what, &mut before) {
                rebuilt.take(*records);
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

/// The lines that bear on a window.
fn lines(
    history: &History,
    (start, end): (WallTime, WallTime),
    each: impl FnMut(Line),
) -> io::Result<()> {
    let first = history.last_whole(start - LOOK_BACK, start)?.unwrap_or(start - LOOK_BACK);
    let wanted = |head: LineHeader| match head.kind {
        LineKind::Records | LineKind::Whole => head.at >= first && head.at <= end,
        LineKind::Report => head.at >= start && head.at <= end,
        LineKind::Late => head.at >= start,
    };
    history.read((first, end + TOLD_WITHIN), wanted, each)
}

/// The machine as it stood, as far as decisions need it: each line changes a few records of it.
#[derive(Default)]
struct Rebuilt {
    index: u64,
    machine: Machine,
}

impl Rebuilt {
    /// Takes the next line's records.
    fn take(&mut self, records: Records) {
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
