//! Builds the API's read responses as pure functions of the state machine.
//!
//! Decisions are made in [`cryptorun_core::machine::decide`]. A view only adds context for the reader: the age and
//! source of the data, and the caller's next steps.

mod next_steps;
mod promotions;
mod scopes;
pub mod universe;

pub use promotions::{dry_run, promotion_status};
pub use scopes::{
    CandidateCache, RegionSinks, holder_session, lease_left, live_holder, scope_status, sinks,
    sinks_of,
};

use crate::caller::Caller;
use crate::log::{ReadInfo, Voters};
use cryptorun_core::controller::incident::{LocalView, incidents};
use cryptorun_core::machine::Machine;
use cryptorun_core::machine::diagnose::{
    CLOCK_CRITICAL_MS, Class, Diagnosis, diagnose, health, node_clock_offset,
};
use cryptorun_core::machine::notify::due::due_deliveries;
use cryptorun_core::model::command::Extended;
use cryptorun_core::model::notify::NoticeEvent;
use cryptorun_core::model::promotion::{Kind, Promotion, State};
use cryptorun_core::model::rules::RuleChange;
use cryptorun_core::model::severity::Severity;
use cryptorun_core::model::statement::{ProposalId, Purpose};
use cryptorun_core::model::users::{OperatorId, Role, format_missing_approvers};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::{Consistency, ReadAt, RegionStatus, ScopeStatus, SessionStatus, Status};
use next_steps::{About, Action};

/// Metadata about a read, from which [`read_at`] builds the response's header.
#[derive(Clone, Debug)]
pub struct ReadContext {
    pub info: ReadInfo,
    pub voters: Voters,
    /// The responding node's region.
    pub responding_region: RegionName,
    pub wall: WallTime,
    pub consistency: Consistency,
    /// How long this node has been without a quorum.
    pub quorum_lost: Option<Millis>,
}

/// Returns the metadata that a read response carries: the leader, index, age and consistency.
pub fn read_at(machine: &Machine, index: u64, context: &ReadContext) -> ReadAt {
    let cluster = machine.cluster();
    let region_of = |node| cluster.and_then(|c| c.config.region_of(node)).cloned();
    // A node without a quorum counts only itself as reachable. A follower's usual count comes from the health reports
    // in the log, which are outdated without a quorum.
    let is_alone = context.consistency == Consistency::Stale && context.quorum_lost.is_some();
    ReadAt {
        cluster: cluster.map(|c| c.config.name.clone()).unwrap_or_default(),
        leader: context.info.leader.and_then(region_of),
        term: context.info.term,
        index: index.max(context.info.index),
        voters_up: if is_alone { context.voters.up.min(1) } else { context.voters.up },
        voters: context.voters.total,
        wall: context.wall,
        now: machine.now().log,
        age: context.info.age,
        via: context.responding_region.clone(),
        consistency: context.consistency,
    }
}

/// Builds the response to `GET /v1/status`.
pub fn status(
    machine: &Machine,
    index: u64,
    context: &ReadContext,
    caller: &Caller,
    candidate_cache: &CandidateCache,
    local: &LocalView,
) -> Status {
    let open: Vec<&Promotion> = machine.open_promotions().collect();
    let diagnoses = diagnoses(machine, context.quorum_lost);
    let mut todo = pending_actions(machine, &open, &diagnoses, caller);
    let universe_problems = universe::universe_problems(machine);
    if !universe_problems.is_empty() {
        todo.push(Action::general("see whether the venue refuses requests with `cryptorun hot feeds`, and compare the rule with its pairs: cryptorun hot pairs".to_owned()));
    }
    let mut incidents = incidents(machine, &diagnoses, local);
    for incident in &mut incidents {
        incident.steps =
            todo.iter().filter(|it| it.concerns(incident)).map(|it| it.line.clone()).collect();
    }
    Status {
        at: read_at(machine, index, context),
        incidents,
        todo: todo.into_iter().map(|it| it.line).collect(),
        diagnoses,
        scopes: scope_statuses((machine, index), context.wall, caller, candidate_cache),
        expiring: Vec::new(),
        expiring_approvers: Vec::new(),
        universe_problems,
        open: open.iter().map(|promotion| promotion.id).collect(),
    }
}

