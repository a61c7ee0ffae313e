//! Mutants: known bugs that the models must detect, injected one at a time. Most come from the counterexamples that
//! were found when the protocol was analysed on paper.
//!
//! No mutant changes production code. A mutant alters the environment, the code around held leases or a sink, or the
//! state machine's records after an entry is applied ([`Mutant::corrupt_state`]).

use crate::facts::Fact;
use cryptorun_core::machine::Machine;
use cryptorun_core::machine::decide::{MoveRequest, decide};
use cryptorun_core::model::command::{Command, CommandResult, StepDone, StepFailed};
use cryptorun_core::model::plan::Step;
use cryptorun_core::model::promotion::{Promotion, PromotionOutcome as Ended, State, StepState};
use cryptorun_core::model::record::Record;
use cryptorun_core::model::report::Sealed;
use cryptorun_core::model::scope::{Phase, Reservation, Scope};
use cryptorun_core::model::session::SessionKey;
use cryptorun_core::model::users::Actor;

macro_rules! mutants {
    ($($name:ident = $id:literal, $text:literal;)*) => {
        /// A bug that can be injected into a model.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutant { $(#[doc = $text] $name,)* }

        impl Mutant {
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the mutant's command-line name. In a name with a prefix such as `x3`, the number identifies the
            /// counterexample that the mutant reproduces.
            pub fn id(self) -> &'static str {
                match self { $(Self::$name => $id,)* }
            }

            pub fn text(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }
        }
    };
}

mutants! {
    ActWithoutDeadline = "x2-act-without-deadline", "readers and writers ignore the lease's deadline";
    LateResponseRevivesLease = "x7-late-answer-revives", "a late response revives a released lease";
    NonHolderReleases = "x8-others-release", "a process other than the holder releases the lease";
    SecondSessionFreesLease = "x9-open-frees", "a duplicate process frees the first one's lease";
    SecondSessionInheritsLease = "x9-open-inherits", "a duplicate process inherits the first one's lease";
    RestoreGrantsAtOnce = "x10-restore-grants-at-once", "a restored cluster grants without waiting";
    RateBeyondRho = "x14-rate-beyond-rho", "a holder's clock is off by twice rho";
    NoRateAllowance = "x15-no-rate-allowance", "neither span allows for rho";
    ClockBeforeBase = "x16-clock-before-base", "a leader's span counts from before its base";
    OldAnchorKept = "x17-old-anchor-kept", "a node that leads again keeps its old anchor";
    StampBeforeReceipt = "x18-stamp-before-receipt", "a renewal is stamped with a clock read before it was sent";
    DeadlineFromResponse = "x19-deadline-from-answer", "the deadline counts from the response";
    RetryResetsTime = "x20-retry-resets-time", "the deadline counts from a retry";
    ResponseMatchedBySeq = "x21-answer-by-seq-alone", "a response is matched by its number alone";
    TailBeforeSeal = "x3-tail-before-seal", "a sink reports its end before it is sealed";
    EverySinkRequired = "x4-every-sink-required", "a plan does not go on without a sink that cannot be reached";
    BarrierIsAFlag = "x5-barrier-is-a-flag", "a barrier stops admission, not the log";
    AbortAfterHandover = "x6-abort-after-handover", "a holder resumes after sending its hand-over";
    ControllerHandsOver = "x8-controller-hands-over", "the controller hands over before the holder stops";
    SealDuringWrite = "x11-seal-during-write", "a seal does not wait for the write in flight";
    TokenReadAtWrite = "x12-token-read-at-write", "the token is read when writing, not when admitted";
    HighestTokenInMemory = "x13-maximum-in-memory", "a sink forgets its highest token in a crash";
    SwitchoverUnsealed = "switchover-unsealed", "a switchover continues without a silent holder's seal";
    SealNotKept = "seal-not-kept", "a sink confirms a seal but accepts more writes";
    ForkNotCut = "fork-not-cut", "a former holder keeps records beyond its range";
    ApprovalNotBound = "approval-not-bound", "an approval does not bind the assignment it was given for";
    ApprovalNotUsedUp = "approval-not-used-up", "a promotion that is done runs again when the scope moved on";
    ApprovalOutlivesLog = "approval-outlives-log-time", "LogTime does not end an approval";
    ApprovalOutlivesWall = "approval-outlives-wall", "the wall clock does not end an approval";
    OneUserCountsTwice = "one-human-twice", "one user with two certificates counts twice";
    DenialIgnored = "denial-ignored", "a denied promotion stays open";
    GrantWithoutExpiry = "grant-without-expiry", "a lease ends as soon as the cluster's time advances";
    RefusedDuplicateFreesLease = "refused-duplicate-frees", "a refused process on another host frees the holder's lease";
    InPlaceSkipsTail = "in-place-skips-tail", "a promotion in place starts at the end of its own sink";
    ReleaseSkipsTail = "release-skips-tail", "a move after a release starts at the end of the target's sink";
    ReleaseEndForgotten = "release-end-forgotten", "a release does not record where the holder's log ends";
    ExcludedCopyCounts = "excluded-copy-counts", "an excluded copy counts as sealed";
    InPlaceUnapproved = "in-place-unapproved", "a promotion in place needs no second approval";
    ReleaseWaivesApproval = "release-waives-approval", "a move after a release needs no second approval";
    BudgetIgnored = "budget-ignored", "a failover beyond the daily budget needs no approval";
}

