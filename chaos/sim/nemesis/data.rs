//! Faults that lose or corrupt data: wiped disks, omitted and removed symbols, damaged table files, clock jumps and
//! venue outages.

use super::{Nemesis, Recovery};
use crate::cluster::{Cluster, NODES, cold_scope, warm_scope};
use crate::market;
use crate::net::spawn;
use crate::network::WORKER;
use crate::reader::live_files;
use crate::worker::WorkerHandle;
use crate::world::{Theme, World};
use cryptorun_archive::tables::{candles, trades};
use cryptorun_core::model::config::market::Listing;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::position::Hash;
use cryptorun_platform::disk::{CrashSurvival, Disk};
use std::collections::{BTreeMap, BTreeSet};

const CLOCK_JUMP_MS: i64 = 2 * 24 * 60 * 60 * 1000;

impl Nemesis {
    /// Picks a worker that first starts long after the others, in a quarter of the runs with all faults.
    pub fn pick_late_joiner(&mut self) -> Option<u64> {
        let world = self.world.clone();
        if !matches!(world.theme, Theme::All | Theme::Wild) || world.random_below(4) > 0 {
            return None;
        }
        let region_id = *world.pick(&NODES);
        world.trace(format_args!("w{region_id} joins late"));
        world.tally("late_joiner");
        self.schedule_in(10_000, 50_000, Recovery::Start(WORKER + region_id));
        Some(region_id)
    }

    pub(super) fn inject_data_fault(&mut self, cluster: &mut Cluster) {
        match self.world.random_below(16) {
            0 => self.wipe_disk(cluster),
            1 | 2 => self.omit_symbol(cluster),
            3..6 => self.flip_bit(),
            6 | 7 => self.jump_clock(cluster),
            8 | 9 => self.take_venue_history_down(),
            10 => self.drop_venue_history(),
            11 | 12 => self.silence_streams(),
            13 | 14 => self.remove_pair(),
            _ => self.disconnect_venue_everywhere(),
        }
    }

    /// Returns the holder of a scope in half of the cases, and otherwise any region.
    fn pick_target(&self, scope: &ScopeId) -> u64 {
        let holder = self.holder_of(scope).filter(|_| self.world.random_below(2) == 0);
        holder.unwrap_or(*self.world.pick(&NODES))
    }

    /// Replaces one worker's disk with an empty one. This happens at most once in a run, because two lost disks could
    /// have held the only copies of a committed record.
    fn wipe_disk(&mut self, cluster: &mut Cluster) {
        if cluster.has_lost_a_disk() {
            return;
        }
        let region_id = self.pick_target(self.world.pick(&[warm_scope(), cold_scope()]));
        cluster.wipe_worker(region_id);
        self.schedule_in(200, 9000, Recovery::Start(WORKER + region_id));
    }

    /// Restarts a worker with one symbol left out of one or both of its scopes. A later restart restores the symbol, as
    /// an operator would.
    fn omit_symbol(&mut self, cluster: &mut Cluster) {
        let world = self.world.clone();
        let choices = [vec![warm_scope()], vec![cold_scope()], vec![warm_scope(), cold_scope()]];
        let scopes = world.pick(&choices);
        let (region_id, source) =
            (self.pick_target(&scopes[0]), world.pick(&market::sources()).clone());
        let Some(host) = cluster.workers.get_mut(&region_id) else { return };
        if !host.omitted_sources.is_empty() {
            return;
        }
        let names: Vec<String> = scopes.iter().map(ToString::to_string).collect();
        world.trace(format_args!("w{region_id} is configured without {source} in {names:?}"));
        world.tally("symbol_omitted");
        host.omitted_sources = scopes.iter().map(|scope| (scope.clone(), source.clone())).collect();
        cluster.crash_worker(region_id, CrashSurvival::Everything);
        self.schedule_in(50, 1000, Recovery::Start(WORKER + region_id));
        self.schedule_in(10_000, 40_000, Recovery::RestoreSymbols(region_id));
    }

    /// Removes one pair from one or both scopes of the running workers, and adds it back later. Each region learns of
    /// each change after its own delay. A worker that restarts in between gets the cluster's assignment, with all pairs.
    fn remove_pair(&mut self) {
        let world = self.world.clone();
        let choices = [vec![warm_scope()], vec![cold_scope()], vec![warm_scope(), cold_scope()]];
        let scopes = &choices[usize::try_from(world.random_below(6)).unwrap_or(0).min(2)];
        let (source, absence) =
            (world.pick(&market::sources()).clone(), world.random_ms(5000, 110_000));
        world.trace(format_args!(
            "{source} is removed from {} scopes for {absence:?}",
            scopes.len()
        ));
        let mut symbols: BTreeSet<_> = market::sources().into_iter().map(|it| it.symbol).collect();
        symbols.remove(&source.symbol);
        let venues = [source.venue.to_string()].into();
        let listing = Listing { symbols, venues, ..Listing::default() };
        let listings: BTreeMap<_, _> =
            scopes.iter().map(|id| (id.clone(), listing.clone())).collect();
        for region_id in NODES {
            let steps = [
                (world.random_ms(0, 4000), listings.clone(), "pair_removed"),
                (absence + world.random_ms(0, 4000), BTreeMap::new(), "pair_returned"),
            ];
            let world = world.clone();
            spawn(&self.world, async move {
                for (delay, listings, tally) in steps {
                    tokio::time::sleep(delay).await;
                    if assign(&world, region_id, listings) {
                        world.trace(format_args!("w{region_id}: {tally}"));
                        world.tally(tally);
                    }
                }
            });
        }
    }

