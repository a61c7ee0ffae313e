//! Checks that the crash tests catch stores with typical durability bugs, and pass a correct store.

use super::component::{Component, RecoveryError};
use super::{CrashOptions, Report, count_panics, test_component};
use cryptorun_platform::disk::{Disk as _, OpenMode, SimDisk, replace};
use std::io;
use std::path::Path;

#[derive(Clone, Copy)]
enum Store {
    Correct,
    /// Acknowledges writes without syncing them.
    NeverSyncs,
    /// Reads the file without validating it.
    TrustsBytes,
    /// Overwrites the file in place, and refuses to start unless it is intact.
    RejectsTornWrite,
    Panics,
}

const FILE: &str = "one/kept";
/// The number of writes. Each stores a number and its complement.
const WRITES: u8 = 4;

impl Store {
    fn write(self, disk: &SimDisk, number: u8) -> io::Result<()> {
        let (path, bytes) = (Path::new(FILE), [number, !number]);
        if !matches!(self, Self::NeverSyncs | Self::TrustsBytes | Self::RejectsTornWrite) {
            return replace(disk, path, &bytes);
        }
        let mut file = match disk.open(path, OpenMode::Create) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                disk.open(path, OpenMode::Write)?
            }
            other => other?,
        };
        file.write_at(&bytes, 0)?;
        if matches!(self, Self::NeverSyncs) {
            return Ok(());
        }
        file.sync_data()?;
        disk.sync_dir(Path::new("one"))
    }
}

impl Component for Store {
    type Expected = Option<u8>;

    fn name(&self) -> &'static str {
        "one"
    }

    fn run(&self, disk: &SimDisk) -> Option<u8> {
        disk.create_dir_all(Path::new("one")).ok()?;
        let mut expected = None;
        for number in 1..=WRITES {
            if self.write(disk, number).is_err() {
                break;
            }
            expected = Some(number);
        }
        expected
    }

    fn check(&self, disk: &SimDisk, expected: &Option<u8>) -> Result<(), RecoveryError> {
        let bytes = disk.read(Path::new(FILE));
        let found = match (self, bytes.as_deref()) {
            (_, Err(_)) => None,
            (Self::TrustsBytes, Ok(bytes)) => bytes.first().copied(),
            (_, Ok([number, check])) if *check == !number => Some(*number),
            (Self::Panics, _) => panic!("this cannot be"),
            _ => return Err(RecoveryError::Refused(format!("{FILE} is damaged"))),
        };
        match found >= *expected {
            true => Ok(()),
            false => {
                Err(RecoveryError::DataLost(format!("{found:?} is there, {expected:?} was kept")))
            }
        }
    }
}

fn run_crash_tests_on(store: Store) -> Report {
    count_panics();
    test_component(&store, CrashOptions { jobs: 1, tear_step: 1, stride: 1 })
}

#[test]
fn correct_store_loses_nothing_and_names_damaged_files() {
    let report = run_crash_tests_on(Store::Correct);
    assert_eq!((report.failed, report.failure_messages), (0, vec![]));
    assert!(report.refused_cases > 0);
    assert!(report.case_counts.values().sum::<u64>() > 100);
}

#[test]
fn buggy_stores_are_caught() {
    for (store, what) in [
        (Store::NeverSyncs, "was kept"),
        (Store::TrustsBytes, "was kept"),
        (Store::RejectsTornWrite, "start refused"),
        (Store::Panics, "panic"),
    ] {
        let report = run_crash_tests_on(store);
        assert!(report.failed > 0, "{what} was not seen");
        assert!(
            report.failure_messages.iter().any(|shown| shown.contains(what)),
            "{:?}",
            report.failure_messages
        );
    }
}
