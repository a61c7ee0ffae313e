//! Actions, transitions and invariants of the sink model.

use super::worker;
use super::*;
use cryptorun_core::controller::directive::{HandOver, Want};
use cryptorun_core::model::command::Approve;
use stateright::{Model, Property};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// LogTime advances by half the lease expiry time.
    AdvanceOneTurn,
    /// A worker renews and receives the response.
    Renew(usize),
    /// A worker renews, and the response is delayed.
    RenewLate(usize),
    /// A delayed renewal response arrives.
    DeliverResponse(usize),
    /// A worker opens a new session.
    Open(usize),
    /// A worker acts on its current directive.
    ApplyDirective(usize),
    /// A primary starts writing a new record.
    StartWrite(usize),
    /// A replica receives the next record from its upstream.
    ReplicateRecord(usize),
    /// The sink checks the token of the write in flight.
    CheckToken(usize),
    /// A checked write is appended to the sink.
    AppendWrite(usize),
    /// A worker's messages stop reaching the cluster.
    Silence(usize),
    /// A silent worker's messages reach the cluster again.
    Reconnect(usize),
    /// A worker's process crashes.
    Crash(usize),
    /// The holder stops cleanly. If `returns` is set, it asks the cluster to keep the scope for its return.
    Stop { at: usize, returns: bool },
    /// The first region's worker dies, and its disk loses the last record.
    LoseRecord,
    /// A sink's disk hangs.
    Hang(usize),
    /// A disk that hung works again.
    Recover(usize),
    /// A user requests a failover to a region.
    Failover(usize),
    /// The controller proposes a command.
    Propose(Digested<Command>),
    /// A user requests a switchover to the second region.
    Switchover,
    /// A holder that has stopped writing for a switchover times out and resumes writing.
    Resume(usize),
    /// A holder's handover is applied to the state machine.
    HandOver(usize),
    /// The controller gives up the lease on the holder's behalf. Used only to inject a deliberate bug.
    HandOverForHolder(usize),
}

impl Model for SinkModel {
    type State = State;
    type Action = Action;

