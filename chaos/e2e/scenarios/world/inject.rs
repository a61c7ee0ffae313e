//! The basic operations from which all faults of processes, links, clocks and disks are built.
//!
//! An operation with a lasting effect also records how to undo it, for [`World::heal`]. Faults of the venue are in
//! `venue.rs`, and end by themselves.

use super::disks::Disks;
use super::{Disk, TimeShim, World};
use cryptorun_lab::demo::Site;
use cryptorun_lab::netns::Namespaces;
use cryptorun_lab::probe::{OrFail, Result, now};
use cryptorun_lab::protocol::{
    Direction, KillSignal, LinkCommand, LinkStatus, ProcessState, ProcessStatus,
};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;

pub(super) type Undo = Box<dyn FnOnce(&World) -> Result>;

/// The exit of a worker's process, which ends the worker's leases.
pub struct WorkerExit {
    pub region: String,
    pub at_ns: u64,
    /// Whether the worker was stopped by SIGTERM. It then released its leases at an unknown time.
    pub graceful: bool,
}

impl World {
    /// Undoes every fault injected since the last call, in the order of injection.
    pub fn heal(&self) -> Result {
        self.undo_actions.take().into_iter().try_for_each(|undo| undo(self))
    }

    /// Kills a process or a region. The supervisor restarts it. Returns the status of each process before it exits.
    pub fn kill(&self, target: &str, signal: KillSignal) -> Result<Vec<ProcessStatus>> {
        self.send_signal(target, signal, false)
    }

    /// Kills a process or a region, and prevents its restart until [`World::heal`] is called.
    pub fn kill_and_keep_down(&self, target: &str, signal: KillSignal) -> Result {
        self.send_signal(target, signal, true)?;
        let target = target.to_owned();
        self.on_heal(move |world| Ok(world.lab.supervisor.start_again(&target).map(drop)?))
    }

    /// Kills one process, prevents its restart until [`World::heal`] is called, and waits until it has exited.
    pub async fn stop_process(&self, process: &str, signal: KillSignal) -> Result {
        self.kill_and_keep_down(process, signal)?;
        self.lab.supervisor.wait_until(process, |it| it.state == ProcessState::Down).await?;
        Ok(())
    }

    /// Starts one process that was kept down, and waits until it runs.
    pub async fn start_process(&self, process: &str) -> Result {
        self.lab.supervisor.start_again(process)?;
        self.lab.supervisor.wait_until(process, |it| it.state == ProcessState::Running).await?;
        Ok(())
    }

    /// Makes a process read its certificates and revocation list again.
    pub fn reload(&self, process: &str) -> Result {
        let pid = self.process(process).and_then(|it| Pid::from_raw(it.pid?));
        Ok(kill_process(pid.or_fail(format!("{process} is not running"))?, Signal::HUP)?)
    }

    /// Kills a process, keeps it down, and deletes its data folder.
    pub async fn lose_disk(&self, process: &str) -> Result {
        self.stop_process(process, KillSignal::Kill).await?;
        Ok(fs::remove_dir_all(self.lab.folder.join(process))?)
    }

    /// Suspends a process or a region with SIGSTOP.
    pub fn freeze(&self, target: &str) -> Result {
        self.lab.supervisor.freeze(target)?;
        let target = target.to_owned();
        self.on_heal(move |world| Ok(world.lab.supervisor.thaw(&target).map(drop)?))
    }

    /// Cuts the link between regions `a` and `b`, or all links of `a` if `b` is `None`.
    pub fn cut(&self, a: &str, b: Option<&str>, direction: Direction) -> Result {
        let (a, b) = (a.to_owned(), b.map(str::to_owned));
        let heal = LinkCommand::Heal { a: Some(a.clone()), b: b.clone(), direction };
        self.change_links(LinkCommand::Cut { a, b, direction }, heal)
    }

    pub fn set_round_trip(&self, a: &str, b: &str, rtt_us: u64) -> Result {
        let delay = |rtt_us| LinkCommand::Delay { a: a.into(), b: Some(b.into()), rtt_us };
        let usual = self.sum_over_links(a, Some(b), Direction::Both, |link| link.delay_us);
        self.change_links(delay(rtt_us), delay(usual))
    }

