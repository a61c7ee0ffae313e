//! The coverage protocol between workers on the data port: id summaries, and requests for trades by id.
//!
//! Messages use bincode, so adding a field requires a new call number.

use super::{CoverageTracker, lock};
use crate::ingest::ids::{IdSet, SourceIds};
use crate::ingest::model::{Source, Trade};
use crate::replication::protocol::{COVERAGE, VENUE_FACTS};
use crate::replication::server::{CallHandler, DataService};
use crate::storage::codec::{decode, encode};
use crate::tiers::ledger::summary::CoverageSummary;
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::net::{Peer, ServiceError};
use cryptorun_platform::segments::LogOffset;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::error::Error;
use std::time::Duration;
use tokio::time::timeout;

/// Time between exchanges of trade id summaries. It can be long, because live trades are replicated separately and the
/// summaries only reveal older gaps.
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(120);
/// Delay before contacting a worker that is new or did not respond.
const EXCHANGE_RETRY: Duration = Duration::from_secs(2);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Requests one page of a search for trades in a worker's event log.
#[derive(Debug, Serialize, Deserialize)]
pub struct TradesRequest {
    pub(super) wanted: SourceIds,
    /// Segment and offset to continue at.
    pub(super) cursor: Option<(u64, u64)>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct TradesPage {
    pub(super) trades: Vec<Trade>,
    /// The segment and offset at which the search continues, or `None` once it has ended.
    pub(super) cursor: Option<(u64, u64)>,
}

impl CoverageTracker {
    pub(super) async fn summary_exchange_loop(&self) {
        loop {
            if let Some(deleted_to) = self.config.hot.take_newly_deleted_ids().await {
                self.ledger.set_deleted(deleted_to);
            }
            for partner in self.config.hot.partner_workers() {
                let (last, now) = (lock(&self.last_exchange).get(&partner).copied(), self.now());
                if !self.config.regions.is_up(&partner.0) {
                    // Forget the last exchange, so that summaries are compared as soon as the link is back.
                    lock(&self.last_exchange).remove(&partner);
                } else if last.is_none_or(|at| now - at >= EXCHANGE_INTERVAL) {
                    self.exchange_summaries(partner).await;
                }
            }
            let wanted = async {
                tokio::select! {
                    () = self.exchange_now.notified() => {}
                    () = self.config.hot.difference_found() => {}
                }
            };
            if timeout(EXCHANGE_RETRY, wanted).await.is_ok() {
                lock(&self.last_exchange).clear();
            }
        }
    }

    /// Exchanges summaries with another worker. Returns whether the exchange succeeded.
    pub(super) async fn exchange_summaries(&self, (region, peer_id): (RegionName, u64)) -> bool {
        // Wait for the data residency rules from the cluster. Without them no source may be shared, so the summary
        // would wrongly be empty.
        if !self.config.hot.knows_residencies() {
            return false;
        }
        match self.call_peer(peer_id, COVERAGE, encode(&self.summary_for(&region))).await {
            Ok(summary) => {
                self.ledger.record_summary(&region, summary, self.config.session.cluster_time());
                lock(&self.last_exchange).insert((region, peer_id), self.now());
                true
            }
            Err(why) => {
                tracing::debug!(%region, why = why.to_string(), "no coverage summary");
                false
            }
        }
    }

    /// Calls the worker with this peer number, and decodes its response.
    pub(super) async fn call_peer<T: DeserializeOwned>(
        &self,
        peer_id: u64,
        kind: u8,
        body: Bytes,
    ) -> Result<T, Box<dyn Error + Send + Sync>> {
        Ok(decode(&self.config.regions.peers.call(peer_id, kind, body, RESPONSE_TIMEOUT).await?)?)
    }

    /// Reads the next page of the event log, and returns the requested trades in that page, or `None` if the log
    /// cannot be read.
    pub(super) async fn search_log(&self, request: TradesRequest) -> Option<TradesPage> {
        let held = |(source, ids): (Source, IdSet)| {
            let ids = ids.within(&self.ledger.retained(&source));
            (!ids.is_empty()).then_some((source, ids))
        };
        let mut wanted: SourceIds = request.wanted.into_iter().filter_map(held).collect();
        let from = request.cursor.map(|(segment, offset)| LogOffset { segment, offset });
        let (mut trades, next) = self.config.hot.search_log(&wanted, from).await?;
        trades
            .retain(|trade| wanted.get_mut(&trade.source).is_some_and(|ids| ids.remove(trade.id)));
        wanted.retain(|_, ids| !ids.is_empty());
        self.ledger.apply_corrections(&mut trades);
        let cursor = next.filter(|_| !wanted.is_empty()).map(|at| (at.segment, at.offset));
        Some(TradesPage { trades, cursor })
    }

    fn summary_for(&self, region: &RegionName) -> CoverageSummary {
        let (hot, sources) = (&self.config.hot, self.config.hot.sources());
        let (shared, kept): (Vec<&Source>, Vec<&Source>) =
            sources.iter().partition(|source| hot.may_share(source, region));
        let resident = |source: &Source| {
            Some((Hash::of(source.to_string().as_bytes()), hot.home_region_of(source)?))
        };
        let mut conflicts = self.ledger.conflicts();
        conflicts.retain(|conflict| hot.may_share(&conflict.kept.source, region));
        CoverageSummary {
            worker: self.config.worker.clone(),
            sources: shared.into_iter().map(|source| self.ledger.summary_of(source)).collect(),
            conflicts,
            resident: kept.into_iter().filter_map(resident).collect(),
        }
    }
}

#[async_trait]
impl CallHandler for CoverageTracker {
    async fn handle_call(
        &self,
        _: &DataService,
        from: &Peer,
        kind: u8,
        body: &Bytes,
    ) -> Result<Bytes, ServiceError> {
        let (region, hot) = (&RegionName::from(from.id.region.as_str()), &self.config.hot);
        match kind {
            VENUE_FACTS if !hot.knows_residencies() => {
                Err("this worker does not know yet where its data may go".into())
            }
            VENUE_FACTS => {
                let mut page = self.ledger.venue_facts_since(decode(body)?);
                page.facts.retain(|(source, _)| hot.may_share(source, region));
                Ok(encode(&page))
            }
            COVERAGE => {
                self.ledger.record_summary(
                    region,
                    decode(body)?,
                    self.config.session.cluster_time(),
                );
                Ok(encode(&self.summary_for(region)))
            }
            _ => {
                let mut request: TradesRequest = decode(body)?;
                request.wanted.retain(|source, _| hot.may_share(source, region));
                Ok(encode(&self.search_log(request).await.ok_or("the event log cannot be read")?))
            }
        }
    }
}
