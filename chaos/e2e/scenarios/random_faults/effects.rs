//! Fault injections that pick a random target, keep the fault active for a while, and measure its effect.
//!
//! Every injection returns evidence of its effect, because a fault without an effect tests nothing. The caller must
//! undo the fault afterwards.

use crate::faults::Trial;
use crate::world::{Disk, HEALTH_TIMEOUT, World, is_done, is_partitioned};
use cryptorun_core::model::report::DiskState;
use cryptorun_core::types::link_stats::Reach;
use cryptorun_core::types::time::{Millis, Timing};
use cryptorun_lab::demo::stages::holder_of;
use cryptorun_lab::demo::{REGIONS, Site};
use cryptorun_lab::probe::{
    OrFail, POLL_INTERVAL, Result, ensure, now, since, sleep_until_elapsed, wait_for,
};
use cryptorun_lab::protocol::{Direction, KillSignal, ProcessState, ProcessStatus};
use cryptorun_lab::wan::RouteSettings;
use cryptorun_platform::random::Random;
use std::fmt::Display;
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::sleep;

/// How long to wait for a process to restart, or for a leadership transfer to complete.
const RESTART_TIMEOUT: Millis = Millis::secs(30);
/// A short timeout is enough, because health endpoints respond from memory.
const PROBE_TIMEOUT: Duration = Duration::from_millis(400);
const PACKET_LOSS_PERCENT: u32 = 25;
const FLAP_COUNT: u64 = 6;
/// The text of `ENOSPC`, searched for anywhere in a process's log.
const DISK_FULL: &str = "No space left on device";
/// A clock rate error just below the 1 % that leases tolerate.
const CLOCK_DRIFT_PPM: i64 = 9000;
/// How long it takes for a clock offset to appear in the regions' health reports.
const OFFSET_REPORT_DELAY: Millis = Millis::secs(8);

/// The measured effect of one injection.
pub struct FaultEffect {
    pub target: String,
    pub is_observed: bool,
    pub evidence: String,
}

impl FaultEffect {
    fn new(target: impl Into<String>, is_observed: bool, evidence: String) -> Self {
        Self { target: target.into(), is_observed, evidence }
    }
}

pub async fn kill_node(Trial { world, .. }: &Trial<'_>) -> Result<FaultEffect> {
    kill(world, &random_site(world).node_process_name()).await
}

pub async fn kill_leader(Trial { world, .. }: &Trial<'_>) -> Result<FaultEffect> {
    kill(world, &world.leader().await?.node_process_name()).await
}

pub async fn kill_worker(trial: &Trial<'_>) -> Result<FaultEffect> {
    kill(trial.world, &begin_random_outage(trial).worker_process_name()).await
}

pub async fn kill_region(trial: &Trial<'_>) -> Result<FaultEffect> {
    kill(trial.world, begin_random_outage(trial).name).await
}

pub async fn freeze_node(Trial { world, .. }: &Trial<'_>) -> Result<FaultEffect> {
    let site = random_site(world);
    freeze(world, &site.node_process_name(), site.node_health, ttl_ms(world)).await
}

pub async fn freeze_holder(trial @ Trial { world, holder, .. }: &Trial<'_>) -> Result<FaultEffect> {
    trial.begin_outage(holder);
    freeze(world, &holder.worker_process_name(), holder.worker_health, ttl_ms(world) * 3 / 2).await
}

pub async fn cut_link(trial: &Trial<'_>, direction: Direction) -> Result<FaultEffect> {
    let (a, b) = random_link(trial.world);
    cut(trial.world, a, Some(b), direction).await
}

pub async fn isolate_region(trial: &Trial<'_>) -> Result<FaultEffect> {
    cut(trial.world, begin_random_outage(trial).name, None, Direction::Both).await
}

pub async fn flap_link(Trial { world, .. }: &Trial<'_>) -> Result<FaultEffect> {
    let (a, b) = random_link(world);
    let cuts = || world.sum_over_links(a, Some(b), Direction::Both, |link| link.cuts);
    let cut_ms = || world.sum_over_links(a, Some(b), Direction::Both, |link| link.cut_ms);
    let (cuts_before, cut_ms_before) = (cuts(), cut_ms());
    for _ in 0..FLAP_COUNT {
        world.cut(a, Some(b), Direction::Both)?;
        sleep(Duration::from_millis(100 + world.random.below(900))).await;
        world.heal()?;
        sleep(Duration::from_millis(100 + world.random.below(600))).await;
    }
    let (flaps, down) = (cuts() - cuts_before, Millis((cut_ms() - cut_ms_before) / 2));
    let text = format!("down {} times, {down} in all", flaps / 2);
    Ok(FaultEffect::new(format!("{a} = {b}"), flaps == FLAP_COUNT * 2, text))
}

