//! Checks and the numbers behind their verdicts, printed as they come.

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};

static SKIPPED: AtomicBool = AtomicBool::new(false);

/// Reports checks that cannot run here. The run then does not count as passed.
pub fn skip(why: impl Display) {
    println!("SKIPPED: {why}");
    SKIPPED.store(true, Ordering::Relaxed);
}

/// Returns whether [`skip`] was called.
pub fn has_skipped() -> bool {
    SKIPPED.load(Ordering::Relaxed)
}

/// All verdicts of a run.
#[derive(Default)]
pub struct Verdicts {
    passed: usize,
    failed: usize,
    case: String,
    failed_in_case: usize,
}

impl Verdicts {
    /// What follows belongs to this case.
    pub fn case(&mut self, name: impl Into<String>) {
        self.failed_in_case = 0;
        self.part(name);
    }

    /// Starts another part of the same case: a failure so far still keeps the lab's folder.
    pub fn part(&mut self, name: impl Into<String>) {
        self.case = name.into();
        println!("\n== {}", self.case);
    }

    /// Whether all checks of the present case held.
    pub fn case_is_clean(&self) -> bool {
        self.failed_in_case == 0
    }

    /// One check.
    pub fn check(&mut self, name: &str, holds: bool, evidence: impl Display) {
        let word = if holds { "pass" } else { "FAIL" };
        match holds {
            true => self.passed += 1,
            false => {
                self.failed += 1;
                self.failed_in_case += 1;
            }
        }
        println!("{word}  {}: {name}: {evidence}", self.case);
    }

    /// Checks that there is no problem, and shows the first few if there are.
    pub fn none<T: Display>(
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

    /// A check that could not be made is one that failed.
    pub fn result<T>(&mut self, name: &str, found: Result<T, impl Display>) -> Option<T> {
        match found {
            Ok(found) => Some(found),
            Err(why) => {
                self.check(name, false, why);
                None
            }
        }
    }

    /// For a person who reads; judges nothing.
    pub fn note(&self, text: impl Display) {
        println!("      {text}");
    }

    pub fn count(&self) -> (usize, usize) {
        (self.passed, self.failed)
    }
}
