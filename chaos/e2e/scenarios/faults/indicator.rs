//! Checks health indicators, and reads them as an operator would: from commands, the audit log and metrics pages.

use super::{Fault, HANG_TIMEOUT, READING_INTERVAL, Trial};
use crate::verdict::check_ok;
use crate::world::fetch_page;
use cryptorun_core::model::checks::Check;
use cryptorun_core::model::decision::Verdict;
use cryptorun_core::model::slo::Objective;
use cryptorun_core::wire::ScopeChecks;
use cryptorun_lab::probe::{OrFail, Result, ensure, fail, now, since};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt;
use tokio::time::sleep;

const ERRORS_TOTAL: &str = "cryptorun_data_consistency_errors_total";
/// The values of the `check` label of [`ERRORS_TOTAL`]. A worker's metrics page must have exactly these.
const ERROR_LABELS: [&str; 9] = [
    "anomaly",
    "cache",
    "chain",
    "corrupt",
    "coverage",
    "digest",
    "recompute",
    "schema",
    "staleness",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Indicator {
    /// An objective in `cryptorun slo` exceeds its warning threshold.
    Slo(Objective),
    /// The monitored worker's metric `cryptorun_slo_breach_seconds` is above zero for this objective. The metric can be
    /// read even while the worker's region is isolated.
    Breach(Objective),
    /// A data validation check fails in the monitored region.
    CheckFails(Check),
    /// The monitored worker's error counter with this `check` label increases.
    ErrorCount(&'static str),
    /// A command exits with code 1.
    Command(&'static [&'static str]),
}

/// The state of a health indicator. Each variant holds the observed value as text.
enum IndicatorReading {
    Green(String),
    Red(String),
    /// The indicator is inconclusive or was not measured.
    Unknown(String),
}

impl Indicator {
    /// Returns the indicators that must each be triggered by at least one fault in the fault table.
    pub fn required() -> Vec<Self> {
        let objectives = Objective::ALL.map(Self::Slo).into_iter();
        objectives
            .chain(Check::ALL.map(Self::CheckFails))
            .chain(ERROR_LABELS.map(Self::ErrorCount))
            .collect()
    }

    async fn read(self, trial: &Trial<'_>) -> Result<IndicatorReading> {
        match self {
            Self::Slo(objective) => read_slo(trial, objective).await,
            Self::Breach(objective) => read_breach(trial, objective).await,
            Self::CheckFails(check) => read_check(trial, check).await,
            Self::ErrorCount(label) => {
                let count =
                    |counts: &BTreeMap<String, u64>| counts.get(label).copied().unwrap_or(0);
                let (before, now) =
                    (count(&trial.error_counts), count(&error_counts(trial).await?));
                let evidence = format!("{before}, then {now}");
                Ok(if now > before {
                    IndicatorReading::Red(evidence)
                } else {
                    IndicatorReading::Green(evidence)
                })
            }
            Self::Command(args) => {
                let output = trial.world.ana().run_cli(args).await?;
                let text = format!("{}{}", output.stdout, output.stderr);
                let last = text.lines().last().unwrap_or_default();
                match output.code {
                    0 => Ok(IndicatorReading::Green("exit 0".to_owned())),
                    1 => Ok(IndicatorReading::Red(format!("exit 1: {last}"))),
                    code => fail(format!("exit {code}: {last}")),
                }
            }
        }
    }

    /// Returns evidence that the indicator shows a problem now, or has shown one since the fault was injected. Fails
    /// otherwise.
    async fn has_fired(self, trial: &Trial<'_>) -> Result<String> {
        let evidence = match self.read(trial).await? {
            IndicatorReading::Red(evidence) => return Ok(evidence),
            IndicatorReading::Green(evidence) | IndicatorReading::Unknown(evidence) => evidence,
        };
        // Damage that is repaired immediately shows only in the audit log.
        let Self::CheckFails(check) = self else { return fail(evidence) };
        let prefix = format!("{check} in {}:", trial.monitored_site.name);
        trial.find_audit_entry("check_failed", &prefix).await.or(fail(evidence))
    }
}

impl fmt::Display for Indicator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Slo(objective) => write!(f, "slo {}", objective.as_str()),
            Self::Breach(objective) => write!(f, "breach of {}", objective.as_str()),
            Self::CheckFails(check) => write!(f, "check {check}"),
            Self::ErrorCount(label) => write!(f, "check=\"{label}\""),
            Self::Command(args) => write!(f, "`{}`", args.join(" ")),
        }
    }
}

/// Waits for each expected indicator to fire, in the listed order, so that a general indicator is read only after a
/// specific one has fired.
pub async fn expect_red(trial: &Trial<'_>, fault: &Fault) {
    for (indicator, timeout) in &fault.indicators {
        let fired = loop {
            match indicator.has_fired(trial).await {
                Err(_) if since(trial.injected_at) <= *timeout => sleep(READING_INTERVAL).await,
                fired => break fired.map(|it| format!("after {}: {it}", since(trial.injected_at))),
            }
        };
        check_ok(&format!("{indicator} fires"), fired);
    }
}

