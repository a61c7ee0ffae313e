//! The shared state of one simulated run: the random generator, the trace, the running processes, the network and the
//! invariants.

use crate::boundaries::{Boundary, BoundaryResult, Trap};
use crate::clock::SimClock;
use crate::cluster;
use crate::diagnosis::{DiagnosisResult, Label};
use crate::dishonest_leader::ForgedGrant;
use crate::invariants::{AppliedIndexTracker, Event, Invariants};
use crate::market::VenueState;
use crate::mutants::Mutant;
use crate::network::{Network, WORKER};
use crate::node::NodeHandle;
use crate::pager::DeliveredNotice;
use crate::signing::Signing;
use crate::spawn::{SimSpawn, TaskGroup};
use crate::stories::{Story, StoryResult};
use crate::tally::Tally;
use crate::worker::WorkerHandle;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::wire::NoticeSent;
use cryptorun_platform::disk::Disk;
use cryptorun_platform::net::PeerHandler;
use cryptorun_platform::random::SeededRandom;
use cryptorun_platform::{Platform, lock};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write as _};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, Once};
use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Simulated seconds of faults, before healing.
    pub fault_seconds: u64,
    /// Keep the trace's text, not only its hash.
    pub keep_trace: bool,
    /// The deliberate bug to enable.
    pub mutant: Option<&'static Mutant>,
    /// Overrides the run's choice of faults, which the seed determines by default.
    pub theme: Option<Theme>,
    /// Overrides whether the run has signed approvals, which the seed determines by default.
    pub signing: Option<Signing>,
}

impl Default for Options {
    fn default() -> Self {
        Self { fault_seconds: 60, keep_trace: false, mutant: None, theme: None, signing: None }
    }
}

/// The result of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    pub seed: u64,
    /// The hash of the trace. Runs with the same seed and options have the same hash.
    pub trace_hash: u64,
    /// The number of events in the trace.
    pub events: u64,
    pub violations: Vec<String>,
    /// The run's coverage counters.
    pub tally: Tally,
    /// The diagnosis that the cluster made. Set only by runs with [`Theme::Label`].
    pub diagnosis: Option<DiagnosisResult>,
    /// How the promotion ended after its leader was killed. Set only by runs with [`Theme::Boundary`].
    pub boundary: Option<BoundaryResult>,
    /// The result of the scripted incident. Set only by runs with [`Theme::Story`].
    pub story: Option<StoryResult>,
    /// The trace's text, if [`Options::keep_trace`] is set.
    pub trace: String,
}

/// Selects the faults that a run injects. Most runs use `All`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Theme {
    /// All faults, with clock rates within the protocol's tolerance.
    All,
    /// All faults, with clock rates beyond the tolerance. Only guarantees that do not depend on clocks must hold.
    Wild,
    /// One link is cut repeatedly. No lease may move.
    OneLink,
    /// Only nodes are disturbed, one at a time. No healthy holder may lose its lease.
    ControlOnly,
    /// The nodes' syncs take up to 650 ms, and any clocks are slewed. No holder may lose its lease.
    SlowNodes,
    /// The nodes' disks are slow or hang, nodes crash, and any clocks are slewed. No scope may move.
    SickNodes,
    /// A node's disk is restored while other nodes are away, which may lose committed entries. No workers run.
    LateRestore,
    /// Repeated partial partitions, in which only some processes can reach the holder.
    PartialPartition,
    /// Combinations of long faults, with the shipped limits and intervals. Pages must agree with what readers get.
    Signals,
    /// Routine restarts and switchovers, with the shipped limits and intervals. No incident may page.
    Healthy,
    /// One fault with a known diagnosis.
    Label(Label),
    /// The leader crashes at one boundary of a promotion.
    Boundary(Boundary),
    /// A scripted incident.
    Story(Story),
}

impl fmt::Display for Theme {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Label(label) => label.fmt(f),
            Self::Boundary(boundary) => boundary.fmt(f),
            Self::Story(story) => story.fmt(f),
            drawn => write!(f, "{drawn:?}"),
        }
    }
}

impl Theme {
    /// Returns whether the run follows a script instead of injecting random faults.
    pub fn has_application(self) -> bool {
        !self.is_directed() || self == Self::Signals
    }

