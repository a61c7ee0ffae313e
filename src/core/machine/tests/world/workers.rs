//! Simple models of workers: they renew, follow their directives at once and keep a chain of empty batches.

use super::{START_WALL_MS, World};
use crate::controller::directive::{self, Directive, HandOver, Want};
use crate::machine::Machine;
use crate::model::checks::{Check, CheckResult};
use crate::model::command::signing::OfferWorkerKey;
use crate::model::command::{
    Command, CommandResult, Handover, OpenSession, Outcome, Release, Renew,
};
use crate::model::held_leases::HeldLeases;
use crate::model::reconcile::ReconcileResult;
use crate::model::report::{ScopeReport, Sealed, WorkerReport};
use crate::model::roster::pinned::PinnedRoster;
use crate::model::scope::{Epoch, SinkRole};
use crate::model::session::{SessionKey, WorkerAddresses, worker_name};
use crate::model::users::Actor;
use crate::model::worker_key::TlsKeyProof;
use crate::types::chain::Chain;
use crate::types::position::{Hash, Position};
use crate::types::region::RegionName;
use crate::types::ssh::PrivateKey;
use crate::types::time::{LogTime, Millis, Profile, Timing, WallTime};
use crate::types::token::Token;
use std::collections::BTreeMap;

/// How often a primary seals a batch.
const BATCH_INTERVAL: Millis = Millis::secs(20);
/// One in this many renewals carries only the changes of its report. Both forms have the same effect, and encoding the
/// changes of every renewal slows the tests down.
const SHORT_RENEWAL_INTERVAL: u64 = 7;

/// A model of one worker and its sink.
#[derive(Clone)]
pub(crate) struct Worker {
    /// The worker's name. A region's first worker is named after the region.
    name: RegionName,
    region: RegionName,
    boot: u64,
    leases: Option<HeldLeases>,
    pub end: Position,
    pub rows: u64,
    sealed_at: WallTime,
    highest_token: Token,
    token: Token,
    role: SinkRole,
    sealed: Option<Sealed>,
    barrier: Option<Position>,
    first_visible: Option<WallTime>,
    last_visible: Option<WallTime>,
    batch_due: LogTime,
    merge_result: Option<ReconcileResult>,
    /// The worker's batches by sequence number, which other workers can fetch.
    chain: BTreeMap<u64, (Position, u64, WallTime)>,
    pub up: bool,
    pub pinned: PinnedRoster,
}

impl World {
    /// Adds a worker with an empty disk to a region.
    pub fn join(&mut self, region: &str, name: &str) {
        self.workers
            .insert(name.into(), Worker { name: name.into(), ..Worker::new(region.into()) });
    }

    /// Lets each worker renew once and follow its directives.
    pub fn run_workers(&mut self) {
        let names: Vec<RegionName> = self.workers.keys().cloned().collect();
        names.iter().for_each(|name| self.run_worker(name));
    }

    /// Lets a worker renew and follow its directives, if it is up and reachable.
    pub fn run_worker(&mut self, name: &RegionName) {
        let Some(mut worker) = self.workers.remove(name) else { return };
        if worker.up && self.reachable(name) {
            self.renew(&mut worker);
        }
        self.workers.insert(name.clone(), worker);
    }

    /// Lets each worker offer its key, as it does at the latest cluster version.
    pub fn offer_worker_keys(&mut self) {
        for worker in self.workers.clone().values() {
            self.offer_worker_key(worker, worker.name.as_str()).unwrap();
        }
    }

    /// Offers, in a worker's name, the key and the TLS key that follow from `host`.
    pub fn offer_worker_key(&mut self, worker: &Worker, host: &str) -> CommandResult {
        let name = worker_name(worker.region.as_str(), &format!("w-{}", worker.name));
        let secret = Hash::of(host.as_bytes());
        let proof = TlsKeyProof::new(&PrivateKey::from_seed(secret.0), &name, secret);
        let offer = OfferWorkerKey { proof, address: "192.0.2.1".to_owned() };
        self.propose(Actor::Worker(name), Command::OfferWorkerKey(offer)).answer
    }

    /// Copies the longest chain of any sink to a region's sink.
    pub fn catch_up(&mut self, region: &RegionName) {
        let Some(most) = self.workers.values().max_by_key(|worker| worker.end.seq) else { return };
        let (chain, to) = (most.chain.clone(), most.end.seq);
        if let Some(worker) = self.workers.get_mut(region) {
            worker.copy_records(&chain, to);
        }
        self.run_round();
    }

