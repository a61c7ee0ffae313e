//! Decides which actor may submit which command, by the roles in the route table.

use crate::caller::{Permission, check, person, require_user};
use crate::problem::{ApiResult, RequestFailure};
use crate::routes::{Route, route};
use cryptorun_core::machine::Machine;
use cryptorun_core::model::command::renewal::RenewChanges;
use cryptorun_core::model::command::{
    AuditDataAct, Command, CompareTrades, EndSession, Handover, RecordUniverse, Release, Renew,
};
use cryptorun_core::model::promotion::PromotionId;
use cryptorun_core::model::roster::change::RosterChange;
use cryptorun_core::model::rules::RuleDiff;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::model::session::{SessionKey, split_worker_name, worker_name};
use cryptorun_core::model::statement::ProposalId;
use cryptorun_core::model::users::{Actor, Role};
use cryptorun_core::types::region::RegionName;

/// Returns whether a command may reach the leader through another node.
pub fn is_forwardable(command: &Command) -> bool {
    match command {
        Command::Initialize(_)
        | Command::OpenSession(_)
        | Command::Renew(_)
        | Command::RenewChanges(_)
        | Command::EndSession(_)
        | Command::Release(_)
        | Command::Handover(_)
        | Command::RequestPromotion(_)
        | Command::Cancel(_)
        | Command::Report(_)
        | Command::Pause(_)
        | Command::Unpause(_)
        | Command::OpenReview(_)
        | Command::DecideReview(_)
        | Command::ProposeRules(_)
        | Command::CancelRules(_)
        | Command::Restore(_)
        | Command::SetNodeAddress(_)
        | Command::RemoveNode(_)
        | Command::PreferLeader(_)
        | Command::RestoreRegion(_)
        | Command::Reconcile(_)
        | Command::ClaimReview(_)
        | Command::CompareTrades(_)
        | Command::AuditDataAct(_)
        | Command::RecordUniverse(_)
        | Command::OfferKey(_)
        | Command::OfferRoster(_)
        | Command::OfferWorkerKey(_)
        | Command::RecordCertificate(_)
        | Command::Invite(_)
        | Command::Join(_)
        | Command::DeliverCertificate(_)
        | Command::Revoke(_)
        | Command::TurnedAway(_) => true,
        Command::Approve(_)
        | Command::Sign(_)
        | Command::Deny(_)
        | Command::BreakGlass(_)
        | Command::ReviewGlass(_)
        | Command::ApproveRules(_)
        | Command::DenyRules(_)
        | Command::Reserve(_)
        | Command::Grant(_)
        | Command::StepStarted(_)
        | Command::StepDone(_)
        | Command::StepFailed(_)
        | Command::Rollback(_)
        | Command::RecordDrill(_)
        | Command::SetLink(_)
        | Command::OpenIncident(_)
        | Command::CloseIncident(_)
        | Command::NotificationResult(_)
        | Command::Tick => false,
    }
}