pub async fn slow_link(Trial { world, .. }: &Trial<'_>) -> Result<FaultEffect> {
    let (a, b) = random_link(world);
    let usual = world.sum_over_links(a, Some(b), Direction::Both, |link| link.delay_us);
    let (slowed, begun, mut seen) = (usual * 3, now(), 0);
    world.set_round_trip(a, b, slowed)?;
    while since(begun).0 < ttl_ms(world) * 2 {
        let regions = world.ana().regions().await.unwrap_or_default();
        let report = regions.into_iter().find(|r| r.region.as_str() == a).and_then(|r| r.report);
        let link = report.and_then(|it| it.control.into_iter().find(|(to, _)| to.as_str() == b));
        if let Some(Reach::Up { rtt_us }) = link.map(|(_, link)| link.reach) {
            seen = seen.max(rtt_us);
        }
        sleep(POLL_INTERVAL * 2).await;
    }
    let [from, to, reported] = [usual, slowed, seen].map(|us| us / 1000);
    let text = format!("round trip {from} ms -> {to} ms, {reported} ms in the region's report");
    Ok(FaultEffect::new(format!("{a} = {b}"), seen >= slowed, text))
}

pub async fn lose_packets(Trial { world, .. }: &Trial<'_>) -> Result<FaultEffect> {
    let (a, b) = random_link(world);
    for (from, to) in [(a, b), (b, a)] {
        let matches = match_routes(world, |route| route.from == from && route.to == to);
        let some = matches.map(|it| format!("{it} numgen random mod 100 < {PACKET_LOSS_PERCENT}"));
        world.drop_packets(from, &some)?;
    }
    let (begun, namespaces) = (now(), world.namespaces()?);
    sleep(Duration::from_millis(ttl_ms(world) * 2)).await;
    let lost = namespaces.dropped_packets(a)? + namespaces.dropped_packets(b)?;
    let text = format!("{lost} packets of {PACKET_LOSS_PERCENT} % lost in {}", since(begun));
    Ok(FaultEffect::new(format!("{a} = {b}"), lost > 0, text))
}

/// Drops the Raft traffic of one node, and nothing else.
pub async fn cut_raft_traffic(Trial { world, .. }: &Trial<'_>) -> Result<FaultEffect> {
    let site = random_site(world);
    let outgoing = match_routes(world, |route| route.from == site.name && route.purpose == "raft");
    world.drop_packets(site.name, &[outgoing, match_ports(site.node_raft.port())].concat())?;
    watch_partition_mode(world, site, site.node_process_name(), site.node_health).await
}

/// Drops the traffic between the holder's worker and all nodes, and nothing else.
pub async fn cut_worker_from_nodes(
    trial @ Trial { world, holder: site, .. }: &Trial<'_>,
) -> Result<FaultEffect> {
    trial.begin_outage(site);
    let remote = match_routes(world, |route| route.from == site.name && route.purpose == "api");
    // Match only traffic within the region, so that users can still reach the node.
    let (ip, port) = (site.node_api.ip(), site.node_api.port());
    let local = match_ports(port).map(|it| format!("ip saddr {ip} ip daddr {ip} {it}"));
    world.drop_packets(site.name, &[remote, local].concat())?;
    watch_partition_mode(world, site, site.worker_process_name(), site.worker_health).await
}

pub async fn unplug_region(trial: &Trial<'_>) -> Result<FaultEffect> {
    let site = begin_random_outage(trial);
    trial.world.unplug(site.name)?;
    let (begun, mut probes, mut responses) = (now(), 0, 0);
    while since(begun) < fault_duration(trial.world) {
        for health in [site.node_health, site.worker_health] {
            probes += 1;
            responses += u32::from(is_partitioned(health, PROBE_TIMEOUT).await.is_ok());
        }
        sleep(POLL_INTERVAL).await;
    }
    let text = format!("unplugged for {}, {responses} of {probes} probes succeeded", since(begun));
    Ok(FaultEffect::new(site.name, responses == 0, text))
}

pub async fn transfer_leadership(Trial { world, .. }: &Trial<'_>) -> Result<FaultEffect> {
    let from = world.leader().await?.name;
    let (to, begun) = (random_other_site(world, from)?.name, now());
    world.run_cli(&["cluster", "transfer-leader", "--to", to], &[0]).await?;
    let leads = wait_for("the new leader", RESTART_TIMEOUT, async || {
        let leader = world.ana().status().await?.at.leader.or_fail("no leader")?;
        ensure(leader.as_str() == to, format!("{leader} leads"))
    });
    Ok(FaultEffect::new(to, leads.await.is_ok(), format!("{from} -> {to} in {}", since(begun))))
}

