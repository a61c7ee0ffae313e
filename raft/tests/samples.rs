//! Sample values of each kind, with as many fields set as possible. New golden lines are generated from them.

use cryptorun_core::machine::Machine;
use cryptorun_core::model::approvals::Approval;
use cryptorun_core::model::audit::{AuditHead, Mark};
use cryptorun_core::model::break_glass::BrokenGlass;
use cryptorun_core::model::checks::{Check, CheckResult};
use cryptorun_core::model::command::signing::{
    DeliverCertificate, OfferKey, OfferRoster, OfferWorkerKey, Revoke, Sign,
};
use cryptorun_core::model::command::*;
use cryptorun_core::model::config::{Cluster, ClusterConfig, ClusterId, Limits, RegionConfig};
use cryptorun_core::model::data_act::DataPermit;
use cryptorun_core::model::diagnosis::IncidentCause;
use cryptorun_core::model::drain::{Drain, Stage};
use cryptorun_core::model::drill::{
    Drill, DrillEvent, DrillMove, DrillPlan, DrillReport, DrillResult, RecordDrill,
};
use cryptorun_core::model::enrollment::{Enrollment, Invitation, Invite, Join};
use cryptorun_core::model::incident::{CloseIncident, IncidentRecord, OpenIncident};
use cryptorun_core::model::job::JobRun;
use cryptorun_core::model::loss::Loss;
use cryptorun_core::model::membership::MemberChange;
use cryptorun_core::model::notify::{
    CallKey, Driver, EscalationLevel, NoticeEvent, NoticeKey, Notify, OnSilence, Receipt, Way,
};
use cryptorun_core::model::plan::{Plan, Step};
use cryptorun_core::model::promotion::{
    BoundFacts, Kind, Measured, Promotion, PromotionId, State, StepRecord, StepState,
};
use cryptorun_core::model::reconcile::{End, Fates, Order, Reconciliation};
use cryptorun_core::model::record::{Clock, Record, RecordRef, RequestKey, Review};
use cryptorun_core::model::report::{Answers, RegionReport, ScopeReport, Sealed, WorkerReport};
use cryptorun_core::model::restore::{
    Act, Begin, Finish, NodeAddress, Progress, Restore, Restored,
};
use cryptorun_core::model::revocation::RevokedCertificate;
use cryptorun_core::model::roster::chain::RosterRecord;
use cryptorun_core::model::roster::change::RosterChange;
use cryptorun_core::model::roster::moves::MoveProof;
use cryptorun_core::model::roster::{Roster, RosterSettings, RosterUser, StandingRule};
use cryptorun_core::model::rules::{self, RuleChange, RuleDiff, RuleId};
use cryptorun_core::model::schedule::Scheduled;
use cryptorun_core::model::scope::{self, Mode, PartitionWrites, ScopeId, ScopePolicy, Tier};
use cryptorun_core::model::session::{SessionKey, WorkerAddresses};
use cryptorun_core::model::statement::{
    LostSignatures, ProposalId, Purpose, RequestStatement, SignedStatement, Statement, action,
};
use cryptorun_core::model::tls_key::{RecordedCertificate, SeenCertificate};
use cryptorun_core::model::trade_comparison::ComparedTrades;
use cryptorun_core::model::universe::{Universe, UniverseChange, UniverseExit, UniverseSpan};
use cryptorun_core::model::users::{Actor, Grant as RoleGrant, OperatorId, Person, Role};
use cryptorun_core::model::worker_key::{TlsKeyProof, WorkerKey};
use cryptorun_core::types::clock_offset::Offset;
use cryptorun_core::types::link_stats::Path;
use cryptorun_core::types::position::{Hash, Position};
use cryptorun_core::types::region::{Link, RegionName};
use cryptorun_core::types::ssh::{PrivateKey, PublicKey};
use cryptorun_core::types::time::{LogTime, Millis, Profile, Stamp, Timing, WallTime};
use cryptorun_core::types::token::Token;
use std::collections::{BTreeMap, BTreeSet};

fn east() -> RegionName {
    "us-east-1".into()
}

fn west() -> RegionName {
    "us-west-2".into()
}

fn warm_scope() -> ScopeId {
    ScopeId::new(Tier::Warm, "global")
}

fn token() -> Token {
    Token { incarnation: 1, epoch: 7 }
}

fn position() -> Position {
    Position { seq: 42, hash: Hash([0x5A; 32]) }
}