    pub fn is_directed(self) -> bool {
        matches!(self, Self::Label(_) | Self::Boundary(_) | Self::Story(_))
            || self.has_shipped_timers()
    }

    pub fn has_shipped_timers(self) -> bool {
        matches!(self, Self::Signals | Self::Healthy)
    }

    /// Returns whether the workers and their links are healthy, and no user moves a scope.
    pub fn is_quiet(self) -> bool {
        matches!(self, Self::OneLink | Self::ControlOnly | Self::SlowNodes | Self::SickNodes)
    }

    /// Returns the theme of random faults that prints as `name`.
    pub fn random_named(name: &str) -> Option<Self> {
        (0..64)
            .map(Self::of)
            .chain([Self::Signals, Self::Healthy])
            .find(|theme| theme.to_string().eq_ignore_ascii_case(name))
    }

    fn of(seed: u64) -> Self {
        match seed % 16 {
            9 if seed / 16 % 3 == 1 => Self::SlowNodes,
            9 => Self::SickNodes,
            15 => Self::LateRestore,
            5 | 13 => Self::Wild,
            7 => Self::OneLink,
            11 => Self::ControlOnly,
            3 => Self::PartialPartition,
            _ => Self::All,
        }
    }
}

/// The state that all tasks of one run share.
pub(crate) struct World {
    state: Mutex<State>,
    start: tokio::time::Instant,
    pub options: Options,
    pub theme: Theme,
    pub signing: Signing,
    /// The scopes whose data every worker stores.
    pub scopes: Vec<ScopeId>,
    /// Kills the leader at a chosen log entry of a promotion. Set only in runs with [`Theme::Boundary`].
    pub trap: Option<Arc<Trap>>,
}

#[derive(Default)]
pub(crate) struct State {
    rng_state: u64,
    keep_trace: bool,
    pub outcome: Outcome,
    /// The lifetime id of each running process, by address. Every start of a process gets a new id.
    pub lifetime_ids: BTreeMap<u64, u64>,
    pub nodes: BTreeMap<u64, NodeHandle>,
    pub workers: BTreeMap<u64, WorkerHandle>,
    /// The handler for peer calls at each address.
    pub services: BTreeMap<u64, Arc<dyn PeerHandler>>,
    pub network: Network,
    /// The extra latency per sync of each slow disk and the time at which it ends, by address. With a latency of
    /// `Duration::MAX`, all syncs hang until that time.
    pub slow_disks: BTreeMap<u64, (Duration, Duration)>,
    /// The time until which each frozen process stays frozen, by address.
    pub frozen_until: BTreeMap<u64, Duration>,
    pub venue: VenueState,
    /// Table files that a fault has damaged, each with its worker's address.
    pub damaged_files: BTreeSet<(u64, PathBuf)>,
    /// The notifications that were delivered.
    pub delivered_notices: Vec<DeliveredNotice>,
    /// The events that the pager has received and the signals oracle has not read yet.
    /// The faults of the signals oracle that are in effect.
    pub signal_faults: Vec<crate::signals::Fault>,
    /// When a program last did work under the application's lease.
    pub program_ran_at: Duration,
    pub pager_events: Vec<(Duration, NoticeSent)>,
    /// The notification drivers that currently fail every delivery.
    pub failing_drivers: BTreeSet<String>,
    /// The grant that the workers are told of while the leader is dishonest.
    pub forged_grant: Option<ForgedGrant>,
    pub stopping: bool,
    pub imports: crate::workload::imports::Acknowledged,
    last_lifetime_id: u64,
    pub first_apply: AppliedIndexTracker,
    invariants: Invariants,
}

thread_local! {
    /// The messages of this thread's panics. A task's panic would otherwise be lost in its join handle.
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
    /// Suppresses the printing of this thread's panics, which are expected when a mutant is active.
    static QUIET: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

fn record_panics(quiet: bool) {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let text = info.to_string();
            let quiet = QUIET.get() || is_shutdown_panic(&text);
            PANICS.with_borrow_mut(|panics| panics.push(text));
            if !quiet {
                before(info);
            }
        }));
    });
    QUIET.set(quiet);
    PANICS.with_borrow_mut(Vec::clear);
}

