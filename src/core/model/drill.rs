//! Recurring drills: a scheduled switchover and its return, which users approve once.
//!
//! Each run moves the scope to the target, waits until readers have fresh data, and moves it home. If the target fails
//! meanwhile, the same approvals cover a failover home, but never an emergency promotion.

use crate::model::approvals::Approvals;
use crate::model::config::edit::format_duration;
use crate::model::diagnosis::Class;
use crate::model::plan::Step;
use crate::model::promotion::{PromotionId, PromotionOutcome, StepFailure};
use crate::model::refusal::Problem;
use crate::model::rules::RuleId;
use crate::model::scope::ScopeId;
use crate::model::slo::Objective;
use crate::model::users::OperatorId;
use crate::types::fact::facts;
use crate::types::region::RegionName;
use crate::types::time::{Millis, Stamp, WallTime};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The window of a drill that states none, unless it recurs more often.
pub const DEFAULT_WINDOW: Millis = Millis::mins(30);
pub const WINDOW_MIN: Millis = Millis::secs(10);
pub const INTERVAL_MAX: Millis = Millis::days(366);

/// The terms of a drill that users approve.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DrillPlan {
    pub scope: ScopeId,
    /// The region in which each run starts and ends.
    pub home: RegionName,
    pub to: RegionName,
    /// The time of the first run.
    pub at: WallTime,
    pub every: Millis,
    /// The time within which a run starts and returns. It starts in the first third, or is skipped.
    pub window: Millis,
}

impl DrillPlan {
    /// Returns the window of a request.
    pub fn window_or_default(every: Millis, window: Option<Millis>) -> Millis {
        window.unwrap_or(DEFAULT_WINDOW.min(every))
    }

    /// Returns how soon after a move readers must have fresh data, if the scope has data.
    pub fn fresh_target(&self) -> Option<Millis> {
        Objective::of_data_age(self.scope.tier).map(|it| Millis(it.thresholds().target))
    }

    /// Returns the time at which this many thirds of a run's window have passed.
    pub fn after_thirds(&self, due: WallTime, thirds: u64) -> WallTime {
        due + Millis(self.window.0 * thirds / 3)
    }
}

/// The wording must not change, because it is signed and audited.
impl fmt::Display for DrillPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { scope, home, to, at, .. } = self;
        let [every, window] = [self.every, self.window].map(format_duration);
        write!(
            f,
            "drill: move {scope} from {home} to {to} and back within {window}, at {at} and then every {every}; fail over to {home} if {to} fails"
        )
    }
}

/// An approved drill.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drill {
    pub plan: DrillPlan,
    pub rule: RuleId,
    /// The user who made the request.
    pub by: OperatorId,
    pub people: Approvals,
    /// The time of the current or the next run.
    pub due: WallTime,
    /// The moves of the current run; empty between runs.
    pub moves: Vec<DrillMove>,
    pub last: Option<DrillReport>,
    /// The last failed run, until a later one passes.
    pub failed: Option<DrillReport>,
}

/// One promotion of a drill.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DrillMove {
    pub promotion: PromotionId,
    pub to: RegionName,
    pub requested_at: WallTime,
    pub ended_at: Option<WallTime>,
    pub write_pause_ms: Option<u64>,
    /// The time from the request until every reachable copy had data from the new holder that is proven beyond it.
    pub fresh_ms: Option<u64>,
    pub failure: Option<DrillFault>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum DrillResult {
    Passed,
    Skipped,
    Failed,
}

facts! {
    /// The reason why a run was skipped or failed.
    DrillFault {
        NotReady => "the cluster was not ready in time";
        NotAtHome { region: RegionName, home: RegionName } => "the scope is in {region}, not in {home}";
        Incident { headline: String } => "{headline}";
        Diagnosed { class: Class } => "{class}";
        SilentNode { region: RegionName } => "the node in {region} does not respond";
        OldCopy { region: RegionName } => "the copy in {region} is not fresh";
        OpenPromotion { promotion: PromotionId } => "{promotion} is open";
        Blocked { why: Problem } => "{why}";
        StepFailed { promotion: PromotionId, step: Step, why: StepFailure } => "step {step} of {promotion} failed: {why}";
        Ended { promotion: PromotionId, outcome: PromotionOutcome } => "{promotion} ended as {}", outcome.as_str();
        TargetFailed { region: RegionName } => "{region} failed while it held the scope";
        MovedElsewhere { region: RegionName } => "another promotion moved the scope to {region}";
        NoFreshData { promotion: PromotionId } => "readers had no fresh data in time after {promotion}";
        LateReturn => "the scope returned after the end of the window";
        ReturnRefused => "its return was refused";
        NotReturned { region: RegionName, why: Box<DrillFault> } => "the scope is still in {region}: {why}";
    }
}

/// The result of one run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DrillReport {
    pub ended: Stamp,
    pub result: DrillResult,
    /// Why the run was skipped or failed.
    pub why: Option<DrillFault>,
    pub moves: Vec<DrillMove>,
    /// The target for each move's `fresh_ms`; absent for an application scope.
    pub fresh_target: Option<Millis>,
}

impl DrillReport {
    /// Returns the result with its reason.
    pub fn verdict(&self) -> String {
        let result = match self.result {
            DrillResult::Passed => "passed",
            DrillResult::Skipped => "skipped",
            DrillResult::Failed => "failed",
        };
        self.why.as_ref().map_or(result.to_owned(), |why| format!("{result}: {why}"))
    }
}

/// The wording must not change, because it is hashed into the audit chain.
impl fmt::Display for DrillReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.verdict())?;
        let ms = |it: Option<u64>| it.map_or("not measured".to_owned(), |ms| format!("{ms} ms"));
        for it in &self.moves {
            write!(f, "; {} to {}: write pause {}", it.promotion, it.to, ms(it.write_pause_ms))?;
            if let Some(target) = self.fresh_target {
                write!(f, ", time to fresh data {} (target {} ms)", ms(it.fresh_ms), target.0)?;
            }
        }
        Ok(())
    }
}

/// A drill as `status` shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DrillStatus {
    pub rule: RuleId,
    pub plan: DrillPlan,
    /// The time of the current or the next run.
    pub due: WallTime,
    pub running: bool,
    pub last: Option<DrillReport>,
}

impl Drill {
    pub fn status(&self) -> DrillStatus {
        let (plan, last) = (self.plan.clone(), self.last.clone());
        DrillStatus { rule: self.rule, plan, due: self.due, running: !self.moves.is_empty(), last }
    }
}

/// The controller's observation about the run of a scope's drill that was due at `due`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordDrill {
    pub scope: ScopeId,
    pub due: WallTime,
    pub event: DrillEvent,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DrillEvent {
    /// Readers have fresh data after this move.
    Fresh(PromotionId),
    Ended {
        result: DrillResult,
        why: Option<DrillFault>,
    },
}