    fn renew(&mut self, worker: &mut Worker) {
        let boot_ns = self.now.0 * 1_000_000;
        if worker.leases.is_none() {
            if self.machine.roster().is_some() {
                _ = self.offer_worker_key(worker, worker.name.as_str());
            }
            worker.boot += 1;
            let session =
                SessionKey { worker: format!("w-{}", worker.name).into(), boot: worker.boot };
            let (region, addresses) = (worker.region.clone(), WorkerAddresses::default());
            let open = OpenSession { session, region, addresses };
            let actor = Actor::Worker(open.session.worker.to_string());
            if let Ok(Outcome::Renewed(opened)) =
                self.propose(actor, Command::OpenSession(open)).answer
            {
                worker.leases = Some(HeldLeases::new(Timing::of(Profile::Wan), &opened));
            }
        }
        let hung = self.hung_regions.contains(&worker.region);
        if !hung {
            worker.seal_if_due(self.now, self.wall());
        }
        let report = self.worker_report(worker);
        let Some(leases) = &mut worker.leases else { return };
        let seq = leases.begin_attempt(boot_ns);
        let session = leases.session().clone();
        let actor = Actor::Worker(session.worker.to_string());
        let renew = Renew { session: session.clone(), seq, report };
        let command = match seq.is_multiple_of(SHORT_RENEWAL_INTERVAL) {
            true => self.machine.renewal_command(renew.clone()),
            false => Command::Renew(renew.clone()),
        };
        if let Command::RenewChanges(changes) = &command {
            assert_eq!(changes.expand(self.machine.leases.sessions.get(&session)), Some(renew));
        }
        match self.propose(actor, command).answer {
            Ok(Outcome::Renewed(renewed)) => {
                leases.apply_response(&renewed);
            }
            _ => {
                worker.leases = None;
                worker.role = SinkRole::CatchingUp;
                return;
            }
        }
        for directive in directive::directives_for_session(&self.machine, &session) {
            if !hung && directive.scope == self.scope_id {
                worker.verify(&self.machine, &directive);
                if let Some(order) = directive.reconcile {
                    worker.merge_result =
                        Some(ReconcileResult { order: order.id, end: self.merge_outcome.clone() });
                }
                self.follow_directive(worker, directive.want, boot_ns);
            }
        }
    }

    fn follow_directive(&mut self, worker: &mut Worker, want: Want, boot_ns: u64) {
        let Some(leases) = &mut worker.leases else { return };
        match want {
            Want::Idle => {}
            Want::Primary { token, start } => {
                if leases.may_act(&self.scope_id, boot_ns) == Some(token) {
                    assert!(
                        worker.end.seq >= start.seq,
                        "a primary has every record before its epoch"
                    );
                    worker.barrier = None;
                    worker.become_primary(token, self.now, WallTime(START_WALL_MS + self.now.0));
                }
            }
            Want::Replica { upstream, token } => {
                worker.role = SinkRole::Replica;
                worker.barrier = None;
                worker.first_visible = None;
                worker.highest_token = worker.highest_token.max(token);
                if let Some(token) = leases.relinquish(&self.scope_id) {
                    let release = Release {
                        session: leases.session().clone(),
                        scope: self.scope_id.clone(),
                        token,
                        end: worker.end,
                        keep_for: None,
                    };
                    let actor = Actor::Worker(leases.session().worker.to_string());
                    let _ = self.propose(actor, Command::Release(release));
                }
                if let Some(source) = upstream.and_then(|up| self.replication_source(worker, &up)) {
                    worker.follow(source, token, &self.scope().history);
                }
            }
            Want::Drain { .. } => {
                worker.role = SinkRole::Replica;
                if worker.barrier.is_none() {
                    worker.append(0, WallTime(START_WALL_MS + self.now.0));
                    worker.barrier = Some(worker.end);
                }
            }
            Want::HandOver(HandOver { promotion, token, end, seal }) => {
                if let Some(token) = seal {
                    worker.seal(token);
                }
                if worker.barrier != Some(end) || worker.end != end {
                    return;
                }
                let Some(leases) = &mut worker.leases else { return };
                leases.relinquish(&self.scope_id);
                let handover =
                    Handover { session: leases.session().clone(), promotion, token, end };
                let actor = Actor::Worker(leases.session().worker.to_string());
                let _ = self.propose(actor, Command::Handover(handover));
            }
            Want::Seal { token } => worker.seal(token),
            Want::FetchTail { to, from, .. } => {
                let source = from.iter().find_map(|region| {
                    self.workers.get(region).filter(|w| w.up).map(|w| w.chain.clone())
                });
                if let Some(chain) = source {
                    worker.copy_records(&chain, to.seq);
                }
            }
        }
    }

    fn replication_source(&self, worker: &Worker, upstream: &RegionName) -> Option<Worker> {
        let there = self.workers.values().filter(|w| w.region == *upstream && w.up);
        let up = there.max_by_key(|w| w.end.seq).filter(|_| self.reachable(upstream))?;
        let link = |a: &RegionName, b: &RegionName| {
            self.cut_links.contains_key(&(a.clone(), b.clone()))
                || self.cut_links.contains_key(&(b.clone(), a.clone()))
        };
        let direct = !link(&worker.region, upstream);
        let relayed = self.workers.keys().any(|via| {
            via != upstream
                && !link(&worker.region, via)
                && !link(via, upstream)
                && self.reachable(via)
        });
        (direct || relayed).then(|| up.clone())
    }