    /// Flips one bit of a table file. Only a file of which both other regions have an intact copy is chosen, so that
    /// one copy survives even if a disk is wiped too.
    fn flip_bit(&mut self) {
        let world = self.world.clone();
        let workers: Vec<WorkerHandle> = world.state().workers.values().cloned().collect();
        if workers.len() < NODES.len() {
            return;
        }
        let (worker, table) =
            (world.pick(&workers), *world.pick(&[trades::TABLE, trades::TABLE, candles::TABLE]));
        let mut files = live_files(&world, worker, table).ok().flatten().unwrap_or_default();
        let is_intact = |bytes: Vec<u8>, hash| Hash::of(&bytes) == hash;
        files.retain(|path, file| {
            workers.iter().all(|it| it.disk.read(path).is_ok_and(|it| is_intact(it, file.hash)))
        });
        let files: Vec<_> = files.into_iter().collect();
        if files.is_empty() {
            return;
        }
        let (path, file) = world.pick(&files);
        let (byte, bit) =
            (usize::try_from(world.random_below(file.bytes)).unwrap_or(0), world.random_below(8));
        if worker.disk.corrupt(path, |bytes| bytes[byte] ^= 1 << bit).is_ok() {
            let (address, shown) = (worker.address, path.display());
            world.trace(format_args!("disk of {address} flips a bit of {shown}"));
            world.tally("bit_flip");
            world.state().damaged_files.insert((worker.address, path.clone()));
        }
    }

    fn jump_clock(&mut self, cluster: &Cluster) {
        let world = self.world.clone();
        let region_id = self.pick_target(world.pick(&[warm_scope(), cold_scope()]));
        let Some(host) = cluster.workers.get(&region_id) else { return };
        let by_ms = *world.pick(&[CLOCK_JUMP_MS, -CLOCK_JUMP_MS]);
        world.trace(format_args!("wall clock of {} by {by_ms} ms", WORKER + region_id));
        world.tally("clock_jump");
        host.clock.step_wall(by_ms);
        self.schedule_in(4000, 20_000, Recovery::ResetWallClock(WORKER + region_id));
    }

    fn take_venue_history_down(&mut self) {
        self.world.trace(format_args!("the venue's history is down"));
        self.world.state().venue.is_history_down = true;
        self.schedule_in(5000, 40_000, Recovery::RestoreVenueHistory);
    }

    /// Stops the trades on every region's stream, while the connections stay up and their watermarks advance.
    fn silence_streams(&mut self) {
        self.world.trace(format_args!("the venue's streams carry no trades"));
        self.world.tally("streams_silent");
        self.world.state().venue.are_streams_silent = true;
        self.schedule_in(10_000, 50_000, Recovery::ResumeVenueStreams);
    }

    /// Removes all but the latest trade of each symbol from the venue's history, permanently.
    fn drop_venue_history(&mut self) {
        self.world.trace(format_args!("the venue forgets its trades"));
        self.world.tally("history_forgotten");
        let now_us = market::now_us(&self.world);
        for source in market::sources() {
            let to = market::last_id(&source, now_us).saturating_sub(1);
            self.world.state().venue.history_dropped_up_to.insert(source, to);
        }
    }

    /// Disconnects every region from the venue, so that some trades exist only in its history.
    fn disconnect_venue_everywhere(&mut self) {
        self.world.trace(format_args!("no region reaches the venue"));
        for region_id in NODES {
            self.world.state().venue.disconnected_regions.insert(region_id);
            self.schedule_in(3000, 12_000, Recovery::ReconnectVenue(region_id));
        }
    }
}

/// Gives a running worker a newer assignment with these listings, and returns whether it had one to replace. Scopes
/// without a listing have the symbols of the worker's settings.
fn assign(world: &World, region_id: u64, listings: BTreeMap<ScopeId, Listing>) -> bool {
    let Some(worker) = world.state().workers.get(&(WORKER + region_id)).cloned() else {
        return false;
    };
    let Some(mut assignment) = worker.state.watch_assignment().borrow().clone() else {
        return false;
    };
    // Stay ahead of the versions of the cluster's own configuration.
    assignment.version += 1000;
    assignment.market.scopes = listings;
    worker.state.set_assignment(assignment);
    true
}
