//! Injects the fault for each label, and defines the correct diagnosis for it.

use super::{Label, region_name};
use crate::cluster::{Cluster, NODES, warm};
use crate::directed::other_regions;
use crate::nemesis::{freeze, thaw};
use crate::network::{WORKER, addresses_of};
use crate::world::World;
use cryptorun_core::machine::diagnose::Class;
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::disk::Keep;
use std::sync::Arc;
use std::time::Duration;

/// A fault with randomly chosen parameters.
#[derive(Debug)]
pub(super) struct Fault {
    kind: FaultKind,
    label: Label,
    /// The affected region, or one side of the affected link.
    region_id: u64,
    /// The region on the other side of the affected link.
    other_region_id: u64,
    /// Parameters that depend on the kind: a sync delay, an error rate, a clock step and its sign, a number of regions,
    /// or the two phases of a cycle. Times are in milliseconds.
    params: (u64, u64),
}

/// The mechanism that produces a fault. Some labels have several.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FaultKind {
    Nothing,
    /// The region's node and worker crash.
    CrashRegion,
    /// The region's node and worker are frozen.
    Freeze,
    /// The region is partitioned from both other regions.
    Cut,
    /// The worker crashes while its node keeps running.
    WorkerDies,
    /// The worker is partitioned from all nodes, so its lease expires while its region still reports.
    WorkerCut,
    /// The worker's task that writes batches is frozen.
    Stall,
    SlowSyncs,
    Errors,
    StepClock,
    /// The node is frozen repeatedly, as if starved of CPU time.
    Starve,
    CutVenue,
    Flap,
    CutLink,
    CutOneWay,
}

/// Adds background noise: a little message loss and reordering.
pub(super) fn add_noise(world: &Arc<World>) {
    let mut state = world.state();
    state.network.loss_percent = state.random_below(3);
    state.network.response_loss_percent = state.random_below(2);
    state.network.reorder_ms = state.random_below(25);
    let (loss, answers, shuffle) =
        (state.network.loss_percent, state.network.response_loss_percent, state.network.reorder_ms);
    drop(state);
    world.trace(format_args!("noise: loss {loss} % answers {answers} % shuffle {shuffle} ms"));
}

impl Fault {
    pub fn random(world: &World, cluster: &Cluster, label: Label) -> Self {
        let holder = cluster.leader().and_then(|leader| {
            leader.node.with_machine(|machine| {
                let assigned = machine.scopes().get(&warm()).map(|scope| scope.assigned.clone());
                NODES
                    .into_iter()
                    .find(|region_id| assigned.as_ref() == Some(&region_name(*region_id)))
            })
        });
        let holder = holder.unwrap_or(1);
        let anywhere = 1 + world.random_below(3);
        let (kind, region_id, params) = match label {
            Label::Calm => (FaultKind::Nothing, anywhere, (0, 0)),
            Label::RegionLost => (
                *world.pick(&[FaultKind::CrashRegion, FaultKind::Freeze, FaultKind::Cut]),
                anywhere,
                (0, 0),
            ),
            Label::IsolatedSelf => (FaultKind::Cut, anywhere, (0, 0)),
            Label::HolderLost => {
                (*world.pick(&[FaultKind::WorkerDies, FaultKind::WorkerCut]), holder, (0, 0))
            }
            Label::StalledWorker => (FaultKind::Stall, holder, (0, 0)),
            Label::SlowDisk => {
                (FaultKind::SlowSyncs, anywhere, (1200 + world.random_below(2000), 0))
            }
            Label::ErrorsHigh => (FaultKind::Errors, anywhere, (80 + world.random_below(900), 0)),
            Label::ClockBad => (
                FaultKind::StepClock,
                anywhere,
                (700 + world.random_below(8000), world.random_below(2)),
            ),
            Label::Overloaded => (
                FaultKind::Starve,
                anywhere,
                (350 + world.random_below(300), 150 + world.random_below(100)),
            ),
            Label::ProviderOutage => {
                (FaultKind::CutVenue, anywhere, (2 + world.random_below(2), 0))
            }
            Label::ProviderDegradedLocal => (FaultKind::CutVenue, anywhere, (1, 0)),
            Label::Flapping => (
                FaultKind::Flap,
                anywhere,
                (3000 + world.random_below(4000), 3000 + world.random_below(4000)),
            ),
            Label::LinkCut => (FaultKind::CutLink, anywhere, (0, 0)),
            Label::OneWayLink => (FaultKind::CutOneWay, anywhere, (0, 0)),
        };
        let other_region_id = *world.pick(&other_regions(region_id));
        Self { kind, label, region_id, other_region_id, params }
    }

