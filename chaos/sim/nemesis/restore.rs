//! Restores a node's or a worker's disk to an earlier state, as reverting a volume snapshot does.

use super::{Nemesis, Recovery};
use crate::cluster::{Cluster, NODES};
use crate::faults::after_power_cut;
use crate::network::WORKER;
use cryptorun_platform::disk::{CrashSurvival, SimDisk};
use cryptorun_raft::MemoryStore;

/// The disk images that a run has taken and not restored yet.
#[derive(Default)]
pub(super) struct DiskImages {
    node: Option<NodeImage>,
    /// A later image of the same node, which is restored after the first.
    later: Option<NodeImage>,
    worker: Option<(u64, SimDisk)>,
    /// Whether a node's disk has been restored. A run restores only one node's, because a second node could be restored
    /// before the first has been repaired.
    is_node_restored: bool,
}

struct NodeImage {
    id: u64,
    disk: SimDisk,
    store: MemoryStore,
    /// The number of batches in the image's log.
    batches: u64,
}

impl Nemesis {
    /// Takes disk images and later restores them, in half of the runs.
    pub(super) fn restore_disks(&mut self, cluster: &mut Cluster) {
        if self.world.seed() % 4 >= 2 {
            return;
        }
        match self.world.random_below(8) {
            0..3 => self.restore_node(cluster),
            3 => self.restore_worker(cluster),
            _ => {}
        }
    }

    /// Takes an image of a node's disk, or restores that image once both peers have durably recorded a later state of
    /// the node. Restoring it sooner is not tested, because the product documents that case as a limitation.
    fn restore_node(&mut self, cluster: &mut Cluster) {
        let world = self.world.clone();
        let nodes = world.state().nodes.clone();
        let take = |id: u64| {
            nodes.get(&id).zip(cluster.nodes.get(&id)).map(|(handle, host)| NodeImage {
                id,
                disk: after_power_cut(&host.disk),
                store: host.store.crash_copy(),
                batches: handle.node.synced_batches(),
            })
        };
        let DiskImages { node, later, is_node_restored, .. } = &mut self.images;
        let Some(first) = node else {
            *node = take(*world.pick(&NODES)).filter(|_| !*is_node_restored);
            return;
        };
        if world.seed() % 8 >= 4 && later.is_none() && !*is_node_restored {
            *later = take(first.id);
            return;
        }
        let image = later.as_ref().unwrap_or(first);
        let remembers = |peer: u64| {
            let remembered_peer_batches = cluster
                .nodes
                .get(&peer)
                .map(|it| crate::node::remembered_peer_batches(peer, it, image.id));
            // Allow for one batch that was synced in the image but not counted yet.
            remembered_peer_batches.is_some_and(|batches| batches > image.batches + 1)
        };
        // The later image was already out of date at the first restore.
        if !*is_node_restored && !NODES.into_iter().filter(|peer| *peer != image.id).all(remembers)
        {
            return;
        }
        let Some(NodeImage { id, disk, store, .. }) = std::mem::replace(node, later.take()) else {
            return;
        };
        if *is_node_restored {
            world.tally("node_restored_twice");
        }
        cluster.crash_node(id, CrashSurvival::Nothing);
        let Some(host) = cluster.nodes.get_mut(&id) else { return };
        (host.disk, host.store, self.images.is_node_restored) = (disk, store, true);
        world.trace(format_args!("disk of {id} is restored"));
        world.tally("node_disk_restored");
        self.schedule_in(200, 4000, Recovery::Start(id));
    }

    /// Takes an image of a worker's disk, or restores that image. A restored disk counts as lost. A run loses at most
    /// one disk, because two disks could hold the only copies of a committed record.
    fn restore_worker(&mut self, cluster: &mut Cluster) {
        let world = self.world.clone();
        if cluster.has_lost_a_disk() {
            return;
        }
        let Some((region_id, disk)) = self.images.worker.take() else {
            let region_id = *world.pick(&NODES);
            let is_intact =
                world.state().damaged_files.iter().all(|(end, _)| *end != WORKER + region_id);
            let host = cluster.workers.get(&region_id).filter(|_| is_intact);
            self.images.worker = host.map(|host| (region_id, after_power_cut(&host.disk)));
            return;
        };
        cluster.crash_worker(region_id, CrashSurvival::Nothing);
        cluster.replace_worker_disk(region_id, disk, "restored");
        world.tally("worker_disk_restored");
        self.schedule_in(200, 4000, Recovery::Start(WORKER + region_id));
    }
}
