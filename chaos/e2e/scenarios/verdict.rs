//! Counts check results, and prints each result with its evidence as soon as it is known.

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};

static SKIPPED: AtomicBool = AtomicBool::new(false);

/// Reports checks that cannot run here. The run then does not count as passed.
pub fn skip(reason: impl Display) {
    println!("SKIPPED: {reason}");
    SKIPPED.store(true, Ordering::Relaxed);
}

/// Returns whether [`skip`] was called.
pub fn has_skipped() -> bool {
    SKIPPED.load(Ordering::Relaxed)
}

/// The pass and failure counts of a run.
#[derive(Default)]
pub struct Verdicts {
    passed: usize,
    failed: usize,
    case: String,
    failed_in_case: usize,
}

impl Verdicts {
    /// Starts a new case. Later checks are reported under its name.
    pub fn case(&mut self, name: impl Into<String>) {
        self.failed_in_case = 0;
        self.part(name);
    }

    /// Starts another part of the same case. Earlier failures still count for the case, so its lab folder is kept.
    pub fn part(&mut self, name: impl Into<String>) {
        self.case = name.into();
        println!("\n== {}", self.case);
    }

    /// Returns whether all checks of the current case have passed.
    pub fn case_is_clean(&self) -> bool {
        self.failed_in_case == 0
    }

    /// Records and prints the result of one check.
    pub fn check(&mut self, name: &str, passed: bool, evidence: impl Display) {
        let label = if passed { "pass" } else { "FAIL" };
        match passed {
            true => self.passed += 1,
            false => {
                self.failed += 1;
                self.failed_in_case += 1;
            }
        }
        println!("{label}  {}: {name}: {evidence}", self.case);
    }

    /// Checks that `problems` is empty. Prints the first five problems, or `otherwise` if there are none.
    pub fn check_empty<T: Display>(
        &mut self,
        name: &str,
        problems: impl IntoIterator<Item = T>,
        otherwise: impl Display,
    ) {
        let problems: Vec<String> = problems.into_iter().map(|it| it.to_string()).collect();
        match problems.len() {
            0 => self.check(name, true, otherwise),
            count => {
                self.check(name, false, format!("{count}: {}", problems[..count.min(5)].join("; ")))
            }
        }
    }

    /// Returns the `Ok` value, or records the error as a failed check. A check that could not run has failed.
    pub fn ok_or_fail<T>(&mut self, name: &str, found: Result<T, impl Display>) -> Option<T> {
        match found {
            Ok(found) => Some(found),
            Err(reason) => {
                self.check(name, false, reason);
                None
            }
        }
    }

    /// Prints an informational line that does not count as a check.
    pub fn note(&self, text: impl Display) {
        println!("      {text}");
    }

    pub fn count(&self) -> (usize, usize) {
        (self.passed, self.failed)
    }
}