fn session() -> SessionKey {
    SessionKey { worker: "w-east".into(), boot: 0xB007 }
}

fn stamp_at(ms: u64) -> Stamp {
    Stamp { log: LogTime(ms), wall: WallTime(1_735_689_600_000 + ms) }
}

fn policy() -> ScopePolicy {
    ScopePolicy {
        primary: east(),
        members: vec![east(), west()],
        mode: Mode::Approve,
        people: 2,
        partition_writes: PartitionWrites::Stop,
        residency: Some(east()),
        on_silence: Some(OnSilence {
            after: Millis::mins(10),
            kinds: vec![Kind::Emergency],
            people: 1,
            max_loss_rows: 1000,
        }),
    }
}

pub fn config() -> ClusterConfig {
    let region = RegionConfig {
        aliases: vec!["us-east".to_owned()],
        node: 1,
        raft: "10.0.0.1:7401".to_owned(),
        api: "10.0.0.1:7400".to_owned(),
    };
    let role = RoleGrant { role: Role::Approver, tier: Some(Tier::Warm), region: Some(west()) };
    ClusterConfig {
        version: 3,
        name: "prod".to_owned(),
        timing: Timing::of(Profile::Wan),
        regions: BTreeMap::from([(east(), region)]),
        people: BTreeMap::from([(OperatorId::from("ana"), Person { grants: vec![role] })]),
        scopes: BTreeMap::from([(warm_scope(), policy())]),
        limits: Limits::default(),
        notify: notification_config(),
        traffic: notification_config().drivers,
        market: Default::default(),
        services: Default::default(),
        detection: Default::default(),
        retention: Default::default(),
    }
}

fn worker_report() -> WorkerReport {
    let scope = ScopeReport {
        role: scope::SinkRole::Primary,
        rev: 11,
        token: token(),
        highest: token(),
        end: position(),
        rows: 99,
        sealed: Some(Sealed { token: token(), end: position() }),
        barrier: Some(position()),
        results: [(Check::Digest, CheckResult::Inconclusive("no peer".to_owned()))].into(),
        first_visible: Some(WallTime(5)),
        ..ScopeReport::default()
    };
    WorkerReport {
        scopes: BTreeMap::from([(warm_scope(), scope)]),
        clock_offset_ms: -12,
        clock_within_ms: 40,
        queue_bytes: 4096,
        queue_syncs: 8,
        arrived_ago: BTreeMap::from([(west(), Millis(250))]),
        reach: BTreeMap::from([(west(), Path::up(70_000))]),
        ..WorkerReport::default()
    }
}

fn region_report() -> RegionReport {
    RegionReport {
        wall: WallTime(1_735_689_600_000),
        control: BTreeMap::from([(west(), Path::down(Millis(61_000)))]),
        answers: Answers { all: 1000, errors: 3 },
        offsets: BTreeMap::from([(west(), Offset { ms: -4, within_ms: 35 })]),
        stood_still: Millis(120),
        held_up: Millis(450),
        ..RegionReport::default()
    }
}

