//! Samples alerts, diagnoses, lease moves and failed checks, and records when each was first seen.

use super::prometheus::Prometheus;
use crate::verdict::Verdicts;
use crate::world::{Trouble, World, now, since};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::time::Millis;
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::Status;
use cryptorun_platform::clock::BootTime;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Shorter than Prometheus' evaluation interval, and not a divisor of the batch interval.
const SAMPLE_EVERY: Duration = Duration::from_secs(3);
const PROGRESS_EVERY: Millis = Millis::mins(5);

/// Maps the name of a problem to the time and details of its first occurrence.
pub type Sightings = BTreeMap<String, String>;

pub struct Watch<'a> {
    world: &'a World,
    prometheus: Option<&'a Prometheus>,
    begun: BootTime,
    tokens: BTreeMap<ScopeId, Token>,
    pub samples: u32,
    pub alerts: Sightings,
    /// All diagnoses in `status -o json`, including unconfirmed ones.
    pub diagnoses: Sightings,
    /// Scopes that changed their epoch or had no holder.
    pub moved: Sightings,
    pub failed_checks: Sightings,
    /// The alerts of the last sample.
    pub firing: BTreeSet<String>,
    /// Whether the last sample showed no problem.
    pub is_calm: bool,
}

impl<'a> Watch<'a> {
    pub(crate) async fn without_alerts(world: &'a World) -> Result<Self, Trouble> {
        Self::begin(world, None).await
    }

    pub(super) async fn begin(
        world: &'a World,
        prometheus: Option<&'a Prometheus>,
    ) -> Result<Self, Trouble> {
        let scopes = world.status().await?.scopes;
        Ok(Self {
            world,
            prometheus,
            begun: now(),
            tokens: scopes.into_iter().map(|scope| (scope.scope, scope.token)).collect(),
            samples: 0,
            alerts: Sightings::new(),
            diagnoses: Sightings::new(),
            moved: Sightings::new(),
            failed_checks: Sightings::new(),
            firing: BTreeSet::new(),
            is_calm: false,
        })
    }

    pub fn elapsed(&self) -> Millis {
        since(self.begun)
    }

    pub async fn during(&mut self, span: Millis) {
        let (begun, mut told) = (now(), now());
        while since(begun) < span {
            self.sample().await;
            if since(told) > PROGRESS_EVERY {
                told = now();
                println!("      {} of {span}, {} samples", since(begun), self.samples);
            }
        }
    }

    /// Samples until no problem is left. Returns `false` if that takes longer than `within`.
    pub async fn until_calm(&mut self, within: Millis) -> bool {
        let begun = now();
        self.sample().await;
        while !self.is_calm && since(begun) < within {
            self.sample().await;
        }
        self.is_calm
    }

    /// Takes one sample, and waits until the next is due.
    pub async fn sample(&mut self) {
        let next = tokio::time::sleep(SAMPLE_EVERY);
        (self.samples, self.is_calm) = (self.samples + 1, true);
        let status = self.check(&["replication", "status"], |out| {
            let status: Status = serde_json::from_str(out).ok()?;
            Some(cryptorun_lab::demo::stages::diagnostics(&status))
        });
        if let Ok(status) = serde_json::from_str::<Status>(&status.await) {
            self.read_status(&status);
        }
        self.check(&["slo"], |out| {
            let levels: Vec<Value> = serde_json::from_str(out).ok()?;
            let missed = levels.iter().filter(|it| it["level"] != "ok").map(Value::to_string);
            Some(missed.collect())
        })
        .await;
        if let Some(prometheus) = self.prometheus {
            let failed = |why| BTreeSet::from([format!("Prometheus does not respond: {why}")]);
            self.firing = prometheus.firing().await.unwrap_or_else(failed);
            for alert in self.firing.clone() {
                self.note(|it| &mut it.alerts, alert, String::new());
            }
        }
        next.await;
    }

    /// Runs a command with `--check` and returns its output. `explain` shortens the output of a failure.
    async fn check(&mut self, words: &[&str], explain: fn(&str) -> Option<String>) -> String {
        let (name, words) = (words.join(" "), [words, &["--check", "-o", "json"]].concat());
        let (out, failure) = match self.world.ana().types(&words).await {
            Ok(said) if said.code == 0 => return said.out,
            Ok(said) => {
                let failure =
                    format!("exit {}: {}", said.code, explain(&said.out).unwrap_or(said.err));
                (said.out, failure)
            }
            Err(error) => (String::new(), error.to_string()),
        };
        self.note(|it| &mut it.failed_checks, name, failure);
        out
    }

    fn read_status(&mut self, status: &Status) {
        for found in &status.diagnoses {
            self.note(|it| &mut it.diagnoses, found.class.to_string(), found.evidence.join("; "));
        }
        for scope in &status.scopes {
            let known = self.tokens.insert(scope.scope.clone(), scope.token);
            if known != Some(scope.token) || scope.holder.is_none() {
                let detail = format!("{} under token {}", scope.phase, scope.token);
                self.note(|it| &mut it.moved, scope.scope.to_string(), detail);
            }
        }
    }

    fn note(&mut self, list: fn(&mut Self) -> &mut Sightings, name: String, detail: String) {
        self.is_calm = false;
        let first = format!("after {} {detail}", self.elapsed());
        list(self).entry(name).or_insert(first.trim_end().to_owned());
    }

    /// Checks that no alert, diagnosis, epoch change or failed check was seen.
    pub fn judge_silence(&self, verdicts: &mut Verdicts) {
        let samples = format!("{} samples in {}", self.samples, self.elapsed());
        match self.prometheus {
            Some(_) => verdicts.none("no alert", listed(&self.alerts, |_| true), &samples),
            None => verdicts.note("alerts are not checked: no Prometheus"),
        }
        verdicts.none("no diagnosis", listed(&self.diagnoses, |_| true), &samples);
        verdicts.none("no epoch change", listed(&self.moved, |_| true), &samples);
        let failed = listed(&self.failed_checks, |_| true);
        verdicts.none("status --check and slo --check exit 0", failed, &samples);
    }
}

/// Formats the sightings whose name satisfies `is_wanted`.
pub fn listed(sightings: &Sightings, is_wanted: impl Fn(&str) -> bool) -> Vec<String> {
    let wanted = sightings.iter().filter(|(name, _)| is_wanted(name));
    wanted.map(|(name, first)| format!("{name} ({first})")).collect()
}
