//! Validation checks of a scope's copy, as workers report them and promotions require them.

use crate::model::decision::Verdict;
use crate::model::plan::Step;
use crate::model::promotion::{Kind, PromotionId};
use crate::model::report::ScopeReport;
use crate::types::fact::clauses;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The maximum length of a cause. It is bounded because every renewal writes the causes to the Raft log.
const CAUSE_BYTES_MAX: usize = 200;
/// A check of one region's copy of a scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Check {
    /// The batch log continues the committed history, and the store has applied it.
    Chain,
    /// The holder's writes succeed.
    Writable,
    /// The store's tables and rows have the expected format.
    Schema,
    /// Rows match their checksums, prices lie within low and high, and no stored row is gone.
    Structure,
    /// Rows equal those of another region at the same position.
    Digest,
    /// A sample of the stored candles equals the candles recomputed from this region's trades.
    Recompute,
    /// The newest record is within the tier's lag limit.
    Staleness,
    /// Cached rows equal stored rows.
    Cache,
    /// Venues agree on each symbol's price.
    Anomaly,
    /// History files are present and match their hashes.
    Files,
    /// The tier holds every trade that this region has received.
    Coverage,
    /// The copy's store, batch log, forks and table logs have no unrepaired damage.
    Storage,
    /// The worker's event log and coverage record have no unrepaired damage.
    EventLog,
    /// None of the background tasks that work on the copy or on the worker's own files keeps failing.
    Tasks,
}

impl Check {
    /// All checks, in display order.
    pub const ALL: [Self; 14] = [
        Self::Chain,
        Self::Writable,
        Self::Schema,
        Self::Structure,
        Self::Digest,
        Self::Recompute,
        Self::Staleness,
        Self::Cache,
        Self::Anomaly,
        Self::Files,
        Self::Coverage,
        Self::Storage,
        Self::EventLog,
        Self::Tasks,
    ];

    /// Returns the name in reports and output.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Chain => "chain",
            Self::Writable => "writable",
            Self::Schema => "schema",
            Self::Structure => "structure",
            Self::Digest => "digest",
            Self::Recompute => "recompute",
            Self::Staleness => "staleness",
            Self::Cache => "cache",
            Self::Anomaly => "anomaly",
            Self::Files => "files",
            Self::Coverage => "coverage",
            Self::Storage => "storage",
            Self::EventLog => "event_log",
            Self::Tasks => "tasks",
        }
    }

    /// Returns whether a failure of this check prevents a region from becoming the holder.
    ///
    /// A damaged copy does not serve the affected rows, so it is better than no holder in an emergency. The checks that
    /// never block describe the market or the current holder, which a move does not make worse.
    pub fn blocks(self, kind: Kind) -> bool {
        match self {
            Self::Chain | Self::Writable => true,
            Self::Schema | Self::Structure | Self::Digest | Self::Cache | Self::Tasks => {
                kind != Kind::Emergency
            }
            Self::Files | Self::Storage => kind == Kind::Switchover,
            Self::Recompute | Self::Staleness | Self::Anomaly | Self::Coverage | Self::EventLog => {
                false
            }
        }
    }

    /// Returns whether the check fails in every region while a scope has no writer, and passes again once it has a
    /// writer.
    pub fn needs_writer(self) -> bool {
        matches!(self, Self::Staleness | Self::Coverage)
    }

    /// Returns whether a failure means that stored data is damaged, incomplete or no longer maintained.
    pub fn is_about_integrity(self) -> bool {
        !matches!(self, Self::Writable | Self::Staleness | Self::Anomaly)
    }

    /// Returns whether a failure is a fault of the copy itself, which a writer would not cure.
    pub fn means_faulty_copy(self) -> bool {
        self.is_about_integrity() && !self.needs_writer()
    }
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum CheckResult {
    /// The evidence was available and shows no fault.
    Pass,
    /// A fault, with its cause.
    Fail(String),
    /// The data needed for the check was unavailable. This result is never displayed as a pass.
    Inconclusive(String),
}

impl CheckResult {
    /// Returns the verdict without its cause.
    pub fn verdict(&self) -> Verdict {
        match self {
            Self::Pass => Verdict::Yes,
            Self::Fail(_) => Verdict::No,
            Self::Inconclusive(_) => Verdict::Inconclusive,
        }
    }

    /// Returns the cause, which is empty for a pass.
    pub fn cause(&self) -> &str {
        match self {
            Self::Pass => "",
            Self::Fail(cause) | Self::Inconclusive(cause) => cause,
        }
    }