/// Returns a sample of each command.
pub fn commands() -> Vec<Command> {
    let promotion = PromotionId(9);
    let why = || "because".to_owned();
    vec![
        Command::Initialize(Initialize { id: ClusterId(0xC0FFEE), config: config(), key: None }),
        Command::OpenSession(OpenSession {
            session: session(),
            region: east(),
            addresses: WorkerAddresses { api: "a:1".to_owned(), data: "a:2".to_owned() },
        }),
        Command::Renew(Renew { session: session(), seq: 5, report: worker_report() }),
        Command::EndSession(EndSession { session: session() }),
        Command::Reserve(Reserve {
            scope: warm_scope(),
            promotion: Some(promotion),
            candidate: session(),
        }),
        Command::Grant(Grant { scope: warm_scope(), token: token() }),
        Command::Release(Release {
            session: session(),
            scope: warm_scope(),
            token: token(),
            end: position(),
            keep_for: Some(Millis(60_000)),
        }),
        Command::Handover(Handover {
            session: session(),
            promotion,
            token: token(),
            end: position(),
        }),
        Command::RequestPromotion(RequestPromotion {
            kind: Kind::Emergency,
            scope: warm_scope(),
            from: Some(east()),
            to: west(),
            reason: Some(why().into()),
            plan: Some(Hash([7; 32])),
        }),
        Command::Approve(Approve {
            promotion,
            reason: Some(why()),
            certificate: Some("0a:1b".to_owned()),
        }),
        Command::Deny(Deny { promotion, reason: why() }),
        Command::Cancel(Cancel { promotion, reason: None }),
        Command::StepStarted(StepStarted { promotion, step: Step::Seal, attempt: 2 }),
        Command::StepDone(StepDone {
            promotion,
            step: Step::Seal,
            attempt: 2,
            done: Done::Sealed { unsealed: vec![west()] },
        }),
        Command::StepFailed(StepFailed {
            promotion,
            step: Step::Drain,
            attempt: 1,
            why: why().into(),
        }),
        Command::Rollback(Rollback {
            scope: warm_scope(),
            promotion: Some(promotion),
            why: why().into(),
        }),
        Command::Report(Report { region: east(), report: region_report() }),
        Command::SetLink(SetLink { region: east(), link: Link::Isolated { since: LogTime(77) } }),
        Command::Pause(PauseScope { scope: warm_scope(), reason: why(), span: Millis(90_000) }),
        Command::Unpause(Unpause { scope: warm_scope() }),
        Command::OpenReview(OpenReview { scope: warm_scope(), what: why() }),
        Command::DecideReview(DecideReview { review: 3, decision: why() }),
        Command::Tick,
        Command::ProposeRules(ProposeRules {
            change: RuleDiff::ClusterVersion { from: 1, to: 2 },
            reason: Some(why()),
        }),
        Command::ApproveRules(ApproveRules {
            rule: RuleId(2),
            reason: Some(why()),
            certificate: Some("0c".to_owned()),
        }),
        Command::DenyRules(DenyRules { rule: RuleId(2), reason: why() }),
        Command::CancelRules(CancelRules { rule: RuleId(2), reason: None }),
        Command::Restore(restore(Act::Finish(Finish {
            parts: 3,
            id: ClusterId(0xBEEF),
            incarnation: 1_800_000_000,
            seats: vec![address()],
        }))),
        Command::SetNodeAddress(address()),
        Command::PreferLeader(PreferLeader { regions: vec![east(), west()] }),
        Command::RemoveNode(RemoveNode { region: west(), node: 2 }),
        Command::TurnedAway(TurnedAway {
            who: Actor::Person("eve".into()),
            subject: "P-3".to_owned(),
            why: "not_allowed: eve is no approver".to_owned(),
        }),
        Command::NotificationResult(NotificationResult {
            call: call_key(),
            tries: 2,
            failed: Some("no".to_owned()),
            refused: true,
        }),
        Command::RestoreRegion(RestoreRegion { region: west() }),
        Command::BreakGlass(BreakGlass {
            promotion: PromotionId(7),
            reason: "nobody answers".to_owned(),
            certificate: Some("0a".to_owned()),
        }),
        Command::ReviewGlass(ReviewGlass { promotion: PromotionId(7), reason: "seen".to_owned() }),
        Command::Reconcile(Reconcile { scope: warm_scope(), forks: Hash([5; 32]), reason: why() }),
        Command::ClaimReview(ClaimReview { review: 3 }),
        Command::CompareTrades(CompareTrades {
            session: session(),
            found: ComparedTrades {
                with: vec![west()],
                compared: 9,
                received: 1,
                sent: 2,
                bytes: 300,
                conflicts: 1,
                named: vec!["7".to_owned()],
            },
        }),
        Command::Sign(Sign {
            request: ProposalId::Promotion(promotion),
            purpose: Purpose::BreakGlass,
            signature: private_key().sign("a statement"),
            reason: Some(why()),
            certificate: Some("0a".to_owned()),
        }),
        Command::OfferKey(OfferKey { key: key() }),
        Command::OfferRoster(OfferRoster { entries: vec![roster_entry()] }),
        Command::Invite(invite()),
        Command::Join(join()),
        Command::DeliverCertificate(DeliverCertificate {
            guest: invite().guest,
            certificate: "a chain".to_owned(),
        }),
        Command::Revoke(Revoke { certificates: revoked() }),
        Command::OfferWorkerKey(OfferWorkerKey {
            proof: tls_key_proof(),
            address: "10.0.0.2".to_owned(),
        }),
        Command::RecordCertificate(user_certificate()),
        Command::RenewChanges(cryptorun_core::model::command::renewal::RenewChanges {
            session: session(),
            seq: 6,
            changes: vec![9, 1, 7],
        }),
        Command::RecordDrill(RecordDrill {
            scope: warm_scope(),
            due: WallTime(20),
            event: DrillEvent::Ended { result: DrillResult::Failed, why: Some(why().into()) },
        }),
        Command::RecordUniverse(cryptorun_core::model::command::RecordUniverse {
            session: session(),
            change: UniverseChange {
                scope: warm_scope(),
                token: token(),
                venue: "kraken".to_owned(),
                revision: 7,
                entered: ["SOL/USD".parse().unwrap()].into(),
                left: [("LUNA/USD".parse().unwrap(), UniverseExit::Delisted)].into(),
                problem: Some("no turnovers".to_owned()),
            },
        }),
        Command::OpenIncident(incident()),
        Command::CloseIncident(CloseIncident { subject: "us-east-1".into(), ago: Millis(9) }),
        Command::AuditDataAct(cryptorun_core::model::command::AuditDataAct {
            session: session(),
            act: cryptorun_core::model::data_act::DataAct {
                scope: warm_scope(),
                action: "import".to_owned(),
                by: "ana".to_owned(),
                detail: "7 new trades".to_owned(),
            },
        }),
    ]
}

