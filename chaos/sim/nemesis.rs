//! Injects random faults and schedules their recovery.
//!
//! Faults overlap, and are far more frequent than in production. The end of each lasting fault is kept on a timeline.
//! Crashes are timed to hit unsynced writes, because a crash that loses nothing tests little. The run's theme restricts
//! the choice of faults.

mod data;
mod restore;
mod sickness;

use crate::api_client;
use crate::clock::MAX_DRIFT_PPM;
use crate::cluster::{Cluster, NODES, warm_scope};
use crate::directed::other_regions;
use crate::invariants::Event;
use crate::net::spawn;
use crate::network::{USER, WORKER, addresses_of};
use crate::worker::WorkerHandle;
use crate::world::{Theme, World};
use cryptorun_control::log::Proposal;
use cryptorun_control::service::ReadQuery;
use cryptorun_core::model::command::{Command, Grant};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::{Consistency, Fate, TransferRequest};
use cryptorun_platform::clock::Clock as _;
use cryptorun_platform::disk::{CrashSurvival, DiskFault};
use cryptorun_worker::storage::fenced_log::fence::SinkError;
use cryptorun_worker::storage::fenced_log::record::{BatchHeader, BatchKind, BatchRecord};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The delay before a process that failed to start is started again, as by a supervisor.
const RESTART_RETRY_DELAY: Duration = Duration::from_secs(1);

/// A scheduled action that ends a fault.
#[derive(Clone, Copy, Debug)]
enum Recovery {
    /// Starts the node or worker at this address.
    Start(u64),
    Thaw(u64),
    /// Ends the sleep of the host at this address, which has lasted for this long.
    Wake(u64, Duration),
    Reconnect(&'static str),
    /// Ends message loss, duplication and delay, but not link cuts.
    HealNetwork,
    /// Repairs the disk at this address. For a full disk, the second field is the number of disk changes after which
    /// writes began to fail.
    RepairDisk(u64, Option<u64>),
    ReconnectVenue(u64),
    /// Makes the venue's history available again.
    RestoreVenueHistory,
    /// Lets the venue's streams carry trades again.
    ResumeVenueStreams,
    /// Restarts this region's worker with no symbols omitted from its settings.
    RestoreSymbols(u64),
    ResetWallClock(u64),
    ResetClockRate(u64),
    EndSlew(u64),
    /// Cuts the link between two regions; the last field is the number of cuts that follow.
    CutFlappingLink(u64, u64, u64),
    RestoreFlappingLink(u64, u64, u64),
}

pub(crate) struct Nemesis {
    world: Arc<World>,
    scheduled_recoveries: BTreeMap<(Duration, u64), Recovery>,
    next_seq: u64,
    images: restore::DiskImages,
}

impl Nemesis {
    pub fn new(world: Arc<World>) -> Self {
        Self {
            world,
            scheduled_recoveries: BTreeMap::new(),
            next_seq: 0,
            images: restore::DiskImages::default(),
        }
    }

    fn schedule(&mut self, after: Duration, recovery: Recovery) {
        self.next_seq += 1;
        self.scheduled_recoveries.insert((self.world.now() + after, self.next_seq), recovery);
    }

    /// Schedules `recovery` after a random delay of `from_ms..to_ms`.
    fn schedule_in(&mut self, from_ms: u64, to_ms: u64, recovery: Recovery) {
        self.schedule(self.world.random_ms(from_ms, to_ms), recovery);
    }

