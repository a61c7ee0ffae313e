//! Crashes a component at each disk operation of its workload, and checks each disk state that the crash can leave.

use super::component::Component;
use super::{CrashOptions, Report, catch_panics, run_cases};
use cryptorun_platform::disk::{CrashSurvival, DiskFault, SimDisk};

/// The number of random crash states in which each sector and each directory entry survives or is lost independently.
const SECTOR_SEEDS: u64 = 12;
/// The distance in bytes between the offsets at which a write is torn within its zero padding. It is large, because
/// every such offset leaves the same content.
const PADDING_TEAR_STEP: usize = 4096;

pub fn test_crashes<P: Component>(component: &P, options: CrashOptions) -> Report {
    let whole = SimDisk::new();
    if let Err(reason) = catch_panics(|| component.run(&whole)) {
        let mut report = Report::default();
        report
            .failed(format!("{}: the workload failed without a fault: {reason}", component.name()));
        return report;
    }
    run_cases(whole.change_count() + 1, options, |after, report| {
        let disk = SimDisk::new();
        disk.fail_after(after, DiskFault::Io);
        let expected = match catch_panics(|| component.run(&disk)) {
            Ok(expected) => expected,
            Err(reason) => {
                let name = component.name();
                return report
                    .failed(format!("{name}: a disk that breaks at change {after}: {reason}"));
            }
        };
        let crash_label = crash_label(component.name(), &disk);
        for keep in crash_states(&disk, options.tear_step) {
            let left = disk.copy();
            left.crash(keep);
            report.count(&crash_label, "crash");
            let wrong = match catch_panics(|| component.check(&left.restarted(), &expected)) {
                Ok(Ok(())) => continue,
                Ok(Err(error)) => error.to_string(),
                Err(reason) => reason,
            };
            report.failed(format!("{crash_label}: change {after}, {keep:?}: {wrong}"));
        }
    })
}

/// Returns the label under which a crash is counted: the component's name and the directory of the last unsynced write.
fn crash_label(component: &str, disk: &SimDisk) -> String {
    let path = disk.last_unsynced_write().map(|(path, _)| path).unwrap_or_default();
    let folder = path.parent().and_then(|dir| dir.file_name()).and_then(|name| name.to_str());
    match folder {
        Some(folder) if folder != component => format!("{component}/{folder}"),
        _ => component.to_owned(),
    }
}

fn crash_states(disk: &SimDisk, step: usize) -> Vec<CrashSurvival> {
    let mut keeps = vec![CrashSurvival::Nothing, CrashSurvival::Everything];
    if disk.unsynced_change_count() == 0 {
        return keeps;
    }
    keeps.extend((0..SECTOR_SEEDS).map(|seed| CrashSurvival::Sectors { seed }));
    if let Some((_, bytes)) = disk.last_unsynced_write() {
        // Some writes end in zeros, which look the same wherever they are torn.
        let content = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |at| at + 1);
        keeps.extend((0..=content).step_by(step.max(1)).map(|bytes| CrashSurvival::Torn { bytes }));
        let zeros = (content..bytes.len()).step_by(PADDING_TEAR_STEP).skip(1);
        keeps.extend(zeros.take(4).map(|bytes| CrashSurvival::Torn { bytes }));
    }
    keeps
}