pub async fn switch_over(Trial { world, holder, .. }: &Trial<'_>) -> Result<FaultEffect> {
    let (from, to, begun) = (holder.name, random_other_site(world, holder.name)?.name, now());
    let id = world.request_switchover(to).await?;
    let ended = world.wait_for_promotion_end(id, Millis::secs(120)).await?;
    let text = format!("{id} {from} -> {to}: {:?} in {}", ended.state, since(begun));
    Ok(FaultEffect::new(to, is_done(&ended), text))
}

pub async fn rolling_restart(trial @ Trial { world, .. }: &Trial<'_>) -> Result<FaultEffect> {
    let sites = &world.lab.sites;
    let nodes = sites.iter().map(|it| (it.node_process_name(), it.node_health, None));
    let workers = sites.iter().map(|it| (it.worker_process_name(), it.worker_health, Some(it)));
    let (begun, mut ends) = (now(), Vec::new());
    for (name, health, outage) in nodes.chain(workers) {
        if let Some(site) = outage {
            trial.begin_outage(site);
        }
        ends.extend(restart(world, &name, KillSignal::Term).await?);
        wait_for(&format!("{name} responding"), RESTART_TIMEOUT, async || {
            ensure(!is_partitioned(health, HEALTH_TIMEOUT).await?, "no quorum")
        })
        .await?;
    }
    let text = format!("{} in {}", ends.join(", "), since(begun));
    Ok(FaultEffect::new("3 nodes, 3 workers", ends.iter().all(|end| end == "exit 0"), text))
}

/// Kills the holder's region, and keeps it down until the approved failover has moved the scope.
pub async fn lose_region(trial @ Trial { world, holder, .. }: &Trial<'_>) -> Result<FaultEffect> {
    trial.begin_outage(holder);
    world.kill_and_keep_down(holder.name, KillSignal::Kill)?;
    let (lost, timeout) = (now(), Millis(world.options.detection_time().0 + 60_000));
    let moved = wait_for("a new holder", timeout, async || {
        let status = world.ana().status().await?;
        let to = holder_of(&status, &trial.scope).filter(|to| *to != holder.name);
        let to = to.or_fail("no other region holds the scope")?;
        Ok(format!("{to} holds the scope {} later", since(lost)))
    });
    let moved = moved.await;
    Ok(FaultEffect::new(holder.name, moved.is_ok(), moved.unwrap_or_else(|it| it.to_string())))
}

/// Steps a follower's wall clock forward or backward.
pub async fn shift_wall_clock(Trial { world, .. }: &Trial<'_>) -> Result<FaultEffect> {
    let site = random_other_site(world, world.leader().await?.name)?;
    let by = (1000 + world.random.below(3000)).cast_signed() * random_sign(world);
    world.skew_clock(&site.node_process_name(), 0, by)?;
    let (begun, mut seen) = (now(), 0_i64);
    while since(begun) < fault_duration(world) || since(begun) < OFFSET_REPORT_DELAY {
        let regions = world.ana().regions().await.unwrap_or_default();
        let others = regions.iter().filter(|region| region.region.as_str() != site.name);
        let reports = others.filter_map(|region| region.report.as_ref());
        let measured = reports.filter_map(|r| r.offsets.get(site.name).map(|o| o.ms));
        // Use the smaller of the clock offsets that the two other regions measure.
        let offset = measured.min_by_key(|offset| offset.abs()).unwrap_or(0);
        if (offset - by).abs() < (seen - by).abs() {
            seen = offset;
        }
        sleep(POLL_INTERVAL * 3).await;
    }
    let text = format!("by {by} ms for {}, {seen} ms in the other regions' reports", since(begun));
    Ok(FaultEffect::new(site.node_process_name(), (seen - by).abs() < by.abs() / 2, text))
}

/// Makes a process's clock run fast or slow, at a rate that leases tolerate and the process cannot detect.
pub async fn drift_clock(Trial { world, .. }: &Trial<'_>) -> Result<FaultEffect> {
    let (name, shim) = (random_process(world), world.shim()?);
    let ppm = CLOCK_DRIFT_PPM * random_sign(world);
    let (ahead_before, reads_before, begun) =
        (shim.ahead_ms(&name), shim.clock_reads(&name)?, now());
    world.skew_clock(&name, ppm, 0)?;
    sleep(Duration::from_millis(ttl_ms(world) * 3)).await;
    let gained = shim.ahead_ms(&name) - ahead_before;
    let reads = shim.clock_reads(&name)? - reads_before;
    let text = format!("{ppm} ppm for {}: {gained} ms, {reads} readings", since(begun));
    Ok(FaultEffect::new(name, gained != 0 && reads > 0, text))
}