    /// Waits for a random time while running the recoveries that fall due, then injects the next fault.
    pub async fn step(&mut self, cluster: &mut Cluster) {
        let until = self.world.now() + self.world.random_ms(150, 1900);
        loop {
            let due = self.scheduled_recoveries.first_key_value().map(|((at, _), _)| *at);
            let wake = due.map_or(until, |at| at.min(until));
            tokio::time::sleep(wake.saturating_sub(self.world.now())).await;
            for address in cluster.remove_stopped_processes() {
                self.schedule_in(100, 3000, Recovery::Start(address));
            }
            match self.scheduled_recoveries.first_entry() {
                Some(first) if first.key().0 <= self.world.now() => {
                    let recovery = first.remove();
                    self.recover(cluster, recovery).await;
                }
                _ if self.world.now() >= until => break,
                _ => {}
            }
        }
        if matches!(self.world.theme, Theme::All | Theme::Wild) {
            self.restore_disks(cluster);
        }
        self.inject_fault(cluster).await;
    }

    async fn recover(&mut self, cluster: &mut Cluster, recovery: Recovery) {
        let world = self.world.clone();
        match recovery {
            Recovery::Start(address) => {
                if !cluster.start(address).await {
                    self.schedule(RESTART_RETRY_DELAY, recovery);
                }
            }
            Recovery::Thaw(address) => world.thaw(address),
            Recovery::Wake(address, span) => {
                cluster.clock(address).wake(span);
                world.thaw(address);
                world.tally("host_slept");
                // The first request after a sleep finds a lease that was valid before it.
                let node = world.state().nodes.get(&address).cloned();
                if let Some(node) = node {
                    let query = ReadQuery { consistency: Consistency::Lease, wait_index: None };
                    spawn(&world, async move { drop(node.api.regions(query).await) });
                }
            }
            Recovery::Reconnect(label) => {
                world.trace(format_args!("mend {label}"));
                world.reconnect(label);
            }
            Recovery::HealNetwork => {
                world.trace(format_args!("the network is quiet"));
                let mut state = world.state();
                let cut = std::mem::take(&mut state.network.cut);
                state.network.heal();
                state.network.cut = cut;
            }
            Recovery::RepairDisk(address, full) => {
                if full.is_some_and(|from| cluster.disk(address).change_count() > from) {
                    world.tally("disk_full");
                }
                heal_disk(cluster, address);
            }
            Recovery::ReconnectVenue(region_id) => {
                world.state().venue.disconnected_regions.remove(&region_id);
            }
            Recovery::ResumeVenueStreams => world.state().venue.are_streams_silent = false,
            Recovery::RestoreVenueHistory => world.state().venue.is_history_down = false,
            Recovery::RestoreSymbols(region_id) => {
                world.trace(format_args!("w{region_id} is configured with all symbols"));
                if let Some(host) = cluster.workers.get_mut(&region_id) {
                    host.omitted_sources.clear();
                }
                cluster.crash_worker(region_id, CrashSurvival::Everything);
                self.schedule(Duration::ZERO, Recovery::Start(WORKER + region_id));
            }
            Recovery::ResetWallClock(address) => cluster.clock(address).set_wall(0),
            Recovery::ResetClockRate(address) => cluster.clock(address).set_rate(0),
            Recovery::EndSlew(address) => cluster.clock(address).set_slew(0),
            Recovery::CutFlappingLink(a, b, left) => {
                world.cut_link(a, b, "flapping_link");
                self.schedule_in(100, 900, Recovery::RestoreFlappingLink(a, b, left));
            }
            Recovery::RestoreFlappingLink(a, b, left) => {
                world.reconnect("flapping_link");
                if left > 0 {
                    self.schedule_in(100, 900, Recovery::CutFlappingLink(a, b, left - 1));
                } else {
                    world.tally("flapping");
                }
            }
        }
    }

    /// Ends all faults: restarts processes, and restores the network, disks and clocks.
    pub async fn heal(&mut self, cluster: &mut Cluster) {
        let world = self.world.clone();
        for recovery in std::mem::take(&mut self.scheduled_recoveries).into_values() {
            if matches!(
                recovery,
                Recovery::Thaw(_) | Recovery::Wake(..) | Recovery::RestoreSymbols(_)
            ) {
                self.recover(cluster, recovery).await;
            }
        }
        {
            let mut state = world.state();
            state.network.heal();
            state.slow_disks.clear();
            state.venue.disconnected_regions.clear();
            state.venue.is_history_down = false;
        }
        for region_id in NODES {
            for address in [region_id, WORKER + region_id] {
                heal_disk(cluster, address);
                cluster.clock(address).set_rate(0);
                cluster.clock(address).set_slew(0);
                cluster.clock(address).set_wall(0);
            }
        }
        cluster.remove_stopped_processes();
        for region_id in NODES {
            cluster.start_node(region_id).await;
            cluster.start_worker(region_id);
        }
    }

