//! Compares the alerts of a stand-in pager with what readers get.
//!
//! The pager keeps one alert per key, as PagerDuty and Opsgenie do: an event with an open key notifies no one.

use super::operator::read_status;
use super::readers::{Oldest, Readers};
use crate::cluster::{Cluster, NODES};
use crate::invariants::Violation;
use crate::mutants::{self, NO_DIAGNOSIS};
use crate::world::World;
use cryptorun_core::model::promotion::State;
use cryptorun_core::model::severity::Severity;
use cryptorun_core::wire::NoticeSent;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::Fault;
use super::exposure::{Exposure, Harm};

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// The ages of a scope's data, from the manual's table of service levels.
struct Limits {
    scope: &'static str,
    /// No page is justified below this age.
    target: Duration,
    /// No last page may be resolved above this age.
    warning: Duration,
}

const CANDLES: Limits = Limits { scope: "warm/global", target: secs(60), warning: secs(95) };
/// The manual's limit for a copy without reports. The age of its pairs cannot stand in for it: a thin pair may be as
/// old as the warning level when its worker dies.
const NO_WORKER: Limits = Limits { scope: "warm/global", target: OUTAGE_MIN, warning: secs(70) };
const HISTORY: Limits = Limits { scope: "cold/global", target: secs(300), warning: secs(630) };
/// The time from the warning level to the page: 30 s of observation, a report and a delivery.
const PAGE_DELAY_MAX: Duration = secs(40);
/// The further delay if nothing commits, because a node then waits before it pages by itself.
const NO_QUORUM_DELAY_MAX: Duration = secs(80);
/// An outage of trades, commits or a worker's session that is shorter than this justifies no page.
const OUTAGE_MIN: Duration = secs(20);
/// How long an effect still justifies a page that was on its way.
const IN_FLIGHT: Duration = secs(15);

pub(super) struct Judge {
    world: Arc<World>,
    readers: Readers,
    exposure: Exposure,
    /// The open alerts by key, with the time at which each was opened.
    open: BTreeMap<String, (Duration, NoticeSent)>,
    seen_ids: BTreeSet<String>,
    incident_pages: Vec<String>,
    causes: usize,
    justified_at: Duration,
    last_commit: (u64, Duration),
    has_lost_quorum: bool,
    /// The last time at which no node ran.
    all_down_at: Duration,
    /// The last time at which all workers ran and reached the cluster.
    connected_at: Duration,
}

impl Judge {
    pub fn new(world: &Arc<World>, causes: usize) -> Self {
        Self {
            world: world.clone(),
            readers: Readers::new(world),
            exposure: Exposure::default(),
            open: BTreeMap::new(),
            seen_ids: BTreeSet::new(),
            incident_pages: Vec::new(),
            causes,
            justified_at: Duration::ZERO,
            last_commit: (0, world.now()),
            has_lost_quorum: false,
            all_down_at: Duration::ZERO,
            connected_at: world.now(),
        }
    }

    pub fn has_open_page(&self) -> bool {
        !self.open.is_empty()
    }

    /// Describes what is not back to normal. A user closes the alert about a failed move.
    pub fn trouble(&self) -> Option<String> {
        let page = self.open.values().find(|(_, it)| it.event != "ended");
        let (age, place) = self.readers.oldest_candles();
        let page = page.map(|(_, it)| format!("this page is open: {}", it.text));
        page.or((age > CANDLES.target).then(|| format!("{place} is {age:?} old")))
    }

    pub async fn observe(&mut self, cluster: &Cluster) {
        let events = std::mem::take(&mut self.world.state().pager_events);
        // A verdict on history must not rest on an earlier read.
        let is_judged = !events.is_empty() || self.readers.oldest_history().0 > HISTORY.warning;
        self.readers.read(is_judged).await;
        if cluster.nodes_up().is_empty() {
            self.all_down_at = self.world.now();
        }
        self.exposure.observe(self.world.now(), self.present_harms());
        if self.open.values().any(|(_, it)| is_incident(it)) {
            self.exposure.paged_at = self.world.now();
        }
        if self.is_page_justified(cluster) || self.exposure.justifies_a_page() {
            self.justified_at = self.world.now();
        }
        // A page and the resolution that it allows are delivered at the same time, in any order.
        let resolved =
            events.iter().find(|(_, it)| it.resolves && self.is_open_incident(&it.pager_key));
        let resolved = resolved.map(|(_, it)| it.text.clone());
        let mut result = events.into_iter().try_for_each(|(at, notice)| self.receive(at, notice));
        if result.is_ok() {
            result = self.check_outages(cluster, resolved).await;
        }
        if let Err(violation) = result {
            self.world.record_violation(violation);
        }
    }

    fn present_harms(&self) -> Vec<Harm> {
        let harm = |fault: Fault| match fault {
            Fault::WorkerFrozen(id) | Fault::ReadsFail(id) => Some(Harm::NoReads(id)),
            // Only a running worker can report its disk.
            Fault::DiskNearlyFull(id) => self.world.worker(id).map(|_| Harm::DiskNearlyFull(id)),
            _ => None,
        };
        let (faults, now) = (self.world.state().signal_faults.clone(), self.world.now());
        let is_idle = now > self.world.state().program_ran_at + secs(1);
        let all: BTreeSet<Harm> =
            faults.into_iter().filter_map(harm).chain(is_idle.then_some(Harm::NoProgram)).collect();
        all.into_iter().collect()
    }

    fn is_open_incident(&self, key: &str) -> bool {
        self.open.get(key).is_some_and(|(_, it)| is_incident(it))
    }

