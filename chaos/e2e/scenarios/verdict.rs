//! Prints the result of each check with its evidence as soon as it is known, and counts the results for the exit code.

use cryptorun_lab::demo::report::Invariant;
use cryptorun_lab::probe::Result;
use std::fmt::Display;
use std::sync::{Mutex, MutexGuard, PoisonError};

static TALLY: Mutex<Tally> = Mutex::new(Tally {
    passed: 0,
    failed: 0,
    has_skipped: false,
    case: String::new(),
    has_case_failed: false,
});

/// The results of this run so far.
pub struct Tally {
    pub passed: usize,
    pub failed: usize,
    pub has_skipped: bool,
    case: String,
    has_case_failed: bool,
}

pub fn tally() -> MutexGuard<'static, Tally> {
    TALLY.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Reports checks that cannot run here. The run then does not count as passed.
pub fn skip(reason: impl Display) {
    println!("SKIPPED: {reason}");
    tally().has_skipped = true;
}

/// Starts a new case. Later checks are reported under its name.
pub fn begin_case(name: &str) {
    tally().has_case_failed = false;
    begin_part(name);
}

/// Starts another part of the current test case, under a new name. Failures in earlier parts still count for the case,
/// so the test cluster's folder is kept for debugging.
pub fn begin_part(name: &str) {
    name.clone_into(&mut tally().case);
    println!("\n== {name}");
}

pub fn has_case_failed() -> bool {
    tally().has_case_failed
}

/// Records and prints the result of one check.
pub fn check(name: &str, passed: bool, evidence: impl Display) {
    let mut tally = tally();
    match passed {
        true => tally.passed += 1,
        false => tally.failed += 1,
    }
    tally.has_case_failed |= !passed;
    println!("{}  {}: {name}: {evidence}", if passed { "pass" } else { "FAIL" }, tally.case);
}

/// Checks that `result` is `Ok`. Its value or its error is the evidence.
pub fn check_ok(name: &str, result: Result<impl Display>) {
    match result {
        Ok(evidence) => check(name, true, evidence),
        Err(failure) => check(name, false, failure),
    }
}

/// Checks that `problems` is empty. Prints the first five problems, or `otherwise` if there are none.
pub fn check_empty<T: Display>(
    name: &str,
    problems: impl IntoIterator<Item = T>,
    otherwise: impl Display,
) {
    let problems: Vec<String> = problems.into_iter().map(|it| it.to_string()).collect();
    match problems.len() {
        0 => check(name, true, otherwise),
        count => check(name, false, format!("{count}: {}", problems[..count.min(5)].join("; "))),
    }
}

/// Records the result of one of the demo's invariants.
pub fn check_invariant(invariant: Invariant) {
    check(invariant.name, invariant.holds, invariant.evidence);
}

/// Returns the `Ok` value, or records the error as a failed check. A check that could not run counts as failed.
pub fn ok_or_fail<T>(name: &str, result: Result<T>) -> Option<T> {
    result.inspect_err(|failure| check(name, false, failure)).ok()
}

/// Prints an informational line that does not count as a check.
pub fn note(text: impl Display) {
    println!("      {text}");
}
