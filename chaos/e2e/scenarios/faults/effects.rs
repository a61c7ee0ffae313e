//! Injects each kind of fault into a random target, holds it for a while, and removes it.
//!
//! Every injection returns evidence of its effect, because a fault without an effect tests nothing.

use crate::world::disks::{Disk, Disks};
use crate::random_faults::holders::LeaseObserver;
use super::kind::FaultKind;
use crate::world::outages::OutageLog;
use crate::world::time_shim::TimeShim;
use crate::world::{POLL_INTERVAL, ScenarioError, World, now, since, sleep_until_elapsed};
use cryptorun_core::model::promotion::{Outcome, State};
use cryptorun_core::model::report::DiskState;
use cryptorun_core::types::link_stats::Reach;
use cryptorun_core::types::time::{Millis, Timing};
use cryptorun_core::wire::{PartitionState, Status};
use cryptorun_lab::demo::layout::{REGIONS, Site};
use cryptorun_lab::demo::stages::{scope_of, warm_scope};
use cryptorun_lab::http;
use cryptorun_lab::netns::Namespaces;
use cryptorun_lab::protocol::{
    Direction, KillSignal, LinkCommand, LinkStatus, ProcessState, ProcessStatus,
};
use cryptorun_platform::random::{Random, SeededRandom};
use std::net::SocketAddr;
use std::time::Duration;

/// How long to wait for a process to restart, or for a leadership transfer to complete.
const RESTART_TIMEOUT: Millis = Millis::secs(30);
/// A short timeout is enough, because health endpoints respond from memory.
const HEALTH_TIMEOUT: Duration = Duration::from_millis(400);
const PACKET_LOSS_PERCENT: u32 = 25;
const FLAP_COUNT: u32 = 6;
/// The text of `ENOSPC`, searched for anywhere in a process's log.
const DISK_FULL: &str = "No space left on device";
/// A clock rate error just below the 1 % that leases tolerate.
const CLOCK_DRIFT_PPM: i64 = 9000;
/// The time that a clock offset needs to appear in the regions' reports.
const OFFSET_REPORT_DELAY: Millis = Millis::secs(8);
/// The name of the firewall table for packet-drop rules. Only one such table exists at a time.
const FIREWALL_TABLE: &str = "chaos";

pub struct InjectionResult {
    pub target: String,
    /// Evidence of the fault's effect: `Ok` if there was an effect, and `Err` if there was none.
    pub effect: Result<String, String>,
}

impl InjectionResult {
    fn new(target: impl Into<String>, effective: bool, evidence: String) -> Self {
        let effect = if effective { Ok(evidence) } else { Err(evidence) };
        Self { target: target.into(), effect }
    }
}

pub struct Injector<'a> {
    pub world: &'a World,
    pub outages: &'a OutageLog,
    pub holders: &'a LeaseObserver,
    pub random: &'a SeededRandom,
    pub namespaces: Option<&'a Namespaces>,
    pub shim: Option<&'a TimeShim>,
    pub disks: Option<&'a Disks>,
}