/// Returns whether a panic is openraft's assertion that a node is not called during shutdown. In the simulation,
/// callers of a crashed node trigger that assertion. In production, only a process that is exiting triggers it.
fn is_shutdown_panic(panic: &str) -> bool {
    panic.contains("raft/raft_inner.rs")
}

/// The limit on a run's trace events, which no correct run reaches. Reaching it means that a task spins without time
/// advancing. It grows by one for each simulated millisecond.
const EVENTS_MAX: u128 = 400_000;

/// Runs one seed from cluster initialization to convergence.
pub fn run(seed: u64, options: Options) -> Outcome {
    record_panics(options.mutant.is_some());
    crate::mutants::arm(options.mutant);
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true);
    #[cfg(tokio_unstable)]
    builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
    let runtime = match builder.build() {
        Ok(runtime) => runtime,
        Err(error) => {
            return Outcome { seed, violations: vec![error.to_string()], ..Outcome::default() };
        }
    };
    let inside = runtime.enter();
    let world = Arc::new(World::new(seed, options));
    let story =
        cryptorun_raft::runtime::seeded(world.random_u64(), cluster::simulate(world.clone()));
    // The panic hook records a panic of the main task like any other.
    drop(std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| runtime.block_on(story))));
    drop(inside);
    let mut outcome = std::mem::take(&mut world.state().outcome);
    // Drop the processes outside the lock, because they refer to the world.
    let nodes = std::mem::take(&mut world.state().nodes);
    let workers = std::mem::take(&mut world.state().workers);
    let services = std::mem::take(&mut world.state().services);
    drop((nodes, workers, services));
    drop(runtime);
    crate::mutants::arm(None);
    PANICS.with_borrow_mut(|panics| {
        for text in panics.drain(..) {
            if is_shutdown_panic(&text) {
                outcome.tally.add("calls_of_the_dead", 1);
            } else {
                outcome.violations.push(format!("no_panic: {text}"));
            }
        }
    });
    outcome
}