/// Returns a request for each change of the roster and of the members, and for a drill, with its name.
pub fn signed_changes() -> Vec<(&'static str, Command)> {
    let (ana, ben) = (|| OperatorId::from("ana"), || OperatorId::from("ben"));
    let page = Some("https://approve.example.org".to_owned());
    let becomes =
        RosterSettings { break_glass: false, recovery_delay: Millis(60_000), approval_page: page };
    let of_roster = [
        ("RosterStart", RosterChange::Start { keys: [(ana(), key())].into() }),
        ("RosterFound", RosterChange::Found { user: ana(), key: key() }),
        ("RosterAddKey", RosterChange::AddKey { user: ana(), key: key(), tls: None }),
        ("RosterRemoveKey", RosterChange::RemoveKey { user: ana(), key: key() }),
        ("RosterSuspend", RosterChange::Suspend { user: ben() }),
        ("RosterReinstate", RosterChange::Reinstate { user: ben() }),
        (
            "RosterRecover",
            RosterChange::Recover {
                lost: ben(),
                user: ana(),
                key: key(),
                unsigned: true,
                tls: None,
            },
        ),
        ("RosterSettings", RosterChange::Settings { was: RosterSettings::default(), becomes }),
        ("RosterComplete", RosterChange::Complete),
        ("RosterAddWorker", RosterChange::AddWorker { worker: WORKER.to_owned(), key: key() }),
        ("RosterRemoveWorker", RosterChange::RemoveWorker { worker: WORKER.to_owned() }),
    ];
    let changes =
        of_roster.into_iter().map(|(name, change)| (name, RuleDiff::Roster(change))).chain([
            ("MembersSet", RuleDiff::Members(MemberChange::Set(address()))),
            ("MembersRemove", RuleDiff::Members(MemberChange::Remove { region: west(), node: 2 })),
            ("ProposeDrill", RuleDiff::Drill(drill().plan)),
            (
                "ProposeData",
                RuleDiff::Data(DataPermit {
                    scope: warm_scope(),
                    action: "roll_back".to_owned(),
                    details: ["the versions 4 to 6".to_owned()].into(),
                }),
            ),
        ]);
    changes
        .map(|(name, change)| (name, Command::ProposeRules(ProposeRules { change, reason: None })))
        .collect()
}

fn private_key() -> PrivateKey {
    PrivateKey::from_seed([1; 32])
}

fn key() -> PublicKey {
    private_key().public_key()
}

/// Returns a valid first entry, because a state machine loads no other.
fn roster_entry() -> SignedStatement {
    let ScopePolicy { mode, people: approvals, members, on_silence, primary: first, .. } = policy();
    let roles = Person { grants: vec![RoleGrant { role: Role::Admin, tier: None, region: None }] };
    let roster = Roster {
        listed: None,
        number: 1,
        quorum: 1,
        users: [("ana".into(), RosterUser { roles, keys: [key()].into() })].into(),
        rules: [(
            warm_scope(),
            StandingRule { mode, approvals, members, on_silence, first, since: 1 },
        )]
        .into(),
        ..Roster::default()
    };
    let mut statement = Statement::new(action::CHANGE_ROSTER);
    roster.write(&mut statement);
    SignedStatement {
        signatures: [("ana".into(), private_key().sign(&statement.0))].into(),
        statement,
    }
}