    pub fn label(&self) -> Label {
        self.label
    }

    /// Returns whether the fault takes out a whole region.
    pub fn loses_a_region(&self) -> bool {
        matches!(self.kind, FaultKind::CrashRegion | FaultKind::Freeze | FaultKind::Cut)
    }

    /// Returns the node whose diagnoses are sampled, or `None` for the leader.
    pub fn sampled_node(&self) -> Option<u64> {
        (self.label == Label::IsolatedSelf).then_some(self.region_id)
    }

    /// Returns whether `class` is the correct diagnosis of this fault, including its region, link or venue.
    pub fn matches_diagnosis(&self, class: Option<&Class>) -> bool {
        let own = region_name(self.region_id);
        let is_pair = |a: &RegionName, b: &RegionName| {
            let pair = [region_name(self.region_id), region_name(self.other_region_id)];
            a != b && pair.contains(a) && pair.contains(b)
        };
        match (self.label, class) {
            (Label::Calm, None) | (Label::IsolatedSelf, Some(Class::IsolatedSelf)) => true,
            (Label::RegionLost, Some(Class::RegionLost { region }))
            | (Label::SlowDisk, Some(Class::SlowDisk { region }))
            | (Label::ErrorsHigh, Some(Class::ErrorsHigh { region }))
            | (Label::ClockBad, Some(Class::ClockBad { region }))
            | (Label::Overloaded, Some(Class::Overloaded { region }))
            | (Label::HolderLost, Some(Class::HolderLost { region, .. }))
            | (Label::StalledWorker, Some(Class::StalledWorker { region, .. }))
            | (Label::ProviderDegradedLocal, Some(Class::ProviderDegradedLocal { region, .. })) => {
                *region == own
            }
            (Label::ProviderOutage, Some(Class::ProviderOutage { venue })) => venue == VENUE,
            (Label::Flapping, Some(Class::Flapping { a, b }))
            | (Label::LinkCut, Some(Class::LinkCut { a, b, .. })) => is_pair(a, b),
            (Label::OneWayLink, Some(Class::OneWayLink { from, to })) => {
                *from == region_name(self.region_id) && *to == region_name(self.other_region_id)
            }
            _ => false,
        }
    }