impl Injector<'_> {
    pub async fn inject(&self, kind: FaultKind) -> Result<InjectionResult, ScenarioError> {
        match kind {
            FaultKind::KillNode => {
                let target = self.random_site().node_process_name();
                self.kill(&target, vec![target.clone()]).await
            }
            FaultKind::KillLeader => {
                let target = format!("node-{}", self.leader().await?);
                self.kill(&target, vec![target.clone()]).await
            }
            FaultKind::KillWorker => {
                let site = self.random_site();
                self.outages.begin(site.name, kind.name());
                self.kill(&site.worker_process_name(), vec![site.worker_process_name()]).await
            }
            FaultKind::KillRegion => {
                let site = self.random_site();
                self.outages.begin(site.name, kind.name());
                self.kill(site.name, vec![site.node_process_name(), site.worker_process_name()])
                    .await
            }
            FaultKind::StopNode => {
                let site = self.random_site();
                let span = Millis(self.ttl().0 + self.random_ms(self.ttl()));
                self.freeze_for(&site.node_process_name(), site.node_health, span).await
            }
            FaultKind::StopWorker => {
                let site = self.holder_site().await?;
                self.outages.begin(site.name, kind.name());
                let span = Millis(self.ttl().0 * 3 / 2 + self.random_ms(self.ttl()));
                self.freeze_for(&site.worker_process_name(), site.worker_health, span).await
            }
            FaultKind::CutLink => self.cut(self.random_region_pair(), Direction::Both).await,
            FaultKind::CutOneWay => self.cut(self.random_region_pair(), Direction::AToB).await,
            FaultKind::IsolateRegion => {
                let site = self.random_site();
                self.outages.begin(site.name, kind.name());
                self.cut((site.name, None), Direction::Both).await
            }
            FaultKind::FlapLink => self.flap().await,
            FaultKind::SlowLink => self.slow_link().await,
            FaultKind::LossyLink => self.drop_link_packets().await,
            FaultKind::CutNodeFromPeers => self.cut_node_from_peers().await,
            FaultKind::CutWorkerFromNodes => self.cut_worker_from_nodes(kind).await,
            FaultKind::UnplugRegion => self.unplug(kind).await,
            FaultKind::TransferLeader => self.transfer_leadership().await,
            FaultKind::Switchover => self.switch_over().await,
            FaultKind::RollingRestart => self.rolling_restart(kind).await,
            FaultKind::LoseRegion => self.lose_region(kind).await,
            FaultKind::ShiftWallClock => self.shift_wall_clock().await,
            FaultKind::DriftClock => self.drift_clock().await,
            FaultKind::SlowSyncs => self.slow_syncs().await,
            FaultKind::FillNodeDisk => self.fill_disk(&self.disks()?.node).await,
            FaultKind::FillWorkerDisk => {
                let disk = &self.disks()?.worker;
                self.outages.begin(disk.site.name, kind.name());
                self.fill_disk(disk).await
            }
        }
    }

    fn ttl(&self) -> Millis {
        Timing::of(self.world.options.profile()).ttl
    }

    fn random_ms(&self, most: Millis) -> u64 {
        self.random.below(most.0)
    }

    /// Returns a random fault duration: longer than a lease, but well below the failure detection time.
    fn fault_duration(&self) -> Millis {
        Millis(self.ttl().0 + 1000 + self.random_ms(self.ttl()))
    }

    fn random_site(&self) -> &Site {
        let at = self.random.below(self.world.lab.sites.len() as u64);
        &self.world.lab.sites[usize::try_from(at).unwrap_or(0)]
    }

    fn random_region_pair(&self) -> (&'static str, Option<&'static str>) {
        let a = usize::try_from(self.random.below(3)).unwrap_or(0);
        let b = (a + 1 + usize::try_from(self.random.below(2)).unwrap_or(0)) % 3;
        (REGIONS[a], Some(REGIONS[b]))
    }

    async fn leader(&self) -> Result<String, ScenarioError> {
        let status = self.world.status().await?;
        status
            .at
            .leader
            .map(|leader| leader.to_string())
            .ok_or_else(|| ScenarioError::new("no leader"))
    }

    async fn holder_site(&self) -> Result<&Site, ScenarioError> {
        let status = self.world.status().await?;
        self.world
            .site(&holder(&status).ok_or_else(|| ScenarioError::new("warm/global has no holder"))?)
    }

    fn process(&self, name: &str) -> Option<ProcessStatus> {
        self.world.lab.supervisor.status().into_iter().find(|process| process.name == name)
    }

    fn starts(&self, name: &str) -> u64 {
        self.process(name).map_or(0, |process| process.starts)
    }

    async fn wait_for_restart(
        &self,
        name: &str,
        starts: u64,
    ) -> Result<ProcessStatus, ScenarioError> {
        self.world
            .wait_for(&format!("{name} running again"), RESTART_TIMEOUT, async |_| {
                let process = self.process(name).filter(|p| p.pid.is_some() && p.starts > starts);
                process.map(Some).ok_or_else(|| format!("{name} is down"))
            })
            .await
    }

    async fn kill(
        &self,
        target: &str,
        processes: Vec<String>,
    ) -> Result<InjectionResult, ScenarioError> {
        // Kill at a random point in the batch and renewal cycles.
        tokio::time::sleep(Duration::from_millis(self.random.below(1000))).await;
        let before: Vec<u64> = processes.iter().map(|name| self.starts(name)).collect();
        self.world.lab.supervisor.kill(target, KillSignal::Kill, false)?;
        self.record_kills(&processes);
        let killed = now();
        let (mut ends, mut by_signal) = (Vec::new(), true);
        for (name, starts) in processes.iter().zip(before) {
            let process = self.wait_for_restart(name, starts).await?;
            let end = process.last_end.unwrap_or_default();
            by_signal &= end == "signal 9";
            ends.push(format!("{end}, start {}", process.starts));
        }
        let text = format!("{}, all up after {}", ends.join("; "), since(killed));
        Ok(InjectionResult::new(target, by_signal, text))
    }

    /// Records the exit of each worker in `processes`, which ends the worker's leases.
    fn record_kills(&self, processes: &[String]) {
        for region in processes.iter().filter_map(|name| name.strip_prefix("worker-")) {
            self.holders.record_exit(region, false);
        }
    }

    async fn freeze_for(
        &self,
        name: &str,
        health: SocketAddr,
        span: Millis,
    ) -> Result<InjectionResult, ScenarioError> {
        self.world.lab.supervisor.freeze(name)?;
        let stopped = now();
        let (mut probes, mut responses) = (0, 0);
        while since(stopped) < span {
            probes += 1;
            responses += u32::from(health_responds(health).await);
            tokio::time::sleep(POLL_INTERVAL * 3).await;
        }
        let process = self.process(name);
        let frozen = process.as_ref().is_some_and(|p| p.state == ProcessState::Frozen);
        let sleeping = process.and_then(|p| p.pid).and_then(kernel_state) == Some('T');
        self.world.lab.supervisor.thaw(name)?;
        let text =
            format!("state T for {}, {responses} of {probes} probes succeeded", since(stopped));
        Ok(InjectionResult::new(name, frozen && sleeping && responses == 0, text))
    }

    fn change_links(&self, act: &LinkCommand) -> Result<(), ScenarioError> {
        self.world.lab.links.apply(act)?;
        Ok(())
    }

    fn heal(&self) -> Result<(), ScenarioError> {
        self.change_links(&LinkCommand::Heal { a: None, b: None, direction: Direction::Both })
    }

    /// Returns the status of the directed links between `a` and `b`, or between `a` and all regions if `b` is `None`.
    fn paths(&self, (a, b): (&str, Option<&str>), direction: Direction) -> Vec<LinkStatus> {
        let is = |from: &str, to: &str| from == a && b.is_none_or(|b| b == to);
        let all = self.world.lab.links.status().into_iter();
        all.filter(|path| match direction {
            Direction::Both => is(&path.from, &path.to) || is(&path.to, &path.from),
            Direction::AToB => is(&path.from, &path.to),
            Direction::BToA => is(&path.to, &path.from),
        })
        .collect()
    }

    fn delivered_bytes(&self, pair: (&str, Option<&str>), direction: Direction) -> u64 {
        self.paths(pair, direction).iter().map(|path| path.bytes).sum()
    }

    async fn cut(
        &self,
        (a, b): (&str, Option<&str>),
        direction: Direction,
    ) -> Result<InjectionResult, ScenarioError> {
        let (begun, was) = (now(), self.delivered_bytes((a, b), direction));
        sleep_until_elapsed(begun, Millis(600)).await;
        let flowed = self.delivered_bytes((a, b), direction) - was;
        self.change_links(&LinkCommand::Cut { a: a.into(), b: b.map(Into::into), direction })?;
        let cut = now();
        // Let the bytes that were in flight at the cut arrive before counting.
        sleep_until_elapsed(cut, Millis(100)).await;
        let at_cut = self.delivered_bytes((a, b), direction);
        sleep_until_elapsed(cut, self.fault_duration()).await;
        let leaked = self.delivered_bytes((a, b), direction) - at_cut;
        let held: u64 = self.paths((a, b), direction).iter().map(|path| path.held_bytes).sum();
        let span = since(cut);
        self.heal()?;
        let target = match (direction, b) {
            (Direction::AToB, Some(b)) => format!("{a} > {b}"),
            (_, Some(b)) => format!("{a} = {b}"),
            (_, None) => a.to_owned(),
        };
        let text =
            format!("{leaked} bytes in {span} ({flowed} in 600ms before), {held} held at the end");
        Ok(InjectionResult::new(target, flowed > 0 && leaked == 0, text))
    }

    async fn flap(&self) -> Result<InjectionResult, ScenarioError> {
        let (a, b) = self.random_region_pair();
        let cuts = || self.paths((a, b), Direction::Both).iter().map(|p| p.cuts).sum::<u64>();
        let lasted = || self.paths((a, b), Direction::Both).iter().map(|p| p.cut_ms).sum::<u64>();
        let (cuts_before, lasted_before) = (cuts(), lasted());
        for _ in 0..FLAP_COUNT {
            let act =
                LinkCommand::Cut { a: a.into(), b: b.map(Into::into), direction: Direction::Both };
            self.change_links(&act)?;
            tokio::time::sleep(Duration::from_millis(100 + self.random.below(900))).await;
            self.heal()?;
            tokio::time::sleep(Duration::from_millis(100 + self.random.below(600))).await;
        }
        let (flaps, down) = (cuts() - cuts_before, Millis((lasted() - lasted_before) / 2));
        let text = format!("down {} times, {down} in all", flaps / 2);
        Ok(InjectionResult::new(pair_name(a, b), flaps == u64::from(FLAP_COUNT) * 2, text))
    }

    async fn slow_link(&self) -> Result<InjectionResult, ScenarioError> {
        let (a, b) = self.random_region_pair();
        let usual: u64 = self.paths((a, b), Direction::Both).iter().map(|path| path.delay_us).sum();
        let slowed = usual * 3;
        let delay = |rtt_us| LinkCommand::Delay { a: a.into(), b: b.map(Into::into), rtt_us };
        self.change_links(&delay(slowed))?;
        let begun = now();
        let mut seen = 0;
        while since(begun).0 < self.ttl().0 * 2 {
            let regions = self.world.ana().regions().await.unwrap_or_default();
            let report =
                regions.into_iter().find(|r| r.region.as_str() == a).and_then(|r| r.report);
            let reach = report.and_then(|report| {
                let to = b.and_then(|b| report.control.iter().find(|(r, _)| r.as_str() == b));
                to.map(|(_, link)| link.reach)
            });
            if let Some(Reach::Up { rtt_us }) = reach {
                seen = seen.max(rtt_us);
            }
            tokio::time::sleep(POLL_INTERVAL * 2).await;
        }
        self.change_links(&delay(usual))?;
        let text = format!(
            "round trip {} ms -> {} ms, {} ms in the region's report",
            usual / 1000,
            slowed / 1000,
            seen / 1000
        );
        Ok(InjectionResult::new(pair_name(a, b), seen >= slowed, text))
    }

    fn require_namespaces(&self) -> Result<&Namespaces, ScenarioError> {
        self.namespaces.ok_or_else(|| ScenarioError::new("network namespaces are not available"))
    }

    /// Returns the ports that region `from` connects to, as an nftables set. An empty `purposes` selects all ports.
    fn ports(&self, from: &str, to: Option<&str>, purposes: &[&str]) -> String {
        let routes = self.world.lab.routes.iter().filter(|route| {
            route.from == from
                && to.is_none_or(|to| route.to == to)
                && (purposes.is_empty() || purposes.contains(&route.purpose.as_str()))
        });
        let ports: Vec<String> = routes.map(|route| route.listen.port().to_string()).collect();
        format!("{{ {} }}", ports.join(", "))
    }

    async fn drop_link_packets(&self) -> Result<InjectionResult, ScenarioError> {
        let (a, b) = self.random_region_pair();
        let namespaces = self.require_namespaces()?;
        let some = format!("numgen random mod 100 < {PACKET_LOSS_PERCENT}");
        for (from, to) in [(Some(a), b), (b, Some(a))] {
            let Some(from) = from else { continue };
            let ports = self.ports(from, to, &[]);
            let matches =
                [format!("tcp dport {ports} {some}"), format!("tcp sport {ports} {some}")];
            namespaces.drop_packets(from, FIREWALL_TABLE, &matches)?;
        }
        let begun = now();
        sleep_until_elapsed(begun, Millis(self.ttl().0 * 2)).await;
        let mut lost = 0;
        for region in [Some(a), b].into_iter().flatten() {
            lost += namespaces.stop_dropping_packets(region, FIREWALL_TABLE)?;
        }
        let text = format!("{lost} packets of {PACKET_LOSS_PERCENT} % lost in {}", since(begun));
        Ok(InjectionResult::new(pair_name(a, b), lost > 0, text))
    }

    async fn cut_node_from_peers(&self) -> Result<InjectionResult, ScenarioError> {
        let (site, namespaces) = (self.random_site(), self.require_namespaces()?);
        let ports = self.ports(site.name, None, &["raft"]);
        let own = site.node_raft.port();
        let matches = [
            format!("tcp dport {ports}"),
            format!("tcp sport {ports}"),
            format!("tcp dport {own}"),
            format!("tcp sport {own}"),
        ];
        namespaces.drop_packets(site.name, FIREWALL_TABLE, &matches)?;
        let (reported_after, span) = self.watch_partition_mode(site.node_health).await;
        let lost = namespaces.stop_dropping_packets(site.name, FIREWALL_TABLE)?;
        let text = format!(
            "{lost} packets dropped in {span}, {}",
            describe_partition_mode(reported_after)
        );
        Ok(InjectionResult::new(
            site.node_process_name(),
            lost > 0 && reported_after.is_some(),
            text,
        ))
    }

    async fn cut_worker_from_nodes(
        &self,
        kind: FaultKind,
    ) -> Result<InjectionResult, ScenarioError> {
        let (site, namespaces) = (self.holder_site().await?, self.require_namespaces()?);
        self.outages.begin(site.name, kind.name());
        let ports = self.ports(site.name, None, &["api"]);
        let (own, at) = (site.node_api.port(), site.node_api.ip());
        let matches = [
            format!("tcp dport {ports}"),
            format!("tcp sport {ports}"),
            // Match only traffic within the region, so that users can still reach the node.
            format!("ip saddr {at} ip daddr {at} tcp dport {own}"),
            format!("ip saddr {at} ip daddr {at} tcp sport {own}"),
        ];
        namespaces.drop_packets(site.name, FIREWALL_TABLE, &matches)?;
        let (reported_after, span) = self.watch_partition_mode(site.worker_health).await;
        let lost = namespaces.stop_dropping_packets(site.name, FIREWALL_TABLE)?;
        let text = format!(
            "{lost} packets dropped in {span}, {}",
            describe_partition_mode(reported_after)
        );
        Ok(InjectionResult::new(
            site.worker_process_name(),
            lost > 0 && reported_after.is_some(),
            text,
        ))
    }

    /// Polls a process for the duration of a fault. Returns when it first reported partition mode, and the total time.
    async fn watch_partition_mode(&self, health: SocketAddr) -> (Option<Millis>, Millis) {
        let (begun, span) = (now(), Millis(self.fault_duration().0 + self.ttl().0));
        let mut reported_after = None;
        while since(begun) < span {
            let state = http::get::<PartitionState>(health, "/partition", HEALTH_TIMEOUT).await;
            if reported_after.is_none() && state.is_ok_and(|state| state.partition_mode) {
                reported_after = Some(since(begun));
            }
            tokio::time::sleep(POLL_INTERVAL * 2).await;
        }
        (reported_after, since(begun))
    }

    async fn unplug(&self, kind: FaultKind) -> Result<InjectionResult, ScenarioError> {
        let (site, namespaces) = (self.random_site(), self.require_namespaces()?);
        self.outages.begin(site.name, kind.name());
        namespaces.set_link_up(site.name, false)?;
        let begun = now();
        let (mut probes, mut responses) = (0, 0);
        while since(begun) < self.fault_duration() {
            for health in [site.node_health, site.worker_health] {
                probes += 1;
                responses += u32::from(health_responds(health).await);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        namespaces.set_link_up(site.name, true)?;
        let text =
            format!("unplugged for {}, {responses} of {probes} probes succeeded", since(begun));
        Ok(InjectionResult::new(site.name, responses == 0, text))
    }

    async fn transfer_leadership(&self) -> Result<InjectionResult, ScenarioError> {
        let leader = self.leader().await?;
        let others: Vec<&str> = REGIONS.into_iter().filter(|region| *region != leader).collect();
        let to = others[usize::try_from(self.random.below(2)).unwrap_or(0)];
        let begun = now();
        let args = ["cluster", "transfer-leader", "--to", to];
        self.world.run_cli(self.world.ana(), &args, &[0]).await?;
        let leads = self
            .world
            .wait_for("the new leader", RESTART_TIMEOUT, async |world| {
                let status = world.ana().status().await?;
                let leader = status.at.leader.map_or(String::new(), |leader| leader.to_string());
                if leader == to { Ok(Some(())) } else { Err(format!("{leader} leads")) }
            })
            .await;
        let text = format!("{leader} -> {to} in {}", since(begun));
        Ok(InjectionResult::new(to, leads.is_ok(), text))
    }

    async fn switch_over(&self) -> Result<InjectionResult, ScenarioError> {
        let from = self.holder_site().await?.name;
        let others: Vec<&str> = REGIONS.into_iter().filter(|region| *region != from).collect();
        let to = others[usize::try_from(self.random.below(2)).unwrap_or(0)];
        let begun = now();
        let id = self.world.request_switchover(to).await?;
        let ended = self.world.wait_for_promotion_end(id, Millis::secs(120)).await?;
        let done = ended.promotion.state == State::Ended(Outcome::Done);
        let text = format!("{id} {from} -> {to}: {:?} in {}", ended.promotion.state, since(begun));
        Ok(InjectionResult::new(to, done, text))
    }

    async fn rolling_restart(&self, kind: FaultKind) -> Result<InjectionResult, ScenarioError> {
        let sites = &self.world.lab.sites;
        let nodes = sites.iter().map(|site| (site.node_process_name(), site, false));
        let workers = sites.iter().map(|site| (site.worker_process_name(), site, true));
        let (begun, mut clean, mut ends) = (now(), true, Vec::new());
        for (name, site, worker) in nodes.chain(workers) {
            if worker {
                self.outages.begin(site.name, kind.name());
            }
            let starts = self.starts(&name);
            self.world.lab.supervisor.kill(&name, KillSignal::Term, false)?;
            if worker {
                self.holders.record_exit(site.name, true);
            }
            let process = self.wait_for_restart(&name, starts).await?;
            let end = process.last_end.unwrap_or_default();
            clean &= end == "exit 0";
            ends.push(end);
            let health = if worker { site.worker_health } else { site.node_health };
            self.world
                .wait_for(&format!("{name} responding"), RESTART_TIMEOUT, async |world| {
                    let state = world.partition(health).await?;
                    if state.partition_mode { Err("no quorum".to_owned()) } else { Ok(Some(())) }
                })
                .await?;
        }
        let text = format!("{} in {}", ends.join(", "), since(begun));
        Ok(InjectionResult::new("3 nodes, 3 workers", clean, text))
    }

    fn shim(&self) -> Result<&TimeShim, ScenarioError> {
        self.shim.ok_or_else(|| ScenarioError::new("the time shim is not available"))
    }

    fn disks(&self) -> Result<&Disks, ScenarioError> {
        self.disks.ok_or_else(|| ScenarioError::new("the small disks are not mounted"))
    }

    fn random_process(&self) -> String {
        let site = self.random_site();
        if self.random.below(2) == 0 {
            site.node_process_name()
        } else {
            site.worker_process_name()
        }
    }

    /// Steps a follower's wall clock forward or backward, and later restores it.
    async fn shift_wall_clock(&self) -> Result<InjectionResult, ScenarioError> {
        let (leader, shim) = (self.leader().await?, self.shim()?);
        let others: Vec<&Site> =
            self.world.lab.sites.iter().filter(|site| site.name != leader).collect();
        let site = others[usize::try_from(self.random.below(2)).unwrap_or(0)];
        let by = i64::try_from(1000 + self.random.below(3000)).unwrap_or(1000);
        let by = if self.random.below(2) == 0 { by } else { -by };
        let name = site.node_process_name();
        shim.set_clock(&name, 0, by)?;
        let (begun, mut seen) = (now(), 0_i64);
        while since(begun) < self.fault_duration() || since(begun) < OFFSET_REPORT_DELAY {
            let regions = self.world.ana().regions().await.unwrap_or_default();
            let others = regions.iter().filter(|region| region.region.as_str() != site.name);
            let reports = others.filter_map(|region| region.report.as_ref());
            let measured = reports.filter_map(|r| r.offsets.get(site.name).map(|o| o.ms));
            // Use the smaller of the offsets that the two other regions measure.
            let offset = measured.min_by_key(|offset| offset.abs()).unwrap_or(0);
            if (offset - by).abs() < (seen - by).abs() {
                seen = offset;
            }
            tokio::time::sleep(POLL_INTERVAL * 3).await;
        }
        shim.set_clock(&name, 0, 0)?;
        let text =
            format!("by {by} ms for {}, {seen} ms in the other regions' reports", since(begun));
        Ok(InjectionResult::new(name, (seen - by).abs() < by.abs() / 2, text))
    }

    /// Makes a process's clock run fast or slow, at a rate that leases tolerate and the process cannot detect.
    async fn drift_clock(&self) -> Result<InjectionResult, ScenarioError> {
        let (name, shim) = (self.random_process(), self.shim()?);
        let ppm = if self.random.below(2) == 0 { CLOCK_DRIFT_PPM } else { -CLOCK_DRIFT_PPM };
        let (before, read) = (shim.ahead_ms(&name), shim.clock_reads(&name)?);
        shim.set_clock(&name, ppm, 0)?;
        let begun = now();
        sleep_until_elapsed(begun, Millis(self.ttl().0 * 3)).await;
        shim.set_clock(&name, 0, 0)?;
        let gained = shim.ahead_ms(&name) - before;
        let reads = shim.clock_reads(&name)? - read;
        let text = format!("{ppm} ppm for {}: {gained} ms, {reads} readings", since(begun));
        Ok(InjectionResult::new(name, gained != 0 && reads > 0, text))
    }

    async fn slow_syncs(&self) -> Result<InjectionResult, ScenarioError> {
        let (name, shim) = (self.random_process(), self.shim()?);
        let by = 50 + self.random.below(450);
        let before = shim.delayed_syncs(&name)?;
        shim.slow_syncs(&name, by)?;
        let begun = now();
        sleep_until_elapsed(begun, self.fault_duration()).await;
        shim.slow_syncs(&name, 0)?;
        let slowed = shim.delayed_syncs(&name)? - before;
        let text = format!("{slowed} syncs took {by} ms longer in {}", since(begun));
        Ok(InjectionResult::new(name, slowed > 0, text))
    }

    /// Fills a process's disk. A worker preallocates its files and may not notice, so a process that logs no error is
    /// killed and must restart on the full disk.
    async fn fill_disk(&self, disk: &Disk) -> Result<InjectionResult, ScenarioError> {
        let named = || self.world.log_of(&disk.process).matches(DISK_FULL).count();
        let (starts, named_before) = (self.starts(&disk.process), named());
        disk.fill()?;
        let (begun, span) = (now(), self.fault_duration());
        let (mut full, mut killed, mut reported) = (true, false, false);
        while since(begun) < span {
            tokio::time::sleep(POLL_INTERVAL * 3).await;
            // Refill any space that the process freed by exiting.
            disk.fill()?;
            full &= disk.free_bytes()? < 4096;
            let regions = self.world.ana().regions().await.unwrap_or_default();
            reported |= regions
                .into_iter()
                .filter(|region| region.region.as_str() == disk.site.name)
                .any(|region| region.report.is_some_and(|r| r.disk == DiskState::Full));
            if !killed && since(begun).0 > span.0 / 2 && named() == named_before {
                self.world.lab.supervisor.kill(&disk.process, KillSignal::Kill, false)?;
                self.record_kills(std::slice::from_ref(&disk.process));
                killed = true;
            }
        }
        disk.clear()?;
        let ends = self.starts(&disk.process) - starts;
        let named = named() - named_before;
        let text = format!(
            "full for {}{}; exited {ends} times, logged the error {named} times, reported: {reported}",
            since(begun),
            if killed { ", killed meanwhile" } else { "" },
        );
        let had_effect = named > 0 || reported || ends > 0;
        Ok(InjectionResult::new(disk.process.clone(), full && had_effect, text))
    }

    /// Kills the holder's region, and keeps it down until the approved failover has moved the scope.
    async fn lose_region(&self, kind: FaultKind) -> Result<InjectionResult, ScenarioError> {
        let site = self.holder_site().await?;
        self.outages.begin(site.name, kind.name());
        self.world.lab.supervisor.kill(site.name, KillSignal::Kill, true)?;
        self.record_kills(&[site.worker_process_name()]);
        let lost = now();
        let timeout = Millis(self.world.options.detection().0 + 60_000);
        let moved = self
            .world
            .wait_for("a new holder", timeout, async |world| {
                let status = world.ana().status().await?;
                match holder(&status) {
                    Some(holder) if holder != site.name => Ok(Some(holder)),
                    _ => Err("no other region holds the scope".to_owned()),
                }
            })
            .await;
        self.world.lab.supervisor.start_again(site.name)?;
        Ok(match moved {
            Ok(to) => InjectionResult::new(
                site.name,
                true,
                format!("{to} holds the scope {} later", since(lost)),
            ),
            Err(error) => InjectionResult::new(site.name, false, error.to_string()),
        })
    }
}

fn describe_partition_mode(reported_after: Option<Millis>) -> String {
    match reported_after {
        Some(after) => format!("partition_mode after {after}"),
        None => "partition_mode never reported".to_owned(),
    }
}

fn pair_name(a: &str, b: Option<&str>) -> String {
    format!("{a} = {}", b.unwrap_or("all"))
}

fn holder(status: &Status) -> Option<String> {
    scope_of(status, &warm_scope())?.holder.as_ref().map(ToString::to_string)
}

async fn health_responds(health: SocketAddr) -> bool {
    http::get::<PartitionState>(health, "/partition", HEALTH_TIMEOUT).await.is_ok()
}

/// Returns a process's state letter from `/proc/PID/stat`.
fn kernel_state(pid: i32) -> Option<char> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.chars().next()
}