impl Mutant {
    pub fn from_id(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|mutant| mutant.id() == name)
    }

    /// Returns the situation that this mutant makes unreachable, if the mutant only blocks progress and violates no
    /// property.
    pub fn unreachable_situation(self) -> Option<Fact> {
        (self == Self::EverySinkRequired).then_some(Fact::GrantWithUnsealedSink)
    }

    /// Modifies the state machine after an entry was applied, as the bug would have.
    pub fn corrupt_state(
        self,
        before: &Machine,
        command: &Command,
        answer: &CommandResult,
        after: &mut Machine,
    ) {
        let accepted = answer.is_ok();
        match (self, command) {
            (
                Self::SecondSessionFreesLease | Self::RefusedDuplicateFreesLease,
                Command::OpenSession(open),
            ) if accepted == (self == Self::SecondSessionFreesLease) => {
                let sibling = |scope: &Scope| {
                    scope.lease.as_ref().is_some_and(|l| l.holder.worker == open.session.worker)
                };
                change_scopes(after, |scope| {
                    if sibling(scope) {
                        (scope.lease, scope.phase) = (None, Phase::Vacant);
                    }
                });
            }
            (Self::SecondSessionInheritsLease, Command::OpenSession(open)) if accepted => {
                change_scopes(after, |scope| {
                    if let Some(lease) = &mut scope.lease
                        && lease.holder.worker == open.session.worker
                    {
                        lease.holder = open.session.clone();
                    }
                });
            }
            (Self::GrantWithoutExpiry, Command::Tick) if before.now() != after.now() => {
                change_scopes(after, |scope| {
                    (scope.lease, scope.phase) = (None, Phase::Vacant);
                });
            }
            (Self::EverySinkRequired, Command::StepDone(done)) if done.step == Step::Seal => {
                let unsealed = |scope: &Scope| {
                    scope.reservation.as_ref().is_some_and(|r| !r.unsealed.is_empty())
                };
                if after.scopes().values().any(unsealed) {
                    after.clone_from(before);
                }
            }
            (Self::ApprovalNotBound, _) => rebind_open_promotions(after),
            (Self::ApprovalNotUsedUp, Command::StepDone(done)) if accepted => {
                restart_completed_promotions(done, after);
            }
            (Self::ApprovalOutlivesLog, Command::RequestPromotion(_)) => {
                change_promotions(after, |promotion| promotion.expires_log.0 += 1 << 32);
            }
            (Self::ApprovalOutlivesWall, Command::RequestPromotion(_)) => {
                change_promotions(after, |promotion| promotion.expires_wall.0 += 1 << 32);
            }
            (Self::DenialIgnored, Command::Deny(_)) if accepted => {
                change_promotions(after, |promotion| {
                    if let State::Ended(Ended::Denied { .. }) = promotion.state {
                        promotion.state = State::Waiting;
                        promotion.ended = None;
                    }
                });
            }
            (Self::SwitchoverUnsealed, Command::StepFailed(failed)) if accepted => {
                seal_without_holder(before, failed, after);
            }
            (Self::InPlaceSkipsTail, Command::StepDone(done)) if done.step == Step::Seal => {
                skip_tail(after, |scope, reservation| reservation.region == scope.assigned);
            }
            (Self::ReleaseSkipsTail, Command::StepDone(done)) if done.step == Step::Seal => {
                skip_tail(after, |scope, reservation| {
                    scope.kept_until.is_some() && reservation.region != scope.assigned
                });
            }
            (Self::ReleaseEndForgotten, Command::Release(_)) => change_scopes(after, |scope| {
                scope.last_known.clone_from(&before.scopes()[&scope.id].last_known);
            }),
            (Self::ExcludedCopyCounts, Command::Renew(renew)) if accepted => {
                count_excluded_copy_as_sealed(&renew.session, after);
            }
            (Self::InPlaceUnapproved, Command::RequestPromotion(_)) => {
                waive_approvals(after, |promotion| promotion.from == promotion.to);
            }
            (Self::ReleaseWaivesApproval, Command::RequestPromotion(request)) => {
                let is_released = before.scopes()[&request.scope].kept_until.is_some();
                waive_approvals(after, |promotion| is_released && promotion.from != promotion.to);
            }
            (Self::BudgetIgnored, Command::RequestPromotion(_)) => {
                waive_approvals(after, |promotion| promotion.requester == Actor::Controller);
            }
            _ => {}
        }
    }
}

