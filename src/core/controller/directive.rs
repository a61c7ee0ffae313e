//! Directives: the desired state of a worker for each scope, derived from the state machine alone.
//!
//! A directive describes a target state, never an event, so a lost directive is harmless: the next one repeats it.
//! `rev` is the log index that last changed the scope, and a directive with an older `rev` is ignored. A directive that
//! restricts a worker takes effect at once. `Primary` only triggers a renewal, because the right to write comes from
//! the renewal's response alone.

use crate::machine::Machine;
use crate::model::checks;
use crate::model::config::CLUSTER_VERSION;
use crate::model::plan::Step;
use crate::model::promotion::{Promotion, PromotionId, State};
use crate::model::reconcile::Order;
use crate::model::roster::moves::{EndedStatement, MoveProof};
use crate::model::rules::RuleId;
use crate::model::scope::{Epoch, PartitionWrites, Phase, Reservation, Scope, ScopeId};
use crate::model::session::{Session, SessionKey, WorkerAddresses};
use crate::types::position::Position;
use crate::types::region::RegionName;
use crate::types::time::{Millis, WallTime};
use crate::types::token::Token;
use serde::{Deserialize, Serialize};

/// The desired state of a worker for one scope.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Directive {
    pub scope: ScopeId,
    /// The log index that last changed the desired state.
    pub rev: u64,
    /// The desired state.
    pub want: Want,
    /// The scope's last epochs, oldest first and at most [`EPOCHS_SENT`]. They tell the worker where the records of
    /// each fencing token end.
    #[serde(rename = "reigns")]
    pub epochs: Vec<Epoch>,
    /// Where the scope's other sinks can be reached.
    pub peers: Vec<DirectivePeer>,
    /// An order for the holder to merge forks and report the result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reconcile: Option<Order>,
    /// The holder's behaviour after its lease expires while the cluster is unreachable.
    #[serde(default)]
    pub partition_writes: PartitionWrites,
    /// Regions whose clocks are too wrong for their timestamps to be used.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub quarantined: Vec<RegionName>,
    /// The region that the scope's data may not leave.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub residency: Option<RegionName>,
    pub cluster_version: u32,
    /// Every region that keeps the scope, reachable or not.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<RegionName>,
    /// The number of the round of data checks that the worker must run, because a promotion waits for the results.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub validate: Option<u64>,
    /// When forks were last merged into the scope. Its copies are then checked more often.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub merged_at: Option<WallTime>,
    /// The age at which the holder removes the scope's data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention: Option<Millis>,
    /// Whether this region is to take a backup now.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub back_up: bool,
    /// The latest rule change that permits a destructive change of the scope's history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_permit: Option<RuleId>,
    /// The number of the roster entry in force; absent while signed approvals are off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub roster: Option<u64>,
    /// The proof of the scope's latest move, which a worker verifies before it accepts the last epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proof: Option<MoveProof>,
    /// The signed statements that must prove no further move.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ended_statements: Vec<EndedStatement>,
}

impl Directive {
    /// Returns a directive that names no peers, epochs or restrictions.
    pub fn new(scope: ScopeId, rev: u64, want: Want) -> Self {
        Self {
            scope,
            rev,
            want,
            epochs: Vec::new(),
            peers: Vec::new(),
            reconcile: None,
            partition_writes: PartitionWrites::default(),
            quarantined: Vec::new(),
            residency: None,
            cluster_version: CLUSTER_VERSION,
            members: Vec::new(),
            validate: None,
            merged_at: None,
            retention: None,
            back_up: false,
            last_permit: None,
            roster: None,
            proof: None,
            ended_statements: Vec::new(),
        }
    }

    /// Returns whether a region other than `own` keeps the scope.
    pub fn has_other_members(&self, own: &RegionName) -> bool {
        let peers = self.peers.iter().map(|peer| &peer.region);
        self.members.iter().chain(peers).any(|region| region != own)
    }