    fn random_surviving_writes(&self) -> CrashSurvival {
        match self.world.random_below(4) {
            0 => CrashSurvival::Nothing,
            1 => CrashSurvival::Everything,
            2 => CrashSurvival::Torn {
                bytes: usize::try_from(self.world.random_below(5000)).unwrap_or(0),
            },
            _ => CrashSurvival::Sectors { seed: self.world.random_u64() },
        }
    }

    /// Injects one random fault that the run's theme allows.
    async fn inject_fault(&mut self, cluster: &mut Cluster) {
        match self.world.theme {
            Theme::OneLink => self.cut_link(true),
            Theme::ControlOnly => self.inject_control_fault(cluster).await,
            Theme::PartialPartition if !self.scheduled_recoveries.is_empty() => {}
            Theme::PartialPartition => match self.world.random_below(2) {
                0 => self.make_holder_region_appear_lost(),
                _ => self.isolate_holder(),
            },
            Theme::SlowNodes | Theme::SickNodes => match self.world.random_below(16) {
                0..2 => self.slow_down_disks(),
                2 => self.slew_clocks(cluster),
                _ if self.world.theme == Theme::SlowNodes => {}
                3 | 4 => self.hang_disks(),
                5 | 6 => self.crash_node(cluster).await,
                7 => self.transfer_leadership(cluster),
                _ => {}
            },
            Theme::Signals
            | Theme::Healthy
            | Theme::LateRestore
            | Theme::Label(_)
            | Theme::Boundary(_)
            | Theme::Story(_) => {}
            Theme::All | Theme::Wild => match self.world.random_below(114) {
                0..16 => self.crash_node(cluster).await,
                16..26 => self.crash_worker(cluster).await,
                26..31 => self.lose_region(cluster).await,
                31..49 => self.random_partition(),
                49..58 => self.degrade_network(),
                58..70 => self.inject_disk_fault(cluster),
                70..79 => self.freeze(cluster),
                79..86 => self.shift_clock(cluster),
                86..91 => self.transfer_leadership(cluster),
                91..94 => snapshot_random_node(cluster),
                94..97 => self.disconnect_venue(),
                97 => self.propose_early_grants(cluster),
                98 | 99 => self.resume_stale_writer(cluster),
                _ => self.inject_data_fault(cluster),
            },
        }
    }

    /// Disturbs one node at a time and nothing else, which must not affect the holders.
    async fn inject_control_fault(&mut self, cluster: &mut Cluster) {
        // Let each election finish before the next fault, so that the run tests the effect of a single election.
        if self.scheduled_recoveries.is_empty() && cluster.leader().is_some() {
            tokio::time::sleep(Duration::from_secs(6)).await;
            match self.world.random_below(4) {
                0 | 1 => self.crash_node(cluster).await,
                2 => self.transfer_leadership(cluster),
                _ => snapshot_random_node(cluster),
            }
        }
    }

