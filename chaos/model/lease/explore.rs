//! Actions, transitions and invariants of the lease model.

use super::*;
use stateright::{Model, Property};

impl Model for LeaseModel {
    type State = State;
    type Action = Action;

    /// Starts with the lease granted to the holder, and the response to its latest renewal in flight.
    fn init_states(&self) -> Vec<State> {
        let clock_rate =
            if self.has_mutant(Mutant::RateBeyondRho) { Rate::TooSlow } else { Rate::Slow };
        let process = Process {
            clock_rate,
            is_opening_session: false,
            leases: None,
            leases_before_renewal: None,
            outstanding_renewal: None,
        };
        let mut state = State {
            tick: 0,
            cluster: self.snapshot.clone(),
            leader: Some(Leader::new(Rate::Fast)),
            first_leader_offset_ms: None,
            uncommitted_entries: Vec::new(),
            requests: BTreeSet::new(),
            responses: Vec::new(),
            processes: [process.clone(), process.clone(), process],
            grants: Vec::new(),
            previous_lease_end: None,
            wait_after_restore_ms: 0,
            budget: ActionBudget {
                renewals: self.bounds.renewals,
                leader_changes: self.bounds.leader_changes,
                repeated_requests: self.bounds.repeated_requests,
                releases: self.bounds.releases,
                restores: self.bounds.restores,
            },
        };
        self.open_immediately(&mut state, 0);
        self.renew_immediately(&mut state, 0, true);
        self.regrant_immediately(&mut state);
        self.renew_immediately(&mut state, 0, true);
        self.regrant_immediately(&mut state);
        if self.bounds.restores == 0 {
            self.open_immediately(&mut state, 2);
        }
        self.renew_immediately(&mut state, 0, false);
        let led_at =
            |clock_rate: &Rate| State { leader: Some(Leader::new(*clock_rate)), ..state.clone() };
        self.bounds.leader_rates.iter().map(led_at).collect()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.tick < self.bounds.ticks {
            actions.push(Action::AdvanceTime);
        }
        for (at, process) in state.processes.iter().enumerate() {
            self.process_actions(state, at, process, actions);
        }
        for reply in &state.responses {
            let same = |at: &usize| PROCESSES[*at].0 == PROCESSES[reply.to].0;
            for to in (0..PROCESSES.len()).filter(same) {
                actions.push(Action::DeliverResponse { reply: reply.clone(), to });
            }
        }
        match state.leader {
            Some(_) => self.leader_actions(state, actions),
            None => {
                for rate in self.bounds.leader_rates.iter().copied() {
                    actions.push(Action::ElectLeader { rate, again: false });
                    if state.first_leader_offset_ms.is_some() {
                        actions.push(Action::ElectLeader { rate, again: true });
                    }
                }
            }
        }
        if state.budget.restores > 0 {
            actions.push(Action::Restore);
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        match action {
            Action::AdvanceTime => {
                state.tick += 1;
                if let Some(leader) = &mut state.leader {
                    leader.offset_ms += leader.rate.ms_per_tick().cast_signed();
                    leader.ticks_since_clock_start = (leader.ticks_since_clock_start + 1).min(1);
                }
                if let Some(old) = &mut state.first_leader_offset_ms {
                    *old += Rate::Fast.ms_per_tick().cast_signed();
                }
            }
            Action::Open(from) => {
                state.processes[from].is_opening_session = true;
                state.requests.insert(Request::Open(from));
            }
            Action::Renew(from) => {
                state.budget.renewals[from] -= 1;
                self.renew(&mut state, from);
            }
            Action::Retry(from) => {
                state.budget.repeated_requests -= 1;
                self.renew(&mut state, from);
            }
            Action::Release(from) if self.has_mutant(Mutant::NonHolderReleases) => {
                state.budget.releases -= 1;
                let token = state.processes[from].leases.as_ref()?.held(&self.scope)?.token;
                state.requests.insert(Request::Release { from, token });
            }
            Action::Release(from) => {
                state.budget.releases -= 1;
                let leases = state.processes[from].leases.as_mut()?;
                let token = leases.update(|it| it.relinquish(&self.scope))?;
                state.requests.insert(Request::Release { from, token });
            }
            Action::End(from) => {
                state.budget.releases -= 1;
                let process = &mut state.processes[from];
                process.leases = None;
                process.outstanding_renewal = None;
                state.requests.insert(Request::End(from));
            }
            Action::Receive { request, again } => {
                if again {
                    state.budget.repeated_requests -= 1;
                } else {
                    state.requests.remove(&request);
                }
                self.append(&mut state, Proposal::Request(request));
            }
            Action::ProposeTick => self.append(&mut state, Proposal::Tick),
            Action::Propose(command) => self.append(&mut state, Proposal::Controller(command)),
            Action::Commit => self.commit(&mut state),
            Action::DeliverResponse { reply, to } => {
                state.responses.retain(|other| *other != reply);
                self.handle_response(&mut state, &reply, to);
            }
            Action::LoseLeader { keep } => {
                state.budget.leader_changes -= 1;
                if keep < state.uncommitted_entries.len() {
                    self.coverage.record_reached(Fact::StampedEntryLost);
                }
                state.uncommitted_entries.truncate(keep);
                let old = state.leader.take()?;
                if self.has_mutant(Mutant::OldAnchorKept) && state.first_leader_offset_ms.is_none()
                {
                    state.first_leader_offset_ms = Some(old.offset_ms);
                }
            }
            Action::ElectLeader { rate, again } => self.elect_leader(&mut state, rate, again),
            Action::Restore => {
                state.budget.restores -= 1;
                self.restore(&mut state);
            }
        }
        self.drop_stale_responses(&mut state);
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("one_holder", |model: &Self, state: &State| {
                (0..PROCESSES.len()).filter(|at| model.acting_token(state, *at).is_some()).count()
                    <= 1
            }),
            Property::always("holder_stops_g_before_the_next_grant", Self::guard_interval_holds),
            Property::always("one_session_a_token", Self::one_session_per_token),
            Property::always("tokens_grow", |model: &Self, state: &State| {
                setup::tokens_strictly_increase(state.cluster.machine(), &model.scope)
            }),
        ]
    }
}