pub async fn slow_syncs(Trial { world, .. }: &Trial<'_>) -> Result<FaultEffect> {
    let (name, shim) = (random_process(world), world.shim()?);
    let (by, before, begun) = (50 + world.random.below(450), shim.delayed_syncs(&name)?, now());
    world.slow_syncs(&name, by)?;
    sleep(fault_duration(world).to_duration()).await;
    let slowed = shim.delayed_syncs(&name)? - before;
    let text = format!("{slowed} syncs took {by} ms longer in {}", since(begun));
    Ok(FaultEffect::new(name, slowed > 0, text))
}

pub async fn fill_node_disk(Trial { world, .. }: &Trial<'_>) -> Result<FaultEffect> {
    fill_disk(world, &world.disks()?.node).await
}

pub async fn fill_worker_disk(trial: &Trial<'_>) -> Result<FaultEffect> {
    let disk = &trial.world.disks()?.worker;
    trial.begin_outage(&disk.site);
    fill_disk(trial.world, disk).await
}

/// Fills a process's disk. A worker preallocates its files and may not notice, so a process that logs no error is
/// killed and must restart on the full disk.
async fn fill_disk(world: &World, disk: &Disk) -> Result<FaultEffect> {
    let errors = || world.log_of(&disk.process).matches(DISK_FULL).count();
    let starts = || world.process(&disk.process).map_or(0, |process| process.starts);
    let (starts_before, errors_before) = (starts(), errors());
    world.fill_disk(disk)?;
    let (begun, span) = (now(), fault_duration(world));
    let (mut full, mut killed, mut reported) = (true, false, false);
    while since(begun) < span {
        sleep(POLL_INTERVAL * 3).await;
        // Refill any space that the process freed by exiting.
        disk.fill()?;
        full &= disk.free_bytes()? < 4096;
        let mut regions = world.ana().regions().await.unwrap_or_default().into_iter();
        let report =
            regions.find(|it| it.region.as_str() == disk.site.name).and_then(|it| it.report);
        reported |= report.is_some_and(|report| report.disk == DiskState::Full);
        if !killed && since(begun).0 > span.0 / 2 && errors() == errors_before {
            world.kill(&disk.process, KillSignal::Kill)?;
            killed = true;
        }
    }
    let (exits, logged) = (starts() - starts_before, errors() - errors_before);
    let text = format!(
        "full for {}{}; exited {exits} times, logged the error {logged} times, reported: {reported}",
        since(begun),
        if killed { ", killed meanwhile" } else { "" },
    );
    Ok(FaultEffect::new(&disk.process, full && (logged > 0 || reported || exits > 0), text))
}

async fn kill(world: &World, target: &str) -> Result<FaultEffect> {
    // Wait for a random time, so that the kill hits a random point in the cycles of batch writes and lease renewals.
    sleep(Duration::from_millis(world.random.below(1000))).await;
    let (killed, ends) = (now(), restart(world, target, KillSignal::Kill).await?);
    let text = format!("{}, all up after {}", ends.join("; "), since(killed));
    Ok(FaultEffect::new(target, ends.iter().all(|end| end == "signal 9"), text))
}

/// Kills a process or a region, and waits until it runs again. Returns how each process ended.
async fn restart(world: &World, target: &str, signal: KillSignal) -> Result<Vec<String>> {
    let mut ends = Vec::new();
    for ProcessStatus { name, starts, .. } in world.kill(target, signal)? {
        let event = format!("{name} running again");
        let restarted = wait_for(&event, RESTART_TIMEOUT, async || {
            world.process(&name).filter(|p| p.pid.is_some() && p.starts > starts).or_fail("down")
        });
        ends.push(restarted.await?.last_end.unwrap_or_default());
    }
    Ok(ends)
}

/// Freezes a process for `min_ms` plus a random part of a lease's duration.
async fn freeze(world: &World, name: &str, health: SocketAddr, min_ms: u64) -> Result<FaultEffect> {
    let span = Millis(min_ms + world.random.below(ttl_ms(world)));
    world.freeze(name)?;
    let (stopped, mut probes, mut responses) = (now(), 0, 0);
    while since(stopped) < span {
        probes += 1;
        responses += u32::from(is_partitioned(health, PROBE_TIMEOUT).await.is_ok());
        sleep(POLL_INTERVAL * 3).await;
    }
    let frozen = world.process(name).filter(|it| it.state == ProcessState::Frozen);
    let is_stopped = frozen.and_then(|it| kernel_state(it.pid?)) == Some('T');
    let text = format!("state T for {}, {responses} of {probes} probes succeeded", since(stopped));
    Ok(FaultEffect::new(name, is_stopped && responses == 0, text))
}