    fn is_page_justified(&mut self, cluster: &Cluster) -> bool {
        let (world, now) = (&self.world, self.world.now());
        let index =
            NODES.into_iter().filter_map(|id| Some(world.node(id)?.node.applied_index())).max();
        if let Some(index) = index.filter(|it| *it > self.last_commit.0) {
            self.last_commit = (index, now);
        }
        self.has_lost_quorum |= now - self.last_commit.1 > secs(5);
        // A worker that is cut off tells its readers so, and no node can know the age of its data.
        if NODES.into_iter().all(|id| world.worker(id).is_some_and(|it| !it.state.is_cut_off())) {
            self.connected_at = now;
        }
        let needs_user =
            cluster.query_leader(|it| it.open_promotions().any(|it| it.state == State::Waiting));
        let outages =
            [now - self.last_commit.1, now - self.connected_at, self.readers.time_without_trades()];
        self.readers.oldest_candles().0 > CANDLES.target
            || self.readers.oldest_history().0 > HISTORY.target
            || outages.iter().any(|it| *it > OUTAGE_MIN)
            || needs_user == Some(true)
    }

    fn receive(&mut self, at: Duration, notice: NoticeSent) -> Result<(), Violation> {
        let (key, text) = (notice.pager_key.clone(), notice.text.clone());
        if !self.seen_ids.insert(notice.id.clone()) || !notice.urgent && !notice.resolves {
            return Ok(());
        }
        self.world.trace(format_args!(
            "said {key}: {text} [{}]",
            notice.command.as_deref().unwrap_or("")
        ));
        if notice.resolves {
            let is_venue_down = self.world.state().venue.disconnected_regions.len() == NODES.len()
                && self.readers.time_without_trades() > OUTAGE_MIN;
            return match self.open.remove(&key).is_some() && key == "kraken" && is_venue_down {
                true => Err(format!("resolved_on_evidence: the venue is still down: {text}")),
                false => Ok(()),
            };
        }
        if self.open.contains_key(&key) {
            // The nodes on both sides of a cut report the same incident.
            return if is_incident(&notice) {
                Ok(())
            } else {
                Err(format!("page_reaches: {key} is open: {text}"))
            };
        }
        self.open.insert(key.clone(), (at, notice));
        if !self.is_open_incident(&key) {
            return Ok(());
        }
        self.world.tally("incident_paged");
        if at > self.justified_at + IN_FLIGHT {
            return Err(format!("no_false_page: {text}"));
        }
        self.incident_pages.push(text);
        // Only a diagnosis can tell that two effects have one cause.
        match self.incident_pages.len() > self.causes && !mutants::is_active(NO_DIAGNOSIS.name) {
            true => {
                Err(format!("one_page: {} faults gave {:#?}", self.causes, self.incident_pages))
            }
            false => Ok(()),
        }
    }

    async fn check_outages(
        &self,
        cluster: &Cluster,
        resolved: Option<String>,
    ) -> Result<(), Violation> {
        let pages = || self.open.values().filter(|(_, it)| is_incident(it));
        let delay = PAGE_DELAY_MAX + NO_QUORUM_DELAY_MAX * u32::from(self.has_lost_quorum);
        let describe = |limits: &Limits, (age, place): &Oldest| {
            format!("{} is {age:?} old at {place}", limits.scope)
        };
        if let Some(harm) = self.exposure.overdue(delay - PAGE_DELAY_MAX)
            && pages().next().is_none()
            && self.world.now() - self.all_down_at > delay
        {
            return Err(format!("outage_pages: {harm:?}"));
        }
        let history = self.readers.oldest_history();
        for (limits, oldest) in [(CANDLES, &self.readers.oldest_candles()), (HISTORY, &history)] {
            if let Some(text) =
                resolved.as_ref().filter(|_| oldest.0 > limits.warning && pages().next().is_none())
            {
                return Err(format!("resolved_on_evidence: {}: {text}", describe(&limits, oldest)));
            }
        }
        for (limits, oldest) in [
            (CANDLES, self.readers.oldest_served_candles()),
            (NO_WORKER, self.readers.longest_without_worker()),
            (HISTORY, history),
        ] {
            let (age, outage) = (oldest.0, describe(&limits, &oldest));
            // Without a node, only Prometheus can page.
            if age <= limits.warning + delay || self.world.now() - self.all_down_at <= delay {
                continue;
            }
            let Some(first_page) = pages().map(|(at, _)| *at).min() else {
                return Err(format!("outage_pages: {outage}"));
            };
            let is_named = pages()
                .any(|(_, it)| it.text.contains(limits.scope) || it.text.contains("no scope gets"));
            // A pager keeps an alert's first text, so a scope that was still healthy then is named by `status`.
            let was_healthy = age.saturating_sub(self.world.now() - first_page) <= limits.warning;
            if !(is_named || was_healthy && is_named_by_status(cluster, limits.scope).await) {
                return Err(format!("page_names_scopes: {outage}: {:#?}", self.incident_pages));
            }
        }
        Ok(())
    }
}

fn is_incident(notice: &NoticeSent) -> bool {
    matches!(notice.event.as_str(), "incident" | "isolated" | "still_isolated")
}

/// Returns `false` if `status` can be read and has no paging incident with this scope.
async fn is_named_by_status(cluster: &Cluster, scope: &str) -> bool {
    read_status(cluster).await.is_none_or(|status| {
        let pages = status.incidents.iter().filter(|it| it.severity == Severity::Page);
        pages.flat_map(|it| &it.scopes).any(|it| it.to_string() == scope)
    })
}
