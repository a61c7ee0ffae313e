//! Faults that leave hosts running, on any subset of them: slow and hung disks, and slewed and stepped clocks.

use super::{Nemesis, Recovery};
use crate::cluster::{Cluster, NODES};
use crate::network::WORKER;
use crate::world::Theme;
use std::time::Duration;

/// The default rate of chrony, and the highest that Linux allows.
const SLEW_PPM: [i64; 4] = [-100_000, -83_333, 83_333, 100_000];

impl Nemesis {
    /// Returns the addresses of some nodes, of some workers, or of both processes of some hosts.
    fn random_processes(&self, only_nodes: bool) -> Vec<u64> {
        let (regions, roles) = (1 + self.world.random_below(7), 1 + self.world.random_below(3));
        let roles = [(1, 0), (2, WORKER)]
            .into_iter()
            .filter(|(bit, _)| if only_nodes { *bit == 1 } else { roles & bit > 0 });
        let regions = NODES.into_iter().filter(|id| regions >> (id - 1) & 1 == 1);
        roles.flat_map(|(_, base)| regions.clone().map(move |id| base + id)).collect()
    }

    pub(super) fn slow_down_disks(&mut self) {
        let world = &self.world;
        let (more, span) = match world.theme {
            Theme::SlowNodes => (
                Duration::from_millis(*world.pick(&[300, 650, 650])),
                world.random_ms(3000, 30_000),
            ),
            Theme::SickNodes => (world.random_ms(200, 3000), world.random_ms(500, 20_000)),
            _ => (world.random_ms(20, 700), world.random_ms(500, 6000)),
        };
        self.delay_syncs(more, span);
    }

    pub(super) fn hang_disks(&mut self) {
        self.delay_syncs(Duration::MAX, self.world.random_ms(2000, 25_000));
    }

    fn delay_syncs(&self, more: Duration, span: Duration) {
        let (world, addresses) = (&self.world, self.random_processes(self.world.theme.is_quiet()));
        world.trace(format_args!(
            "syncs of {addresses:?} take up to {:?} for {span:?}",
            more.min(span)
        ));
        let until = world.now() + span;
        world
            .state()
            .slow_disks
            .extend(addresses.into_iter().map(|address| (address, (more, until))));
    }

    pub(super) fn slew_clocks(&mut self, cluster: &Cluster) {
        for address in self.random_processes(false) {
            let ppm = *self.world.pick(&SLEW_PPM);
            self.world.trace(format_args!("clock of {address} is slewed by {ppm} ppm"));
            self.world.tally("clock_slewed");
            cluster.clock(address).set_slew(ppm);
            self.schedule_in(2000, 30_000, Recovery::EndSlew(address));
        }
    }

    /// Steps several wall clocks by the same amount, as a time source does that their hosts share.
    pub(super) fn step_clocks(&mut self, cluster: &Cluster) {
        let world = self.world.clone();
        let by: i64 = *world.pick(&[150, 3_000, 12_000, 3_600_000]) * *world.pick(&[1, -1]);
        for address in self.random_processes(false) {
            world.trace(format_args!("wall clock of {address} by {by} ms"));
            world.tally("wall_step");
            cluster.clock(address).step_wall(by);
            self.schedule_in(500, 8000, Recovery::ResetWallClock(address));
        }
    }
}
