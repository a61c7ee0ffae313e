//! The fault mechanisms that random and scripted runs share. None of them draws a random number, so the caller alone
//! determines the order in which a run draws its random numbers.
//!
//! Each network cut has a label. The label names the cut's coverage counter, and is passed to `reconnect` to end the
//! cut.

use crate::clock::SimClock;
use crate::cluster::Cluster;
use crate::directed::other_regions;
use crate::network::{WORKER, addresses_of};
use crate::world::World;
use cryptorun_platform::disk::{CrashSurvival, SimDisk};
use std::time::Duration;

impl World {
    /// Cuts the links between two groups of addresses in both directions.
    pub fn cut(&self, these: &[u64], those: &[u64], label: &'static str) {
        self.state().network.cut(these, those, label);
        self.state().network.cut(those, these, label);
    }

    /// Cuts all traffic between two regions.
    pub fn cut_link(&self, a: u64, b: u64, label: &'static str) {
        self.cut(&addresses_of(a), &addresses_of(b), label);
    }

    /// Cuts the traffic from one region to another, but not the reverse.
    pub fn cut_one_way(&self, from: u64, to: u64, label: &'static str) {
        self.state().network.cut(&addresses_of(from), &addresses_of(to), label);
    }

    /// Partitions a region from both others.
    pub fn cut_region(&self, region_id: u64, label: &'static str) {
        for other in other_regions(region_id) {
            self.cut_link(region_id, other, label);
        }
    }

    /// Partitions a region's worker from the other workers, but not from the nodes.
    pub fn cut_data_path(&self, region_id: u64, label: &'static str) {
        self.cut(&[WORKER + region_id], &other_regions(region_id).map(|id| WORKER + id), label);
    }

    /// Restores the links that were cut with this label.
    pub fn reconnect(&self, label: &'static str) {
        self.state().network.cut.retain(|_, by| *by != label);
    }

    /// Freezes a process for `span`, or until it is thawed. Returns `false` if it is not running.
    pub fn freeze(&self, address: u64, span: Duration) -> bool {
        let mut state = self.state();
        if !state.lifetime_ids.contains_key(&address) {
            return false;
        }
        state.frozen_until.insert(address, self.now() + span);
        state.nodes.get(&address).iter().for_each(|node| node.tasks.freeze());
        state.workers.get(&address).iter().for_each(|worker| worker.tasks.freeze());
        true
    }

    pub fn thaw(&self, address: u64) {
        let mut state = self.state();
        state.frozen_until.remove(&address);
        let held = state.nodes.get(&address).map_or(0, |node| node.tasks.thaw());
        let held = held + state.workers.get(&address).map_or(0, |worker| worker.tasks.thaw());
        if held > 0 && address > WORKER {
            state.outcome.tally.add("worker_frozen", 1);
        }
        let now = self.now().as_micros();
        state.append_trace(now, format_args!("{address} goes on, {held} polls were held up"));
    }
}

impl Cluster {
    /// Kills a region's node and worker. Their disks keep all writes.
    pub fn kill_region(&mut self, region_id: u64) {
        self.crash_node(region_id, CrashSurvival::Everything);
        self.crash_worker(region_id, CrashSurvival::Everything);
    }

    /// Returns the disk of the node or worker at `address`.
    pub fn disk(&self, address: u64) -> &SimDisk {
        match address {
            0..WORKER => &self.nodes[&address].disk,
            _ => &self.workers[&(address - WORKER)].disk,
        }
    }

    /// Returns the clock of the node or worker at `address`.
    pub fn clock(&self, address: u64) -> &SimClock {
        match address {
            0..WORKER => &self.nodes[&address].clock,
            _ => &self.workers[&(address - WORKER)].clock,
        }
    }
}

/// Returns a copy of a disk as a power cut would leave it.
pub(crate) fn after_power_cut(disk: &SimDisk) -> SimDisk {
    let image = disk.copy();
    image.crash(CrashSurvival::Nothing);
    image.restarted()
}
