//! Tests the connections between nodes: this node pings every other node once a second.

use crate::peer_rpc::{self, PeerReply, PeerRequest};
use crate::service::Service;
use crate::views::is_clock_wrong;
use cryptorun_core::types::clock_offset::{Offset, OffsetFilter};
use cryptorun_core::types::link_stats::{Path, PathMonitor};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Millis;
use cryptorun_platform::clock::{BootTime, Clock};
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A probe that takes longer has failed; the longest supported round trip is 300 ms.
const PROBE_TIMEOUT: Duration = Duration::from_millis(900);

/// The probe state of each other node, by node id.
#[derive(Default)]
pub(super) struct Probes(BTreeMap<u64, PeerProbe>);

#[derive(Default)]
struct PeerProbe {
    monitor: PathMonitor,
    clock: OffsetFilter,
    /// The nodes that had recently probed this peer, according to its last response.
    recent_probers: Vec<u64>,
}

impl Probes {
    /// Probes every other node once.
    pub async fn probe_all(&mut self, service: &Service) {
        let clock = service.log().clock();
        let me = service.log().node();
        let others: Vec<u64> = service.read_machine(|machine, _| {
            let configured = machine.cluster().into_iter().flat_map(|c| c.config.regions.values());
            configured.map(|region| region.node).filter(|node| *node != me).collect()
        });
        self.0.retain(|node, _| others.contains(node));
        let is_diagnosed =
            service.read_machine(|machine, _| is_clock_wrong(machine, service.region()));
        let others = &others;
        let asking = others.iter().map(|node| async move {
            let sent = clock.boot();
            let answer =
                peer_rpc::ask(service.log(), *node, &PeerRequest::Ping, PROBE_TIMEOUT).await;
            if let Ok(PeerReply::Pong { wall, venues, .. }) = &answer {
                clock.record(*node, *wall, clock.boot() - sent);
                clock.set_peers(others, is_diagnosed);
                venues.inspect(|time| clock.record_venue_time(Some(*node), *time));
            }
            (*node, sent, answer.ok(), clock.boot())
        });
        let answers = join_all(asking).await;
        // Offsets are measured against the agreed time, so that hosts which share a wrong time source do not blame the
        // correct one. That time is read once, because each response may have moved it.
        let (now, agreed) = (clock.boot(), clock.wall());
        let agreed_at = |at: BootTime| (agreed - Millis::from(now - at)).0;
        for (node, sent, answer, received) in answers {
            let probed = self.0.entry(node).or_default();
            match answer {
                Some(PeerReply::Pong { wall, hears, .. }) => {
                    let rtt = u64::try_from((received - sent).as_micros()).unwrap_or(u64::MAX);
                    probed.monitor.record_success(received.millis(), rtt);
                    probed.recent_probers = hears;
                    probed.clock.add_sample(wall.0, (agreed_at(sent), agreed_at(received)), rtt);
                }
                _ => probed.monitor.failed(sent.millis(), received.millis()),
            }
        }
        for (node, at) in service.last_probes().iter() {
            if let Some(probed) = self.0.get_mut(node) {
                probed.monitor.probe_received(at.millis());
            }
        }
    }

    /// Returns the ids of the probed nodes.
    pub fn nodes(&self) -> impl Iterator<Item = u64> {
        self.0.keys().copied()
    }

    /// Returns whether a node responded to its last probe.
    pub fn is_responding(&self, node: u64) -> bool {
        self.0.get(&node).is_some_and(|probed| probed.monitor.is_up())
    }

    /// Records that this node was stalled for `span`, which must not count as silence from its peers.
    pub fn record_stall(&mut self, span: Duration) {
        self.0.values_mut().for_each(|probed| probed.monitor.record_stall(span.into()));
    }

    /// Returns the state of the connection from this node to each other region's node.
    pub fn paths(
        &self,
        region_of: impl Fn(u64) -> Option<RegionName>,
        now: BootTime,
    ) -> BTreeMap<RegionName, Path> {
        let path_of = |(node, probed): (&u64, &PeerProbe)| {
            Some((region_of(*node)?, probed.monitor.path(now.millis())?))
        };
        self.0.iter().filter_map(path_of).collect()
    }

    /// Returns, for each responding region, the regions from which it receives probes.
    pub fn probers_by_region(
        &self,
        region_of: impl Fn(u64) -> Option<RegionName>,
    ) -> BTreeMap<RegionName, BTreeSet<RegionName>> {
        let probers = |probed: &PeerProbe| {
            probed.recent_probers.iter().filter_map(|of| region_of(*of)).collect()
        };
        let answering = self.0.iter().filter(|(_, probed)| probed.monitor.is_up());
        answering.filter_map(|(node, probed)| Some((region_of(*node)?, probers(probed)))).collect()
    }

    /// Returns the clock offset of each other region: its wall clock minus the agreed time.
    pub fn clock_offsets(
        &self,
        region_of: impl Fn(u64) -> Option<RegionName>,
    ) -> BTreeMap<RegionName, Offset> {
        self.0.iter().filter_map(|(node, p)| Some((region_of(*node)?, p.clock.best()?))).collect()
    }
}
