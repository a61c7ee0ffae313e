//! The smallest set of changes that would allow a refused promotion.
//!
//! Each blocking predicate lists alternative sets of changes that would satisfy it. `explain` prints the combination of
//! one alternative per predicate that has the fewest changes. Applying all of the changes allows the promotion, and
//! omitting any one does not (tested in `machine/tests/changes.rs`).

use crate::model::checks::Check;
use crate::model::promotion::Kind;
use crate::model::rules::RuleId;
use crate::model::users::format_missing_approvers;
use crate::types::region::RegionName;
use crate::types::text::comma_list;
use crate::types::time::Millis;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A change that would allow a refused promotion.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Change {
    /// Request another kind of promotion.
    AskFor { kind: Kind },
    /// A user makes the request instead of the controller.
    PersonAsks,
    /// More users approve.
    MorePeople {
        /// The number of missing approvals.
        missing: u32,
    },
    /// The holder's region must stay unreachable for longer before it counts as lost.
    Silence {
        region: RegionName,
        /// The remaining time.
        span: Millis,
    },
    /// More time must pass before the promotion is allowed.
    Wait {
        /// The remaining time.
        span: Millis,
    },
    /// The holder renews again.
    HolderBack { region: RegionName },
    /// A worker that keeps the scope starts in the region.
    WorkerUp { region: RegionName },
    /// The region's drain ends.
    RegionRestored { region: RegionName },
    /// The region catches up far enough.
    CatchUp {
        region: RegionName,
        /// The number of records that the region lacks.
        records: u64,
    },
    /// The region's validation checks pass.
    ChecksPass {
        region: RegionName,
        /// The names of the checks.
        checks: Vec<Check>,
        /// The symbols whose feed the region lacks.
        symbols: Vec<String>,
    },
    /// The region must finish sending and receiving the records that were queued during a partition.
    Level { region: RegionName },
    /// The region's clock is corrected.
    ClockRight { region: RegionName },
    /// The pause ends.
    PauseEnds {
        /// The user who paused the scope.
        owner: String,
    },
    /// The cluster must be restored with an incarnation (the first part of a token) above any that the sinks have seen.
    HigherIncarnation,
    /// More users approve the restore.
    RestoreAgreed {
        /// The rule change that waits for approval.
        rule: RuleId,
        /// The number of missing approvals.
        missing: u32,
    },
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AskFor { kind } => write!(f, "request {} {kind}", kind.article()),
            Self::PersonAsks => f.write_str("a user must request the move"),
            Self::MorePeople { missing } => f.write_str(&format_missing_approvers(*missing)),
            Self::Silence { region, span } => {
                write!(f, "{region} must stay unavailable for another {span}")
            }
            Self::Wait { span } => write!(f, "wait for {span}"),
            Self::HolderBack { region } => {
                write!(f, "the holder in {region} must renew its lease again")
            }
            Self::WorkerUp { region } => write!(f, "a worker in {region} must have a session"),
            Self::CatchUp { region, records } => {
                write!(f, "{region} must receive the {records} records that it lacks")
            }
            Self::ChecksPass { region, checks: others, symbols } => {
                if !others.is_empty() {
                    write!(f, "the check {} must pass in {region}", comma_list(others))?;
                }
                match (symbols.is_empty(), others.is_empty()) {
                    (true, _) => Ok(()),
                    (false, true) => {
                        write!(f, "{region} must receive a feed of {}", symbols.join(", "))
                    }
                    (false, false) => {
                        write!(f, ", which must also receive a feed of {}", symbols.join(", "))
                    }
                }
            }
            Self::Level { region } => write!(f, "{region} must reconnect and catch up"),
            Self::RegionRestored { region } => {
                write!(f, "end the drain of {region}: cryptorun region restore {region}")
            }
            Self::ClockRight { region } => write!(f, "correct the clock in {region}"),
            Self::PauseEnds { owner } => write!(f, "{owner} must end the pause"),
            Self::HigherIncarnation => {
                f.write_str("take over the data of the earlier cluster: cryptorun cluster adopt")
            }
            Self::RestoreAgreed { rule, missing } => {
                let approvers = format_missing_approvers(*missing);
                write!(
                    f,
                    "{approvers} must approve the restore: cryptorun replication approve {rule}"
                )
            }
        }
    }
}

/// Alternative sets of changes, any one of which satisfies a predicate.
pub type ChangeAlternatives = Vec<Vec<Change>>;

/// Combines one alternative per predicate into the fewest changes, with waits last. Ties go to the first combination.
/// Returns `None` if a predicate has no alternative.
pub(crate) fn smallest_change_set<'a>(
    per_predicate: impl IntoIterator<Item = &'a ChangeAlternatives>,
) -> Option<Vec<Change>> {
    let mut combinations: Vec<Vec<Change>> = vec![Vec::new()];
    for alternatives in per_predicate {
        let mut next = Vec::new();
        for so_far in &combinations {
            for alternative in alternatives {
                let mut both = so_far.clone();
                alternative.iter().for_each(|change| merge_change(&mut both, change));
                if !next.contains(&both) {
                    next.push(both);
                }
            }
        }
        combinations = next;
    }
    let mut least = combinations.into_iter().min_by_key(Vec::len)?;
    // Sort into the order of execution. Waits come last, because a region cannot catch up from a holder that is gone.
    least.sort_by_key(|change| matches!(change, Change::Silence { .. } | Change::Wait { .. }));
    Some(least)
}

/// Adds a change unless it is a duplicate. Two `Wait` changes, or two `Silence` changes for one region, are merged into
/// the longer one.
fn merge_change(into: &mut Vec<Change>, change: &Change) {
    for known in into.iter_mut() {
        match (known, change) {
            (Change::Silence { region: a, span }, Change::Silence { region: b, span: more })
                if a == b =>
            {
                *span = (*span).max(*more);
                return;
            }
            (Change::Wait { span }, Change::Wait { span: more }) => {
                *span = (*span).max(*more);
                return;
            }
            (known, change) if known == change => return,
            _ => {}
        }
    }
    into.push(change.clone());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_change_is_preferred_and_silences_merge() {
        let (ask, pause) = (Change::PersonAsks, Change::PauseEnds { owner: "ana".to_owned() });
        let silence = |secs| Change::Silence { region: "r".into(), span: Millis::secs(secs) };
        let per_predicate: [ChangeAlternatives; 4] = [
            vec![vec![pause.clone()], vec![ask.clone()]],
            vec![vec![ask.clone()]],
            vec![vec![silence(3)]],
            vec![vec![silence(9)]],
        ];
        assert_eq!(smallest_change_set(&per_predicate), Some(vec![ask, silence(9)]));
        assert_eq!(
            smallest_change_set(&per_predicate[..1]),
            Some(vec![pause]),
            "a tie goes to the first alternative"
        );
        assert_eq!(smallest_change_set(&[Vec::new(), per_predicate[0].clone()]), None);
        assert_eq!(smallest_change_set(&[]), Some(Vec::new()));
    }
}