fn invite() -> Invite {
    Invite {
        guest: "invitation-0a".to_owned(),
        user: "ben".into(),
        recovers: Some("eve".into()),
        unsigned: true,
    }
}

fn join() -> Join {
    Join { key: key(), certificate_request: "a request".to_owned(), tls: None }
}

fn revoked() -> BTreeSet<RevokedCertificate> {
    [RevokedCertificate { issuer: "c0ffee".to_owned(), serial: "0a".to_owned() }].into()
}

fn signing_and_market_records() -> [Record; 11] {
    let invitation = Invitation {
        invite: invite(),
        by: "ana".into(),
        expires: stamp_at(90),
        joined: Some(join()),
        rule: Some(RuleId(2)),
        certificate: Some("a chain".to_owned()),
    };
    [
        Record::Roster(RosterRecord { number: 1, signed: roster_entry() }),
        Record::Statement(RequestStatement {
            request: ProposalId::Rule(RuleId(2)),
            signed: roster_entry(),
        }),
        Record::Proof(MoveProof {
            scope: warm_scope(),
            to: west(),
            token: token(),
            roster: 1,
            signed: Some(roster_entry()),
        }),
        Record::Enrollment(Enrollment {
            offered_keys: [("ana".into(), key())].into(),
            invitations: [(invite().guest, invitation)].into(),
            offered_roster: vec![roster_entry()],
        }),
        Record::Revocations(revoked()),
        Record::Universe(Universe {
            revision: 7,
            changed_at: WallTime(30),
            is_evaluated: true,
            problem: Some("no turnovers".to_owned()),
            spans: vec![UniverseSpan {
                venue: "kraken".to_owned(),
                symbol: "LUNA/USD".parse().unwrap(),
                since: WallTime(20),
                until: Some(WallTime(30)),
                ended_by: Some(UniverseExit::BelowRule),
            }],
            ..Universe::new(warm_scope(), "kraken".to_owned(), WallTime(10))
        }),
        Record::Job(JobRun {
            scope: "app/report".parse().unwrap(),
            region: east(),
            started_at: Some(WallTime(20)),
            ended_at: WallTime(30),
            exit_code: Some(7),
            succeeded_at: Some(WallTime(10)),
        }),
        Record::Drill(drill()),
        Record::WorkerKeys(vec![WorkerKey {
            is_new: false,
            worker: WORKER.to_owned(),
            key: key(),
            proofs: vec![tls_key_proof()],
            address: "10.0.0.2".to_owned(),
            since: Stamp::default(),
            seen: Stamp::default(),
        }]),
        Record::LostSignatures(vec![LostSignatures {
            request: "R-7".parse().unwrap(),
            users: ["ana".into()].into(),
            at: Stamp::default(),
        }]),
        Record::UserCertificates(vec![RecordedCertificate {
            standing: Default::default(),
            certificate: user_certificate(),
            recorded: Stamp::default(),
        }]),
    ]
}

const WORKER: &str = "us-west-2/w2";

fn tls_key_proof() -> TlsKeyProof {
    TlsKeyProof::new(&private_key(), WORKER, Hash::ZERO)
}

fn user_certificate() -> SeenCertificate {
    SeenCertificate {
        tls: None,
        user: "ben".into(),
        seen_at: WallTime(1),
        renew_from: WallTime(2),
        until: WallTime(3),
    }
}

fn drill() -> Drill {
    let (every, window) = (Millis::days(7), Millis::mins(30));
    let moved = DrillMove {
        promotion: PromotionId(3),
        to: west(),
        requested_at: WallTime(21),
        ended_at: Some(WallTime(25)),
        write_pause_ms: Some(2),
        fresh_ms: Some(3),
        failure: Some("too late".into()),
    };
    let report = DrillReport {
        ended: Stamp::default(),
        result: DrillResult::Passed,
        why: None,
        moves: vec![moved.clone()],
        fresh_target: Some(Millis::mins(1)),
    };
    Drill {
        plan: DrillPlan {
            scope: warm_scope(),
            home: east(),
            to: west(),
            at: WallTime(20),
            every,
            window,
        },
        rule: RuleId(4),
        by: OperatorId::from("ana"),
        people: Default::default(),
        due: WallTime(20),
        moves: vec![moved],
        last: Some(report),
        failed: None,
    }
}