    pub async fn begin(&mut self, cluster: &mut Cluster) {
        let world = cluster.world.clone();
        let (node, worker) = (self.region_id, WORKER + self.region_id);
        match self.kind {
            FaultKind::Nothing | FaultKind::Errors | FaultKind::Starve | FaultKind::Flap => {}
            FaultKind::CrashRegion => {
                cluster.crash_node(node, Keep::Everything);
                cluster.crash_worker(node, Keep::Everything);
            }
            FaultKind::Freeze => {
                for end in [node, worker] {
                    freeze(&world, end, FREEZE_DURATION);
                }
            }
            FaultKind::Cut => {
                let far: Vec<u64> =
                    other_regions(node).into_iter().flat_map(addresses_of).collect();
                world.state().network.cut_both(&addresses_of(node), &far, CUT_LABEL);
            }
            FaultKind::WorkerDies => cluster.crash_worker(node, Keep::Everything),
            FaultKind::WorkerCut => world.state().network.cut_both(&[worker], &NODES, CUT_LABEL),
            FaultKind::Stall => {
                if let Some(handle) = world.state().workers.get(&worker) {
                    handle.tasks.freeze_one("scope");
                }
            }
            FaultKind::SlowSyncs => {
                let more = Duration::from_millis(self.params.0);
                world.state().slow_disks.insert(worker, (more, Duration::MAX));
            }
            FaultKind::StepClock => {
                let by = i64::try_from(self.params.0).unwrap_or(0);
                let by = if self.params.1 == 0 { by } else { -by };
                if let Some(host) = cluster.nodes.get(&node) {
                    host.clock.step_wall(by);
                }
                if let Some(host) = cluster.workers.get(&node) {
                    host.clock.step_wall(by);
                }
            }
            FaultKind::CutVenue => {
                let all = [
                    self.region_id,
                    self.other_region_id,
                    6 - self.region_id - self.other_region_id,
                ];
                let many = usize::try_from(self.params.0).unwrap_or(1);
                world.state().venue.disconnected_regions.extend(&all[..many.min(all.len())]);
            }
            FaultKind::CutLink => {
                world.state().network.cut_both(
                    &addresses_of(node),
                    &addresses_of(self.other_region_id),
                    CUT_LABEL,
                );
            }
            FaultKind::CutOneWay => {
                world.state().network.cut(
                    &addresses_of(node),
                    &addresses_of(self.other_region_id),
                    CUT_LABEL,
                );
            }
        }
    }

    /// Keeps the fault active for `span`, driving the kinds that need periodic action.
    pub async fn sustain(&mut self, cluster: &mut Cluster, span: Duration) {
        let world = cluster.world.clone();
        match self.kind {
            FaultKind::Starve => return self.starve(&world, span).await,
            FaultKind::Flap => self.flap(&world),
            FaultKind::Errors => self.record_api_errors(&world),
            _ => {}
        }
        tokio::time::sleep(span).await;
    }

    async fn starve(&self, world: &World, span: Duration) {
        let (still, moving) = self.params;
        let end = world.now() + span;
        while world.now() < end {
            freeze(world, self.region_id, Duration::from_millis(still));
            tokio::time::sleep(Duration::from_millis(still)).await;
            thaw(world, self.region_id);
            tokio::time::sleep(Duration::from_millis(moving)).await;
        }
    }

    fn flap(&self, world: &World) {
        let (on, off) = self.params;
        let at = u64::try_from(world.now().as_millis()).unwrap_or(0) % (on + off);
        let network = &mut world.state().network;
        match at < off {
            true => network.cut_both(
                &addresses_of(self.region_id),
                &addresses_of(self.other_region_id),
                CUT_LABEL,
            ),
            false => network.reconnect(CUT_LABEL),
        }
    }

    /// Counts one second's API responses (twenty) in the node's metrics, of which `params.0` permille are errors.
    fn record_api_errors(&self, world: &World) {
        let handle = world.state().nodes.get(&self.region_id).cloned();
        let Some(handle) = handle else { return };
        for n in 0..20 {
            let class = if n * 50 < self.params.0 { "5xx" } else { "2xx" };
            handle.metrics.api_answers_total.inc([class]);
        }
    }

    /// Thaws frozen tasks, which the general healing at the end of a run does not do.
    pub async fn end(&mut self, cluster: &mut Cluster) {
        let world = cluster.world.clone();
        match self.kind {
            FaultKind::Freeze => {
                for end in [self.region_id, WORKER + self.region_id] {
                    thaw(&world, end);
                }
            }
            FaultKind::Stall => {
                if let Some(handle) = world.state().workers.get(&(WORKER + self.region_id)) {
                    handle.tasks.thaw();
                }
            }
            _ => {}
        }
    }
}

/// Longer than any fault lasts, but finite, so that messages waiting for a frozen process are eventually delivered.
const FREEZE_DURATION: Duration = Duration::from_secs(78);
const VENUE: &str = "kraken";
const CUT_LABEL: &str = "labelled";