    /// Sums a value over the directed links between `a` and `b`, or between `a` and all regions if `b` is `None`.
    pub fn sum_over_links(
        &self,
        a: &str,
        b: Option<&str>,
        direction: Direction,
        value: fn(&LinkStatus) -> u64,
    ) -> u64 {
        let is = |from: &str, to: &str| from == a && b.is_none_or(|b| b == to);
        let is_selected = |link: &&LinkStatus| match direction {
            Direction::Both => is(&link.from, &link.to) || is(&link.to, &link.from),
            Direction::AToB => is(&link.from, &link.to),
            Direction::BToA => is(&link.to, &link.from),
        };
        self.lab.links.status().iter().filter(is_selected).map(value).sum()
    }

    /// Drops a region's packets that satisfy one of the nftables expressions in `matches`.
    pub fn drop_packets(&self, region: &'static str, matches: &[String]) -> Result {
        self.namespaces()?.drop_packets(region, matches)?;
        self.on_heal(move |world| Ok(world.namespaces()?.stop_dropping_packets(region)?))
    }

    /// Takes a region's network interface down.
    pub fn unplug(&self, region: &'static str) -> Result {
        self.namespaces()?.set_link_up(region, false)?;
        self.on_heal(move |world| Ok(world.namespaces()?.set_link_up(region, true)?))
    }

    /// Makes a process's clocks run fast by `ppm`, and sets its wall clock ahead by `wall_ms`.
    pub fn skew_clock(&self, process: &str, ppm: i64, wall_ms: i64) -> Result {
        self.shim()?.set_clock(process, ppm, wall_ms)?;
        let process = process.to_owned();
        self.on_heal(move |world| world.shim()?.set_clock(&process, 0, 0))
    }

    /// Sets the wall clocks of a region's node and worker ahead, as if their shared time source were wrong.
    pub fn skew_region_clocks(&self, site: &Site, wall_ms: i64) -> Result {
        self.skew_clock(&site.node_process_name(), 0, wall_ms)?;
        self.skew_clock(&site.worker_process_name(), 0, wall_ms)
    }

    /// Delays every disk sync (such as `fsync`) of a process by `by_ms`.
    pub fn slow_syncs(&self, process: &str, by_ms: u64) -> Result {
        self.shim()?.slow_syncs(process, by_ms)?;
        let process = process.to_owned();
        self.on_heal(move |world| world.shim()?.slow_syncs(&process, 0))
    }

    pub fn fill_disk(&self, disk: &Disk) -> Result {
        disk.fill()?;
        let disk = disk.clone();
        self.on_heal(move |_| disk.clear())
    }

    pub fn namespaces(&self) -> Result<&Namespaces> {
        self.lab.namespaces.as_ref().or_fail("network namespaces are not available")
    }

    pub fn shim(&self) -> Result<&TimeShim> {
        self.shim.as_deref().or_fail("the time shim is not available")
    }

    pub fn disks(&self) -> Result<&Disks> {
        self.disks.as_ref().or_fail("the small disks are not mounted")
    }

    /// Converts a timestamp of a region's worker, whose clock may have drifted, to real time.
    pub fn true_time(&self, region: &str, shown_ns: u64) -> u64 {
        self.shim().map_or(shown_ns, |shim| shim.true_time(&format!("worker-{region}"), shown_ns))
    }

    fn send_signal(
        &self,
        target: &str,
        signal: KillSignal,
        keep_down: bool,
    ) -> Result<Vec<ProcessStatus>> {
        let processes = self.lab.supervisor.kill(target, signal, keep_down)?;
        for region in processes.iter().filter_map(|it| it.name.strip_prefix("worker-")) {
            let (region, graceful) = (region.to_owned(), signal == KillSignal::Term);
            self.worker_exits.borrow_mut().push(WorkerExit { region, at_ns: now().0, graceful });
        }
        Ok(processes)
    }

    fn change_links(&self, change: LinkCommand, undo: LinkCommand) -> Result {
        self.lab.links.apply(&change)?;
        self.on_heal(move |world| Ok(world.lab.links.apply(&undo).map(drop)?))
    }

    fn on_heal(&self, undo: impl FnOnce(&World) -> Result + 'static) -> Result {
        self.undo_actions.borrow_mut().push(Box::new(undo));
        Ok(())
    }
}