fn incident() -> OpenIncident {
    OpenIncident {
        subject: "us-east-1".into(),
        cause: IncidentCause::RegionLost,
        headline: "lost".to_owned(),
        effect: "no candles".to_owned(),
        action: "approve".to_owned(),
        command: Some("cryptorun status".to_owned()),
        scopes: vec![warm_scope()],
        lasting: Millis(7),
    }
}

fn call_key() -> CallKey {
    let notice = NoticeKey { subject: "P-9".into(), event: NoticeEvent::Asked, at: LogTime(10) };
    CallKey { notice, driver: "pager".into() }
}

fn notification_config() -> Notify {
    let way = Way::Webhook { url: "https://pager.example/x".to_owned() };
    let driver = Driver { way, bearer_file: Some("/etc/token".to_owned()), may_refuse: true };
    let level = EscalationLevel { after: Millis(0), ring: vec!["pager".into()] };
    Notify { drivers: BTreeMap::from([("pager".into(), driver)]), ladder: vec![level] }
}

/// Returns the backup-restore commands that [`commands`] does not include, with their names.
pub fn restores() -> Vec<(&'static str, Command)> {
    let records = vec![Record::Preference(vec![west()])];
    vec![
        ("RestoreBegin", Command::Restore(restore(Act::Begin(Box::new(restore_begin()))))),
        ("RestorePart", Command::Restore(restore(Act::Part { part: 1, records }))),
    ]
}

fn restore(act: Act) -> Restore {
    Restore { backup: Hash([0xB0; 32]), act }
}

fn restore_begin() -> Begin {
    Begin {
        cluster: Cluster {
            id: ClusterId(0xC0FFEE),
            version: 1,
            incarnation: 0,
            awaits_roster: false,
            awaits_new_keys: false,
            config: config(),
        },
        clock: Clock { now: stamp_at(1234), next_promotion: 9, next_review: 4 },
        audit: audit_head(),
        marks: vec![Mark { at: LogTime(5), head: AuditHead::default() }],
    }
}

fn audit_head() -> AuditHead {
    let mut head = AuditHead { end: position(), ..AuditHead::default() };
    (1..=3).for_each(|seq| head.tree.push(seq, Hash([7; 32])));
    head
}

fn address() -> NodeAddress {
    NodeAddress {
        region: west(),
        node: 4,
        raft: "10.0.0.4:7401".to_owned(),
        api: "10.0.0.4:7400".to_owned(),
    }
}

pub fn rule() -> RuleChange {
    RuleChange {
        id: RuleId(2),
        change: RuleDiff::Restore {
            from: ClusterId(0xC0FFEE),
            backup: Hash([0xB0; 32]),
            taken: stamp_at(9),
        },
        requester: Actor::Person("ana".into()),
        reason: Some("lost two".into()),
        opened: stamp_at(70),
        expires: Some((LogTime(1000), WallTime(2000))),
        people_needed: 2,
        approvals: From::from(BTreeMap::from([(
            OperatorId::from("ben"),
            Approval { at: stamp_at(71), reason: None, certificate: None },
        )])),
        state: rules::RuleState::Ended(rules::RuleOutcome::Denied {
            by: "eve".into(),
            why: "no".into(),
        }),
        ended: Some(stamp_at(72)),
    }
}

fn restored() -> Restored {
    Restored {
        backup: Hash([0xB0; 32]),
        by: "ana".into(),
        from: ClusterId(0xC0FFEE),
        progress: Progress::Arriving { begin: restore_begin(), next: 2 },
    }
}

/// Wraps a command in a log entry.
pub fn entry(command: Command) -> Entry {
    Entry {
        stamp: stamp_at(1234),
        actor: Actor::Person("ana".into()),
        via: Some(2),
        request: Some(RequestKey { identity: "ana".to_owned(), key: "k-1".to_owned() }),
        command,
    }
}

