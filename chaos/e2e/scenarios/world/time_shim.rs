//! Injects clock drift, wall clock offsets and slow syncs into real processes. A preloaded library reads its settings
//! from a shared page that the test writes.
//!
//! Like a real clock, a clock keeps the time that it gained or lost after its rate is corrected. The timestamps of such
//! a process must be converted to real time before they are compared.

use crate::verdict::skip;
use cryptorun_lab::demo::Lab;
use cryptorun_lab::probe::{ProbeError, Result, ensure, fail, now};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;

const SOURCE: &str = include_str!("time_shim.c");
/// The environment variable that tells the preloaded library where the shared memory page with its process's settings
/// is.
const PAGE_ENV_VAR: &str = "CRYPTORUN_BEND";
const PAGE_BYTES: u64 = 4096;

/// Byte offsets and sizes in `struct page` of `time_shim.c`.
const SETTINGS_OFFSET: u64 = 8;
const SETTING_BYTES: u64 = 32;
const SYNC_DELAY_OFFSET: u64 = 72;
const READ_COUNT_OFFSET: u64 = 80;
const SYNC_COUNT_OFFSET: u64 = 88;

/// A clock's offset at the real time `anchor_ns`, and its drift rate from then on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ClockSetting {
    anchor_ns: i64,
    shift_ns: i64,
    ppm: i64,
    wall_ns: i64,
}

impl ClockSetting {
    fn shift_at(&self, true_ns: i64) -> i64 {
        let since = i128::from(true_ns - self.anchor_ns);
        let gained = since * i128::from(self.ppm) / 1_000_000;
        self.shift_ns + i64::try_from(gained).unwrap_or(0)
    }

    /// Converts a reading of the skewed clock to real time.
    fn true_time(&self, shown_ns: i64) -> i64 {
        let since = i128::from(shown_ns - self.anchor_ns - self.shift_ns);
        let since = since * 1_000_000 / (1_000_000 + i128::from(self.ppm));
        self.anchor_ns + i64::try_from(since).unwrap_or(0)
    }
}

/// The compiled library that fakes clocks and slow disk syncs, and the shared memory pages that control it in each
/// process.
pub struct TimeShim {
    library: PathBuf,
    folder: PathBuf,
    settings: RefCell<BTreeMap<String, Vec<ClockSetting>>>,
}

impl TimeShim {
    /// Builds the shim for this run. If that fails, reports the dependent faults as skipped and returns `None`.
    pub fn build_or_skip() -> Option<Rc<Self>> {
        let folder =
            std::env::temp_dir().join(format!("cryptorun-time-shim-{}", std::process::id()));
        let report =
            |failure: &ProbeError| skip(format!("faults that need a C compiler: {failure}"));
        Self::build(&folder).inspect_err(report).ok().map(Rc::new)
    }

    /// Compiles the library in `folder`. Fails if there is no working C compiler.
    fn build(folder: &Path) -> Result<Self> {
        fs::create_dir_all(folder)?;
        let (source, library) = (folder.join("time_shim.c"), folder.join("time_shim.so"));
        fs::write(&source, SOURCE)?;
        let args = ["-O2", "-shared", "-fPIC", "-o"];
        let built = Command::new("cc").args(args).arg(&library).arg(&source).arg("-ldl").output();
        let built = built.or_else(|error| fail(format!("no C compiler: {error}")))?;
        ensure(built.status.success(), String::from_utf8_lossy(&built.stderr))?;
        let library = library.canonicalize()?;
        let folder = folder.canonicalize()?;
        Ok(Self { library, folder, settings: RefCell::default() })
    }

    /// Configures every node and worker to preload the library. Call this before the lab starts.
    pub fn preload_into(&self, lab: &mut Lab) -> Result {
        for site in lab.sites.clone() {
            for name in [site.node_process_name(), site.worker_process_name()] {
                let page = self.page_path(&name);
                File::create(&page)?.set_len(PAGE_BYTES)?;
                let preload = ("LD_PRELOAD".to_owned(), self.library.display().to_string());
                let variable = (PAGE_ENV_VAR.to_owned(), page.display().to_string());
                lab.add_environment(&name, [preload, variable]);
            }
        }
        Ok(())
    }

    fn page_path(&self, process: &str) -> PathBuf {
        self.folder.join(format!("{process}.page"))
    }

    fn open(&self, process: &str) -> Result<File> {
        Ok(OpenOptions::new().read(true).write(true).open(self.page_path(process))?)
    }