    async fn crash_node(&mut self, cluster: &mut Cluster) {
        let world = self.world.clone();
        let up = cluster.nodes_up();
        if up.is_empty() {
            return;
        }
        let quiet = world.theme == Theme::ControlOnly;
        if !quiet && world.random_below(12) == 0 {
            for id in &up {
                cluster.crash_node(*id, self.random_surviving_writes());
                // The nodes restart in random order.
                self.schedule_in(100, 4000, Recovery::Start(*id));
            }
            world.tally("crash_all");
            return;
        }
        // Usually avoid a second node crash: a cluster without a quorum exercises little code.
        if up.len() < NODES.len() && (quiet || world.random_below(3) > 0) {
            return;
        }
        let leader = cluster.leader().map(|handle| handle.id);
        let id = match leader {
            Some(leader) if world.random_below(2) == 0 => leader,
            _ => *world.pick(&up),
        };
        if world.random_below(8) == 0 {
            return self.stop_node(cluster, id).await;
        }
        wait_for_unsynced_writes(|| {
            world.node(id).is_some_and(|it| it.disk.unsynced_change_count() > 0)
        })
        .await;
        cluster.crash_node(id, self.random_surviving_writes());
        if world.random_below(6) == 0 {
            let again = world.random_ms(20, 300);
            tokio::time::sleep(world.random_ms(20, 200)).await;
            if cluster.start_node(id).await {
                tokio::time::sleep(again).await;
                cluster.crash_node(id, self.random_surviving_writes());
                world.tally("crash_again");
            }
        }
        self.schedule_in(200, if quiet { 2500 } else { 9000 }, Recovery::Start(id));
    }

    /// Stops a node gracefully, as on SIGTERM: it transfers leadership first.
    async fn stop_node(&mut self, cluster: &mut Cluster, id: u64) {
        let world = self.world.clone();
        let Some(handle) = world.node(id) else { return };
        let led = handle.node.leadership().borrow().leading;
        world.trace(format_args!("n{id} is stopped in order"));
        let done = tokio::time::timeout(Duration::from_secs(5), handle.node.shutdown());
        if done.await.is_ok() && led {
            world.tally("node_stopped");
        }
        cluster.crash_node(id, CrashSurvival::Everything);
        self.schedule_in(100, 3000, Recovery::Start(id));
    }

    async fn crash_worker(&mut self, cluster: &mut Cluster) {
        let world = self.world.clone();
        let up = cluster.workers_up();
        if up.is_empty() || (up.len() < NODES.len() && world.random_below(2) == 0) {
            return;
        }
        let region_id =
            self.holder().filter(|_| world.random_below(2) == 0).unwrap_or(*world.pick(&up));
        let Some(worker) = world.worker(region_id) else {
            return;
        };
        if world.random_below(4) == 0 {
            world.trace(format_args!("w{region_id} is stopped in order"));
            worker.stop().await;
            world.tally("worker_stopped");
            cluster.crash_worker(region_id, CrashSurvival::Everything);
        } else {
            wait_for_unsynced_writes(|| worker.disk.unsynced_change_count() > 0).await;
            cluster.crash_worker(region_id, self.random_surviving_writes());
        }
        let (from_ms, to_ms) = *world.pick(&[(50, 1500), (2000, 15_000)]);
        self.schedule_in(from_ms, to_ms, Recovery::Start(WORKER + region_id));
    }

    /// Partitions a worker from the other workers but not from the nodes, so that it falls behind and no lease moves.
    fn cut_replication(&mut self, region_id: u64) {
        self.world.trace(format_args!("cut data_cut at {region_id}"));
        self.world.cut_data_path(region_id, "data_cut");
        self.schedule_in(2000, 18_000, Recovery::Reconnect("data_cut"));
    }

    /// Makes the holder's region appear lost to the other regions, while its worker keeps renewing its lease through
    /// the other regions' nodes.
    fn make_holder_region_appear_lost(&mut self) {
        let world = self.world.clone();
        let region_id = self.holder().unwrap_or(1 + world.random_below(3));
        world.trace(format_args!("cut hidden at {region_id}"));
        let others = other_regions(region_id).into_iter().flat_map(addresses_of);
        let others: Vec<u64> = others.chain([WORKER + region_id, USER + region_id]).collect();
        world.cut(&[region_id], &others, "hidden_region");
        world.cut_data_path(region_id, "hidden_region");
        self.schedule_in(8000, 20_000, Recovery::Reconnect("hidden_region"));
    }

