//! Benchmarks the CPU cost of a renewal as the number of held leases grows.
//!
//! Runs in one process without disk or network, whose cost does not depend on the number of leases. Each renewal parses
//! the request, encodes and decodes the log entry, applies it, hashes the changed records and encodes the response.

use crate::cluster::BenchLabArgs;
use crate::host::load_average;
use crate::report::{PerfThreshold, check_thresholds, median};
use crate::{BenchError, ResultExt};
use clap::Args;
use cryptorun_control::settings::read_cluster;
use cryptorun_core::controller::directive::directives_for_session;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::command::{Command, CommandResult, Entry, Initialize, Outcome, Renew};
use cryptorun_core::model::config::{ClusterConfig, ClusterId};
use cryptorun_core::model::record::{Record, RecordKey};
use cryptorun_core::model::report::{ScopeReport, WorkerReport};
use cryptorun_core::model::scope::{Epoch, Lease, Phase, Scope, ScopeId, ScopePolicy, Tier};
use cryptorun_core::model::session::{Session, SessionKey};
use cryptorun_core::model::users::{Actor, OperatorId};
use cryptorun_core::types::position::{Hash, Position};
use cryptorun_core::types::time::{LogTime, Stamp, WallTime};
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::{RenewAnswer, RenewRequest};
use cryptorun_lab::demo::{DemoOptions, Lab, REGIONS};
use cryptorun_platform::clock::{Clock, SystemClock};
use cryptorun_raft::state_machine::StateHasher;
use cryptorun_raft::types::Payload;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Renewals per round: one per lease at the largest default lease count.
const RENEWALS: usize = 10_000;

#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Lease counts to measure; the first is the baseline
    #[arg(long, value_delimiter = ',', default_values_t = [10, 1_000, 10_000])]
    leases: Vec<usize>,
    /// Number of rounds; each measures every lease count
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    #[command(flatten)]
    lab_args: BenchLabArgs,
}

/// Runs the benchmark and prints the results. Returns false if the threshold is missed.
pub async fn run(options: Options) -> Result<bool, BenchError> {
    let before = load_average();
    let config = config(&options).await?;
    let fixture = options.leases.iter().map(|count| LeaseFixture::new(&config, *count));
    let mut fixture = fixture.collect::<Result<Vec<_>, _>>()?;
    let mut took = vec![Vec::new(); fixture.len()];
    for _ in 0..options.rounds {
        for (fixture, took) in fixture.iter_mut().zip(&mut took) {
            took.push(fixture.time_renewal_round()?.as_secs_f64() * 1e6 / RENEWALS as f64);
        }
    }
    let medians: Vec<f64> = took.into_iter().map(median).collect();
    println!("| leases held | µs a renewal | beside {} |\n|---|---|---|", options.leases[0]);
    for (count, us) in options.leases.iter().zip(&medians) {
        println!("| {count} | {us:.2} | {:.2} × |", us / medians[0]);
    }
    let growth = medians.iter().map(|us| us / medians[0]).fold(0.0, f64::max);
    // Cache misses alone can double the time. A renewal that visits every lease costs ten times as much or more.
    let threshold = PerfThreshold::at_most("growth ≤ 1.2 ×", 1.2, growth).failing_beyond(3.0);
    Ok(check_thresholds(before, &[threshold]))
}

/// Returns the configuration in the demo's `cluster.yaml`.
async fn config(options: &Options) -> Result<ClusterConfig, BenchError> {
    // Live mode skips the simulated venue, which this benchmark does not need.
    let lab = Lab::prepare(&DemoOptions {
        use_live_venue: true,
        ..options.lab_args.lab_options("leases")
    })
    .await?;
    let config = read_cluster(&lab.folder.join("cluster.yaml")).context("cluster.yaml");
    lab.stop().await;
    config
}

/// A state machine with many sessions that hold one lease each.
#[derive(Default)]
struct LeaseFixture {
    machine: Machine,
    log_index: u64,
    sessions: Vec<Worker>,
    /// Keys of the changed records that the state store would have to persist.
    unsaved_keys: BTreeSet<RecordKey>,
    hash: Hash,
    hash_buffer: Vec<u8>,
}

struct Worker {
    key: SessionKey,
    scope: ScopeId,
    seq: u64,
    /// The log index up to which the worker has received its directives.
    directives_index: Option<u64>,
}

impl Worker {
    /// Returns the JSON body of the worker's next renewal.
    fn next_renewal_body(&mut self) -> Result<Vec<u8>, BenchError> {
        self.seq += 1;
        let request = RenewRequest { cluster: CLUSTER, seq: self.seq, report: report(&self.scope) };
        serde_json::to_vec(&request).context("a request")
    }
}

/// A fixed cluster id with as many digits as a real, randomly generated one.
const CLUSTER: ClusterId = ClusterId(0x724b_e603_e6f9_de1e_b2e0_cd7b_b2f5_7f72);
const TOKEN: Token = Token { incarnation: 0, epoch: 1 };