    /// Starts with the first region as primary, and the other regions as replicas that have the first record of its
    /// epoch.
    fn init_states(&self) -> Vec<State> {
        let mut config = setup::config(timing(), limits(), 3, self.bounds.mode);
        config.scopes.values_mut().for_each(|policy| policy.people = 1);
        let bounds = &self.bounds;
        let mut state = State {
            cluster: setup::init_cluster(config),
            sites: Default::default(),
            next_record_id: 0,
            handed_over_tokens: Vec::new(),
            lost_sealed_records: false,
            granted_without_fence: false,
            released_end: None,
            lost_released_records: false,
            budget: ActionBudget {
                writes: bounds.writes,
                turns: bounds.turns,
                silences: bounds.silences,
                reconnects: bounds.reconnects,
                crashes: bounds.crashes,
                stops: bounds.stops,
                lost_records: bounds.lost_records,
                hangs: bounds.hangs,
                failovers: bounds.failovers,
                switchovers: bounds.switchovers,
                resumes: bounds.resumes,
                delayed_responses: bounds.delayed_responses,
            },
        };
        for at in 0..3 {
            self.open_session(&mut state, at);
            self.renew(&mut state, at, 0, false);
        }
        for _ in 0..3 {
            for command in state.cluster.clone().controller_proposals() {
                self.apply(&mut state, 0, &Actor::Controller, command);
            }
            self.renew(&mut state, 0, 0, false);
            self.apply_directive(&mut state, 0);
            self.renew(&mut state, 0, 0, false);
        }
        for at in [1, 2] {
            self.apply_directive(&mut state, at);
            self.start_replicating_record(&mut state, at);
            self.check_write_token(&mut state, at);
            self.append_write(&mut state, at);
            self.renew(&mut state, at, 0, false);
        }
        self.advance_one_turn(&mut state);
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.budget.turns > 0 {
            actions.push(Action::AdvanceOneTurn);
        }
        if !self.bounds.reacts_immediately {
            let commands = state.cluster.controller_proposals().iter().cloned();
            actions.extend(commands.map(Action::Propose));
        }
        if state.budget.switchovers > 0 {
            actions.push(Action::Switchover);
        }
        if state.budget.failovers > 0 {
            actions.extend([0, 1].map(Action::Failover));
        }
        // The fence assumes that a sealed sink keeps its records, so a record is lost only before the next seal.
        let scope = self.scope(&state.cluster);
        let is_first_epoch = scope.history.first().is_some_and(|it| it.token == scope.highest);
        if state.budget.lost_records > 0 && is_first_epoch && state.sites[0].sink.chain.len() > 1 {
            actions.push(Action::LoseRecord);
        }
        for (at, site) in state.sites.iter().enumerate() {
            self.worker_actions(state, at, site, actions);
            self.disk_actions(state, at, site, actions);
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        match action {
            Action::AdvanceOneTurn => {
                state.budget.turns -= 1;
                self.advance_one_turn(&mut state);
            }
            Action::Renew(at) => self.renew(&mut state, at, 0, false),
            Action::RenewLate(at) => {
                state.budget.delayed_responses -= 1;
                self.renew(&mut state, at, 0, true);
            }
            Action::DeliverResponse(at) => {
                let renewed = state.sites[at].delayed_response.take()?;
                self.handle_response(&mut state.sites[at], &renewed);
            }
            Action::Open(at) => self.open_session(&mut state, at),
            Action::ApplyDirective(at) => self.apply_directive(&mut state, at),
            Action::StartWrite(at) => {
                state.budget.writes -= 1;
                self.start_write(&mut state, at);
            }
            Action::ReplicateRecord(at) => self.start_replicating_record(&mut state, at),
            Action::CheckToken(at) => self.check_write_token(&mut state, at),
            Action::AppendWrite(at) => self.append_write(&mut state, at),
            Action::Silence(at) => {
                state.budget.silences -= 1;
                state.sites[at].silent = true;
            }
            Action::Reconnect(at) => {
                state.budget.reconnects -= 1;
                state.sites[at].silent = false;
            }
            Action::Crash(at) => {
                state.budget.crashes -= 1;
                self.crash(&mut state.sites[at]);
            }
            Action::Stop { at, returns } => {
                state.budget.stops -= 1;
                self.stop(&mut state, at, returns.then_some(KEEP_AFTER_STOP));
            }
            Action::LoseRecord => {
                state.budget.lost_records -= 1;
                self.crash(&mut state.sites[0]);
                state.sites[0].sink.chain.pop();
            }
            Action::Hang(at) => {
                state.budget.hangs -= 1;
                state.sites[at].is_hung = true;
            }
            Action::Recover(at) => state.sites[at].is_hung = false,
            Action::Failover(to) => {
                state.budget.failovers -= 1;
                let request =
                    setup::request_failover(&state.cluster, setup::regions()[to].clone())?;
                let step = self.apply(&mut state, 0, &Actor::Person("ana".into()), &request);
                step.outcome.as_ref().as_ref().ok()?;
            }
            Action::Propose(command) => {
                drop(self.apply(&mut state, 0, &Actor::Controller, &command))
            }
            Action::Switchover => {
                state.budget.switchovers -= 1;
                self.request_switchover(&mut state);
            }
            Action::Resume(at) => {
                state.budget.resumes -= 1;
                self.resume(&mut state, at);
            }
            Action::HandOver(at) => self.hand_over(&mut state, at),
            Action::HandOverForHolder(at) => {
                let Some(Want::HandOver(HandOver { promotion, token, end, .. })) =
                    self.desired_state(&state, at)
                else {
                    return None;
                };
                state.sites[at].handover = Some((promotion, token, end));
                self.hand_over(&mut state, at);
            }
        }
        if self.bounds.reacts_immediately && state != *last {
            self.run_until_stable(&mut state);
        }
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("no_sink_takes_a_lower_token", |_: &Self, state: &State| {
                state.sites.iter().all(|site| !site.sink.fence_violated)
            }),
            Property::always("accepted_ranges_never_overlap", |model: &Self, state: &State| {
                model.sinks_agree_on_valid_records(state)
            }),
            Property::always("nothing_sealed_is_left_behind", |_: &Self, state: &State| {
                !state.lost_sealed_records
            }),
            Property::always("a_promotion_fences_two_sinks", |_: &Self, state: &State| {
                !state.granted_without_fence
            }),
            Property::always("a_regrant_keeps_released_records", |_: &Self, state: &State| {
                !state.lost_released_records
            }),
            Property::always("a_switchover_loses_nothing", |model: &Self, state: &State| {
                model.switchovers_lose_nothing(state)
            }),
            Property::always("no_fork_is_served", |model: &Self, state: &State| {
                state.sites.iter().all(|site| model.serves_no_fork(state, site))
            }),
            Property::always("a_barrier_ends_its_token", |_: &Self, state: &State| {
                let ends = |pair: &[Record]| {
                    pair[0].kind != RecordKind::Barrier
                        || pair[0].token != pair[1].token
                        || pair[1].kind == RecordKind::Reopen
                };
                state.sites.iter().all(|site| site.sink.chain.windows(2).all(ends))
            }),
            Property::always("handed_over_is_over", |model: &Self, state: &State| {
                let over = |token: Option<Token>| {
                    token.is_some_and(|t| state.handed_over_tokens.contains(&t))
                };
                let acts =
                    |site: &Site| over(model.believed_token(site)) || over(site.primary_token);
                !state.sites.iter().any(acts)
            }),
            Property::always("a_write_keeps_its_token", |_: &Self, state: &State| {
                let mut records = state.sites.iter().flat_map(|site| &site.sink.chain);
                records.all(|record| record.writer_token == record.token)
            }),
            Property::always("tokens_grow", |model: &Self, state: &State| {
                setup::tokens_strictly_increase(state.cluster.machine(), &model.scope)
            }),
        ]
    }
}

