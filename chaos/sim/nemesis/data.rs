//! Faults that lose or corrupt data: wiped disks, omitted symbols, damaged table files, clock jumps and venue outages.

use super::{Nemesis, Undo};
use crate::cluster::{Cluster, NODES, cold, warm};
use crate::market;
use crate::network::WORKER;
use crate::reader::live_files;
use crate::worker::WorkerHandle;
use crate::world::Theme;
use cryptorun_archive::{candles, trades};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::position::Hash;
use cryptorun_platform::disk::{Disk, Keep};

const CLOCK_JUMP_MS: i64 = 2 * 24 * 60 * 60 * 1000;

impl Nemesis {
    /// Picks a worker that first starts long after the others, in a quarter of the runs with all faults.
    pub fn late_joiner(&mut self) -> Option<u64> {
        let world = self.world.clone();
        if !matches!(world.theme, Theme::All | Theme::Wild) || world.below(4) > 0 {
            return None;
        }
        let place = *world.pick(&NODES);
        world.event(format_args!("w{place} joins late"));
        world.tally("late_joiner");
        self.later(world.span_ms(10_000, 50_000), Undo::StartWorker(place));
        Some(place)
    }

    pub(super) fn disturb_data(&mut self, cluster: &mut Cluster) {
        match self.world.below(14) {
            0 => self.wipe_disk(cluster),
            1 | 2 => self.omit_symbol(cluster),
            3..6 => self.flip_bit(),
            6 | 7 => self.jump_clock(cluster),
            8 | 9 => self.stop_history(),
            10 => self.forget_trades(),
            11 | 12 => self.silence_streams(),
            _ => self.deafen_all(),
        }
    }

    /// Returns the holder of a scope in half of the cases, and otherwise any region.
    fn aim_at(&self, scope: &ScopeId) -> u64 {
        let holder = self.holder_of(scope).filter(|_| self.world.below(2) == 0);
        holder.unwrap_or(*self.world.pick(&NODES))
    }

    /// Replaces one worker's disk with an empty one, once in a run: two lost disks can hold the only copies of a
    /// committed record.
    fn wipe_disk(&mut self, cluster: &mut Cluster) {
        if cluster.workers.values().any(|remains| remains.disks_lost > 0) {
            return;
        }
        let place = self.aim_at(self.world.pick(&[warm(), cold()]));
        cluster.wipe_worker(place);
        self.later(self.world.span_ms(200, 9000), Undo::StartWorker(place));
    }

    /// Restarts a worker without one symbol in one or both of its scopes, until an operator corrects that.
    fn omit_symbol(&mut self, cluster: &mut Cluster) {
        let world = self.world.clone();
        let choices = [vec![warm()], vec![cold()], vec![warm(), cold()]];
        let scopes = world.pick(&choices);
        let (place, source) = (self.aim_at(&scopes[0]), world.pick(&market::sources()).clone());
        let Some(remains) = cluster.workers.get_mut(&place) else { return };
        if !remains.omitted.is_empty() {
            return;
        }
        let names: Vec<String> = scopes.iter().map(ToString::to_string).collect();
        world.event(format_args!("w{place} is configured without {source} in {names:?}"));
        world.tally("symbol_omitted");
        remains.omitted = scopes.iter().map(|scope| (scope.clone(), source.clone())).collect();
        cluster.crash_worker(place, Keep::Everything);
        self.later(world.span_ms(50, 1000), Undo::StartWorker(place));
        self.later(world.span_ms(10_000, 40_000), Undo::Symbols(place));
    }

    /// Flips one bit of a table file of which both other regions have an intact copy, so that one copy survives a
    /// wiped disk as well.
    fn flip_bit(&mut self) {
        let world = self.world.clone();
        let workers: Vec<WorkerHandle> = world.state().workers.values().cloned().collect();
        if workers.len() < NODES.len() {
            return;
        }
        let (worker, table) =
            (world.pick(&workers), *world.pick(&[trades::TABLE, trades::TABLE, candles::TABLE]));
        let mut files = live_files(&world, worker, table).ok().flatten().unwrap_or_default();
        files.retain(|path, file| {
            workers
                .iter()
                .all(|it| it.disk.read(path).is_ok_and(|bytes| Hash::of(&bytes) == file.hash))
        });
        let files: Vec<_> = files.into_iter().collect();
        if files.is_empty() {
            return;
        }
        let (path, file) = world.pick(&files);
        let (byte, bit) = (usize::try_from(world.below(file.bytes)).unwrap_or(0), world.below(8));
        if worker.disk.corrupt(path, |bytes| bytes[byte] ^= 1 << bit).is_ok() {
            world.event(format_args!("disk of {} flips a bit of {}", worker.end, path.display()));
            world.tally("bit_flip");
            world.state().flipped.insert((worker.end, path.clone()));
        }
    }

    fn jump_clock(&mut self, cluster: &Cluster) {
        let world = self.world.clone();
        let place = self.aim_at(world.pick(&[warm(), cold()]));
        let Some(remains) = cluster.workers.get(&place) else { return };
        let by_ms = *world.pick(&[CLOCK_JUMP_MS, -CLOCK_JUMP_MS]);
        world.event(format_args!("wall clock of {} by {by_ms} ms", WORKER + place));
        world.tally("clock_jump");
        remains.clock.step_wall(by_ms);
        self.later(world.span_ms(4000, 20_000), Undo::Wall(WORKER + place));
    }

    fn stop_history(&mut self) {
        self.world.event(format_args!("the venue's history is down"));
        self.world.state().venue.is_history_down = true;
        self.later(self.world.span_ms(5000, 40_000), Undo::History);
    }

    /// Stops the trades on every region's stream, while the connections' time goes on.
    fn silence_streams(&mut self) {
        self.world.event(format_args!("the venue's streams carry no trades"));
        self.world.tally("streams_silent");
        self.world.state().venue.are_streams_silent = true;
        self.later(self.world.span_ms(10_000, 50_000), Undo::Streams);
    }

    /// Removes all but the latest trade of each symbol from the venue's history, for good.
    fn forget_trades(&mut self) {
        self.world.event(format_args!("the venue forgets its trades"));
        self.world.tally("history_forgotten");
        let now_us = market::now_us(&self.world);
        for source in market::sources() {
            let to = market::last_id(&source, now_us).saturating_sub(1);
            self.world.state().venue.forgotten_to.insert(source, to);
        }
    }

    /// Disconnects every region from the venue, so that some trades exist only in its history.
    fn deafen_all(&mut self) {
        self.world.event(format_args!("no region reaches the venue"));
        for place in NODES {
            self.world.state().venue.deaf.insert(place);
            self.later(self.world.span_ms(3000, 12_000), Undo::Hear(place));
        }
    }
}