/// Waits until each expected indicator is healthy, in the listed order. An error counter counts as healthy once it
/// stops increasing.
pub async fn expect_not_red(
    trial: &mut Trial<'_>,
    fault: &Fault,
    expectation: &str,
    may_be_unknown: bool,
) -> Result {
    for (indicator, _) in &fault.indicators {
        let begun = now();
        let green = loop {
            if let Indicator::ErrorCount(_) = indicator {
                trial.error_counts = error_counts(trial).await?;
                sleep(READING_INTERVAL * 4).await;
            }
            match indicator.read(trial).await {
                Ok(IndicatorReading::Green(evidence)) => break Ok(evidence),
                Ok(IndicatorReading::Unknown(evidence)) if may_be_unknown => break Ok(evidence),
                _ if since(begun) <= HANG_TIMEOUT => sleep(READING_INTERVAL).await,
                Ok(IndicatorReading::Red(seen) | IndicatorReading::Unknown(seen)) => {
                    break fail(seen);
                }
                Err(failure) => break Err(failure),
            }
        };
        check_ok(&format!("{indicator} {expectation}"), green);
    }
    Ok(())
}

/// Returns the monitored worker's error counts by label. Fails if the labels differ from [`ERROR_LABELS`].
async fn error_counts(trial: &Trial<'_>) -> Result<BTreeMap<String, u64>> {
    let page = fetch_page(trial.monitored_site.worker_health, "/metrics").await?;
    let sample = |line: &str| {
        let (label, count) =
            line.strip_prefix(ERRORS_TOTAL)?.strip_prefix("{check=\"")?.split_once("\"} ")?;
        Some((label.to_owned(), count.parse().ok()?))
    };
    let counts: BTreeMap<String, u64> = page.lines().filter_map(sample).collect();
    let mismatch =
        format!("{ERRORS_TOTAL} has the labels {:?}, not {ERROR_LABELS:?}", counts.keys());
    ensure(counts.keys().eq(ERROR_LABELS), mismatch).map(|()| counts)
}

async fn read_slo(trial: &Trial<'_>, objective: Objective) -> Result<IndicatorReading> {
    let rows: Vec<Value> = trial.world.cli_json(&["slo"]).await?;
    let row =
        rows.iter().find(|row| row["objective"] == objective.as_str()).or_fail("no such row")?;
    let (value, unit) =
        if row["now_ppm"].is_null() { (&row["now_ms"], "ms") } else { (&row["now_ppm"], "ppm") };
    let evidence = format!("{} at {value} {unit} in {}", row["level"], row["at"]);
    Ok(match row["level"].as_str() {
        Some("ok") => IndicatorReading::Green(evidence),
        Some("warn" | "crit") => IndicatorReading::Red(evidence),
        _ => IndicatorReading::Unknown(evidence),
    })
}

async fn read_breach(trial: &Trial<'_>, objective: Objective) -> Result<IndicatorReading> {
    let page = fetch_page(trial.monitored_site.worker_health, "/metrics").await?;
    let series = format!("cryptorun_slo_breach_seconds{{objective=\"{}\",", objective.as_str());
    let sample =
        page.lines().find(|line| line.starts_with(&series)).or_fail("no such series")?.to_owned();
    Ok(if sample.ends_with(" 0") {
        IndicatorReading::Green(sample)
    } else {
        IndicatorReading::Red(sample)
    })
}

async fn read_check(trial: &Trial<'_>, check: Check) -> Result<IndicatorReading> {
    let (scope, site) = (&trial.scope, trial.monitored_site);
    let copies: Vec<ScopeChecks> = trial.world.get(site, "/v1/data/checks").await?;
    let mut statuses =
        copies.into_iter().filter(|copy| copy.scope == *scope).flat_map(|copy| copy.checks);
    let status = statuses
        .find(|status| status.check == check.as_str())
        .or_fail("the check has not run yet")?;
    let (tier, group, region) = (scope.tier.as_str(), scope.group.as_str(), site.name);
    let gauge = format!(
        "cryptorun_check_failing{{tier=\"{tier}\",group=\"{group}\",region=\"{region}\",check=\"{check}\"}} {}",
        u8::from(status.verdict == Verdict::No)
    );
    let page = fetch_page(site.worker_health, "/metrics").await?;
    ensure(page.lines().any(|line| line == gauge), format!("the metrics page lacks {gauge}"))?;
    Ok(match status.verdict {
        Verdict::Yes => IndicatorReading::Green("passes".to_owned()),
        Verdict::No => IndicatorReading::Red(status.cause),
        Verdict::Inconclusive => IndicatorReading::Unknown(status.cause),
    })
}