async fn cut(world: &World, a: &str, b: Option<&str>, direction: Direction) -> Result<FaultEffect> {
    let delivered = || world.sum_over_links(a, b, direction, |link| link.bytes);
    let before = delivered();
    sleep(Duration::from_millis(600)).await;
    let flowed = delivered() - before;
    world.cut(a, b, direction)?;
    let cut_at = now();
    // Let the bytes that were in flight at the cut arrive before counting.
    sleep(Duration::from_millis(100)).await;
    let at_cut = delivered();
    sleep_until_elapsed(cut_at, fault_duration(world)).await;
    let (leaked, span) = (delivered() - at_cut, since(cut_at));
    let held = world.sum_over_links(a, b, direction, |link| link.held_bytes);
    let sign = if direction == Direction::AToB { '>' } else { '=' };
    let target = b.map_or(a.to_owned(), |b| format!("{a} {sign} {b}"));
    let text =
        format!("{leaked} bytes in {span} ({flowed} in 600ms before), {held} held at the end");
    Ok(FaultEffect::new(target, flowed > 0 && leaked == 0, text))
}

/// Polls the health endpoint of a process whose packets are being dropped. The fault counts as effective if the process
/// reports partition mode.
async fn watch_partition_mode(
    world: &World,
    site: &Site,
    process: String,
    health: SocketAddr,
) -> Result<FaultEffect> {
    let (begun, span) = (now(), Millis(fault_duration(world).0 + ttl_ms(world)));
    let mut reported_after = None;
    while since(begun) < span {
        if is_partitioned(health, PROBE_TIMEOUT).await.unwrap_or(false) {
            reported_after.get_or_insert(since(begun));
        }
        sleep(POLL_INTERVAL * 2).await;
    }
    let lost = world.namespaces()?.dropped_packets(site.name)?;
    let when = reported_after.map_or("never reported".to_owned(), |it| format!("after {it}"));
    let text = format!("{lost} packets dropped in {}, partition_mode {when}", since(begun));
    Ok(FaultEffect::new(process, lost > 0 && reported_after.is_some(), text))
}

/// Returns the nftables expressions that match TCP traffic to and from the relays of the selected routes.
fn match_routes(world: &World, is_selected: impl Fn(&&RouteSettings) -> bool) -> [String; 2] {
    let routes = world.lab.routes.iter().filter(is_selected);
    let ports: Vec<String> = routes.map(|route| route.listen.port().to_string()).collect();
    match_ports(format!("{{ {} }}", ports.join(", ")))
}

fn match_ports(ports: impl Display) -> [String; 2] {
    [format!("tcp dport {ports}"), format!("tcp sport {ports}")]
}

/// Returns the duration of a lease.
fn ttl_ms(world: &World) -> u64 {
    Timing::of(world.options.profile()).ttl.0
}

/// Returns a random fault duration: longer than a lease, but well below the failure detection time.
fn fault_duration(world: &World) -> Millis {
    Millis(ttl_ms(world) + 1000 + world.random.below(ttl_ms(world)))
}

fn random_site(world: &World) -> &Site {
    &world.lab.sites[world.random.below(3) as usize]
}

/// Picks a random site, and records that its worker is about to become unavailable.
fn begin_random_outage<'a>(trial: &Trial<'a>) -> &'a Site {
    let site = random_site(trial.world);
    trial.begin_outage(site);
    site
}

fn random_other_site<'a>(world: &'a World, region: &str) -> Result<&'a Site> {
    world.lab.other_sites(region).nth(world.random.below(2) as usize).or_fail("too few regions")
}

fn random_link(world: &World) -> (&'static str, &'static str) {
    let a = world.random.below(3) as usize;
    (REGIONS[a], REGIONS[(a + 1 + world.random.below(2) as usize) % 3])
}

fn random_process(world: &World) -> String {
    let site = random_site(world);
    if world.random.below(2) == 0 { site.node_process_name() } else { site.worker_process_name() }
}

fn random_sign(world: &World) -> i64 {
    if world.random.below(2) == 0 { 1 } else { -1 }
}

/// Returns a process's state letter from `/proc/PID/stat`.
fn kernel_state(pid: i32) -> Option<char> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.chars().next()
}
