//! Enumerates the boundaries of each kind of promotion: the log entries at which its steps start and end.

use crate::cluster::{REGIONS, warm_scope};
use crate::directed::{UnknownName, find_by_name};
use cryptorun_core::machine::Machine;
use cryptorun_core::model::command::Command;
use cryptorun_core::model::command::signing::Sign;
use cryptorun_core::model::plan::{Plan, Step};
use cryptorun_core::model::promotion::{Kind, PromotionId};
use cryptorun_core::model::scope::{Mode, PartitionWrites, ScopePolicy};
use cryptorun_core::model::statement::ProposalId;
use cryptorun_core::types::region::RegionName;
use std::fmt;
use std::str::FromStr;

/// A log entry of a promotion at which the leader can be killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CrashPoint {
    /// The last required approval, which starts the promotion.
    FinalApproval,
    Start(Step),
    /// A step is completed or skipped.
    End(Step),
    /// The holder of a switchover gives up its lease, at any time during the seal step.
    Handover,
    /// A step fails, or the promotion is rolled back.
    Rollback,
}

impl CrashPoint {
    /// Returns the point that a command represents in a warm-scope promotion of this kind, if any.
    pub(super) fn of(command: &Command, machine: &Machine, kind: Kind) -> Option<Self> {
        let is_of_it = |id: PromotionId| {
            let found = machine.promotions().get(&id);
            found.filter(|p| p.kind == kind && p.scope == warm_scope())
        };
        let (id, point) = match command {
            Command::Approve(approve) => {
                let last = is_of_it(approve.promotion)?.approvals_missing() == 1;
                return last.then_some(Self::FinalApproval);
            }
            Command::Sign(Sign { request: ProposalId::Promotion(id), .. }) => {
                return (is_of_it(*id)?.approvals_missing() == 1).then_some(Self::FinalApproval);
            }
            Command::StepStarted(it) => (it.promotion, Self::Start(it.step)),
            Command::StepDone(it) => (it.promotion, Self::End(it.step)),
            Command::StepFailed(it) => (it.promotion, Self::Rollback),
            Command::Rollback(it) => (it.promotion?, Self::Rollback),
            Command::Reserve(it) => (it.promotion?, Self::End(Step::Reserve)),
            Command::Handover(it) => (it.promotion, Self::Handover),
            Command::Grant(it) => {
                let scope = machine.scopes().get(&it.scope)?;
                (scope.reservation.as_ref()?.promotion?, Self::End(Step::Grant))
            }
            _ => return None,
        };
        is_of_it(id).map(|_| point)
    }
}

impl fmt::Display for CrashPoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::FinalApproval => f.pad("agreed"),
            Self::Start(step) => f.pad(&format!("{step}.start")),
            Self::End(step) => f.pad(&format!("{step}.end")),
            Self::Handover => f.pad("handover"),
            Self::Rollback => f.pad("undo"),
        }
    }
}

/// Which processes are killed at a boundary, and when.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CrashMode {
    /// The leader dies once the entry is in its own log, before it is committed.
    Appended,
    /// The leader dies once it has applied the entry, before its next proposal reaches any log.
    Applied,
    /// The leader dies once it has applied the entry, and the next leader dies once it has appended the promotion's
    /// next entry.
    TwoLeaders,
    /// The leader dies once it has applied the entry, and the target region's worker dies too. If that causes a
    /// rollback, the leader that rolls back also dies.
    WithTargetWorker,
}

impl CrashMode {
    pub const ALL: [Self; 4] =
        [Self::Appended, Self::Applied, Self::TwoLeaders, Self::WithTargetWorker];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Appended => "appended",
            Self::Applied => "applied",
            Self::TwoLeaders => "twice",
            Self::WithTargetWorker => "with_candidate",
        }
    }

    /// Returns the number of leaders that must die for the boundary to count as reached.
    pub fn required_kills(self) -> u32 {
        if self == Self::TwoLeaders { 2 } else { 1 }
    }

    pub(super) fn first_stage(self) -> super::EntryStage {
        match self {
            Self::Appended => super::EntryStage::Appended,
            Self::Applied | Self::TwoLeaders | Self::WithTargetWorker => super::EntryStage::Applied,
        }
    }
}

/// The place in a promotion at which a run kills the leader, and the way in which it does so.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Boundary {
    pub kind: Kind,
    pub point: CrashPoint,
    pub mode: CrashMode,
}

/// Returns every boundary of every kind of promotion, in plan order.
pub fn all() -> Vec<Boundary> {
    let kinds = [Kind::Switchover, Kind::Failover, Kind::Emergency];
    kinds.into_iter().flat_map(of_kind).collect()
}

fn of_kind(kind: Kind) -> impl Iterator<Item = Boundary> {
    let mut points = vec![CrashPoint::FinalApproval];
    for step in steps(kind) {
        points.extend([CrashPoint::Start(step), CrashPoint::End(step)]);
        if kind == Kind::Switchover && step == Step::Seal {
            points.push(CrashPoint::Handover);
        }
    }
    points.into_iter().flat_map(move |point| {
        let over = point == CrashPoint::End(Step::Report);
        // Nothing follows the last entry, so a second crash there would test nothing.
        let modes =
            CrashMode::ALL.into_iter().filter(move |mode| !over || *mode <= CrashMode::Applied);
        modes.map(move |mode| Boundary { kind, point, mode })
    })
}

/// Returns the steps of the production plan for this kind of promotion.
fn steps(kind: Kind) -> Vec<Step> {
    let members: Vec<RegionName> = REGIONS.iter().map(|name| (*name).into()).collect();
    let policy = ScopePolicy {
        primary: members[0].clone(),
        members: members.clone(),
        mode: Mode::Approve,
        people: 2,
        partition_writes: PartitionWrites::Stop,
        residency: None,
        on_silence: None,
    };
    Plan::new(&warm_scope(), kind, (&members[0], &members[1]), &policy, 1).steps
}

impl fmt::Display for Boundary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.kind, self.point, self.mode.as_str())
    }
}

impl FromStr for Boundary {
    type Err = UnknownName;
    fn from_str(text: &str) -> Result<Self, UnknownName> {
        find_by_name("boundary", text, all(), "; one is switchover/seal.start/applied")
    }
}