impl SinkModel {
    fn worker_actions(&self, state: &State, at: usize, site: &Site, to: &mut Vec<Action>) {
        if site.silent {
            if state.budget.reconnects > 0 {
                to.push(Action::Reconnect(at));
            }
        } else if state.budget.silences > 0 && self.bounds.may_be_silent.contains(&at) {
            to.push(Action::Silence(at));
        }
        if site.leases.is_some() && state.budget.crashes > 0 && self.bounds.may_crash.contains(&at)
        {
            to.push(Action::Crash(at));
        }
        if site.drained.is_some() && state.budget.resumes > 0 && self.may_resume(site) {
            to.push(Action::Resume(at));
        }
        if site.delayed_response.is_some() {
            to.push(Action::DeliverResponse(at));
        }
        if site.silent {
            return;
        }
        if site.handover.is_some() {
            to.push(Action::HandOver(at));
        }
        if site.leases.is_none() {
            return to.push(Action::Open(at));
        }
        if site.delayed_response.is_none() {
            to.extend(self.needs_renewal(state, at).then_some(Action::Renew(at)));
            if state.budget.delayed_responses > 0 && self.believed_token(site).is_some() {
                to.push(Action::RenewLate(at));
            }
        }
        if site.is_hung {
            return;
        }
        to.push(Action::ApplyDirective(at));
        if state.budget.stops > 0 && site.write_in_flight.is_none() && self.admits_writes(site) {
            to.extend([true, false].map(|returns| Action::Stop { at, returns }));
        }
        if self.has_mutant(Mutant::ControllerHandsOver) && site.handover.is_none() {
            to.push(Action::HandOverForHolder(at));
        }
    }

    fn disk_actions(&self, state: &State, at: usize, site: &Site, to: &mut Vec<Action>) {
        if site.is_hung {
            return to.push(Action::Recover(at));
        }
        if state.budget.hangs > 0 && self.bounds.may_hang.contains(&at) {
            to.push(Action::Hang(at));
        }
        match site.write_in_flight {
            Some(write) if write.checked => to.push(Action::AppendWrite(at)),
            Some(_) => to.push(Action::CheckToken(at)),
            None => {
                if self.admits_writes(site) && state.budget.writes > 0 {
                    to.push(Action::StartWrite(at));
                }
                if self.next_record_to_replicate(state, at).is_some() {
                    to.push(Action::ReplicateRecord(at));
                }
            }
        }
    }

    fn admits_writes(&self, site: &Site) -> bool {
        site.primary_token.is_some()
            && site.drained.is_none()
            && self.believed_token(site) == site.primary_token
    }

    /// Returns whether a renewal would give the state machine or the worker new information.
    fn needs_renewal(&self, state: &State, at: usize) -> bool {
        let site = &state.sites[at];
        let Some(leases) = &site.leases else { return false };
        let machine = state.cluster.machine();
        let Some(session) = machine.live_session(leases.session()) else { return true };
        let listed = machine
            .live_lease(&self.scope)
            .filter(|lease| lease.holder == *leases.session() && lease.withheld_from.is_none())
            .map(|lease| lease.token);
        let knows = leases.held(&self.scope).map(|held| held.token);
        let news = listed.is_some() && listed != knows && site.handover.is_none();
        session.report != self.worker_report(site)
            || (news && !state.handed_over_tokens.contains(&listed.unwrap_or_default()))
    }

