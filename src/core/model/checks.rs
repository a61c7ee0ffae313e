//! Validation checks of a scope's copy, as workers report them and promotions require them.
//!
//! Results travel in [`ScopeReport::checks`] under the key `name` or `name: cause`. That map is part of a
//! released format, and older nodes display its keys as they are.

use crate::model::decision::Verdict;
use crate::model::plan::Step;
use crate::model::promotion::{Kind, PromotionId};
use crate::model::report::ScopeReport;
use crate::types::feature::{CHECKS_SINCE, STORAGE_CHECKS_SINCE};
use crate::types::token::Token;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The maximum length of a cause. It is bounded because every renewal writes the causes to the Raft log.
const CAUSE_BYTES_MAX: usize = 200;
/// The prefix of the key in a report's `checks` that carries the number of the last finished validation round.
const ROUND_PREFIX: &str = "validated ";
/// The prefix of the key in a report's `checks` that carries the token under which all of the worker's cache entries
/// were read.
const CACHE_TOKEN_PREFIX: &str = "cached under ";
/// The key that is present in a report's `checks` while a check keeps failing after the region rejoined or forks were
/// merged.
const ESCALATED_KEY: &str = "escalated";
/// The key that is present in a report's `checks` after a process has lost its session, until the same process holds
/// the scope.
const RESUMED_KEY: &str = "resumed";
/// The key that is present in a report's `checks` while the copy can take no part in a move.
const EXCLUDED_KEY: &str = "excluded";
/// The prefix of the key in a report's `checks` that names a failure which began and ended since the previous report.
const PAST_FAILURE_PREFIX: &str = "past ";

/// A check of one region's copy of a scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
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
}