    /// Partitions the holder from all nodes and workers, so that it writes alone until its deadline, then reconnects it
    /// to the workers only.
    ///
    /// The other two workers are partitioned from each other, so one of them fetches records from the old holder. The
    /// records that only the old holder has must not be replicated.
    fn isolate_holder(&mut self) {
        let world = self.world.clone();
        let Some(region_id) = self.holder() else { return };
        world.trace(format_args!("cut left_behind at {region_id}"));
        let [first, second] = other_regions(region_id);
        world.cut(&[WORKER + region_id], &NODES, "left_behind");
        world.cut(&[WORKER + first], &[WORKER + second], "left_behind");
        world.cut_data_path(region_id, "left_alone");
        let found = world.random_ms(12_000, 20_000);
        self.schedule(found, Recovery::Reconnect("left_alone"));
        let back = found + world.random_ms(3000, 12_000);
        self.schedule(back, Recovery::Reconnect("left_behind"));
    }

    async fn lose_region(&mut self, cluster: &mut Cluster) {
        let world = self.world.clone();
        if cluster.nodes_up().len() < NODES.len() {
            return;
        }
        let holder = self.holder().filter(|_| world.random_below(3) > 0);
        let region_id = holder.unwrap_or(1 + world.random_below(3));
        if world.random_below(2) == 0 {
            // Let a region that may become the next holder fall behind the third region in replication.
            self.cut_replication(1 + (region_id + world.random_below(2)) % 3);
            tokio::time::sleep(world.random_ms(1500, 4000)).await;
        }
        let (keep, other) = (self.random_surviving_writes(), self.random_surviving_writes());
        world.trace(format_args!("region {region_id} is lost"));
        world.tally("region_lost");
        cluster.crash_node(region_id, keep);
        cluster.crash_worker(region_id, other);
        self.schedule_in(8000, 25_000, Recovery::Start(region_id));
        self.schedule_in(8000, 25_000, Recovery::Start(WORKER + region_id));
    }

    /// Returns the region whose worker believes that it holds the warm scope.
    fn holder(&self) -> Option<u64> {
        self.holder_of(&warm_scope())
    }

    fn holder_of(&self, scope: &ScopeId) -> Option<u64> {
        let state = self.world.state();
        let holds = |w: &&WorkerHandle| w.state.holds(scope).is_some();
        state.workers.values().find(holds).map(|worker| worker.address - WORKER)
    }

    fn cut_link(&mut self, only: bool) {
        let world = self.world.clone();
        let a = 1 + if only { world.seed() / 16 % 3 } else { world.random_below(3) };
        let b = 1 + a % 3;
        let both = world.random_below(3) > 0;
        let label = if both { "link_cut" } else { "one_way_cut" };
        world.trace(format_args!("cut {a}>{b} both={both}"));
        let (from, to) = if world.random_below(2) == 0 { (a, b) } else { (b, a) };
        match both {
            true => world.cut_link(from, to, label),
            false => world.cut_one_way(from, to, label),
        }
        self.schedule_in(1000, 15_000, Recovery::Reconnect(label));
    }

    fn random_partition(&mut self) {
        let world = self.world.clone();
        let holder = self.holder().filter(|_| world.random_below(2) == 0);
        let a = holder.unwrap_or(1 + world.random_below(3));
        let others = other_regions(a);
        let far: Vec<u64> = others.iter().flat_map(|region_id| addresses_of(*region_id)).collect();
        let (label, from, to): (_, Vec<u64>, Vec<u64>) = match world.random_below(10) {
            0..4 => return self.cut_link(false),
            4..6 => ("region_cut", addresses_of(a).to_vec(), far),
            6 => return self.cut_replication(a),
            7 => ("node_cut", vec![a], [far, vec![WORKER + a, USER + a]].concat()),
            8 => ("control_cut", vec![WORKER + a], NODES.to_vec()),
            _ => {
                let flap =
                    Recovery::CutFlappingLink(a, *world.pick(&others), 3 + world.random_below(4));
                return self.schedule(Duration::ZERO, flap);
            }
        };
        world.trace(format_args!("cut {label} at {a}"));
        world.cut(&from, &to, label);
        let (from_ms, to_ms) =
            if world.random_below(3) == 0 { (8000, 25_000) } else { (300, 8000) };
        self.schedule_in(from_ms, to_ms, Recovery::Reconnect(label));
    }

