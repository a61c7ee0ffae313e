//! Checks one time bucket of stored candles against their checksums and against other regions, and repairs it.
//!
//! Rows are compared only at equal positions, where all replicas must be identical. An intact row is replaced only if
//! two other regions agree on a different value.

use super::CandleValidator;
use crate::ingest::model::Source;
use crate::scope::validation::ComparisonResponse;
use crate::storage::fenced_log::store::{Store, StoreError};
use crate::tiers::warm::batch::{decode_row, encode_row};
use crate::tiers::warm::candle::Candle;
use crate::tiers::warm::damage::Flaw;
use crate::tiers::warm::store::CandleStore;
use crate::tiers::warm::store::scan::{BucketScan, MinuteDigests, Patch, RowFault};
use cryptorun_core::model::checks::{Check, CheckResult};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::Position;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

/// Maximum scans of a bucket per check. A repair or an in-flight record requires another scan.
const SCAN_ATTEMPTS_MAX: usize = 3;
/// Delay before the next scan, so that an in-flight record can arrive.
const CATCH_UP_DELAY: Duration = Duration::from_millis(150);
/// Maximum rows per source in one response.
const ROWS_MAX: usize = 20_000;
/// The maximum number of damaged rows, and separately of minutes that differ between regions, that one attempt repairs.
/// Each repair takes a round trip to another region.
const REPAIRS_MAX: usize = 60;

#[derive(Clone)]
pub(super) struct BucketResult {
    pub schema_fault: Option<String>,
    pub structure_fault: Option<String>,
    pub digest: CheckResult,
    /// Whether the comparison must be repeated, because another region was at a different log position or rows were
    /// just repaired.
    pub is_catching_up: bool,
    /// Whether any fault or mismatch was found, even if it has been repaired.
    pub has_findings: bool,
    /// Time spent reading the store.
    pub read_time: Duration,
}

/// A request to another region's validator. Variants are sent by index.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum CandleRequest {
    Digests(Range<Micros>),
    Rows(Option<Source>, Range<Micros>),
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct CandleResponse {
    digests: MinuteDigests,
    rows: Vec<Vec<u8>>,
}

impl CandleRequest {
    pub(super) fn execute(
        self,
        store: &CandleStore,
    ) -> Result<(Position, CandleResponse), StoreError> {
        let mut response = CandleResponse::default();
        match self {
            Self::Digests(times) => response.digests = store.scan(times)?.digests,
            Self::Rows(source, times) => {
                let rows = store.rows_within(source.as_ref(), times, ROWS_MAX)?;
                response.rows = rows.iter().map(encode_row).collect();
            }
        }
        Ok((store.position(), response))
    }
}

type Rows = BTreeMap<(Source, Micros), Candle>;

/// The result of comparing rows with other regions.
struct RowComparison {
    patch: Patch,
    /// An intact row that differs between regions, with no majority for either value.
    disputed_row: Option<(Source, Micros)>,
    /// Whether every other member region took part.
    is_exhaustive: bool,
}

impl CandleValidator {
    pub(super) async fn check_bucket(
        &self,
        times: Range<Micros>,
    ) -> Result<BucketResult, StoreError> {
        let (mut read_time, mut has_findings) = (Duration::ZERO, false);
        for attempt in 1.. {
            let (begun, of) = (self.platform.clock.boot(), times.clone());
            let scan = self.candles.query(move |store| store.scan(of)).await?;
            read_time += self.platform.clock.boot() - begun;
            let cause = |is_schema: bool| {
                let mut faults = scan.faults.iter();
                faults.find(|it| (it.flaw == Flaw::Undecodable) == is_schema).map(describe)
            };
            let (schema_fault, structure_fault) = (cause(true), cause(false));
            for (check, cause) in
                [(Check::Schema, &schema_fault), (Check::Structure, &structure_fault)]
            {
                cause
                    .iter()
                    .for_each(|cause| self.results.set(check, CheckResult::Fail(cause.clone())));
            }
            let mut is_repaired = false;
            for fault in scan.faults.iter().take(REPAIRS_MAX) {
                is_repaired |= self.repair_fault(scan.at, fault).await?;
            }
            let (digest, is_catching_up) = match is_repaired {
                true => (self.peers.inconclusive_result(true), true),
                false => self.compare_digests(&scan, &times, &mut is_repaired).await?,
            };
            has_findings |= !scan.faults.is_empty() || digest.is_failure();
            if attempt >= SCAN_ATTEMPTS_MAX || !(is_repaired || is_catching_up) {
                let result = BucketResult {
                    schema_fault,
                    structure_fault,
                    digest,
                    is_catching_up,
                    has_findings,
                    read_time,
                };
                return Ok(result);
            }
            if !is_repaired {
                tokio::time::sleep(CATCH_UP_DELAY).await;
            }
        }
        Err(StoreError::Stopped)
    }

