//! Decides whether a lab is healthy and has made progress since a baseline.

use super::{HEALTH_TIMEOUT, World, is_partitioned};
use cryptorun_core::model::promotion::PromotionId;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::time::Millis;
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::{Consistency, Status};
use cryptorun_lab::demo::stages::{holder_of, is_in_sync, scope_of, summarize_status, warm_scope};
use cryptorun_lab::http;
use cryptorun_lab::probe::{Result, ensure, fail, now, since, wait_for};
use cryptorun_lab::protocol::VenueStatus;
use cryptorun_platform::clock::BootTime;
use std::collections::BTreeMap;

/// How long the cluster may take to become healthy again after a fault.
pub const RECOVERY_TIMEOUT: Millis = Millis::secs(60);
/// Sinks count as caught up if their positions differ by at most this many records, which may be in flight.
const MAX_RECORD_LAG: u64 = 3;
/// The maximum age of a health report that still counts as fresh. Reports are sent at most once a second, and every
/// five seconds if nothing changes.
const REPORT_AGE_MAX: Millis = Millis::secs(6);

/// A snapshot of the cluster before an action, for comparison afterwards.
#[derive(Clone, Debug)]
pub struct Baseline {
    pub at: BootTime,
    pub status: Status,
    pub promotions: Vec<PromotionId>,
    pub audit_seq: u64,
}

impl Baseline {
    pub fn token(&self, scope: &ScopeId) -> Token {
        scope_of(&self.status, scope).map(|s| s.token).unwrap_or_default()
    }

    pub fn holder(&self, scope: &ScopeId) -> Option<&str> {
        holder_of(&self.status, scope)
    }
}

impl World {
    pub async fn baseline(&self) -> Result<Baseline> {
        let status = self.status().await?;
        let promotions = self.promotions().await?.iter().map(|p| p.id).collect();
        let audit_seq = self.audit().await?.end.seq;
        Ok(Baseline { at: now(), status, promotions, audit_seq })
    }

    /// Returns how many leases have ended since `before`.
    pub async fn leases_ended_since(&self, before: &Baseline) -> Result<usize> {
        let entries = self.audit_entries_after(before.audit_seq).await?;
        Ok(entries.iter().filter(|entry| entry.action == "vacant").count())
    }

    /// Waits until the cluster is healthy. Returns the time elapsed since `before`.
    pub async fn wait_until_healthy(&self, before: &Baseline) -> Result<Millis> {
        let probe = async || self.ensure_healthy(before).await;
        wait_for("a healthy cluster", RECOVERY_TIMEOUT, probe).await.map(|()| since(before.at))
    }

    /// Waits until the cluster is healthy after a fault has just been healed. Unlike [`Self::wait_until_healthy`], it
    /// ignores health reports that were made before this call.
    pub async fn wait_for_recovery(&self, before: Baseline) -> Result<Millis> {
        self.wait_until_healthy(&Baseline { at: now(), ..before }).await
    }

    /// Succeeds if all processes respond, all feeds are live, and every sink is caught up and has advanced since
    /// `before`. Health reports that are older than `before` are ignored.
    pub(super) async fn ensure_healthy(&self, before: &Baseline) -> Result {
        for process in self.lab.supervisor.status() {
            ensure(process.pid.is_some(), format!("{} is not running", process.name))?;
        }
        let status = self.ana().status().await?;
        ensure(is_in_sync(&status), summarize_status(&status))?;
        let (voters_up, voters) = (status.at.voters_up, status.at.voters);
        ensure(voters_up == voters, format!("{voters_up} of {voters} voters"))?;
        let fresh = since(before.at).min(REPORT_AGE_MAX);
        for scope in status.scopes.iter().filter(|it| !it.scope.is_application()) {
            let id = &scope.scope;
            for (region, sink) in &scope.regions {
                let is_fresh = sink.reported.is_some_and(|age| age <= fresh);
                ensure(is_fresh, format!("no fresh report of {id} in {region}"))?;
            }
            let ends = sink_positions(&status, id);
            let seqs: Vec<u64> = ends.iter().map(|end| end.seq).collect();
            let (least, most) = (seqs.iter().min(), seqs.iter().max());
            let lag = most.zip(least).map_or(0, |(most, least)| most - least);
            ensure(lag <= MAX_RECORD_LAG, format!("{id} sinks {lag} records apart"))?;
            let was = sink_positions(&before.status, id).iter().map(|it| it.seq).max().unwrap_or(0);
            ensure(least > Some(&was), format!("{id} at {seqs:?}, was at {was}"))?;
            if let Some(seq) = find_divergence(ends) {
                return fail(format!("{id} DIVERGED at record {seq}"));
            }
        }
        self.ensure_feeds_live().await?;
        self.ensure_processes_respond().await
    }

    async fn ensure_feeds_live(&self) -> Result {
        for region in self.ana().regions().await? {
            let live = region.report.as_ref().is_some_and(|report| {
                !report.feeds.is_empty() && report.feeds.values().all(|feed| feed.live)
            });
            let is_fresh = region.reported.is_some_and(|age| age <= REPORT_AGE_MAX);
            ensure(live && is_fresh, format!("no live feed is reported in {}", region.region))?;
        }
        Ok(())
    }

    async fn ensure_processes_respond(&self) -> Result {
        for site in &self.lab.sites {
            self.ana().cluster_at(&site.node_api.to_string(), Consistency::Stale).await?;
            for (role, health) in [("node", site.node_health), ("worker", site.worker_health)] {
                let is_cut_off = is_partitioned(health, HEALTH_TIMEOUT).await?;
                ensure(!is_cut_off, format!("{role} of {} is in partition mode", site.name))?;
            }
            self.ana().journal(&site.worker_api.to_string(), &warm_scope()).await?;
        }
        http::get::<VenueStatus>(self.venue.control, "/status", HEALTH_TIMEOUT).await?;
        Ok(())
    }
}

fn sink_positions(status: &Status, scope: &ScopeId) -> Vec<Position> {
    scope_of(status, scope).iter().flat_map(|it| it.regions.values().map(|sink| sink.end)).collect()
}

/// Returns a sequence number at which two sinks end with different chain hashes, if there is one.
fn find_divergence(ends: Vec<Position>) -> Option<u64> {
    let mut known: BTreeMap<u64, Position> = BTreeMap::new();
    ends.into_iter().find(|end| known.entry(end.seq).or_insert(*end) != end).map(|end| end.seq)
}