    /// Returns whether two directives are equal, ignoring `rev` and the fields that do not change a worker's role.
    pub fn same_content(&self, other: &Self) -> bool {
        let Self { scope, rev: _, want, epochs, peers, .. } = self;
        let Self { reconcile, partition_writes, quarantined, residency, retention, .. } = self;
        (scope, want, epochs, peers) == (&other.scope, &other.want, &other.epochs, &other.peers)
            && (reconcile, partition_writes) == (&other.reconcile, &other.partition_writes)
            && (quarantined, residency) == (&other.quarantined, &other.residency)
            && *retention == other.retention
    }
}

/// Maximum number of epochs in a directive. A worker that needs older ones requests the scope's record.
pub const EPOCHS_SENT: usize = 16;

/// Another sink of the scope.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DirectivePeer {
    pub region: RegionName,
    /// Its worker's id, as in its certificate.
    pub worker: String,
    pub addresses: WorkerAddresses,
}

/// The desired states of a worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Want {
    /// The worker has no role in this scope.
    Idle,
    /// Renew now; if the response lists the lease, write under this token.
    Primary {
        token: Token,
        /// The position after which the epoch's first record is written.
        start: Position,
    },
    /// Replicate from the primary.
    Replica {
        /// The primary's region; none while there is no primary.
        upstream: Option<RegionName>,
        /// The token of the latest granted epoch.
        token: Token,
    },
    /// Stop accepting writes, append a barrier as the token's last record, and report it.
    Drain {
        promotion: PromotionId,
        /// The holder's token.
        token: Token,
        /// Resume writing if no further directive arrives within this time.
        deadline: Millis,
    },
    /// Seal the local sink, propose the hand-over and stop using the token, without waiting for the other sinks.
    HandOver(HandOver),
    /// Reject writes with a lower token, and report the sink's last position.
    Seal {
        /// The reserved token.
        token: Token,
    },
    /// Fetch the missing records up to `to` from any region in `from`.
    FetchTail {
        /// The reserved token, under which the fetched records are written.
        token: Token,
        /// The last position to fetch.
        to: Position,
        /// The regions whose sealed sinks have all records up to `to`.
        from: Vec<RegionName>,
    },
}

/// The details with which a holder gives up its lease during a switchover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HandOver {
    pub promotion: PromotionId,
    /// The holder's token.
    pub token: Token,
    /// The barrier: the last record written under the holder's token.
    pub end: Position,
    /// The reserved token. The local sink must reject lower tokens from now on.
    #[serde(default)]
    pub seal: Option<Token>,
}

/// Returns a session's directive for each scope that it may serve in its region.
pub fn directives_for_session(machine: &Machine, key: &SessionKey) -> Vec<Directive> {
    let Some(session) = machine.live_session(key) else { return Vec::new() };
    machine
        .scopes()
        .values()
        .filter(|scope| key.may_serve(&scope.id) && scope.policy.members.contains(&session.region))
        .map(|scope| {
            let epochs = scope.history.len().saturating_sub(EPOCHS_SENT);
            let want = want(machine, scope, session);
            let writes = matches!(want, Want::Primary { .. });
            Directive {
                scope: scope.id.clone(),
                rev: scope.rev,
                want,
                reconcile: machine.pending_merge_order(&scope.id).filter(|_| writes),
                partition_writes: scope.policy.partition_writes,
                quarantined: machine.quarantined().cloned().collect(),
                residency: scope.policy.residency.clone(),
                epochs: scope.history[epochs..].to_vec(),
                peers: peers(machine, scope, session),
                cluster_version: CLUSTER_VERSION,
                members: scope.policy.members.clone(),
                validate: validation_round(machine, scope, &session.region),
                merged_at: machine.reconciliations().get(&scope.id).and_then(|it| it.merged_at()),
                retention: machine
                    .cluster()
                    .and_then(|it| it.config.retention.get(&scope.id))
                    .copied(),
                back_up: scope.backups.ordered_from.as_ref() == Some(&session.region),
                last_permit: scope.last_permit,
                roster: machine.roster().map(|roster| roster.number),
                proof: machine.move_proof(&scope.id).cloned(),
                ended_statements: scope.ended_statements.clone(),
            }
        })
        .collect()
}