    /// Compares a bucket's digests with other regions and repairs mismatches. Also returns whether the comparison was
    /// impossible because a region is at another position.
    async fn compare_digests(
        &self,
        scan: &BucketScan,
        times: &Range<Micros>,
        is_repaired: &mut bool,
    ) -> Result<(CheckResult, bool), StoreError> {
        let (mut differing, mut is_catching_up) = (BTreeSet::new(), false);
        let request = CandleRequest::Digests(times.clone());
        for region in self.peers.reachable() {
            match self.peers.compare::<CandleResponse>(&region, &request, scan.at).await {
                ComparisonResponse::Comparable(other) if other.digests == scan.digests => {
                    return Ok((CheckResult::Pass, false));
                }
                ComparisonResponse::Comparable(CandleResponse { digests, .. }) => {
                    let minutes = digests.keys().chain(scan.digests.keys());
                    let differs = |minute: &Micros| digests.get(minute) != scan.digests.get(minute);
                    differing.extend(minutes.copied().filter(differs));
                }
                ComparisonResponse::OtherPosition => is_catching_up = true,
                ComparisonResponse::NoResponse => {}
            }
        }
        if differing.is_empty() {
            return Ok((self.peers.inconclusive_result(is_catching_up), is_catching_up));
        }
        let mut result = CheckResult::Inconclusive("the other region's copy lacks rows".to_owned());
        for minute in differing.into_iter().take(REPAIRS_MAX) {
            let RowComparison { patch, disputed_row, .. } =
                self.compare_rows(scan.at, None, minute..minute + Micros(1)).await?;
            if let Some((source, open_us)) = patch.keys().next().or(disputed_row.as_ref()) {
                let at = open_us.wall();
                result = CheckResult::Fail(format!(
                    "the candle of {source} at {at} differs from another region's"
                ));
                self.results.set(Check::Digest, result.clone());
            }
            *is_repaired |= self.apply(scan.at, patch, None).await?;
        }
        Ok((result, false))
    }

    /// Repairs damaged or missing rows with copies from another region. If no region has the rows, their trades are
    /// marked as missing, so that the lease holder adds them again.
    async fn repair_fault(&self, at: Position, fault: &RowFault) -> Result<bool, StoreError> {
        let RowComparison { mut patch, is_exhaustive, .. } =
            self.compare_rows(at, Some(fault.source.clone()), fault.times.clone()).await?;
        let is_unrepairable = patch.is_empty() && is_exhaustive;
        if is_unrepairable && fault.flaw != Flaw::Missing {
            patch.insert((fault.source.clone(), fault.times.start), None);
        }
        self.apply(at, patch, Some(fault.clone()).filter(|_| is_unrepairable)).await
    }

    async fn apply(
        &self,
        at: Position,
        patch: Patch,
        given_up: Option<RowFault>,
    ) -> Result<bool, StoreError> {
        if patch.is_empty() && given_up.is_none() {
            return Ok(false);
        }
        let (rows, is_given_up) = (patch.len(), given_up.is_some());
        let repair = move |store: &mut CandleStore| {
            let released = given_up.as_ref().map(|fault| (&fault.source, &fault.missing_ids));
            store.repair(at, &patch, released)
        };
        let (is_done, scope) = (self.candles.query(repair).await?, &self.peers.scope);
        match (is_done, is_given_up) {
            (true, false) => tracing::warn!(%scope, rows, "candles repaired from another region"),
            (true, true) => {
                tracing::warn!(%scope, "no region has an intact copy of a candle; recomputing it from trades")
            }
            (false, _) => {}
        }
        // Also return true if the store's position changed, so that the bucket is scanned again.
        Ok(true)
    }

    async fn compare_rows(
        &self,
        at: Position,
        source: Option<Source>,
        times: Range<Micros>,
    ) -> Result<RowComparison, StoreError> {
        let keyed = |rows: Vec<Vec<u8>>| -> Rows {
            let rows = rows.iter().filter_map(|row| decode_row(row).ok());
            rows.map(|row| (row.key(), row)).collect()
        };
        let request = CandleRequest::Rows(source, times);
        let mut peers = Vec::new();
        for region in self.peers.reachable() {
            let response = self.peers.compare::<CandleResponse>(&region, &request, at).await;
            if let ComparisonResponse::Comparable(other) = response {
                peers.push(keyed(other.rows));
            }
        }
        let own = keyed(self.candles.query(move |store| request.execute(store)).await?.1.rows);
        let is_exhaustive = self.peers.count().is_some_and(|it| it <= peers.len());
        let (mut patch, mut disputed_row) = (Patch::new(), None);
        // A response with the maximum number of rows may be truncated, so ignore keys beyond its last row.
        let full = peers.iter().chain([&own]).filter(|rows| rows.len() >= ROWS_MAX);
        let end = full.filter_map(|rows| rows.keys().next_back()).min();
        let keys: BTreeSet<_> = peers.iter().chain([&own]).flat_map(Rows::keys).collect();
        for key in keys.into_iter().filter(|key| end.is_none_or(|end| *key <= end)) {
            let theirs: Vec<Option<&Candle>> = peers.iter().map(|rows| rows.get(key)).collect();
            match (own.get(key), theirs.as_slice()) {
                (None, _) => {
                    patch.insert(key.clone(), theirs.into_iter().flatten().next().cloned());
                }
                (Some(own), _) if theirs.contains(&Some(own)) => {}
                // Two regions that lack a row may both have lost it, so only a different value can outvote the local
                // row.
                (Some(_), [Some(a), Some(b), ..]) if a == b => {
                    patch.insert(key.clone(), Some((*a).clone()));
                }
                (Some(_), _) if theirs.iter().any(Option::is_some) => {
                    disputed_row = Some(key.clone())
                }
                (Some(_), _) => {}
            }
        }
        Ok(RowComparison { patch, disputed_row, is_exhaustive })
    }
}

fn describe(RowFault { source, times, flaw, missing_ids }: &RowFault) -> String {
    match missing_ids.first() {
        Some(id) => format!("the candle with trade {id} of {source} {flaw}"),
        None => format!("the candle of {source} at {} {flaw}", times.start.wall()),
    }
}
