//! The validation checks of a warm scope's replica.
//!
//! Stored rows are checked in one-hour buckets. The other checks sample the newest candles.

mod rows;
mod samples;

use crate::scope::validation::{CheckResults, PeerRegions, Validator};
use crate::storage::codec::{decode, encode};
use crate::storage::fenced_log::store::StoreError;
use crate::storage::scrub_pace::{ScrubKey, ScrubPass};
use crate::tiers::context::TierContext;
use crate::tiers::hot::HotTier;
use crate::tiers::warm::candles::CandleStoreHandle;
use crate::tiers::warm::followed_symbols::FollowedSymbols;
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_core::model::checks::{Check, CheckResult};
use cryptorun_core::model::report::ScopeReport;
use cryptorun_core::types::market_time::Micros;
use cryptorun_platform::net::ServiceError;
use cryptorun_platform::{Platform, lock};
use futures_util::future::join_all;
use rows::BucketResult;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex};

/// The length of the time buckets in which candles are validated. Reading one bucket holds the store's lock for about
/// 15 ms with 300 symbols.
const BUCKET_US: Micros = Micros::HOUR;
/// The maximum number of time buckets with unrepaired problems that one validation checks again.
const RECHECKED_BUCKETS_MAX: usize = 4;

pub struct CandleValidator {
    platform: Platform,
    candles: CandleStoreHandle,
    peers: PeerRegions,
    hot: Arc<HotTier>,
    followed: Arc<FollowedSymbols>,
    results: Arc<CheckResults>,
    /// The results of the time buckets that still have unrepaired problems, by start time.
    unresolved_buckets: Mutex<BTreeMap<Micros, BucketResult>>,
    /// Counts validations, so that each one samples different candles.
    validation_count: AtomicUsize,
}

impl CandleValidator {
    pub(super) fn new(
        context: &TierContext<'_>,
        candles: CandleStoreHandle,
        followed: Arc<FollowedSymbols>,
    ) -> Self {
        let (platform, peers) = (context.platform.clone(), context.peer_replicas());
        let (hot, results) = (Arc::clone(context.hot), Arc::clone(&context.results));
        let (unresolved_buckets, validation_count) = Default::default();
        Self {
            platform,
            candles,
            peers,
            hot,
            followed,
            results,
            unresolved_buckets,
            validation_count,
        }
    }

    async fn validate_recent(&self) -> Result<bool, StoreError> {
        let (span, schema) =
            self.candles.query(|store| Ok((store.time_span()?, store.schema_fault()?))).await?;
        let newest = bucket_start(
            span.map_or(self.peers.session.cluster_time().micros(), |(_, newest)| newest),
        );
        let mut older: BTreeSet<Micros> = self
            .candles
            .damage()
            .all()
            .into_iter()
            .map(|(_, open_us)| bucket_start(open_us))
            .collect();
        older.extend(lock(&self.unresolved_buckets).keys());
        let mut buckets: BTreeSet<Micros> =
            older.into_iter().rev().take(RECHECKED_BUCKETS_MAX).collect();
        buckets.extend([newest.saturating_sub(BUCKET_US), newest]);
        let checked = join_all(buckets.into_iter().map(|from| self.check(from))).await;
        let checked = checked.into_iter().collect::<Result<Vec<_>, _>>()?;
        let is_compared = checked.iter().all(|it| !it.is_catching_up);
        let unequal = checked.into_iter().map(|it| it.digest).find(|it| *it != CheckResult::Pass);
        let unresolved = lock(&self.unresolved_buckets).clone();
        let first =
            |cause: fn(&BucketResult) -> Option<String>| unresolved.values().find_map(cause);
        let result = |cause: Option<String>| cause.map_or(CheckResult::Pass, CheckResult::Fail);
        self.results.set(Check::Schema, result(schema.or(first(|it| it.schema_fault.clone()))));
        self.results.set(Check::Structure, result(first(|it| it.structure_fault.clone())));
        let differs = unresolved.values().map(|it| it.digest.clone()).find(CheckResult::is_failure);
        self.results.set(Check::Digest, differs.or(unequal).unwrap_or(CheckResult::Pass));
        self.check_samples().await?;
        Ok(is_compared)
    }

    async fn check(&self, from: Micros) -> Result<BucketResult, StoreError> {
        let result = self.check_bucket(from..from + BUCKET_US).await?;
        let mut unresolved = lock(&self.unresolved_buckets);
        // Keep a digest mismatch until a later comparison shows that it is resolved.
        let differed = unresolved.remove(&from).map(|it| it.digest).filter(CheckResult::is_failure);
        let mut kept = result.clone();
        if let (CheckResult::Inconclusive(_), Some(differed)) = (&result.digest, differed) {
            kept.digest = differed;
        }
        if kept.schema_fault.is_some() || kept.structure_fault.is_some() || kept.digest.is_failure()
        {
            unresolved.insert(from, kept);
        }
        Ok(result)
    }
}

#[async_trait]
impl Validator for CandleValidator {
    async fn validate(&self) -> bool {
        self.validate_recent().await.unwrap_or_else(|error| {
            self.results.set(Check::Schema, CheckResult::Fail(error.to_string()));
            let unknown = CheckResult::Inconclusive("the store cannot be read".to_owned());
            let rest =
                [Check::Structure, Check::Digest, Check::Recompute, Check::Cache, Check::Anomaly];
            rest.into_iter().for_each(|check| self.results.set(check, unknown.clone()));
            true
        })
    }

    async fn scrub(&self, pass: &mut ScrubPass) {
        // Ignore read errors here: the next validation reports them.
        let Ok(Some((oldest, newest))) = self.candles.query(|store| store.time_span()).await else {
            return;
        };
        for from in (oldest / BUCKET_US..(newest / BUCKET_US).saturating_sub(1)).rev() {
            let key = ScrubKey::new("hour", from, 0);
            if !pass.reach(&key).await {
                continue;
            }
            let Ok(result) = self.check(from * BUCKET_US).await else { return };
            if result.has_findings {
                self.validate().await;
            }
            pass.advance(Some(key), result.read_time).await;
        }
    }

    async fn wait_for_damage(&self) {
        self.candles.damage().found().await;
    }

    async fn handle_comparison(&self, request: &[u8]) -> Result<Bytes, ServiceError> {
        let request: rows::CandleRequest = decode(request)?;
        let answer = self.candles.query(move |store| request.execute(store)).await;
        answer.map(|answer| encode(&answer)).map_err(|error| ServiceError(error.to_string()))
    }

    async fn extend_report(&self, report: &mut ScopeReport) {
        let now = self.platform.clock.boot();
        self.followed.refresh(&self.candles, self.platform.spawn.as_ref(), now);
        let feeds: Vec<_> = self.hot.feeds().map(|(_, report)| report).collect();
        report.uncovered_symbols = self.followed.uncovered(&feeds, now);
        report.cache_token = Some(self.candles.cache().token().unwrap_or_default());
    }
}

fn bucket_start(at_us: Micros) -> Micros {
    at_us - at_us % BUCKET_US
}
