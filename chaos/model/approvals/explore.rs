//! Actions, transitions and invariants of the approval model.

use super::*;
use cryptorun_core::model::command::{Approve, Cancel, Deny};
use stateright::{Model, Property};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// The workers act on their directives and report their state, then the controller's proposals are applied.
    RunWorkersAndController,
    /// A user requests a switchover.
    RequestSwitchover { identity: usize, to: usize },
    /// A user requests a failover, or an emergency promotion if the loss requires one.
    RequestFailover { identity: usize, to: usize },
    /// A user approves a promotion.
    Approve { identity: usize, id: u64 },
    /// A user denies a promotion.
    Deny { identity: usize, id: u64 },
    /// A user cancels a promotion.
    Cancel { identity: usize, id: u64 },
    /// Just over half an approval's lifetime passes on the log's clock (LogTime), the leader's wall clock, or both.
    Wait { log: bool, wall: bool },
    /// A worker ends its session.
    Leave(usize),
    /// A worker with an empty disk starts in a region whose worker has left.
    Replace(usize),
    /// The holder's writes begin to fail.
    BecomeReadOnly(usize),
}

impl Model for ApprovalModel {
    type State = State;
    type Action = Action;

    /// Starts with the first region holding the lease and no promotion requested.
    fn init_states(&self) -> Vec<State> {
        let mut config = setup::config(timing(), limits(), 3, self.bounds.mode());
        config.people.insert("eve".into(), setup::approver());
        if self.mutant == Some(Mutant::OneUserCountsTwice) {
            config.people.insert("ana-2".into(), setup::approver());
        }
        let mut state = State {
            cluster: setup::init_cluster(config),
            workers: [None, None, None],
            requests: Vec::new(),
            violation: None,
            budget: self.bounds.clone(),
        };
        for at in 0..3 {
            self.open_session(&mut state, at, 1);
            self.renew(&mut state, at);
        }
        for _ in 0..6 {
            self.run_workers_and_controller(&mut state);
        }
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.push(Action::RunWorkersAndController);
        let twice = self.mutant == Some(Mutant::OneUserCountsTwice);
        for identity in 0..IDENTITIES.len() - usize::from(!twice) {
            // Users are interchangeable, so it is enough that only the first two make requests.
            if state.budget.switchovers > 0 && identity < 2 {
                actions.extend((0..3).map(|to| Action::RequestSwitchover { identity, to }));
            }
            if state.budget.failovers > 0 && identity < 2 {
                actions.extend((0..3).map(|to| Action::RequestFailover { identity, to }));
            }
            for promotion in state.cluster.machine().promotions().values() {
                let id = promotion.id.0;
                if state.budget.approvals > 0 {
                    actions.push(Action::Approve { identity, id });
                }
                if state.budget.denials > 0 {
                    actions
                        .extend([Action::Deny { identity, id }, Action::Cancel { identity, id }]);
                }
            }
        }
        if state.budget.time_jumps > 0 {
            let clocks = [(true, true), (true, false), (false, true)];
            actions.extend(clocks.map(|(log, wall)| Action::Wait { log, wall }));
        }
        if state.budget.worker_departures > 0 {
            actions.extend((0..3).map(Action::Leave));
        }
        for (at, worker) in state.workers.iter().enumerate() {
            match worker {
                None if state.budget.replacements > 0 => actions.push(Action::Replace(at)),
                Some(worker) if state.budget.read_only_holders > 0 && !worker.is_read_only => {
                    let token = worker.leases.may_act(&self.scope, 0);
                    actions.extend(token.map(|_| Action::BecomeReadOnly(at)));
                }
                _ => {}
            }
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        match action {
            Action::RunWorkersAndController => self.run_workers_and_controller(&mut state),
            Action::RequestSwitchover { identity, to } => {
                state.budget.switchovers -= 1;
                let to = setup::regions()[to].clone();
                self.request(
                    &mut state,
                    identity,
                    &setup::request_promotion(Kind::Switchover, to),
                )?;
            }
            Action::RequestFailover { identity, to } => {
                state.budget.failovers -= 1;
                let request =
                    setup::request_failover(&state.cluster, setup::regions()[to].clone())?;
                self.request(&mut state, identity, &request)?;
            }
            Action::Approve { identity, id } => {
                state.budget.approvals -= 1;
                let id = PromotionId(id);
                let approve = Approve { promotion: id, reason: None, certificate: None };
                let step =
                    self.apply_now(&mut state, &Self::person(identity), &Command::Approve(approve));
                match &*step.outcome {
                    Ok(_) => self.record_approval(&mut state, id, identity),
                    Err(_) => self.coverage.record_reached(Fact::ApprovalRefused),
                }
            }
            Action::Deny { identity, id } => {
                let reason = "no".to_owned();
                let deny = Command::Deny(Deny { promotion: PromotionId(id), reason });
                self.deny_or_cancel(&mut state, identity, id, &deny)?;
            }
            Action::Cancel { identity, id } => {
                let cancel = Command::Cancel(Cancel { promotion: PromotionId(id), reason: None });
                self.deny_or_cancel(&mut state, identity, id, &cancel)?;
            }
            Action::Wait { log, wall } => {
                state.budget.time_jumps -= 1;
                self.wait(&mut state, log, wall);
            }
            Action::Leave(at) => {
                state.budget.worker_departures -= 1;
                self.end_session(&mut state, at);
            }
            Action::Replace(at) => {
                let boot = 1 + u64::from(state.budget.replacements);
                state.budget.replacements -= 1;
                self.open_session(&mut state, at, boot);
            }
            Action::BecomeReadOnly(at) => {
                state.budget.read_only_holders -= 1;
                state.workers[at].as_mut()?.is_read_only = true;
            }
        }
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("no_grant_without_enough_people", |_: &Self, state: &State| {
                state.violation != Some(ApprovalViolation::TooFewApprovers)
            }),
            Property::always("no_approval_counts_on_other_facts", |_: &Self, state: &State| {
                state.violation != Some(ApprovalViolation::AssignmentChangedSinceApproval)
            }),
            Property::always("no_approval_after_its_time", |_: &Self, state: &State| {
                state.violation != Some(ApprovalViolation::ApprovedAfterExpiry)
            }),
            Property::always("no_approval_is_used_twice", |_: &Self, state: &State| {
                state.violation != Some(ApprovalViolation::UsedTwice)
            }),
            Property::always("a_no_is_final", |_: &Self, state: &State| {
                state.violation != Some(ApprovalViolation::GrantedAfterDenial)
            }),
            Property::always("tokens_grow", |model: &Self, state: &State| {
                setup::tokens_strictly_increase(state.cluster.machine(), &model.scope)
            }),
        ]
    }
}