    fn worker_report(&self, worker: &Worker) -> WorkerReport {
        let scope = ScopeReport {
            role: worker.role,
            token: worker.token,
            highest: worker.highest_token,
            end: worker.end,
            rows: worker.rows,
            sealed_at: worker.sealed_at,
            watermark: self.stuck_watermark.unwrap_or(self.wall()),
            input: self.wall(),
            sealed: worker.sealed,
            barrier: worker.barrier,
            results: BTreeMap::from([(Check::Chain, CheckResult::Pass)]),
            first_visible: worker.first_visible,
            last_visible: worker.last_visible,
            carried: worker.merge_result.clone(),
            ..ScopeReport::default()
        };
        let mut report = WorkerReport {
            scopes: BTreeMap::from([(self.scope_id.clone(), scope)]),
            clock_offset_ms: self.clock_offsets_ms.get(&worker.region).copied().unwrap_or(0),
            roster: worker.pinned.chain.last_hash(),
            ..WorkerReport::default()
        };
        if let Some(more) = self.worker_report_overrides.get(&worker.name) {
            more(&mut report);
        }
        report
    }
}

impl Worker {
    pub(super) fn new(region: RegionName) -> Self {
        Self {
            name: region.clone(),
            region,
            boot: 0,
            leases: None,
            end: Position::START,
            rows: 0,
            sealed_at: WallTime(0),
            highest_token: Token::NONE,
            token: Token::NONE,
            role: SinkRole::CatchingUp,
            sealed: None,
            barrier: None,
            first_visible: None,
            last_visible: None,
            batch_due: LogTime(0),
            merge_result: None,
            chain: BTreeMap::new(),
            up: true,
            pinned: PinnedRoster::default(),
        }
    }

    /// Checks that a worker with a pinned roster accepts an honest directive.
    fn verify(&mut self, machine: &Machine, directive: &Directive) {
        let Directive { scope, epochs, roster, proof, want, .. } = directive;
        if machine.roster_chain().last_number() > self.pinned.chain.last_number() {
            self.pinned.update(&machine.roster_chain().statements(), None).unwrap();
        }
        self.pinned.check_epoch(scope, epochs.last(), roster.unwrap_or(0), proof.as_ref()).unwrap();
        assert!(
            !matches!(want, Want::Primary { .. }) || self.pinned.may_write(scope, &self.region)
        );
    }

    fn seal(&mut self, token: Token) {
        self.role = SinkRole::Replica;
        self.highest_token = self.highest_token.max(token);
        self.sealed = Some(Sealed { token, end: self.end });
    }

    /// Restarts the worker. Its data is kept, and its session is lost.
    pub fn restart(&mut self) {
        self.leases = None;
        self.role = SinkRole::CatchingUp;
        self.up = true;
    }

    fn append(&mut self, rows: u64, at: WallTime) {
        let body = format!("{} {rows} {at}", self.token);
        self.end = Chain::Batch.append(self.end, body.as_bytes());
        self.rows += rows;
        self.sealed_at = at;
        self.chain.insert(self.end.seq, (self.end, self.rows, at));
        self.last_visible = Some(at);
    }

    fn become_primary(&mut self, token: Token, now: LogTime, wall: WallTime) {
        if self.role == SinkRole::Primary && self.token == token {
            return;
        }
        (self.role, self.token, self.sealed) = (SinkRole::Primary, token, None);
        self.highest_token = self.highest_token.max(token);
        self.append(0, wall); // Each epoch opens with an empty record.
        self.first_visible = Some(wall);
        self.batch_due = now + BATCH_INTERVAL;
    }

    fn seal_if_due(&mut self, now: LogTime, wall: WallTime) {
        if self.role == SinkRole::Primary && now >= self.batch_due {
            self.append(4, wall);
            self.batch_due = now + BATCH_INTERVAL;
        }
    }

    fn copy_records(&mut self, chain: &BTreeMap<u64, (Position, u64, WallTime)>, to: u64) {
        if to <= self.end.seq {
            return;
        }
        for (position, rows, at) in chain.range(self.end.seq + 1..=to).map(|(_, record)| record) {
            (self.end, self.rows, self.sealed_at) = (*position, *rows, *at);
            self.chain.insert(position.seq, (*position, *rows, *at));
        }
    }

    /// Truncates the records beyond the next epoch's start, and then copies the source's records.
    fn follow(&mut self, source: Worker, token: Token, history: &[Epoch]) {
        let next = history.iter().find(|epoch| epoch.token > self.token);
        if let Some(cut) = next.map(|epoch| epoch.start).filter(|start| self.end.seq > start.seq) {
            self.chain.retain(|seq, _| *seq <= cut.seq);
            self.end = cut;
            self.rows = self.chain.get(&cut.seq).map_or(0, |(_, rows, _)| *rows);
        }
        self.token = token;
        self.copy_records(&source.chain, source.end.seq);
    }
}