    pub fn is_failure(&self) -> bool {
        matches!(self, Self::Fail(_))
    }
}

/// A check and its result, as the API returns it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CheckStatus {
    /// The check's name, such as `digest`.
    pub check: String,
    /// `yes` for a pass, `no` for a failure, or `inconclusive`.
    pub verdict: Verdict,
    /// The cause of a failure, or the missing evidence.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cause: String,
}

impl CheckStatus {
    pub fn new(check: Check, result: &CheckResult) -> Self {
        let cause = result.cause().to_owned();
        Self { check: check.to_string(), verdict: result.verdict(), cause }
    }
}

/// Returns the number of the validation round that a promotion's step requires, if any.
pub fn validation_round_number(promotion: PromotionId, step: Step) -> Option<u64> {
    match step {
        Step::Preflight => Some(promotion.0 * 2 + 1),
        Step::Validate => Some(promotion.0 * 2 + 2),
        _ => None,
    }
}

/// The progress of a worker's validation of its copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ValidationProgress {
    /// The last requested round that has finished; 0 before the first.
    pub validation_round_number: u64,
    /// False after a start or a partition, until the copy has been checked again.
    pub is_current: bool,
}

impl ScopeReport {
    /// Records a check's result, replacing an earlier one.
    pub fn set_check(&mut self, check: Check, result: &CheckResult) {
        let result = match result {
            CheckResult::Pass => CheckResult::Pass,
            CheckResult::Fail(cause) => CheckResult::Fail(bounded(cause)),
            CheckResult::Inconclusive(cause) => CheckResult::Inconclusive(bounded(cause)),
        };
        self.results.insert(check, result);
    }

    /// Records that a check failed since the previous report and has stopped failing.
    pub fn set_past_failure(&mut self, check: Check, cause: &str) {
        self.past_failures.insert(check, bounded(cause));
    }

    /// Returns whether a check fails.
    pub fn fails(&self, check: Check) -> bool {
        self.results.get(&check).is_some_and(CheckResult::is_failure)
    }

    /// Returns the failed checks with their causes.
    pub fn failures(&self) -> impl Iterator<Item = (Check, &str)> {
        self.results.iter().filter(|it| it.1.is_failure()).map(|(check, it)| (*check, it.cause()))
    }

    /// Returns why a holder cannot write, if it cannot.
    pub fn read_only_cause(&self) -> Option<&str> {
        self.failures().find(|(check, _)| *check == Check::Writable).map(|(_, cause)| cause)
    }

    /// Returns the result of every check that the worker runs, in display order.
    pub fn result_list(&self) -> Vec<(Check, CheckResult)> {
        self.results.clone().into_iter().collect()
    }
}

/// Summarizes results, such as `7 pass; digest inconclusive (no other region answers)`.
pub fn summarize(results: &[(Check, CheckResult)]) -> String {
    let (passed, others): (Vec<_>, Vec<_>) =
        results.iter().partition(|it| it.1 == CheckResult::Pass);
    let others = others.into_iter().map(|(check, result)| {
        let status = if result.is_failure() { "fails" } else { "inconclusive" };
        match result.cause() {
            "" => format!("{check} {status}"),
            cause => format!("{check} {status} ({cause})"),
        }
    });
    clauses([format!("{} pass", passed.len())].into_iter().chain(others))
}

/// Returns a cause as one line of at most [`CAUSE_BYTES_MAX`] bytes.
pub(super) fn bounded(cause: &str) -> String {
    let line = cause.replace(char::is_control, " ");
    line[..line.floor_char_boundary(CAUSE_BYTES_MAX)].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cause_is_one_bounded_line() {
        let mut report = ScopeReport::default();
        report.set_check(Check::Digest, &CheckResult::Fail(format!("a\nb{}", "é".repeat(300))));
        let (_, cause) = report.failures().next().unwrap();
        assert_eq!(cause, format!("a b{}", "é".repeat(98)));
    }

    #[test]
    fn summary_counts_passes_and_names_the_rest() {
        let mut report = ScopeReport::default();
        report.set_check(Check::Digest, &CheckResult::Fail("old".to_owned()));
        report.set_check(Check::Digest, &CheckResult::Inconclusive("no peer".to_owned()));
        report.set_check(Check::Writable, &CheckResult::Fail(String::new()));
        report.set_check(Check::Chain, &CheckResult::Pass);
        let summary = summarize(&report.result_list());
        assert_eq!(summary, "1 pass; writable fails; digest inconclusive (no peer)");
    }
}
