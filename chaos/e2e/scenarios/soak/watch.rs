//! Samples alerts, diagnoses, lease moves and failed checks, and records when each was first seen.

use super::prometheus::Prometheus;
use crate::verdict::{check, check_empty, note};
use crate::world::World;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::fact::clauses;
use cryptorun_core::types::time::Millis;
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::Status;
use cryptorun_lab::demo::stages::summarize_status;
use cryptorun_lab::probe::{Result, now, since};
use cryptorun_platform::clock::BootTime;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::sleep;

/// The time between samples. It is shorter than Prometheus' evaluation interval, and does not divide the batch interval
/// evenly.
const SAMPLE_EVERY: Duration = Duration::from_secs(3);
const PROGRESS_EVERY: Millis = Millis::mins(5);

/// Maps the name of a problem to the time and details of its first occurrence.
pub type FirstOccurrences = BTreeMap<String, String>;

pub struct SoakMonitor<'a> {
    world: &'a World,
    prometheus: Option<&'a Prometheus>,
    begun: BootTime,
    tokens: BTreeMap<ScopeId, Token>,
    pub samples: u32,
    pub alerts: FirstOccurrences,
    /// All diagnoses in `status -o json`, including unconfirmed ones.
    pub diagnoses: FirstOccurrences,
    /// Scopes that changed their epoch or had no holder.
    pub moved_scopes: FirstOccurrences,
    pub failed_checks: FirstOccurrences,
    /// The alerts of the last sample.
    firing: BTreeSet<String>,
    /// Whether the last sample showed no problem.
    is_clear: bool,
}

impl<'a> SoakMonitor<'a> {
    pub async fn begin(world: &'a World, prometheus: Option<&'a Prometheus>) -> Result<Self> {
        let scopes = world.status().await?.scopes;
        Ok(Self {
            world,
            prometheus,
            begun: now(),
            tokens: scopes.into_iter().map(|scope| (scope.scope, scope.token)).collect(),
            samples: 0,
            alerts: FirstOccurrences::new(),
            diagnoses: FirstOccurrences::new(),
            moved_scopes: FirstOccurrences::new(),
            failed_checks: FirstOccurrences::new(),
            firing: BTreeSet::new(),
            is_clear: false,
        })
    }

    pub fn elapsed(&self) -> Millis {
        since(self.begun)
    }

    pub async fn sample_for(&mut self, span: Millis) {
        let (begun, mut last_progress) = (now(), now());
        while since(begun) < span {
            self.sample().await;
            if since(last_progress) > PROGRESS_EVERY {
                last_progress = now();
                println!("      {} of {span}, {} samples", since(begun), self.samples);
            }
        }
    }

    /// Checks that all alerts and diagnoses clear before the timeout `within`. `fault_duration` is how long the fault
    /// lasted from the start of monitoring, and is used to report the recovery time.
    pub async fn check_clears(&mut self, fault_duration: Millis, within: Millis) {
        let begun = now();
        self.sample().await;
        while !self.is_clear && since(begun) < within {
            self.sample().await;
        }
        let after = Millis(self.elapsed().0 - fault_duration.0);
        let evidence = format!("{after} after the fault's end; firing: {:?}", self.firing);
        check("every alert and diagnosis clears", self.is_clear, evidence);
    }

    /// Takes one sample, and waits until the next is due.
    pub async fn sample(&mut self) {
        let next = sleep(SAMPLE_EVERY);
        (self.samples, self.is_clear) = (self.samples + 1, true);
        let status = self.run_check_command(&["replication", "status"], |out| {
            Some(summarize_status(&serde_json::from_str(out).ok()?))
        });
        if let Ok(status) = serde_json::from_str::<Status>(&status.await) {
            self.read_status(&status);
        }
        self.run_check_command(&["slo"], |out| {
            let levels: Vec<Value> = serde_json::from_str(out).ok()?;
            let missed = levels.iter().filter(|it| it["level"] != "ok").map(Value::to_string);
            Some(missed.collect())
        })
        .await;
        if let Some(prometheus) = self.prometheus {
            let failed = |error| BTreeSet::from([format!("Prometheus does not respond: {error}")]);
            self.firing = prometheus.firing().await.unwrap_or_else(failed);
            for alert in self.firing.clone() {
                self.record(|it| &mut it.alerts, alert, String::new());
            }
        }
        next.await;
    }

    /// Runs a CLI command with `--check` and returns its output. A failure is recorded, with the output summarized by
    /// the function `explain`.
    async fn run_check_command(
        &mut self,
        words: &[&str],
        explain: fn(&str) -> Option<String>,
    ) -> String {
        let (name, words) = (words.join(" "), [words, &["--check", "-o", "json"]].concat());
        let (out, failure) = match self.world.ana().run_cli(&words).await {
            Ok(output) if output.code == 0 => return output.stdout,
            Ok(output) => {
                let cause = explain(&output.stdout).unwrap_or(output.stderr);
                (output.stdout, format!("exit {}: {cause}", output.code))
            }
            Err(error) => (String::new(), error.to_string()),
        };
        self.record(|it| &mut it.failed_checks, name, failure);
        out
    }

    fn read_status(&mut self, status: &Status) {
        for found in &status.diagnoses {
            self.record(|it| &mut it.diagnoses, found.class.to_string(), clauses(&found.evidence));
        }
        for scope in &status.scopes {
            let known = self.tokens.insert(scope.scope.clone(), scope.token);
            if known != Some(scope.token) || scope.holder.is_none() {
                let detail = format!("{} under token {}", scope.phase, scope.token);
                self.record(|it| &mut it.moved_scopes, scope.scope.to_string(), detail);
            }
        }
    }

    fn record(
        &mut self,
        list: fn(&mut Self) -> &mut FirstOccurrences,
        name: String,
        detail: String,
    ) {
        self.is_clear = false;
        let first = format!("after {} {detail}", self.elapsed());
        list(self).entry(name).or_insert(first.trim_end().to_owned());
    }

    /// Checks that no alert, diagnosis, epoch change or failed check was seen.
    pub fn check_no_alarms(&self) {
        let samples = format!("{} samples in {}", self.samples, self.elapsed());
        match self.prometheus {
            Some(_) => check_empty("no alert", format_problems(&self.alerts, |_| true), &samples),
            None => note("alerts are not checked: no Prometheus"),
        }
        check_empty("no diagnosis", format_problems(&self.diagnoses, |_| true), &samples);
        check_empty("no epoch change", format_problems(&self.moved_scopes, |_| true), &samples);
        let failed = format_problems(&self.failed_checks, |_| true);
        check_empty("status --check and slo --check exit 0", failed, &samples);
    }
}

/// Formats each recorded problem whose name satisfies `is_wanted`, with the time and details of its first occurrence.
pub fn format_problems(
    sightings: &FirstOccurrences,
    is_wanted: impl Fn(&str) -> bool,
) -> Vec<String> {
    let wanted = sightings.iter().filter(|(name, _)| is_wanted(name));
    wanted.map(|(name, first)| format!("{name} ({first})")).collect()
}