    /// Makes a process's clocks run fast by `ppm`, and sets its wall clock ahead by `wall_ms`.
    pub fn set_clock(&self, process: &str, ppm: i64, wall_ms: i64) -> Result {
        let mut all = self.settings.borrow_mut();
        let settings = all.entry(process.to_owned()).or_default();
        let anchor_ns = i64::try_from(now().0).unwrap_or(i64::MAX);
        let shift_ns = settings.last().map_or(0, |setting| setting.shift_at(anchor_ns));
        let setting = ClockSetting { anchor_ns, shift_ns, ppm, wall_ns: wall_ms * 1_000_000 };
        let page = self.open(process)?;
        // The shared page has two slots for settings. Write the inactive slot first and then switch to it, so that the
        // process never reads a half-written setting.
        let next = settings.len() as u64 + 1;
        let at = SETTINGS_OFFSET + next % 2 * SETTING_BYTES;
        let numbers = [setting.anchor_ns, setting.shift_ns, setting.ppm, setting.wall_ns];
        let bytes: Vec<u8> = numbers.iter().flat_map(|number| number.to_ne_bytes()).collect();
        page.write_all_at(&bytes, at)?;
        page.write_all_at(&next.to_ne_bytes(), 0)?;
        settings.push(setting);
        Ok(())
    }

    /// Returns the time that a process's clock has gained through drift, in milliseconds.
    pub fn ahead_ms(&self, process: &str) -> i64 {
        let at = i64::try_from(now().0).unwrap_or(i64::MAX);
        let all = self.settings.borrow();
        let last = all.get(process).and_then(|settings| settings.last());
        last.map_or(0, |setting| setting.shift_at(at) / 1_000_000)
    }

    /// Delays every disk sync (`fsync`, `fdatasync` or a write with `O_DSYNC`) of a process by `by_ms`.
    pub fn slow_syncs(&self, process: &str, by_ms: u64) -> Result {
        Ok(self.open(process)?.write_all_at(&(by_ms * 1000).to_ne_bytes(), SYNC_DELAY_OFFSET)?)
    }

    pub fn delayed_syncs(&self, process: &str) -> Result<u64> {
        self.counter(process, SYNC_COUNT_OFFSET)
    }

    /// Returns how often a process has read a clock through the shim.
    pub fn clock_reads(&self, process: &str) -> Result<u64> {
        self.counter(process, READ_COUNT_OFFSET)
    }

    fn counter(&self, process: &str, at: u64) -> Result<u64> {
        let mut bytes = [0; 8];
        self.open(process)?.read_exact_at(&mut bytes, at)?;
        Ok(u64::from_ne_bytes(bytes))
    }

    /// Converts a reading of a process's clock to real time.
    pub fn true_time(&self, process: &str, shown_ns: u64) -> u64 {
        let all = self.settings.borrow();
        let Some(settings) = all.get(process) else { return shown_ns };
        let shown = i64::try_from(shown_ns).unwrap_or(i64::MAX);
        let then = settings.iter().rev().find(|s| shown >= s.anchor_ns + s.shift_ns);
        then.map_or(shown_ns, |s| u64::try_from(s.true_time(shown)).unwrap_or(shown_ns))
    }
}

impl Drop for TimeShim {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.folder);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drifting_clock_readings_convert_to_true_time() {
        let second = 1_000_000_000;
        let fast = ClockSetting { anchor_ns: 100 * second, shift_ns: 0, ppm: 9000, wall_ns: 0 };
        let at = 120 * second;
        let right = ClockSetting { anchor_ns: at, shift_ns: fast.shift_at(at), ppm: 0, wall_ns: 0 };
        assert_eq!(right.shift_ns, 180_000_000, "20 s at 0.9 %");
        let shim = TimeShim {
            library: PathBuf::new(),
            folder: PathBuf::new(),
            settings: RefCell::new([("w".to_owned(), vec![fast, right])].into()),
        };
        let shown = |s: &ClockSetting, at: i64| u64::try_from(at + s.shift_at(at)).unwrap();
        for moment in [100 * second, 110 * second] {
            assert_eq!(shim.true_time("w", shown(&fast, moment)), moment as u64);
        }
        for moment in [at, 500 * second] {
            assert_eq!(shim.true_time("w", shown(&right, moment)), moment as u64);
        }
        assert_eq!(shim.true_time("w", 50), 50, "before the drift began");
        assert_eq!(shim.true_time("other", 50), 50);
    }
}
