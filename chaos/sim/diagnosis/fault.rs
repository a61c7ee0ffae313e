//! Injects the fault for each fault class ([`Label`]), and defines the correct diagnosis of that fault.

use super::Label;
use crate::cluster::{Cluster, NODES, region, warm_scope};
use crate::directed::other_regions;
use crate::network::WORKER;
use crate::world::World;
use cryptorun_core::machine::diagnose::Class;
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::disk::CrashSurvival;
use std::sync::Arc;
use std::time::Duration;

/// A fault with randomly chosen parameters.
#[derive(Debug)]
pub(super) struct Fault {
    kind: FaultKind,
    pub label: Label,
    /// The affected region, or one side of the affected link.
    region_id: u64,
    /// The region on the other side of the affected link.
    other_region_id: u64,
}

/// The mechanism that produces a fault. Some fault classes can be produced by several mechanisms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FaultKind {
    Nothing,
    /// The region's node and worker crash.
    CrashRegion,
    /// The region's node and worker are frozen.
    Freeze,
    /// The region is partitioned from both other regions.
    PartitionRegion,
    /// The worker crashes while its node keeps running.
    WorkerDies,
    /// The worker is partitioned from all nodes, so its lease expires while its region's node still sends health
    /// reports.
    PartitionWorker,
    /// The worker's task that writes batches is frozen.
    StallWriter,
    /// Each sync of the worker's disk takes this much longer.
    SlowSyncs(Duration),
    /// This share of the node's API responses are server errors.
    ApiErrors {
        permille: u64,
    },
    StepClock {
        by_ms: i64,
    },
    /// The node is frozen repeatedly, as if starved of CPU time.
    StarveCpu {
        frozen: Duration,
        running: Duration,
    },
    CutVenue {
        regions: usize,
    },
    Flap {
        up_ms: u64,
        down_ms: u64,
    },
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
        let assigned =
            cluster.query_leader(|it| Some(it.scopes().get(&warm_scope())?.assigned.clone()));
        let is_assigned = |id: &u64| assigned == Some(Some(region(*id).into()));
        let holder = NODES.into_iter().find(is_assigned).unwrap_or(1);
        let anywhere = 1 + world.random_below(3);
        let random = |from, to| from + world.random_below(to - from);
        let kind = match label {
            Label::NoFault => FaultKind::Nothing,
            Label::RegionLost => *world.pick(&[
                FaultKind::CrashRegion,
                FaultKind::Freeze,
                FaultKind::PartitionRegion,
            ]),
            Label::IsolatedSelf => FaultKind::PartitionRegion,
            Label::HolderLost => *world.pick(&[FaultKind::WorkerDies, FaultKind::PartitionWorker]),
            Label::StalledWorker => FaultKind::StallWriter,
            Label::SlowDisk => FaultKind::SlowSyncs(world.random_ms(1200, 3200)),
            Label::ErrorsHigh => FaultKind::ApiErrors { permille: random(80, 980) },
            Label::ClockBad => FaultKind::StepClock {
                by_ms: random(700, 8700).cast_signed() * world.pick(&[1, -1]),
            },
            Label::Overloaded => FaultKind::StarveCpu {
                frozen: world.random_ms(350, 650),
                running: world.random_ms(150, 250),
            },
            Label::ProviderOutage => FaultKind::CutVenue { regions: *world.pick(&[2, 3]) },
            Label::ProviderDegradedLocal => FaultKind::CutVenue { regions: 1 },
            Label::Flapping => {
                FaultKind::Flap { up_ms: random(3000, 7000), down_ms: random(3000, 7000) }
            }
            Label::LinkCut => FaultKind::CutLink,
            Label::OneWayLink => FaultKind::CutOneWay,
        };
        let hits_holder = matches!(label, Label::HolderLost | Label::StalledWorker);
        let region_id = if hits_holder { holder } else { anywhere };
        let other_region_id = *world.pick(&other_regions(region_id));
        Self { kind, label, region_id, other_region_id }
    }

    /// Returns whether the fault takes out a whole region.
    pub fn loses_a_region(&self) -> bool {
        matches!(self.kind, FaultKind::CrashRegion | FaultKind::Freeze | FaultKind::PartitionRegion)
    }

    /// Returns the node whose diagnoses are sampled, or `None` for the leader.
    pub fn sampled_node(&self) -> Option<u64> {
        (self.label == Label::IsolatedSelf).then_some(self.region_id)
    }

    /// Returns whether `class` is the correct diagnosis of this fault, including its region, link or venue.
    pub fn matches_diagnosis(&self, class: Option<&Class>) -> bool {
        let [own, other] = [self.region_id, self.other_region_id].map(region).map(RegionName::from);
        match (self.label, class) {
            (Label::NoFault, None) | (Label::IsolatedSelf, Some(Class::IsolatedSelf)) => true,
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
            | (Label::LinkCut, Some(Class::LinkCut { a, b, .. })) => {
                [(a, b), (b, a)].contains(&(&own, &other))
            }
            (Label::OneWayLink, Some(Class::OneWayLink { from, to })) => {
                (from, to) == (&own, &other)
            }
            _ => false,
        }
    }

    pub fn begin(&self, cluster: &mut Cluster) {
        let world = cluster.world.clone();
        let (node, worker, other) = (self.region_id, WORKER + self.region_id, self.other_region_id);
        match self.kind {
            FaultKind::Nothing
            | FaultKind::ApiErrors { .. }
            | FaultKind::StarveCpu { .. }
            | FaultKind::Flap { .. } => {}
            FaultKind::CrashRegion => cluster.kill_region(node),
            FaultKind::Freeze => {
                world.freeze(node, FREEZE_DURATION);
                world.freeze(worker, FREEZE_DURATION);
            }
            FaultKind::PartitionRegion => world.cut_region(node, CUT_LABEL),
            FaultKind::WorkerDies => cluster.crash_worker(node, CrashSurvival::Everything),
            FaultKind::PartitionWorker => world.cut(&[worker], &NODES, CUT_LABEL),
            FaultKind::StallWriter => {
                world.worker(node).iter().for_each(|it| it.tasks.freeze_one("scope"))
            }
            FaultKind::SlowSyncs(delay) => {
                world.state().slow_disks.insert(worker, (delay, Duration::MAX));
            }
            FaultKind::StepClock { by_ms } => {
                cluster.clock(node).step_wall(by_ms);
                cluster.clock(worker).step_wall(by_ms);
            }
            FaultKind::CutVenue { regions } => {
                let all = [node, other, 6 - node - other];
                world.state().venue.disconnected_regions.extend(&all[..regions]);
            }
            FaultKind::CutLink => world.cut_link(node, other, CUT_LABEL),
            FaultKind::CutOneWay => world.cut_one_way(node, other, CUT_LABEL),
        }
    }

    /// Keeps the fault active for `span`, repeating the action of faults that are periodic.
    pub async fn sustain(&self, world: &World, span: Duration) {
        let (node, end) = (self.region_id, world.now() + span);
        match self.kind {
            FaultKind::StarveCpu { frozen, running } => {
                while world.now() < end {
                    world.freeze(node, frozen);
                    tokio::time::sleep(frozen).await;
                    world.thaw(node);
                    tokio::time::sleep(running).await;
                }
                return;
            }
            FaultKind::Flap { up_ms, down_ms } => {
                match world.now().as_millis() as u64 % (up_ms + down_ms) < down_ms {
                    true => world.cut_link(node, self.other_region_id, CUT_LABEL),
                    false => world.reconnect(CUT_LABEL),
                }
            }
            // Add twenty API responses, one second's worth, to the node's metrics, with the given share of errors.
            FaultKind::ApiErrors { permille } => {
                if let Some(handle) = world.node(node) {
                    for n in 0..20 {
                        let class = if n * 50 < permille { "5xx" } else { "2xx" };
                        handle.metrics.api_answers_total.inc([class]);
                    }
                }
            }
            _ => {}
        }
        tokio::time::sleep(span).await;
    }

    /// Thaws frozen tasks, which the general healing at the end of a run does not do.
    pub fn end(&self, world: &World) {
        if self.kind == FaultKind::Freeze {
            world.thaw(self.region_id);
            world.thaw(WORKER + self.region_id);
        } else if let (FaultKind::StallWriter, Some(worker)) =
            (self.kind, world.worker(self.region_id))
        {
            worker.tasks.thaw();
        }
    }
}

/// How long a process is frozen. This is longer than any fault lasts, but finite, so that messages waiting for a frozen
/// process are eventually delivered.
const FREEZE_DURATION: Duration = Duration::from_secs(78);
const VENUE: &str = "kraken";
const CUT_LABEL: &str = "labelled";