fn promotion() -> Promotion {
    let plan = Plan::new(&warm_scope(), Kind::Failover, (&east(), &west()), &policy(), 3);
    Promotion {
        waived_approvals: 0,
        id: PromotionId(9),
        kind: Kind::Failover,
        scope: warm_scope(),
        from: east(),
        to: west(),
        requester: Actor::Controller,
        reason: Some("gone".into()),
        drill: None,
        opened: stamp_at(10),
        expires_log: LogTime(1_800_010),
        expires_wall: WallTime(1_735_691_400_010),
        bound: BoundFacts {
            assignment_version: 1,
            from: east(),
            to: west(),
            kind: Kind::Failover,
            plan: plan.hash(),
            verdicts: BTreeMap::new(),
            loss_ceiling: Loss::default(),
        },
        plan,
        evidence: Hash([3; 32]),
        people_needed: 2,
        approvals: From::from(BTreeMap::from([(
            OperatorId::from("ben"),
            Approval { at: stamp_at(20), reason: None, certificate: Some("0c".to_owned()) },
        )])),
        state: State::Running,
        rung: Some(stamp_at(15)),
        agreed: Some(stamp_at(30)),
        token: Some(token()),
        candidate: Some(session()),
        steps: vec![StepRecord {
            step: Step::Preflight,
            attempt: 1,
            state: StepState::Done { note: "pass".into() },
            started: Some(stamp_at(31)),
            ended: Some(stamp_at(32)),
        }],
        barrier: Some(position()),
        start: Some(position()),
        unsealed: vec![east()],
        loss: Loss::default(),
        measured: Measured {
            write_pause_ms: Some(410),
            move_ms: None,
            lost_records: Some(0),
            lost_rows: Some(0),
        },
        ended: None,
    }
}

/// Returns at least one record of each type.
pub fn records() -> Vec<Record> {
    let mut machine = Machine::default();
    let lasting = commands().into_iter().filter(|it| !matches!(it, Command::EndSession(_)));
    for (index, command) in (1..).zip(lasting) {
        let actor = match command {
            Command::OpenSession(_) | Command::Renew(_) => Actor::Worker("w-east".to_owned()),
            _ => Actor::Person("ana".into()),
        };
        // Only one command gets the idempotency key: a second one would just repeat the first result.
        let request = entry(Command::Tick).request.filter(|_| index == 1);
        machine.apply(index, &Entry { actor, request, ..entry(command) });
    }
    let mut kept: Vec<Record> = machine
        .keys()
        .iter()
        .filter_map(|key| machine.record(key).map(RecordRef::to_record))
        .collect();
    kept.push(Record::Promotion(promotion()));
    kept.push(Record::Review(Review {
        id: 4,
        scope: warm_scope(),
        what: "2 rows".into(),
        at: stamp_at(50),
        claimed: Some(("ben".into(), stamp_at(55))),
        decided: Some(("eve".into(), "east".to_owned(), stamp_at(60))),
    }));
    kept.push(Record::Rule(rule()));
    kept.push(Record::Restored(restored()));
    kept.push(Record::Preference(vec![east()]));
    let (at, failed) = (stamp_at(70), Some("no answer".to_owned()));
    kept.push(Record::Receipt(Receipt { call: call_key(), at, tries: 3, failed, refused: true }));
    let scope = kept.iter().find_map(|record| match record {
        Record::Scope(scope) => Some(scope.clone()),
        _ => None,
    });
    kept.extend(scope.map(Record::Retired));
    kept.push(Record::Incident(IncidentRecord {
        opening: incident(),
        began: at,
        opened: at,
        ended: Some(at),
    }));
    kept.push(Record::Drain(Drain {
        region: west(),
        rule: RuleId(2),
        by: "ana".into(),
        reason: Some("disks".into()),
        people: rule().approvals,
        at,
        until_log: LogTime(7_200_070),
        until_wall: WallTime(7_200_000),
        left: [warm_scope()].into(),
        stage: Stage::Away,
    }));
    let (promotion, reason) = (PromotionId(7), "nobody answers".to_owned());
    kept.push(Record::Glass(BrokenGlass {
        promotion,
        by: "ana".into(),
        reason: reason.into(),
        at,
    }));
    kept.push(Record::Scheduled(Scheduled {
        scope: warm_scope(),
        to: west(),
        at: WallTime(7_200_000),
        rule: RuleId(3),
        by: "ana".into(),
        reason: None,
        people: rule().approvals,
        missed: Some(at),
    }));
    let fates = Fates { merged: 3, duplicate: 2, superseded: 1, quarantined: 0 };
    kept.push(Record::Reconciliation(Reconciliation {
        scope: warm_scope(),
        order: Order { id: 812, forks: Hash([5; 32]), is_automatic: false },
        by: "ana".into(),
        reason: "looked at them".into(),
        at,
        ended: Some((End::Settled { fates, trades: 7, at: position() }, at)),
    }));
    kept.extend(signing_and_market_records());
    kept
}