impl LeaseFixture {
    fn new(config: &ClusterConfig, count: usize) -> Result<Self, BenchError> {
        let mut this = Self::default();
        let policy = config.scopes.values().next().cloned();
        let policy = policy.ok_or_else(|| BenchError::failed("cluster.yaml", "it has no scope"))?;
        let scope_of = |n| ScopeId::new(Tier::Warm, &format!("group-{n}"));
        let found = Initialize { id: CLUSTER, config: config.clone(), key: None };
        let refused = |refusal| BenchError::failed("a machine with leases", refusal);
        let ana = Actor::Person(OperatorId("ana".into()));
        this.apply(ana, Command::Initialize(found))?.map_err(refused)?;
        // Add the scopes to the configuration, because the state machine retires scopes that are not configured.
        let cluster = this.machine.cluster().cloned();
        let mut cluster = cluster.ok_or_else(|| BenchError::failed("a machine", "it is empty"))?;
        cluster.config.scopes.extend((0..count).map(|n| (scope_of(n), policy.clone())));
        this.machine.load(Record::Cluster(cluster));
        for n in 0..count {
            // Sixteen hex digits, like the random boot ids of real workers.
            let boot = 0x9E37_79B9_7F4A_7C15 ^ n as u64;
            let key = SessionKey { worker: format!("worker-{n}").into(), boot };
            let scope = scope_of(n);
            this.machine.load(Record::Session(session(&key, &scope, n)));
            this.machine.load(Record::Scope(leased_scope(&scope, policy.clone(), &key, n)));
            this.sessions.push(Worker { key, scope, seq: 0, directives_index: None });
        }
        this.apply(Actor::Node(1), Command::Tick)?.map_err(refused)?;
        // A session receives all of its directives when it is opened.
        let index = Some(this.log_index);
        this.sessions.iter_mut().for_each(|worker| worker.directives_index = index);
        Ok(this)
    }

    /// Encodes, decodes, applies and hashes an entry, as a leader and its state machine do.
    fn apply(&mut self, actor: Actor, command: Command) -> Result<CommandResult, BenchError> {
        self.log_index += 1;
        // Advance the log's clock by one millisecond every 20 entries, which is the rate of a busy leader.
        let stamp = Stamp { log: LogTime(1_000 + self.log_index / 20), wall: WallTime(0) };
        let entry = Entry { stamp, actor, via: None, request: None, command };
        let sent = Payload::new(entry).context("an entry")?;
        let taken = Payload::decode(sent.bytes()).context("an entry")?;
        let applied = self.machine.apply(self.log_index, taken.entry());
        let mut chain = StateHasher::after(self.hash, self.log_index, &mut self.hash_buffer);
        for key in applied.changed_records {
            chain.add_record(&self.machine, &key).context("an entry")?;
            self.unsaved_keys.insert(key);
        }
        self.hash = chain.finish();
        Ok(applied.answer)
    }

    /// Renews the sessions round-robin [`RENEWALS`] times and returns the elapsed time.
    fn time_renewal_round(&mut self) -> Result<Duration, BenchError> {
        let workers = self.sessions.len();
        let bodies: Vec<Vec<u8>> = (0..RENEWALS)
            .map(|n| self.sessions[n % workers].next_renewal_body())
            .collect::<Result<_, _>>()?;
        self.unsaved_keys.clear();
        let begun = SystemClock.boot();
        for (n, body) in bodies.iter().enumerate() {
            self.renew(n % workers, body)?;
        }
        Ok(SystemClock.boot() - begun)
    }

    fn renew(&mut self, n: usize, body: &[u8]) -> Result<(), BenchError> {
        let worker = &self.sessions[n];
        let (key, known) = (worker.key.clone(), worker.directives_index);
        let RenewRequest { seq, report, .. } = serde_json::from_slice(body).context("a request")?;
        let renew = Renew { session: key.clone(), seq, report };
        let answer = self.apply(Actor::Worker(key.worker.to_string()), Command::Renew(renew))?;
        let renewed = match answer {
            Ok(Outcome::Renewed(renewed)) if renewed.extended.len() == 1 => renewed,
            other => return Err(BenchError::bad_response("a renewal", format!("{other:?}"))),
        };
        let directives = match known.is_some_and(|known| self.machine.last_change() <= known) {
            true => Vec::new(),
            false => directives_for_session(&self.machine, &key),
        };
        let directed = Some(self.log_index);
        self.sessions[n].directives_index = directed;
        let index = self.log_index;
        let (wall, people) = (WallTime(0), None);
        let answer = RenewAnswer {
            index,
            wall,
            renewed,
            directed,
            directives,
            people,
            assignment: None,
            assignment_version: None,
        };
        let written = serde_json::to_vec(&answer);
        written.map(drop).context("an answer")
    }
}

fn report(scope: &ScopeId) -> WorkerReport {
    let report = ScopeReport { token: TOKEN, ..ScopeReport::default() };
    WorkerReport { scopes: BTreeMap::from([(scope.clone(), report)]), ..WorkerReport::default() }
}

fn session(key: &SessionKey, scope: &ScopeId, n: usize) -> Session {
    Session {
        key: key.clone(),
        region: REGIONS[n % REGIONS.len()].into(),
        addresses: Default::default(),
        opened_at: LogTime(1_000),
        renew_seq: 0,
        renewed_at: LogTime(1_000),
        rhythm: Default::default(),
        barred: false,
        report: report(scope),
        stalled: BTreeMap::new(),
    }
}

fn leased_scope(id: &ScopeId, policy: ScopePolicy, holder: &SessionKey, n: usize) -> Scope {
    let now = LogTime(1_000);
    let mut scope = Scope::new(id.clone(), policy, now, 1);
    let at = Stamp { log: now, wall: WallTime(0) };
    scope.phase = Phase::Active;
    scope.assigned = REGIONS[n % REGIONS.len()].into();
    scope.highest = TOKEN;
    scope.lease = Some(Lease {
        holder: holder.clone(),
        token: TOKEN,
        granted_at: now,
        withheld_from: None,
        withheld_why: None,
    });
    let region = scope.assigned.clone();
    scope.history.push(Epoch { token: TOKEN, region, start: Position::START, at, promotion: None });
    scope
}
