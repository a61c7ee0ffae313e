//! The faults of the signals oracle. Most are partial: one port, one direction, one kind of message or one venue route.

use crate::cluster::{Cluster, NODES};
use crate::directed::other_regions;
use crate::invariants::Event;
use crate::market::VenueState;
use crate::network::WORKER;
use crate::world::World;
use cryptorun_core::model::disk_space::DiskSpace;
use cryptorun_platform::disk::CrashSurvival;
use cryptorun_raft::network::lane;
use cryptorun_worker::replication::protocol;
use std::ops::Range;
use std::time::Duration;

const CUT_LABEL: &str = "labelled";

/// A fault. The numbers are ids of regions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    ApplicationFrozen(u64),
    WorkerFrozen(u64),
    /// The worker's API fails every read.
    ReadsFail(u64),
    /// Other programs have nearly filled the worker's disk.
    DiskNearlyFull(u64),
    RegionDies(u64),
    RegionCut(u64),
    WorkerDies(u64),
    NodeDies(u64),
    /// All nodes but this region's die.
    OnlyNode(u64),
    LinkCut(u64, u64),
    OneWay(u64, u64),
    DataPort(u64),
    RaftPort(u64),
    /// The worker reaches no node.
    ApiPort(u64),
    /// The process at this address gets no messages of one kind.
    MessageKind(u64, u8),
    DiskHangs(u64),
    DiskFull(u64),
    WriterHangs(u64),
    ClockOff(u64, i64),
    VenueDown,
    VenueUnreachableFrom(u64),
    /// The venue sends and confirms nothing for one pair.
    PairStuck,
    VenueHistoryDown,
    VenueStreamsSilent,
}

impl Fault {
    pub fn random(world: &World) -> Self {
        // The first region holds the warm scope.
        let own = *world.pick(&[1, 1, 2, 3]);
        let other = *world.pick(&other_regions(own));
        let of_workers = [protocol::PING, protocol::POSITION, protocol::FETCH, protocol::TRADES];
        *world.pick(&[
            Self::ApplicationFrozen(own),
            Self::ReadsFail(own),
            Self::DiskNearlyFull(own),
            Self::RegionDies(own),
            Self::RegionCut(own),
            Self::WorkerDies(own),
            Self::NodeDies(own),
            Self::OnlyNode(own),
            Self::LinkCut(own, other),
            Self::OneWay(own, other),
            Self::DataPort(own),
            Self::RaftPort(own),
            Self::ApiPort(own),
            Self::MessageKind(WORKER + own, *world.pick(&of_workers)),
            Self::MessageKind(own, *world.pick(&[lane::APPEND, lane::FORWARD, lane::PROGRESS])),
            Self::DiskHangs(own),
            Self::DiskFull(own),
            Self::WriterHangs(own),
            Self::ClockOff(own, *world.pick(&[-300_000, -3_000, 3_000, 300_000])),
            Self::VenueDown,
            Self::VenueUnreachableFrom(own),
            Self::PairStuck,
            Self::VenueHistoryDown,
            Self::VenueStreamsSilent,
        ])
    }

    fn kills(self, address: u64) -> bool {
        match self {
            Self::RegionDies(id) => [id, WORKER + id].contains(&address),
            Self::WorkerDies(id) => address == WORKER + id,
            Self::NodeDies(id) => address == id,
            Self::OnlyNode(id) => other_regions(id).contains(&address),
            _ => false,
        }
    }