impl Check {
    /// All checks, in display order.
    pub const ALL: [Self; 13] = [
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
        }
    }

    /// Returns the cluster version from which workers may report this check.
    pub fn min_cluster_version(self) -> u32 {
        match self {
            Self::Storage | Self::EventLog => STORAGE_CHECKS_SINCE,
            _ => CHECKS_SINCE,
        }
    }

    /// Returns whether a failure of this check prevents a region from becoming the holder.
    ///
    /// A damaged copy does not serve the affected rows, so it is better than no holder in an emergency. The checks that
    /// never block describe the market or the current holder, which a move does not make worse.
    pub fn blocks(self, kind: Kind) -> bool {
        match self {
            Self::Chain | Self::Writable => true,
            Self::Schema | Self::Structure | Self::Digest | Self::Cache => kind != Kind::Emergency,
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

    /// Returns whether a failure means that stored data is damaged or incomplete.
    pub fn is_about_integrity(self) -> bool {
        !matches!(self, Self::Writable | Self::Staleness | Self::Anomaly)
    }
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ValidationProgress {
    /// The last requested round that has finished; 0 before the first.
    pub validation_round_number: u64,
    /// False after a start or a partition, until the copy has been checked again.
    pub is_current: bool,
}

impl ScopeReport {
    /// Records a check's result, replacing an earlier one.
    pub fn set_check(&mut self, check: Check, result: &CheckResult) {
        self.set_named_check(check.as_str(), result);
    }

    pub(crate) fn set_named_check(&mut self, check: &str, result: &CheckResult) {
        self.insert_check(check, result.verdict(), result.cause());
    }

    fn insert_check(&mut self, check: &str, verdict: Verdict, cause: &str) {
        self.checks.retain(|key, _| split_key(key).0 != check);
        let cause = cause.replace(char::is_control, " ");
        let key = match &cause[..cause.floor_char_boundary(CAUSE_BYTES_MAX)] {
            "" => check.to_owned(),
            cause => format!("{check}: {cause}"),
        };
        self.checks.insert(key, verdict);
    }

    /// Returns a check's result, or `None` if the worker does not run that check.
    pub fn check(&self, check: Check) -> Option<CheckResult> {
        self.named_check(check.as_str())
    }

    pub(crate) fn named_check(&self, check: &str) -> Option<CheckResult> {
        let (key, verdict) = self.checks.iter().find(|(key, _)| split_key(key).0 == check)?;
        let cause = split_key(key).1.to_owned();
        Some(match verdict {
            Verdict::Yes => CheckResult::Pass,
            Verdict::No => CheckResult::Fail(cause),
            Verdict::Inconclusive => CheckResult::Inconclusive(cause),
        })
    }

    /// Records that a check failed since the previous report and has stopped failing. This is audited, and blocks
    /// nothing.
    pub fn set_past_failure(&mut self, check: Check, cause: &str) {
        self.insert_check(&format!("{PAST_FAILURE_PREFIX}{check}"), Verdict::Yes, cause);
    }

    /// Returns the cause of a failure that began and ended since the previous report.
    pub fn past_failure(&self, check: Check) -> Option<&str> {
        let names_check =
            |name: &str| name.strip_prefix(PAST_FAILURE_PREFIX) == Some(check.as_str());
        self.checks.keys().map(|key| split_key(key)).find(|it| names_check(it.0)).map(|it| it.1)
    }

    /// Returns the result of every check that the worker runs.
    pub fn results(&self) -> impl Iterator<Item = (Check, CheckResult)> {
        Check::ALL.into_iter().filter_map(|check| Some((check, self.check(check)?)))
    }

    /// Returns the failed checks with their causes.
    pub fn failures(&self) -> impl Iterator<Item = (Check, String)> {
        let any = self.checks.values().any(|verdict| *verdict == Verdict::No);
        let results = any.then(|| self.results()).into_iter().flatten();
        results.filter_map(|(check, result)| match result {
            CheckResult::Fail(cause) => Some((check, cause)),
            _ => None,
        })
    }

    /// Returns why a holder cannot write, if it cannot.
    pub fn read_only_cause(&self) -> Option<String> {
        self.failures().find(|(check, _)| *check == Check::Writable).map(|(_, cause)| cause)
    }

    /// Summarizes the results, such as `7 pass; digest inconclusive (no other region answers)`.
    pub fn summary(&self) -> String {
        self.summary_without(|_| false)
    }

    /// Returns the summary without the checks that are expected not to pass.
    pub fn summary_without(&self, is_expected: impl Fn(Check) -> bool) -> String {
        let (passed, others): (Vec<_>, Vec<_>) =
            self.results().partition(|(_, result)| *result == CheckResult::Pass);
        let others =
            others.into_iter().filter(|(check, _)| !is_expected(*check)).map(|(check, result)| {
                let status = if result.is_failure() { "fails" } else { "inconclusive" };
                match result.cause() {
                    "" => format!("{check} {status}"),
                    cause => format!("{check} {status} ({cause})"),
                }
            });
        let parts: Vec<String> =
            [format!("{} pass", passed.len())].into_iter().chain(others).collect();
        parts.join("; ")
    }

    /// Records the validation progress of the copy.
    pub fn set_validation_progress(
        &mut self,
        ValidationProgress { validation_round_number, is_current }: ValidationProgress,
    ) {
        let verdict = if is_current { Verdict::Yes } else { Verdict::Inconclusive };
        self.checks.retain(|key, _| !key.starts_with(ROUND_PREFIX));
        self.checks.insert(format!("{ROUND_PREFIX}{validation_round_number}"), verdict);
    }

    /// Returns the validation progress of the copy, or `None` if the worker does not validate on request.
    pub fn validation_progress(&self) -> Option<ValidationProgress> {
        self.checks.iter().find_map(|(key, verdict)| {
            let validation_round_number = key.strip_prefix(ROUND_PREFIX)?.parse().ok()?;
            Some(ValidationProgress {
                validation_round_number,
                is_current: *verdict == Verdict::Yes,
            })
        })
    }

    /// Records that a check keeps failing after a rejoin or a merge of forks. This state pages an operator.
    pub fn set_escalated(&mut self) {
        self.checks.insert(ESCALATED_KEY.to_owned(), Verdict::Yes);
    }

    /// Returns whether a check keeps failing after a rejoin or a merge of forks.
    pub fn is_escalated(&self) -> bool {
        self.checks.contains_key(ESCALATED_KEY)
    }

    /// Records that this process has lost a session and kept running.
    pub fn set_resumed(&mut self) {
        self.checks.insert(RESUMED_KEY.to_owned(), Verdict::Yes);
    }

    /// Returns whether this process has lost a session and kept running, and has not held the scope since.
    pub fn has_resumed(&self) -> bool {
        self.checks.contains_key(RESUMED_KEY)
    }

    /// Records that the copy can take no part in a move: its disk hangs, or its log is not a prefix of the holder's. A
    /// failed check gives the cause.
    pub fn set_excluded(&mut self) {
        self.checks.insert(EXCLUDED_KEY.to_owned(), Verdict::Yes);
    }

    pub fn is_excluded(&self) -> bool {
        self.checks.contains_key(EXCLUDED_KEY)
    }

    /// Records that the cache holds no entry that was read under a token below `token`.
    pub fn set_cache_token(&mut self, token: Token) {
        self.checks.retain(|key, _| !key.starts_with(CACHE_TOKEN_PREFIX));
        self.checks.insert(format!("{CACHE_TOKEN_PREFIX}{token}"), Verdict::Yes);
    }

    /// Returns the token of the cache's entries, or `None` if the worker reports no cache.
    pub fn cache_token(&self) -> Option<Token> {
        self.checks.keys().find_map(|key| key.strip_prefix(CACHE_TOKEN_PREFIX)?.parse().ok())
    }

    /// Adds a key that consists of a name and numbers.
    pub(super) fn set_numbers(&mut self, name: &str, numbers: &[u64]) {
        let key = numbers.iter().fold(name.to_owned(), |key, number| format!("{key} {number}"));
        self.checks.insert(key, Verdict::Yes);
    }

    /// Returns the first `N` numbers of the key with this name. A later release may add more.
    pub(super) fn numbers<const N: usize>(&self, name: &str) -> Option<[u64; N]> {
        let rest = self.checks.keys().find_map(|key| key.strip_prefix(name)?.strip_prefix(' '))?;
        let numbers: Option<Vec<u64>> = rest.split(' ').take(N).map(|it| it.parse().ok()).collect();
        numbers?.try_into().ok()
    }
}

/// Splits a key into the check's name and the cause.
fn split_key(key: &str) -> (&str, &str) {
    key.split_once(": ").unwrap_or((key, ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_replaces_the_previous_one_and_keeps_a_bounded_cause() {
        let mut report = ScopeReport::default();
        report.set_check(Check::Digest, &CheckResult::Fail(format!("a: b\n{}", "é".repeat(200))));
        let (check, cause) = report.failures().next().unwrap();
        assert_eq!((check, &cause[..5], cause.len()), (Check::Digest, "a: b ", 199));
        report.set_check(Check::Digest, &CheckResult::Inconclusive("no peer answers".into()));
        report.set_check(Check::Cache, &CheckResult::Pass);
        report.set_validation_progress(ValidationProgress {
            validation_round_number: 7,
            is_current: true,
        });
        report.set_cache_token("0.3".parse().unwrap());
        assert_eq!(report.summary(), "1 pass; digest inconclusive (no peer answers)");
        assert_eq!(
            report.validation_progress(),
            Some(ValidationProgress { validation_round_number: 7, is_current: true })
        );
        assert_eq!(report.cache_token(), "0.3".parse().ok());
    }
}
