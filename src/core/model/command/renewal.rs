//! Renewals that carry only the changed bytes of a worker's report.
//!
//! Between two renewals, a report of some kilobytes changes in a few counters. Its encoding has fixed-width integers, so
//! the other bytes keep their places.
//!
//! ```text
//! changes = (unchanged u8 | length u8 | new bytes)*
//! ```

use super::{Command, Renew};
use crate::model::report::WorkerReport;
use crate::model::session::{Session, SessionKey};
use crate::types::codec::{get, put};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewChanges {
    pub session: SessionKey,
    pub seq: u64,
    /// The difference from the report of renewal `seq - 1`.
    pub changes: Vec<u8>,
}

impl RenewChanges {
    /// Returns the short form of a worker's renewal, if it directly follows the stored one and its report has the same
    /// length.
    pub fn of(renew: &Renew, stored: &Session) -> Option<Self> {
        if !renew.session.is_worker() || stored.renew_seq.checked_add(1) != Some(renew.seq) {
            return None;
        }
        let changes = difference(&encode(&stored.report)?, &encode(&renew.report)?)?;
        Some(Self { session: renew.session.clone(), seq: renew.seq, changes })
    }

    /// Returns the full renewal, or `None` if the changes do not fit the stored report. A renewal that does not follow
    /// the stored one is repeated or refused, and gets an empty report.
    pub fn expand(&self, stored: Option<&Session>) -> Option<Renew> {
        let report = match stored.filter(|it| it.renew_seq.checked_add(1) == Some(self.seq)) {
            Some(stored) => get(&patched(encode(&stored.report)?, &self.changes)?).ok()?,
            None => WorkerReport::default(),
        };
        Some(Renew { session: self.session.clone(), seq: self.seq, report })
    }
}

impl Command {
    /// Returns the session and the number of a renewal in either form.
    pub fn renewal(&self) -> Option<(&SessionKey, u64)> {
        match self {
            Self::Renew(Renew { session, seq, .. })
            | Self::RenewChanges(RenewChanges { session, seq, .. }) => Some((session, *seq)),
            _ => None,
        }
    }
}

fn encode(report: &WorkerReport) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    put(&mut bytes, report).ok().map(|()| bytes)
}

fn difference(old: &[u8], new: &[u8]) -> Option<Vec<u8>> {
    if old.len() != new.len() {
        return None;
    }
    let run = |from: usize, is_equal: bool| {
        let pairs = old[from..].iter().zip(&new[from..]).take(u8::MAX.into());
        pairs.take_while(|(a, b)| (a == b) == is_equal).count()
    };
    let (mut changes, mut at) = (Vec::new(), 0);
    while old[at..] != new[at..] {
        let unchanged = run(at, true);
        let length = run(at + unchanged, false);
        changes.extend([u8::try_from(unchanged).ok()?, u8::try_from(length).ok()?]);
        at += unchanged + length;
        changes.extend_from_slice(&new[at - length..at]);
    }
    Some(changes)
}

pub(crate) fn patched(mut bytes: Vec<u8>, mut changes: &[u8]) -> Option<Vec<u8>> {
    let mut at = 0;
    while let [unchanged, length, rest @ ..] = changes {
        let new;
        (new, changes) = rest.split_at_checked(usize::from(*length))?;
        at += usize::from(*unchanged) + new.len();
        bytes.get_mut(at - new.len()..at)?.copy_from_slice(new);
    }
    changes.is_empty().then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_restore_the_new_bytes() {
        let old = vec![0; 1_000];
        for changed in [0..0, 0..1, 254..256, 255..510, 300..900, 999..1_000, 0..1_000] {
            let mut new = old.clone();
            new[changed.clone()].fill(7);
            let changes = difference(&old, &new).unwrap();
            assert!(changes.len() <= changed.len() + 8, "{changed:?}");
            assert_eq!(patched(old.clone(), &changes), Some(new));
        }
        assert_eq!(difference(b"abcdef", b"aXYdeZ").unwrap(), b"\x01\x02XY\x02\x01Z");
        assert_eq!(difference(b"ab", b"abc"), None);
    }

    #[test]
    fn changes_that_do_not_fit_are_rejected() {
        for changes in [&[1][..], &[0, 2, 9], &[3, 1, 9]] {
            assert_eq!(patched(vec![0; 3], changes), None);
        }
    }
}