    fn degrade_network(&mut self) {
        let world = self.world.clone();
        let (a, b) = (1 + world.random_below(3), 1 + world.random_below(3));
        {
            let mut state = world.state();
            match state.random_below(5) {
                0 => state.network.loss_percent = 1 + state.random_below(25),
                1 => state.network.response_loss_percent = 5 + state.random_below(30),
                2 => state.network.duplicate_percent = 10 + state.random_below(40),
                3 => state.network.reorder_ms = 20 + state.random_below(200),
                _ if a != b => {
                    let more = 300 + state.random_below(700);
                    state.network.extra_delay_ms.insert((a.min(b), a.max(b)), more);
                }
                _ => {}
            }
            let text = format!("{:?}", state.network.extra_delay_ms);
            let now = world.now().as_micros();
            let n = &state.network;
            let (loss, lost) = (n.loss_percent, n.response_loss_percent);
            let (double, shuffle) = (n.duplicate_percent, n.reorder_ms);
            state.append_trace(
                now,
                format_args!(
                    "network: loss {loss} % answers {lost} % doubled {double} % shuffle {shuffle} ms slow {text}"
                ),
            );
        }
        self.schedule_in(1000, 9000, Recovery::HealNetwork);
    }

    fn inject_disk_fault(&mut self, cluster: &mut Cluster) {
        let world = self.world.clone();
        let region_id = 1 + world.random_below(3);
        let address = if world.random_below(2) == 0 { region_id } else { WORKER + region_id };
        let what = world.random_below(11);
        world.trace(format_args!("disk of {address}: {what}"));
        match what {
            0..3 => self.slow_down_disks(),
            3..6 => {
                // Any sync that starts in this short window hangs for seconds. For a holder, the window is long enough
                // to include the write of its next batch.
                let holder = self.holder().filter(|_| world.random_below(2) == 0);
                let address = holder.map_or(address, |region_id| WORKER + region_id);
                let span = if holder.is_some() { (1500, 1700) } else { (5, 60) };
                let (more, until) =
                    (world.random_ms(1000, 9000), world.now() + world.random_ms(span.0, span.1));
                world.trace(format_args!("syncs of {address} hang for {more:?}"));
                world.state().slow_disks.insert(address, (more, until));
            }
            6 | 7 => self.fail_disk(cluster, address, DiskFault::Full),
            8 => self.fail_disk(cluster, address, DiskFault::Io),
            9 => self.hang_disks(),
            _ => self.fail_disk(cluster, address, DiskFault::LossySync),
        }
    }

    fn fail_disk(&mut self, cluster: &mut Cluster, address: u64, fault: DiskFault) {
        let disk = cluster.disk(address);
        let after = self.world.random_below(6);
        disk.fail_after(after, fault);
        self.world.trace(format_args!("disk of {address} fails: {fault:?} after {after} changes"));
        let full = (fault == DiskFault::Full).then_some(disk.change_count() + after);
        let span = self.world.random_ms(300, 4000);
        self.world.emit(&Event::DiskFails { address });
        cluster.faulty_disks.insert(address);
        self.schedule(span, Recovery::RepairDisk(address, full));
    }