impl World {
    fn new(seed: u64, options: Options) -> Self {
        let theme = options.theme.unwrap_or_else(|| Theme::of(seed));
        let signing = options.signing.unwrap_or_else(|| Signing::of(theme, seed));
        let scopes = cluster::scopes(theme, seed);
        let mut state = State {
            rng_state: seed,
            keep_trace: options.keep_trace,
            outcome: Outcome { seed, trace_hash: 0xCBF2_9CE4_8422_2325, ..Outcome::default() },
            invariants: Invariants::new(theme, &scopes),
            ..State::default()
        };
        let (base, jitter) = (2 + state.random_below(40), 1 + state.random_below(20));
        state.network = Network::new(base, jitter);
        let trap = match theme {
            Theme::Boundary(boundary) => Some(Trap::new(boundary.kind)),
            _ => None,
        };
        let start = tokio::time::Instant::now();
        Self { state: Mutex::new(state), start, options, theme, signing, scopes, trap }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Returns the running node with this id.
    pub fn node(&self, id: u64) -> Option<NodeHandle> {
        self.state().nodes.get(&id).cloned()
    }

    /// Returns the running worker of a region.
    pub fn worker(&self, region_id: u64) -> Option<WorkerHandle> {
        self.state().workers.get(&(WORKER + region_id)).cloned()
    }

    /// Returns the clock, disk, task spawner and random generator for a process that is starting. The generator is
    /// seeded from the world's generator.
    pub fn platform(
        &self,
        clock: &Arc<SimClock>,
        tasks: &Arc<TaskGroup>,
        disk: Arc<dyn Disk>,
    ) -> Platform {
        let random = Arc::new(SeededRandom::new(self.random_u64()));
        Platform { clock: clock.clone(), random, spawn: Arc::new(SimSpawn(tasks.clone())), disk }
    }

    pub fn seed(&self) -> u64 {
        self.state().outcome.seed
    }

    pub fn random_u64(&self) -> u64 {
        self.state().random_u64()
    }

    pub fn random_below(&self, bound: u64) -> u64 {
        self.state().random_below(bound)
    }

    /// Returns a random element.
    pub fn pick<'a, T>(&self, from: &'a [T]) -> &'a T {
        &from[usize::try_from(self.random_below(from.len() as u64)).unwrap_or(0)]
    }

    /// Returns a random duration in the range `from..to`, in milliseconds.
    pub fn random_ms(&self, from: u64, to: u64) -> Duration {
        Duration::from_millis(from + self.random_below(to.saturating_sub(from)))
    }

    /// Returns the true time since the start of the run, which no simulated process can read.
    pub fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// Appends a line to the trace.
    pub fn trace(&self, text: fmt::Arguments<'_>) {
        let now = self.now().as_micros();
        tracing::info!(target: "sim", "{now} {text}");
        self.state().append_trace(now, text);
    }

    /// Increments a coverage counter.
    pub fn tally(&self, counter: &'static str) {
        self.state().outcome.tally.add(counter, 1);
    }

    pub fn record_violation(&self, text: String) {
        self.trace(format_args!("VIOLATION {text}"));
        self.state().outcome.violations.push(text);
    }

    /// Passes an event to every invariant.
    pub fn emit(&self, event: &Event<'_>) {
        self.emit_to(None, event);
    }

    /// Passes an event of one scope to the invariants of that scope and of the whole cluster.
    pub fn emit_in_scope(&self, scope: &ScopeId, event: &Event<'_>) {
        self.emit_to(Some(scope), event);
    }

    fn emit_to(&self, scope: Option<&ScopeId>, event: &Event<'_>) {
        let (now, state) = (self.now(), &mut *self.state());
        for text in state.invariants.observe(now, scope, event, &mut state.outcome.tally) {
            state.append_trace(now.as_micros(), format_args!("VIOLATION {text}"));
            state.outcome.violations.push(text);
        }
    }

    /// Makes the invariants forget the log, because a restored cluster begins a new one.
    pub fn forget_log(&self) {
        let mut state = self.state();
        state.first_apply = AppliedIndexTracker::default();
        state.invariants = Invariants::after_restore(self.theme, &self.scopes);
    }

    pub fn is_alive(&self, address: u64, lifetime_id: u64) -> bool {
        self.state().lifetime_ids.get(&address) == Some(&lifetime_id)
    }

    pub fn stopping(&self) -> bool {
        self.state().stopping
    }

    /// Allocates a lifetime id, which distinguishes one start of a process from its other starts.
    pub fn next_lifetime_id(&self) -> u64 {
        let mut state = self.state();
        state.last_lifetime_id += 1;
        state.last_lifetime_id
    }

    /// Returns whether a violation has been recorded, in which case the run can stop early.
    pub fn has_violation(&self) -> bool {
        !self.state().outcome.violations.is_empty()
    }

    /// Returns the random duration of a sync that starts at this moment on the disk at `address`.
    pub fn sync_latency(&self, address: u64) -> Duration {
        let now = self.now();
        let mut state = self.state();
        let usual = Duration::from_micros(300 + state.random_below(5_000));
        let slow = state.slow_disks.get(&address).copied().filter(|(_, until)| now < *until);
        drop(state);
        let Some((more, until)) = slow else { return usual };
        let more = if more == Duration::MAX { until - now } else { more };
        self.tally(crate::tally::slow_disk_counter(more));
        self.emit(&Event::SlowSync { address, takes: usual + more });
        usual + more
    }
}

impl State {
    /// Cuts a crashing process off from the network.
    pub fn cut_io(&mut self, address: u64) {
        self.lifetime_ids.remove(&address);
        self.services.remove(&address);
        self.frozen_until.remove(&address);
    }

    pub fn random_u64(&mut self) -> u64 {
        self.rng_state = self.rng_state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.rng_state;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    pub fn random_below(&mut self, bound: u64) -> u64 {
        self.random_u64() % bound.max(1)
    }

    pub fn append_trace(&mut self, micros: u128, text: fmt::Arguments<'_>) {
        let mut line = String::with_capacity(80);
        // Writing to a string does not fail.
        let _ = writeln!(line, "{micros} {text}");
        for byte in line.bytes() {
            self.outcome.trace_hash =
                (self.outcome.trace_hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01B3);
        }
        self.outcome.events += 1;
        let limit = EVENTS_MAX + micros / 1000;
        assert!(
            u128::from(self.outcome.events) < limit,
            "more than {limit} events: something spins"
        );
        if self.keep_trace {
            self.outcome.trace.push_str(&line);
        }
    }
}