    fn inject(self, cluster: &Cluster, until: Duration) {
        let world = &cluster.world;
        match self {
            Self::RegionDies(_) | Self::WorkerDies(_) | Self::NodeDies(_) | Self::OnlyNode(_) => {}
            Self::ApplicationFrozen(_) | Self::ReadsFail(_) => {}
            Self::WorkerFrozen(id) => world.worker(id).iter().for_each(|it| it.tasks.freeze()),
            Self::DiskNearlyFull(id) => {
                cluster
                    .disk(WORKER + id)
                    .set_reported_space(Some(DiskSpace { free: 2 << 30, size: 100 << 30 }));
            }
            Self::RegionCut(id) => world.cut_region(id, CUT_LABEL),
            Self::LinkCut(a, b) => world.cut_link(a, b, CUT_LABEL),
            Self::OneWay(from, to) => world.cut_one_way(from, to, CUT_LABEL),
            Self::DataPort(id) => world.cut_data_path(id, CUT_LABEL),
            Self::RaftPort(id) => world.cut(&[id], &NODES, CUT_LABEL),
            Self::ApiPort(id) => world.cut(&[WORKER + id], &NODES, CUT_LABEL),
            Self::MessageKind(to, kind) => world.state().network.dropped_kinds.push((to, kind)),
            Self::DiskHangs(id) => {
                world.state().slow_disks.insert(WORKER + id, (Duration::MAX, until));
            }
            Self::DiskFull(id) => {
                cluster.disk(WORKER + id).set_capacity(Some(0));
                world.emit(&Event::DiskFails { address: WORKER + id });
            }
            Self::WriterHangs(id) => {
                world.worker(id).iter().for_each(|it| it.tasks.freeze_one("scope"))
            }
            Self::ClockOff(id, by_ms) => {
                [id, WORKER + id].iter().for_each(|it| cluster.clock(*it).set_wall(by_ms))
            }
            Self::VenueDown => world.state().venue.disconnected_regions.extend(NODES),
            Self::VenueUnreachableFrom(id) => world.state().venue.disconnected_regions.extend([id]),
            Self::PairStuck => world.state().venue.stuck_source = crate::market::sources().pop(),
            Self::VenueHistoryDown => world.state().venue.is_history_down = true,
            Self::VenueStreamsSilent => world.state().venue.are_streams_silent = true,
        }
    }
}

/// Counts each fault as a cause. Two cuts that separate all three regions are three, because no region can tell that
/// from being cut off alone.
pub(super) fn count_causes(plan: &[(Fault, Range<Duration>)]) -> usize {
    let is_cut = |a: u64, b: u64| {
        plan.iter().any(|(fault, _)| match *fault {
            Fault::RegionCut(id) => id == a || id == b,
            Fault::LinkCut(x, y) | Fault::OneWay(x, y) => (x.min(y), x.max(y)) == (a, b),
            _ => false,
        })
    };
    let are_all_cut_off = is_cut(1, 2) && is_cut(1, 3) && is_cut(2, 3);
    let cuts = plan.iter().filter(|(it, _)| {
        matches!(it, Fault::RegionCut(_) | Fault::LinkCut(..) | Fault::OneWay(..))
    });
    plan.len() + usize::from(are_all_cut_off && cuts.count() == 2)
}

/// Replaces the faults that are in effect.
pub(super) async fn set(
    cluster: &mut Cluster,
    faults: &[Fault],
    plan: &[(Fault, Range<Duration>)],
) {
    let world = cluster.world.clone();
    for id in NODES {
        match faults.iter().any(|it| it.kills(id)) {
            true => cluster.crash_node(id, CrashSurvival::Everything),
            false => drop(cluster.start_node(id).await),
        }
    }
    // No task runs from here on, so a fault that continues has no gap.
    world.state().network.heal();
    world.state().venue = VenueState::default();
    world.state().signal_faults = faults.to_vec();
    for id in NODES {
        [id, WORKER + id].iter().for_each(|it| cluster.clock(*it).set_wall(0));
        cluster.disk(WORKER + id).set_capacity(None);
        cluster.disk(WORKER + id).set_reported_space(None);
        world.emit(&Event::DiskWorks { address: WORKER + id });
        if let Some(worker) = world.worker(id) {
            worker.tasks.thaw();
        }
        match faults.iter().any(|it| it.kills(WORKER + id)) {
            true => cluster.crash_worker(id, CrashSurvival::Everything),
            false => drop(cluster.start_worker(id)),
        }
    }
    for (fault, span) in plan.iter().filter(|(it, _)| faults.contains(it)) {
        fault.inject(cluster, span.end);
    }
}