/// Builds the response to `GET /v1/scopes`.
pub fn scope_statuses(
    state: (&Machine, u64),
    wall: WallTime,
    caller: &Caller,
    cache: &CandidateCache,
) -> Vec<ScopeStatus> {
    let scopes = state.0.scopes().values();
    scopes.map(|scope| scope_status(state, scope, wall, caller.operator(), cache)).collect()
}

/// Returns whether the node in `region` has been without a quorum for long enough to page operators.
pub fn is_quorum_loss_pageable(machine: &Machine, region: &RegionName, lasting: Millis) -> bool {
    /// Longer than a cluster restart takes, however short the configured failure detection time is.
    const PAGE_AFTER_MIN: Millis = Millis::secs(30);
    lasting > machine.limits().detection.max(PAGE_AFTER_MIN)
        && machine.silencing_drain(region).is_none()
}

/// Returns the state machine's diagnoses, preceded by this node's loss of quorum, which only it can know.
pub fn diagnoses(machine: &Machine, quorum_lost: Option<Millis>) -> Vec<Diagnosis> {
    let isolation = quorum_lost.map(|lasting| Diagnosis {
        class: Class::IsolatedSelf,
        severity: Severity::Page,
        lasting,
        confirmed: true,
        doubt: None,
        evidence: vec!["this node cannot reach a majority of the voters".into()],
    });
    isolation.into_iter().chain(diagnose(machine)).collect()
}

/// Returns the pending actions for users, with those that this caller can take first.
fn pending_actions(
    machine: &Machine,
    open: &[&Promotion],
    diagnoses: &[Diagnosis],
    caller: &Caller,
) -> Vec<Action> {
    let mut mine = Vec::new();
    let mut others = Vec::new();
    for rule in machine.rules().values().filter(|rule| rule.is_open()) {
        let people = format_missing_approvers(rule.approvals_missing());
        let line = format!("{} waits for {people}: {}", rule.id, rule.change);
        match can_approve_rule(machine, rule, caller) {
            true => mine.push(Action::general(line)),
            false => others.push(Action::general(line)),
        }
    }
    for promotion in open.iter().filter(|promotion| promotion.state == State::Waiting) {
        let line = format!(
            "{} waits for {}",
            promotion.id,
            format_missing_approvers(promotion.approvals_missing())
        );
        let about = match promotion.kind {
            Kind::Switchover => About::Cluster,
            _ => About::Scope(promotion.scope.clone()),
        };
        if can_approve(machine, promotion, caller) {
            mine.push(Action { about, line });
        } else {
            let line = match &approvers(machine, promotion)[..] {
                [] => format!("{line}, and no other user may approve it: ask an admin"),
                able => format!("{line}: {}", able.join(" or ")),
            };
            others.push(Action { about, line });
        }
    }
    for call in due_deliveries(machine).into_iter().filter(|call| call.notice.urgent) {
        if let Some(why) = &call.failed {
            let verb = match call.notice.key.event {
                NoticeEvent::Leads => "does not follow",
                _ => "could not be notified of",
            };
            let subject = &call.notice.key.subject;
            mine.push(Action::general(format!("{} {verb} {subject}: {why}", call.driver)));
        }
    }
    others.extend(next_steps::next_steps(machine, diagnoses, caller.operator()));
    let now = machine.now();
    for drain in
        machine.drains().values().filter(|drain| drain.is_over(now) && !drain.left.is_empty())
    {
        let (region, until) = (&drain.region, drain.until_wall);
        others.push(Action::general(format!("the drain of {region} ended at {until}; to move its scopes back: cryptorun region restore {region}")));
    }
    for it in machine.schedule().values().filter(|it| it.missed.is_none()) {
        let line = format!("{} moves to {} at {} ({})", it.scope, it.to, it.at, it.rule);
        others.push(Action { about: About::Scope(it.scope.clone()), line });
    }
    for glass in machine.unreviewed_break_glass().values() {
        let (id, by) = (glass.promotion, &glass.by);
        let line =
            format!("{id} was a break-glass promotion by {by}: cryptorun replication review {id}");
        if caller.operator() == Some(by) { &mut others } else { &mut mine }
            .push(Action::general(line));
    }
    for review in machine.open_reviews() {
        others.push(Action::general(format!(
            "review the diverged writes: cryptorun reviews list {}",
            review.id
        )));
    }
    mine.append(&mut others);
    mine
}