/// Returns the number of the round of data checks that a region must run. A promotion's target is checked before the
/// holder stops writing, and every copy is checked after the new holder has started.
fn validation_round(machine: &Machine, scope: &Scope, region: &RegionName) -> Option<u64> {
    let running =
        machine.open_promotions().filter(|p| p.scope == scope.id && p.state == State::Running);
    let round = |promotion: &Promotion| {
        let step = promotion.current_step()?.step;
        checks::validation_round_number(promotion.id, step)
            .filter(|_| step == Step::Validate || promotion.to == *region)
    };
    running.filter_map(round).max()
}

/// Returns the workers whose copies a session may read: at most one live session per region. Its own region is included
/// if another worker there also keeps the scope.
fn peers(machine: &Machine, scope: &Scope, own: &Session) -> Vec<DirectivePeer> {
    if scope.id.is_application() {
        return Vec::new();
    }
    let members = scope.policy.members.iter();
    let worker = |region| {
        let mut all = machine.sink_sessions(region, scope);
        all.find(|session| session.key != own.key)
    };
    let peer = |session: &Session| DirectivePeer {
        region: session.region.clone(),
        worker: session.key.worker.to_string(),
        addresses: session.addresses.clone(),
    };
    members.filter_map(worker).map(peer).collect()
}

fn want(machine: &Machine, scope: &Scope, session: &Session) -> Want {
    let lease = machine.live_lease(&scope.id);
    if let Some(lease) = lease.filter(|lease| lease.holder == session.key) {
        return match machine.successor(scope) {
            Some(_) => desired_replica_state(machine, scope),
            None => desired_holder_state(machine, scope, lease.token),
        };
    }
    match &scope.reservation {
        Some(reservation) => desired_sink_state(machine, session, reservation),
        None => desired_replica_state(machine, scope),
    }
}

/// Returns the desired state of the lease holder: it writes, drains or hands over, or it becomes a replica once a
/// higher token is reserved.
fn desired_holder_state(machine: &Machine, scope: &Scope, token: Token) -> Want {
    let moving = scope.moving.and_then(|id| machine.promotions().get(&id));
    if let Some(promotion) = moving.filter(|p| p.plan.steps.contains(&Step::Drain)) {
        if let (Some(end), Some(reservation)) = (promotion.barrier, &scope.reservation) {
            let seal = Some(reservation.token);
            return Want::HandOver(HandOver { promotion: promotion.id, token, end, seal });
        }
        return Want::Drain {
            promotion: promotion.id,
            token,
            deadline: Step::Drain.deadline(machine.session_expiry()),
        };
    }
    if scope.is_superseded() {
        return desired_replica_state(machine, scope);
    }
    let start = scope.epoch().map(|epoch| epoch.start).unwrap_or_default();
    Want::Primary { token, start }
}

/// Returns a sink's desired state while a token is reserved. Every sink first seals (rejects lower tokens); the future
/// holder then fetches the records that it lacks.
fn desired_sink_state(machine: &Machine, session: &Session, reservation: &Reservation) -> Want {
    let fetching = reservation.candidate == session.key
        && reservation
            .promotion
            .and_then(|id| machine.promotions().get(&id))
            .is_some_and(|p| p.is_at_step(Step::FetchTail));
    if !fetching {
        return Want::Seal { token: reservation.token };
    }
    let to = reservation.highest_sealed_end();
    let from = reservation
        .sealed
        .iter()
        .filter(|(region, end)| **end == to && **region != session.region)
        .map(|(region, _)| region.clone())
        .collect();
    Want::FetchTail { token: reservation.token, to, from }
}

fn desired_replica_state(machine: &Machine, scope: &Scope) -> Want {
    let held = machine.live_lease(&scope.id).is_some() && scope.phase != Phase::Vacant;
    Want::Replica {
        upstream: held.then(|| scope.assigned.clone()),
        token: scope.epoch().map(|epoch| epoch.token).unwrap_or_default(),
    }
}