    /// Freezes a process or suspends its host, often for about the duration of a lease.
    fn freeze(&mut self, cluster: &mut Cluster) {
        let world = self.world.clone();
        let holder = self.holder().filter(|_| world.random_below(3) > 0);
        let address = match (holder, world.random_below(3)) {
            (Some(region_id), 0 | 1) => WORKER + region_id,
            _ => 1 + world.random_below(3) + WORKER * world.random_below(2),
        };
        let span = match world.random_below(3) {
            0 => world.random_ms(100, 1500),
            1 => world.random_ms(3500, 6500),
            _ => world.random_ms(1000, 12_000),
        };
        if world.state().frozen_until.contains_key(&address) || !world.freeze(address, span) {
            return;
        }
        world.trace(format_args!("{address} stands still for {span:?}"));
        if span.as_millis().is_multiple_of(3) {
            cluster.clock(address).fall_asleep();
            return self.schedule(span, Recovery::Wake(address, span));
        }
        self.schedule(span, Recovery::Thaw(address));
    }

    fn shift_clock(&mut self, cluster: &mut Cluster) {
        let world = self.world.clone();
        let address = 1 + world.random_below(3) + WORKER * world.random_below(2);
        let clock = cluster.clock(address);
        let wild = world.theme == Theme::Wild;
        match world.random_below(if wild { 6 } else { 4 }) {
            0 => self.step_clocks(cluster),
            1 | 2 => self.slew_clocks(cluster),
            3 => {
                let rate = i64::try_from(world.random_below(2 * MAX_DRIFT_PPM)).unwrap_or(0);
                let rate = rate - i64::try_from(MAX_DRIFT_PPM).unwrap_or(0);
                world.trace(format_args!("clock of {address} at {rate} ppm"));
                world.tally("clock_rate");
                clock.set_rate(rate);
            }
            _ => {
                let rate = *world.pick(&[-500_000, -100_000, -20_000, 20_000, 200_000, 1_000_000]);
                world.trace(format_args!("clock of {address} WILD at {rate} ppm"));
                world.tally("clock_wild");
                clock.set_rate(rate);
                self.schedule_in(2000, 30_000, Recovery::ResetClockRate(address));
            }
        }
    }

    fn transfer_leadership(&mut self, cluster: &mut Cluster) {
        let world = self.world.clone();
        let Some(leader) = cluster.leader() else { return };
        let to = crate::cluster::region(1 + world.random_below(3)).to_owned();
        world.trace(format_args!("transfer to {to}"));
        let task_world = world.clone();
        spawn(&world, async move {
            let Some(root) = api_client::caller(USER + 1, "root") else { return };
            let moved = leader.api.transfer_leader(&root, TransferRequest { to }).await;
            if moved.is_ok() {
                task_world.tally("transfer");
            }
        });
    }

    fn disconnect_venue(&mut self) {
        let region_id = 1 + self.world.random_below(3);
        self.world.trace(format_args!("region {region_id} hears nothing from the venue"));
        self.world.state().venue.disconnected_regions.insert(region_id);
        self.schedule_in(2000, 12_000, Recovery::ReconnectVenue(region_id));
    }

    /// Proposes grants prematurely, as a faulty controller would. The state machine must reject them in `apply`.
    fn propose_early_grants(&mut self, cluster: &mut Cluster) {
        let world = self.world.clone();
        let Some(leader) = cluster.leader() else { return };
        spawn(&world.clone(), async move {
            for _ in 0..40 {
                tokio::time::sleep(world.random_ms(20, 200)).await;
                let token = leader.node.with_machine(|machine| {
                    let scope = machine.scopes().get(&warm_scope())?;
                    scope.reservation.as_ref().map(|reservation| reservation.token)
                });
                let Some(token) = token else { continue };
                let grant = Grant { scope: warm_scope(), token };
                let command = Command::Grant(grant);
                world.emit(&Event::CommandInjected { command: &command });
                let proposal =
                    Proposal { actor: Actor::Controller, via: None, request: None, command };
                if let Ok(done) = leader.api.log().propose(proposal).await
                    && done.answer.is_err()
                {
                    world.tally("hasty_grant");
                }
            }
        });
    }