/// Checks the actor's role for a command's scope and region. The state machine checks everything else.
pub fn authorize(machine: &Machine, actor: &Actor, command: &Command) -> ApiResult<()> {
    // A service may read the whole cluster, but only a user may change it.
    let needs = |route: &Route| {
        check_route(machine, actor, route)?;
        match route.permission {
            Permission::Role(role) if route.is_cluster_wide => require_user(actor, role).map(drop),
            _ => Ok(()),
        }
    };
    let about = |route: &Route, scope| check_scope_role(machine, actor, route.permission, scope);
    let moves = |route: &Route, id| check_promotion_role(machine, actor, route.permission, id);
    let review = |id| machine.reviews().get(&id).map(|review| &review.scope);
    match command {
        Command::OpenSession(c) => {
            check_session_owner(machine, actor, &c.session, Some(&c.region))?;
            let Some((scope, service)) = c.session.application() else { return Ok(()) };
            Ok(machine.may_hold(service, &scope, &c.region)?)
        }
        Command::Renew(Renew { session, .. })
        | Command::RenewChanges(RenewChanges { session, .. })
        | Command::EndSession(EndSession { session })
        | Command::Release(Release { session, .. })
        | Command::Handover(Handover { session, .. })
        | Command::AuditDataAct(AuditDataAct { session, .. })
        | Command::RecordUniverse(RecordUniverse { session, .. })
        | Command::CompareTrades(CompareTrades { session, .. }) => {
            check_session_owner(machine, actor, session, None)
        }
        Command::Initialize(c) => match actor {
            Actor::Person(id)
                if c.config.people.get(id).is_some_and(|p| p.has_global_role(Role::Admin)) =>
            {
                Ok(())
            }
            _ => Err(RequestFailure::not_allowed(actor, Role::Admin)),
        },
        // The HTTP route also admits the reader role, for dry runs, but a real promotion request needs the operator
        // role.
        Command::RequestPromotion(c) => {
            check(actor, machine, Permission::Role(Role::Operator), Some(&c.scope), Some(&c.to))
        }
        Command::Approve(c) => {
            moves(const { route("post", "/v1/promotions/{id}/approve") }, c.promotion)
        }
        Command::Deny(c) => moves(const { route("post", "/v1/promotions/{id}/deny") }, c.promotion),
        Command::BreakGlass(c) => {
            moves(const { route("post", "/v1/promotions/{id}/break-glass") }, c.promotion)
        }
        Command::ReviewGlass(c) => {
            moves(const { route("post", "/v1/promotions/{id}/review") }, c.promotion)
        }
        Command::Cancel(c) => {
            moves(const { route("post", "/v1/promotions/{id}/cancel") }, c.promotion)
        }
        Command::Pause(c) => about(const { route("post", "/v1/pauses") }, Some(&c.scope)),
        Command::Unpause(c) => about(const { route("delete", "/v1/pauses") }, Some(&c.scope)),
        Command::ClaimReview(c) => {
            about(const { route("post", "/v1/reviews/{id}/claim") }, review(c.review))
        }
        Command::DecideReview(c) => {
            about(const { route("post", "/v1/reviews/{id}/decide") }, review(c.review))
        }
        Command::Reconcile(c) => {
            about(const { route("post", "/v1/reconciliations") }, Some(&c.scope))
        }
        // The required role depends on the kind of rule change, and some kinds have their own HTTP route.
        Command::ProposeRules(c) => match actor {
            Actor::Person(who) if machine.may_propose(who, &c.change).is_ok() => Ok(()),
            Actor::Controller => Ok(()),
            _ => check_user_has_global_role(machine, actor, c.change.proposer_role()),
        },
        Command::Sign(c) => check_statement_access(machine, actor, c.request),
        Command::OfferKey(_) => needs(const { route("post", "/v1/roster/keys") }),
        Command::OfferRoster(_) => needs(const { route("post", "/v1/roster/entries") }),
        Command::OfferWorkerKey(_) => needs(const { route("post", "/v1/roster/workers") }),
        Command::Invite(_) => needs(const { route("post", "/v1/invitations") }),
        Command::DeliverCertificate(_) => {
            needs(const { route("post", "/v1/invitations/{guest}/certificate") })
        }
        Command::Join(_) => {
            needs(const { route("post", "/v1/invitations/{guest}/join") })?;
            // The certificate of an invitation that has ended must not be able to fill the log.
            match actor {
                Actor::Service(guest) => Ok(machine.invitation(guest).map(drop)?),
                _ => Ok(()),
            }
        }
        Command::ApproveRules(_) => needs(const { route("post", "/v1/rules/{id}/approve") }),
        Command::DenyRules(_) => needs(const { route("post", "/v1/rules/{id}/deny") }),
        Command::CancelRules(_) => needs(const { route("post", "/v1/rules/{id}/cancel") }),
        Command::RestoreRegion(_) => needs(const { route("delete", "/v1/regions/{region}/drain") }),
        Command::SetNodeAddress(_) => needs(const { route("post", "/v1/cluster/members") }),
        Command::RemoveNode(_) => needs(const { route("delete", "/v1/cluster/members/{node}") }),
        Command::PreferLeader(_) => needs(const { route("post", "/v1/cluster/preference") }),
        // The state machine checks the caller against the user table in the backup.
        Command::Restore(_) => require_user(actor, Role::Admin).map(drop),
        Command::Report(c) => match actor {
            Actor::Node(id)
                if machine
                    .cluster()
                    .is_none_or(|cluster| cluster.config.region_of(*id) == Some(&c.region)) =>
            {
                Ok(())
            }
            _ => Err(RequestFailure::forbidden(format!("{actor} may not report for {}", c.region))),
        },
        Command::TurnedAway(_) | Command::Revoke(_) | Command::RecordCertificate(_) => {
            match actor {
                Actor::Node(_) => Ok(()),
                _ => Err(RequestFailure::forbidden(format!("{actor} is not a node"))),
            }
        }
        // A user may submit this command to record the result of testing a notification driver. The state machine
        // distinguishes a test from a real delivery.
        Command::NotificationResult(_) if matches!(actor, Actor::Person(_)) => {
            needs(const { route("post", "/v1/notify/test") })
        }
        Command::Reserve(_)
        | Command::Grant(_)
        | Command::StepStarted(_)
        | Command::StepDone(_)
        | Command::StepFailed(_)
        | Command::Rollback(_)
        | Command::RecordDrill(_)
        | Command::SetLink(_)
        | Command::OpenIncident(_)
        | Command::CloseIncident(_)
        | Command::OpenReview(_)
        | Command::NotificationResult(_)
        | Command::Tick => match actor {
            Actor::Controller => Ok(()),
            _ => Err(RequestFailure::forbidden(format!("{actor} is not the controller"))),
        },
    }
}

