//! Restores a node's or a worker's disk to an earlier state, as reverting a volume snapshot does.

use super::{Nemesis, Undo};
use crate::cluster::{Cluster, NODES};
use crate::invariants::Event;
use crate::network::WORKER;
use cryptorun_platform::disk::{Keep, SimDisk};
use cryptorun_raft::MemoryStore;

/// The disk images that a run has taken and not restored yet.
#[derive(Default)]
pub(super) struct Images {
    node: Option<NodeImage>,
    worker: Option<(u64, SimDisk)>,
    /// Limits a run to one node restore, because a second could occur before the first has been repaired.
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
        match self.world.below(8) {
            0..3 => self.restore_node(cluster),
            3 => self.restore_worker(cluster),
            _ => {}
        }
    }

    /// Takes an image of a node's disk, or restores it once both peers have durably recorded a later state of that
    /// node. Earlier restores are a documented limitation.
    fn restore_node(&mut self, cluster: &mut Cluster) {
        let world = self.world.clone();
        let nodes = world.state().nodes.clone();
        let Some(image) = &self.images.node else {
            let id = *world.pick(&NODES);
            let taken = nodes.get(&id).zip(cluster.nodes.get(&id));
            let taken = taken.filter(|_| !self.images.is_node_restored);
            self.images.node = taken.map(|(handle, remains)| NodeImage {
                id,
                disk: image_of(&remains.disk),
                store: remains.store.image(),
                batches: handle.node.synced_batches(),
            });
            return;
        };
        let remembers = |peer: u64| {
            let remembered =
                cluster.nodes.get(&peer).map(|it| crate::node::remembered(peer, it, image.id));
            // Allow for one batch that was synced in the image but not counted yet.
            remembered.is_some_and(|batches| batches > image.batches + 1)
        };
        if !NODES.into_iter().filter(|peer| *peer != image.id).all(remembers) {
            return;
        }
        let Some(NodeImage { id, disk, store, .. }) = self.images.node.take() else { return };
        cluster.crash_node(id, Keep::Nothing);
        let Some(remains) = cluster.nodes.get_mut(&id) else { return };
        (remains.disk, remains.store, self.images.is_node_restored) = (disk, store, true);
        world.event(format_args!("disk of {id} is restored"));
        world.tally("node_disk_restored");
        self.later(world.span_ms(200, 4000), Undo::StartNode(id));
    }

    /// Takes an image of a worker's disk, or restores it. A restored disk counts as lost, and a run loses at most one:
    /// two disks can hold the only copies of a committed record.
    fn restore_worker(&mut self, cluster: &mut Cluster) {
        let world = self.world.clone();
        if cluster.workers.values().any(|remains| remains.disks_lost > 0) {
            return;
        }
        let Some((place, disk)) = self.images.worker.take() else {
            let place = *world.pick(&NODES);
            let is_intact = world.state().flipped.iter().all(|(end, _)| *end != WORKER + place);
            let remains = cluster.workers.get(&place).filter(|_| is_intact);
            self.images.worker = remains.map(|remains| (place, image_of(&remains.disk)));
            return;
        };
        cluster.crash_worker(place, Keep::Nothing);
        let Some(remains) = cluster.workers.get_mut(&place) else { return };
        (remains.disk, remains.acknowledged) = (disk, Default::default());
        remains.disks_lost += 1;
        world.event(format_args!("disk of {} is restored", WORKER + place));
        world.tally("worker_disk_restored");
        world.state().flipped.retain(|(end, _)| *end != WORKER + place);
        world.show(&Event::Wiped { worker: WORKER + place });
        self.later(world.span_ms(200, 4000), Undo::StartWorker(place));
    }
}

/// Returns a copy of a disk as a power cut would leave it.
fn image_of(disk: &SimDisk) -> SimDisk {
    let image = disk.copy();
    image.crash(Keep::Nothing);
    image.restarted()
}