/// Records every sealed sink as ending where the target's does, so that the target fetches nothing.
fn skip_tail(machine: &mut Machine, is_affected: impl Fn(&Scope, &Reservation) -> bool) {
    change_scopes(machine, |scope| {
        if scope.reservation.as_ref().is_some_and(|it| is_affected(scope, it))
            && let Some(reservation) = &mut scope.reservation
            && let Some(own) = reservation.sealed.get(&reservation.region).copied()
        {
            reservation.sealed.values_mut().for_each(|end| *end = own);
        }
    });
}

/// Stores a session's excluded copy as a usable one that is sealed with the reserved token.
fn count_excluded_copy_as_sealed(key: &SessionKey, machine: &mut Machine) {
    let mut session = machine.sessions()[key].clone();
    for (id, report) in session.report.scopes.iter_mut().filter(|(_, it)| it.is_excluded) {
        report.is_excluded = false;
        let reservation = machine.scopes()[id].reservation.as_ref();
        report.sealed = reservation.map(|it| Sealed { token: it.token, end: report.end });
    }
    machine.load(Record::Session(session));
}

/// Starts the affected promotions that wait for approvals.
fn waive_approvals(machine: &mut Machine, is_affected: impl Fn(&Promotion) -> bool) {
    change_promotions(machine, |promotion| {
        if promotion.state == State::Waiting && is_affected(promotion) {
            (promotion.people_needed, promotion.state) = (0, State::Running);
        }
    });
}

/// Marks a failed seal step as done, as if the sinks that responded had been sufficient.
fn seal_without_holder(before: &Machine, failed: &StepFailed, after: &mut Machine) {
    let Some(mut promotion) = before.promotions().get(&failed.promotion).cloned() else { return };
    let Some(mut scope) = before.scopes().get(&promotion.scope).cloned() else { return };
    let Some(mut reservation) = scope.reservation.clone() else { return };
    let ends = before.sealed_end_positions(&scope, &reservation);
    if failed.step != Step::Seal || ends.len() < scope.sinks_needed() {
        return;
    }
    reservation.required = ends.keys().cloned().collect();
    reservation.sealed = ends;
    scope.reservation = Some(reservation);
    for record in promotion.steps.iter_mut().filter(|record| record.step == Step::Seal) {
        record.state = StepState::Done { note: "".into() };
    }
    after.load(Record::Scope(scope));
    after.load(Record::Promotion(promotion));
}

fn change_scopes(machine: &mut Machine, change: impl Fn(&mut Scope)) {
    for mut scope in machine.scopes().values().cloned().collect::<Vec<_>>() {
        change(&mut scope);
        machine.load(Record::Scope(scope));
    }
}

fn change_promotions(machine: &mut Machine, change: impl Fn(&mut Promotion)) {
    for mut promotion in machine.promotions().values().cloned().collect::<Vec<_>>() {
        change(&mut promotion);
        machine.load(Record::Promotion(promotion));
    }
}

/// Updates each open promotion to the scope's current assignment version, source region and plan, so that its approvals
/// never become void when those change.
fn rebind_open_promotions(machine: &mut Machine) {
    for mut promotion in machine.promotions().values().cloned().collect::<Vec<_>>() {
        if promotion.is_open() {
            rebind_to_current_assignment(machine, &mut promotion);
            machine.load(Record::Promotion(promotion));
        }
    }
}

fn rebind_to_current_assignment(machine: &Machine, promotion: &mut Promotion) {
    let Ok(decision) = decide(machine, &MoveRequest::of(promotion)) else { return };
    let version = machine.scopes().get(&promotion.scope).map(|scope| scope.assignment_version);
    promotion.bound.assignment_version = version.unwrap_or_default();
    promotion.bound.plan = decision.plan.hash();
    promotion.from = decision.from.clone();
    promotion.bound.from = decision.from;
    promotion.plan = decision.plan;
}

/// Restarts all earlier completed promotions when another promotion completes.
fn restart_completed_promotions(done: &StepDone, machine: &mut Machine) {
    if done.step != Step::Report {
        return;
    }
    for mut promotion in machine.promotions().values().cloned().collect::<Vec<_>>() {
        if promotion.state != State::Ended(Ended::Done) || promotion.id == done.promotion {
            continue;
        }
        rebind_to_current_assignment(machine, &mut promotion);
        promotion.state = State::Running;
        (promotion.token, promotion.start, promotion.barrier) = (None, None, None);
        for record in &mut promotion.steps {
            (record.state, record.started) = (StepState::Pending, None);
        }
        machine.load(Record::Promotion(promotion));
    }
}