/// Checks that the actor has the permission that `route` requires.
pub(crate) fn check_route(machine: &Machine, actor: &Actor, route: &Route) -> ApiResult<()> {
    match route.permission {
        Permission::RoleOr(_, exception) if exception.covers(actor, machine) => Ok(()),
        Permission::Role(role) | Permission::RoleOr(role, _) if route.is_cluster_wide => {
            check_global_role(machine, actor, role)
        }
        need => check(actor, machine, need, None, None),
    }
}

/// Checks that the actor may read a request's statement and submit a signature of it. Any reader may, because the key
/// decides whose approval a signature is. A suspended user may only for the end of that suspension.
pub(crate) fn check_statement_access(
    machine: &Machine,
    actor: &Actor,
    request: ProposalId,
) -> ApiResult<()> {
    let change = match request {
        ProposalId::Rule(id) => machine.rules().get(&id).map(|rule| &rule.change),
        ProposalId::Promotion(_) => None,
    };
    match (actor, change) {
        (Actor::Person(who), Some(RuleDiff::Roster(RosterChange::Reinstate { user })))
            if who == user && machine.is_suspended(who) =>
        {
            Ok(())
        }
        _ => check(actor, machine, Permission::Role(Role::Reader), None, None),
    }
}

/// Checks that the actor is the worker or service that owns the session. An actor with the same id in another region is
/// not the owner.
fn check_session_owner(
    machine: &Machine,
    actor: &Actor,
    session: &SessionKey,
    region: Option<&RegionName>,
) -> ApiResult<()> {
    let (name, owner) = match (actor, session.application()) {
        (Actor::Service(name), Some((_, service))) => (name, service),
        (Actor::Worker(name), _) => (name, session.worker.as_str()),
        _ => return check(actor, machine, Permission::Worker, None, None),
    };
    let region = region.or_else(|| machine.sessions().get(session).map(|known| &known.region));
    let (of, id) = split_worker_name(name);
    let elsewhere = of.zip(region).is_some_and(|(of, region)| of != region.as_str());
    if id == owner && !elsewhere {
        // Reject a service that is granted no scope here, so that it cannot fill the log with commands that the state
        // machine would refuse.
        return match session.application().filter(|_| !machine.is_granted_a_scope(owner)) {
            Some((scope, _)) => {
                Ok(machine.may_hold(owner, &scope, &of.unwrap_or_default().into())?)
            }
            None => Ok(()),
        };
    }
    let kind = if session.is_worker() { "worker" } else { "service" };
    let owner = region.map_or_else(|| owner.to_owned(), |it| worker_name(it.as_str(), owner));
    Err(RequestFailure::forbidden(format!("{actor} may not act for {kind} {owner}")))
}

/// Requires a role that is not limited to a tier or region.
pub(crate) fn check_global_role(machine: &Machine, actor: &Actor, role: Role) -> ApiResult<()> {
    check(actor, machine, Permission::Role(role), None, None)?;
    match person(actor, machine).is_some_and(|it| it.has_global_role(role)) {
        true => Ok(()),
        false => Err(RequestFailure::not_allowed(actor, role)),
    }
}

/// Like [`check_global_role`], but rejects services.
fn check_user_has_global_role(machine: &Machine, actor: &Actor, role: Role) -> ApiResult<()> {
    check_global_role(machine, actor, role)?;
    require_user(actor, role).map(drop)
}

/// Requires a role that covers every member region of the scope.
fn check_scope_role(
    machine: &Machine,
    actor: &Actor,
    need: Permission,
    scope: Option<&ScopeId>,
) -> ApiResult<()> {
    check(actor, machine, need, scope, None)?;
    let known = scope.and_then(|id| machine.scopes().get(id));
    let mut members = known.iter().flat_map(|scope| &scope.policy.members);
    members.try_for_each(|region| check(actor, machine, need, scope, Some(region)))
}

/// Requires a role that covers the promotion's scope and target region.
fn check_promotion_role(
    machine: &Machine,
    actor: &Actor,
    need: Permission,
    id: PromotionId,
) -> ApiResult<()> {
    let promotion = machine.promotions().get(&id);
    let (scope, region) = (promotion.map(|p| &p.scope), promotion.map(|p| &p.to));
    check(actor, machine, need, scope, region)
}
