//! Tests the built-in assumptions about a venue against the venue itself.
//!
//! [`Capture`] records about a minute of exchange. [`assess`] decodes a recording with the worker's adapters, and is a
//! pure function of it, so a recording gives the same verdict on any machine.

mod candles;
mod capture;
mod findings;
pub mod funding;
mod observations;

pub use capture::{Capture, CaptureOptions};

use crate::recording::Recording;
use cryptorun_core::types::market_time::Micros;
use observations::Observations;
use serde::Serialize;

/// One assumption beside its measured value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub name: &'static str,
    pub assumed: String,
    pub measured: String,
    pub verdict: Verdict,
    /// A worker's response to a deviation.
    pub effect: Option<&'static str>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    Holds,
    Differs,
    /// The recording has no evidence either way.
    Unknown,
}

pub fn assess(recording: &Recording) -> Vec<Finding> {
    findings::all(&Observations::of(recording))
}

impl Finding {
    /// `measured` has the value and whether it is as assumed, or is `None` without evidence.
    fn new(
        name: &'static str,
        assumed: impl ToString,
        measured: Option<(String, bool)>,
        effect: &'static str,
    ) -> Self {
        let (measured, verdict) = match measured {
            Some((measured, true)) => (measured, Verdict::Holds),
            Some((measured, false)) => (measured, Verdict::Differs),
            None => ("not observed".to_owned(), Verdict::Unknown),
        };
        let effect = (verdict == Verdict::Differs).then_some(effect);
        Self { name, assumed: assumed.to_string(), measured, verdict, effect }
    }
}

/// Counts the things that were compared, and keeps the first that differed.
#[derive(Debug, Default)]
struct Comparisons {
    compared: u64,
    differing: u64,
    first_fault: Option<String>,
}

impl Comparisons {
    fn add(&mut self, fault: Option<String>) {
        self.compared += 1;
        self.differing += u64::from(fault.is_some());
        self.first_fault = self.first_fault.take().or(fault);
    }

    /// Returns the value for [`Finding::new`]. `things` is their name in the plural.
    fn measured(&self, things: &str) -> Option<(String, bool)> {
        let Self { compared, differing, first_fault } = self;
        match first_fault {
            Some(fault) => {
                Some((format!("{differing} of {compared} {things} not: {fault}"), false))
            }
            None => (*compared > 0).then(|| (format!("all {compared} {things}"), true)),
        }
    }
}

fn format_seconds(micros: Micros) -> String {
    format!("{:.1} s", micros.0 as f64 / 1e6)
}