impl ApprovalModel {
    /// Applies a user's request, which counts as that user's approval. Returns `None` if the request is refused.
    fn request(&self, state: &mut State, identity: usize, request: &Command) -> Option<()> {
        let step = self.apply_now(state, &Self::person(identity), request);
        let Ok(Outcome::Promotion { id, .. }) = &*step.outcome else { return None };
        self.record_approval(state, *id, identity);
        Some(())
    }

    /// Applies a denial or cancellation. If the state machine accepts it while the promotion can still be stopped,
    /// marks the request as denied, so that a later grant counts as a violation.
    fn deny_or_cancel(
        &self,
        state: &mut State,
        identity: usize,
        id: u64,
        command: &Command,
    ) -> Option<()> {
        state.budget.denials -= 1;
        let open = state.cluster.machine().promotions().get(&PromotionId(id)).is_some_and(is_open);
        let step = self.apply_now(state, &Self::person(identity), command);
        step.outcome.as_ref().as_ref().ok()?;
        let request = state.requests.iter_mut().find(|request| request.id == id)?;
        request.denied |= open;
        Some(())
    }

    fn wait(&self, state: &mut State, log: bool, wall: bool) {
        let ms = |passes: bool| if passes { WAIT_STEP.0.cast_signed() } else { 1 };
        let ahead = TimeOffset { log: ms(log), wall: ms(wall) };
        for request in &mut state.requests {
            request.age_in_time_jumps.0 = (request.age_in_time_jumps.0 + u8::from(log)).min(2);
            request.age_in_time_jumps.1 = (request.age_in_time_jumps.1 + u8::from(wall)).min(2);
        }
        self.apply(state, ahead, &Actor::Node(1), &Command::Tick);
        let expired = |p: &Promotion| p.state == Stage::Ended(PromotionOutcome::Expired);
        if state.cluster.machine().promotions().values().any(expired) {
            self.coverage.record_reached(Fact::ApprovalExpired);
        }
    }
}