    /// Simulates a former holder that resumes and writes with its stale token, without checking its lease.
    fn resume_stale_writer(&mut self, cluster: &mut Cluster) {
        let world = self.world.clone();
        let up = cluster.workers_up();
        if up.is_empty() {
            return;
        }
        let region_id = *world.pick(&up);
        let Some(worker) = world.worker(region_id) else {
            return;
        };
        // Do not write as a former holder on a restored disk. That cannot happen in reality, because no process
        // survives a restore of its disk.
        let is_restored = cluster.workers.get(&region_id).is_some_and(|it| it.disks_lost > 0);
        let may_write = world.theme == Theme::Wild && !is_restored;
        spawn(&world.clone(), async move {
            check_stale_token_rejected(&world, &worker).await;
            for _ in 0..60 {
                if !may_write || !world.is_alive(worker.address, worker.lifetime_id) {
                    return;
                }
                write_after_deadline(&worker).await;
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });
    }
}

/// Waits up to 200 ms until a disk has unsynced writes, because a crash that loses nothing tests little.
async fn wait_for_unsynced_writes(has_any: impl Fn() -> bool) {
    for _ in 0..200 {
        if has_any() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Writes as a former holder whose clock still shows its lease as valid. The sink accepts such writes until it is
/// sealed, and they end up in a fork.
async fn write_after_deadline(worker: &WorkerHandle) {
    let view = worker.sink.view();
    let journal = worker.sink.journal();
    let own = journal.iter().rev().find(|range| range.fate == Fate::Visible);
    let held = worker.state.holds(&warm_scope()).is_some();
    if held || view.last_header.is_none_or(|last| last.token != view.highest_token) {
        return;
    }
    if let Some(own) = own.filter(|own| own.token == view.highest_token) {
        drop(write_heartbeat(worker, own.token).await);
    }
}

/// Writes a heartbeat record under `token` without checking the lease, and returns its position.
async fn write_heartbeat(worker: &WorkerHandle, token: Token) -> Result<Position, SinkError> {
    let (kind, now) = (BatchKind::Heartbeat, worker.clock.wall());
    let (opened_at, sealed_at, watermark) = (now, now, now);
    let record = move |prev| BatchRecord {
        header: BatchHeader { token, prev, kind, opened_at, sealed_at, watermark, rows: 0 },
        proofs: Vec::new(),
        rows: Vec::new(),
    };
    worker.sink.write(token, record, Arc::new(|| true)).await.map(|entry| entry.position)
}

async fn check_stale_token_rejected(world: &World, worker: &WorkerHandle) {
    let highest = worker.sink.view().highest_token;
    if highest.epoch < 2 {
        return;
    }
    let token = Token { epoch: 1 + world.random_below(highest.epoch - 1), ..highest };
    match write_heartbeat(worker, token).await {
        Ok(at) => world.record_violation(format!(
            "fence_holds: {} took {at} under {token} below {highest}",
            worker.address
        )),
        Err(SinkError::Fenced { .. }) => {
            world.tally("old_token_shown");
            world.tally("fenced_write");
        }
        Err(_) => {}
    }
}

fn heal_disk(cluster: &mut Cluster, address: u64) {
    cluster.faulty_disks.remove(&address);
    cluster.world.emit(&Event::DiskWorks { address });
    cluster.disk(address).clear_fault();
}

fn snapshot_random_node(cluster: &mut Cluster) {
    let world = cluster.world.clone();
    let up = cluster.nodes_up();
    if up.is_empty() {
        return;
    }
    let id = *world.pick(&up);
    let Some(handle) = world.node(id) else { return };
    world.trace(format_args!("n{id} snapshots"));
    let task_world = world.clone();
    spawn(&world, async move {
        if handle.node.snapshot().await.is_ok() {
            task_world.tally("snapshot");
        }
    });
}

/// Returns the scope that serves as the register with this group name.
pub(crate) fn register_scope(group: &str) -> ScopeId {
    ScopeId::new(cryptorun_core::model::scope::Tier::Warm, group)
}