impl LeaseModel {
    fn process_actions(&self, state: &State, at: usize, process: &Process, to: &mut Vec<Action>) {
        let Some(leases) = &process.leases else {
            let allowed = at != 1 || self.bounds.duplicate_process.is_some();
            let new = self.session(at);
            let exists = state.cluster.machine().sessions().contains_key(&new);
            if allowed && !process.is_opening_session && !exists && at != 0 {
                to.push(Action::Open(at));
            }
            return;
        };
        if process.outstanding_renewal.is_none() && state.budget.renewals[at] > 0 {
            to.push(Action::Renew(at));
        }
        if process.outstanding_renewal.is_some() && state.budget.repeated_requests > 0 {
            to.push(Action::Retry(at));
        }
        if state.budget.releases > 0 {
            if leases.held(&self.scope).is_some() {
                to.push(Action::Release(at));
            }
            to.push(Action::End(at));
        }
    }

    fn leader_actions(&self, state: &State, actions: &mut Vec<Action>) {
        let room = state.uncommitted_entries.len() < self.bounds.max_uncommitted;
        if !state.uncommitted_entries.is_empty() {
            actions.push(Action::Commit);
        }
        if room {
            for request in &state.requests {
                let received = |again| Action::Receive { request: request.clone(), again };
                actions.push(received(false));
                if state.budget.repeated_requests > 0 {
                    actions.push(received(true));
                }
            }
            if state.uncommitted_entries.is_empty()
                && state.leader.is_some_and(|leader| leader.offset_ms > 0)
            {
                actions.push(Action::ProposeTick);
            }
            if state.wait_after_restore_ms == 0 {
                let proposed = |command: &Digested<Command>| {
                    let proposal = Proposal::Controller(command.clone());
                    state.uncommitted_entries.iter().any(|entry| entry.proposal == proposal)
                };
                let commands = state.cluster.controller_proposals();
                let new = commands.iter().filter(|command| !proposed(command));
                actions.extend(new.cloned().map(Action::Propose));
            }
        }
        if state.budget.leader_changes > 0 {
            let keeps = 0..=state.uncommitted_entries.len();
            actions.extend(keeps.map(|keep| Action::LoseLeader { keep }));
        }
    }

    /// Returns whether each lease that a process still holds expires on that process's clock at least the guard time
    /// before a higher token is granted.
    fn guard_interval_holds(&self, state: &State) -> bool {
        let guard = clock::timing(self.mutant).guard;
        state.processes.iter().all(|process| {
            let held = process.leases.as_ref().and_then(|leases| leases.held(&self.scope));
            let Some(held) = held else { return true };
            let next = state.grants.iter().find(|(token, _)| *token > held.token);
            next.is_none_or(|(_, tick)| {
                clock::stops_before(&held, process.clock_rate, *tick, guard)
            })
        })
    }

    /// Returns whether no two sessions hold a lease with the same token.
    fn one_session_per_token(&self, state: &State) -> bool {
        let mut held =
            state.processes.iter().filter_map(|it| it.leases.as_ref()?.held(&self.scope));
        let mut tokens = BTreeSet::new();
        held.all(|held| tokens.insert(held.token))
    }

    fn open_immediately(&self, state: &mut State, process: usize) {
        state.processes[process].is_opening_session = true;
        self.apply(state, 0, &self.actor(process), &self.command(&Request::Open(process)), 0);
        self.deliver_immediately(state, process);
    }

    fn renew_immediately(&self, state: &mut State, process: usize, answered: bool) {
        self.renew(state, process);
        let Some(request) = state.requests.pop_first() else { return };
        self.apply(state, 0, &self.actor(process), &self.command(&request), 0);
        if answered {
            self.deliver_immediately(state, process);
        }
    }

    fn deliver_immediately(&self, state: &mut State, process: usize) {
        for reply in std::mem::take(&mut state.responses) {
            self.handle_response(state, &reply, process);
        }
    }

    fn regrant_immediately(&self, state: &mut State) {
        for command in state.cluster.clone().controller_proposals() {
            self.apply(state, 0, &Actor::Controller, command, 0);
        }
    }
}
