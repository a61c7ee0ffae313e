//! The demo's results: progress lines during the run, and `report.json` at the end.

use super::DemoError;
use cryptorun_view::render::text::escape_hidden;
use serde::Serialize;
use std::path::Path;

#[derive(Clone, Debug, Serialize)]
pub struct StageReport {
    pub number: u32,
    pub name: &'static str,
    /// The lines that were printed for the stage.
    pub lines: Vec<String>,
    /// Measurements by name. Each name includes its unit.
    pub measured: std::collections::BTreeMap<String, serde_json::Value>,
}

/// The result of checking one invariant.
#[derive(Clone, Debug, Serialize)]
pub struct Invariant {
    pub name: &'static str,
    pub holds: bool,
    /// The observations that support the result.
    pub evidence: String,
}

/// The content of `report.json`.
#[derive(Clone, Debug, Default, Serialize)]
pub struct DemoReport {
    pub profile: String,
    pub rtt_ms: Vec<u128>,
    pub stages: Vec<StageReport>,
    pub invariants: Vec<Invariant>,
    pub invariants_held: usize,
    pub took_ms: u128,
}

/// Records each stage in the report, and prints it unless the output format is JSON.
pub struct StagePrinter {
    json: bool,
    number: u32,
    pub report: DemoReport,
}

impl StagePrinter {
    pub fn new(json: bool, profile: String, rtt_ms: Vec<u128>) -> Self {
        Self { json, number: 0, report: DemoReport { profile, rtt_ms, ..DemoReport::default() } }
    }

    pub fn headline(&self, text: &str) {
        if !self.json {
            println!("{}", escape_hidden(text));
        }
    }

    /// Records and prints a finished stage. The first line is printed beside the stage's name.
    pub fn stage(
        &mut self,
        name: &'static str,
        lines: Vec<String>,
        measured: &[(&str, serde_json::Value)],
    ) {
        self.number += 1;
        if !self.json {
            let mut lines = lines.iter();
            let first = lines.next().map_or("", String::as_str);
            println!("{:>2} {name:<17} {}", self.number, escape_hidden(first));
            lines.for_each(|line| println!("{:20} {}", "", escape_hidden(line)));
        }
        self.report.stages.push(StageReport {
            number: self.number,
            name,
            lines,
            measured: measured.iter().map(|(k, v)| ((*k).to_owned(), v.clone())).collect(),
        });
    }

    /// Prints a progress message about the condition that the demo is waiting for.
    pub fn print_waiting(&self, what: &str) {
        if !self.json {
            eprintln!("   … {}", escape_hidden(what));
        }
    }

    /// Writes `report.json`, and prints its path, or its content if the output format is JSON.
    pub fn finish(&self, folder: &Path) -> Result<(), DemoError> {
        let path = folder.join("report.json");
        let text = serde_json::to_string_pretty(&self.report)
            .map_err(|e| DemoError::cannot_start("the report cannot be written as JSON", e))?;
        std::fs::write(&path, &text)
            .map_err(|e| DemoError::cannot_start(format!("cannot write {}", path.display()), e))?;
        match self.json {
            true => println!("{text}"),
            false => println!("\nreport: {}", path.display()),
        }
        Ok(())
    }
}