    fn may_resume(&self, site: &Site) -> bool {
        !site.is_hung && (site.handover.is_none() || self.has_mutant(Mutant::AbortAfterHandover))
    }

    /// Lets a holder that stopped for a switchover resume writing after its barrier record, as it does when its wait
    /// times out on its own clock.
    fn resume(&self, state: &mut State, at: usize) {
        let site = &mut state.sites[at];
        if self.has_mutant(Mutant::AbortAfterHandover)
            && let (Some((_, token, _)), Some(leases)) = (site.handover, &mut site.leases)
        {
            leases.update(|it| it.undo_relinquish(&self.scope, token));
            site.primary_token = Some(token);
        }
        let Some(token) = site.primary_token else { return };
        let believed =
            self.believed_token(site) == Some(token) || self.has_mutant(Mutant::AbortAfterHandover);
        let open = token >= site.sink.highest_token
            && site.write_in_flight.is_none_or(|write| !write.checked);
        if believed && open {
            site.abandoned_drain = site.drained.take().map(|(promotion, _)| promotion);
            worker::append(site, token, RecordKind::Reopen);
            self.coverage.record_reached(Fact::DrainedHolderResumed);
        }
    }

    fn request_switchover(&self, state: &mut State) {
        let ana = Actor::Person("ana".into());
        let request = setup::request_promotion(Kind::Switchover, setup::regions()[1].clone());
        let step = self.apply(state, 0, &ana, &request);
        if let Ok(Outcome::Promotion { id, people_missing: 1.. }) = &*step.outcome {
            let approve = Approve { promotion: *id, reason: None, certificate: None };
            self.apply(state, 0, &Actor::Person("ben".into()), &Command::Approve(approve));
        }
    }

    /// Returns whether all sinks hold the same record at each sequence number. Records that lie beyond the end of their
    /// epoch are ignored.
    fn sinks_agree_on_valid_records(&self, state: &State) -> bool {
        let history = &self.scope(&state.cluster).history;
        let accepted =
            |record: &Record, seq: usize| seq as u64 <= last_valid_seq(history, record.token);
        let longest = state.sites.iter().map(|site| site.sink.chain.len()).max().unwrap_or(0);
        (0..longest).all(|at| {
            let mut there = state
                .sites
                .iter()
                .filter_map(|site| site.sink.chain.get(at))
                .filter(|record| accepted(record, at + 1));
            let first = there.next();
            there.all(|record| Some(record) == first)
        })
    }

    /// Returns whether a replica holds no record that lies beyond the end of its epoch. Only the epochs that the
    /// replica knows of count, which are those up to its token.
    fn serves_no_fork(&self, state: &State, site: &Site) -> bool {
        let Some((_, token)) = site.upstream else { return true };
        let history = &self.scope(&state.cluster).history;
        let known = history.iter().filter(|epoch| epoch.token <= token).cloned();
        let known: Vec<Epoch> = known.collect();
        let mut records = site.sink.chain.iter().enumerate();
        records.all(|(at, record)| (at as u64) < last_valid_seq(&known, record.token))
    }

    /// Returns whether no sink holds a record beyond the end of an epoch that a switchover ended. The switchover would
    /// have lost such a record.
    fn switchovers_lose_nothing(&self, state: &State) -> bool {
        let machine = state.cluster.machine();
        let history = &self.scope(&state.cluster).history;
        let planned = |epoch: &Epoch| {
            let promotion = epoch.promotion.and_then(|id| machine.promotions().get(&id));
            promotion.is_some_and(|promotion| promotion.kind == Kind::Switchover)
        };
        history.windows(2).filter(|pair| planned(&pair[1])).all(|pair| {
            let beyond = |site: &Site| {
                let records = site.sink.chain.iter().enumerate();
                records
                    .filter(|(_, record)| record.token == pair[0].token)
                    .any(|(at, _)| (at as u64) >= pair[1].start.seq)
            };
            !state.sites.iter().any(beyond)
        })
    }
}