/// Returns whether the caller's approval would count for this promotion now.
pub fn can_approve(machine: &Machine, promotion: &Promotion, caller: &Caller) -> bool {
    caller.operator().is_some_and(|user| would_count(machine, promotion, user))
}

/// Returns whether the caller's approval would count for this rule change now.
pub(crate) fn can_approve_rule(machine: &Machine, rule: &RuleChange, caller: &Caller) -> bool {
    let user =
        caller.operator().filter(|user| rule.is_open() && !rule.approvals.contains_key(*user));
    user.is_some_and(|user| {
        can_sign(machine, ProposalId::Rule(rule.id), user).unwrap_or_else(|| {
            machine.user(user).is_some_and(|it| it.has_global_role(Role::Approver))
        })
    })
}

/// Returns the users who may approve the promotion and have not yet done so.
fn approvers(machine: &Machine, promotion: &Promotion) -> Vec<String> {
    let users = machine.users().map(|(id, _)| id);
    let able = users.filter(|id| !id.is_service() && would_count(machine, promotion, id));
    able.map(ToString::to_string).collect()
}

fn would_count(machine: &Machine, promotion: &Promotion, user: &OperatorId) -> bool {
    let Promotion { id, scope, to, .. } = promotion;
    promotion.state == State::Waiting
        && !promotion.approvals.contains_key(user)
        && can_sign(machine, ProposalId::Promotion(*id), user).unwrap_or_else(|| {
            machine.user(user).is_some_and(|it| it.has_role(Role::Approver, Some(scope), Some(to)))
        })
}

/// Returns whether a user has a key whose signature of a request would count, or `None` if it needs no signatures.
fn can_sign(machine: &Machine, request: ProposalId, user: &OperatorId) -> Option<bool> {
    let is_signed = machine.roster().is_some() || machine.signed_statement(request).is_some();
    is_signed.then(|| !machine.usable_keys(user, request, Purpose::Approve).is_empty())
}

/// Builds the response to `GET /v1/regions`.
pub fn regions(machine: &Machine) -> Vec<RegionStatus> {
    let Some(cluster) = machine.cluster() else { return Vec::new() };
    let regions = cluster.config.regions.iter();
    regions
        .map(|(name, config)| {
            let record = machine.regions().get(name);
            let reported_at = record.and_then(|record| record.reported_at);
            let (health, inputs) = health(machine, name);
            RegionStatus {
                region: name.clone(),
                aliases: config.aliases.clone(),
                link: record.map(|record| record.link).unwrap_or_default(),
                health,
                inputs,
                report: record.filter(|_| reported_at.is_some()).map(|r| r.report.clone()),
                reported: reported_at.map(|at| machine.now().log.since(at)),
            }
        })
        .collect()
}

/// Builds the response to `GET /v1/sessions`.
pub fn sessions(machine: &Machine) -> Vec<SessionStatus> {
    machine
        .sessions()
        .values()
        // List only workers' sessions, because clients connect to the address of each listed session, and an
        // application has no address.
        .filter(|session| session.key.is_worker())
        .map(|session| SessionStatus {
            session: session.key.clone(),
            region: session.region.clone(),
            addresses: session.addresses.clone(),
            renew_seq: session.renew_seq,
            renewed: machine.now().log.since(session.renewed_at),
            barred: session.barred,
            scopes: session.report.scopes.keys().cloned().collect(),
            holds: machine
                .scopes()
                .values()
                .filter_map(|scope| {
                    let lease = scope.lease.as_ref().filter(|l| l.holder == session.key)?;
                    lease_left(machine, scope)?;
                    let start = scope.epoch().map(|epoch| epoch.start).unwrap_or_default();
                    Some(Extended { scope: scope.id.clone(), token: lease.token, start })
                })
                .collect(),
        })
        .collect()
}

/// Returns whether the other regions report the clock of a region's node as critically wrong.
pub(crate) fn is_clock_wrong(machine: &Machine, region: &RegionName) -> bool {
    node_clock_offset(machine, region).is_some_and(|it| it.lower_bound_ms() > CLOCK_CRITICAL_MS)
}
