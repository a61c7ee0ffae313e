//! Checks the settings of this machine's time service.
//!
//! Leases survive any step or slew. What matters is that the clock is corrected, and soon: a region whose clock is off
//! by more than a second cannot take over a scope.

use cryptorun_cli::commands::doctor::{Finding, FindingBuilder};
use std::path::{Path, PathBuf};

const CHRONY_FILES: [&str; 2] = ["etc/chrony/chrony.conf", "etc/chrony.conf"];
/// systemd-timesyncd creates this file when it first sets the clock.
const TIMESYNCD_MARKER: &str = "run/systemd/timesync/synchronized";
const CHRONY_DEFAULT_SLEW_PPM: f64 = 83_333.333;
/// The longest acceptable time for correcting an offset of one second.
const CORRECTION_SECONDS_MAX: f64 = 60.0;
/// Ends a cycle of files that include each other.
const INCLUDE_DEPTH_MAX: u8 = 4;

/// Checks the time service of the file system at `root`.
pub(super) fn check(root: &Path) -> Finding {
    if let Some(file) = CHRONY_FILES.iter().map(|it| root.join(it)).find(|it| it.is_file()) {
        return check_chrony(&FindingBuilder::new("time", file.display()), &read(root, &file, 0));
    }
    let probe = FindingBuilder::new("time", "this machine");
    match root.join(TIMESYNCD_MARKER).exists() {
        true => probe.ok("systemd-timesyncd has set the clock"),
        false => probe.warn(
            "neither chrony nor systemd-timesyncd sets the clock",
            "install chrony, unless another service or a container's host sets it",
        ),
    }
}

fn check_chrony(probe: &FindingBuilder, lines: &[Vec<String>]) -> Finding {
    let named =
        |name: &'static str| lines.iter().filter(move |it| it[0].eq_ignore_ascii_case(name));
    let number = |name, at: usize| named(name).next_back()?.get(at)?.parse::<f64>().ok();
    if ["server", "pool", "peer", "refclock", "sourcedir"].iter().all(|it| named(it).count() == 0) {
        return probe.warn("chrony has no time source", "add a `server` or `pool` line");
    }
    let rate = number("maxslewrate", 1).unwrap_or(CHRONY_DEFAULT_SLEW_PPM);
    let slews = format!("chrony needs {:.0} s to correct one second", 1e6 / rate);
    match number("makestep", 1).filter(|_| number("makestep", 2).is_some_and(|limit| limit < 0.0)) {
        Some(threshold) if threshold <= 1.0 => {
            probe.ok(format!("chrony steps offsets above {threshold} s"))
        }
        _ if 1e6 / rate <= CORRECTION_SECONDS_MAX => probe.ok(slews),
        _ => probe
            .warn(slews, "remove `maxslewrate`, or add `makestep 1 -1`; both are safe for leases"),
    }
}

/// Returns the words of each line of a chrony file, with the files that it includes.
fn read(root: &Path, file: &Path, depth: u8) -> Vec<Vec<String>> {
    let text = std::fs::read(file).unwrap_or_default();
    let mut lines = Vec::new();
    for line in String::from_utf8_lossy(&text).lines() {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let Some((name, values)) = words.split_first() else { continue };
        let paths = values.iter().map(|it| root.join(it.trim_start_matches('/')));
        let included: Vec<PathBuf> = match name.to_lowercase().as_str() {
            _ if depth == INCLUDE_DEPTH_MAX => Vec::new(),
            "confdir" => paths.flat_map(|it| expand(&it.join("*.conf"))).collect(),
            "include" => paths.flat_map(|it| expand(&it)).collect(),
            _ => Vec::new(),
        };
        lines.extend(included.iter().flat_map(|it| read(root, it, depth + 1)));
        lines.push(words);
    }
    lines
}

/// Returns the files that match a path with at most one `*` in its last part, in order.
fn expand(pattern: &Path) -> Vec<PathBuf> {
    let name = pattern.file_name().unwrap_or_default().to_string_lossy();
    let Some(((prefix, suffix), folder)) = name.split_once('*').zip(pattern.parent()) else {
        return vec![pattern.to_owned()];
    };
    let names = folder.read_dir().into_iter().flatten().flatten().map(|it| it.file_name());
    let matches = |name: &str| name.starts_with(prefix) && name.ends_with(suffix);
    let mut files: Vec<PathBuf> =
        names.filter(|it| it.to_str().is_some_and(matches)).map(|it| folder.join(it)).collect();
    files.sort();
    files
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_cli::commands::doctor::FindingLevel::{Ok, Warning};

    #[test]
    fn only_a_missing_or_slow_correction_is_a_warning() {
        let root = tempfile::tempdir().unwrap();
        let with = |path: &str, text: &str| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
            let Finding { level, message, .. } = check(root.path());
            (level, message)
        };
        assert_eq!(with("etc/other", "").0, Warning);
        assert_eq!(with(TIMESYNCD_MARKER, "").0, Ok);
        assert_eq!(with(CHRONY_FILES[0], "# pool a\n").1, "chrony has no time source");
        let debian = "confdir /etc/chrony/conf.d\r\n\n  pool a iburst\nmakestep 1 3\n";
        assert_eq!(
            with(CHRONY_FILES[0], debian),
            (Ok, "chrony needs 12 s to correct one second".into())
        );
        let slow =
            with("etc/chrony/conf.d/a.conf", "MaxSlewRate 5000\ninclude /etc/chrony/chrony.conf");
        assert_eq!(slow, (Warning, "chrony needs 200 s to correct one second".into()));
        assert_eq!(with(CHRONY_FILES[0], &debian.replace("1 3", "0.5 -1")).0, Ok);
    }
}
