//! Collects a scope's forks from its member regions, for review and merging.

use crate::replication::peers::{FetchError, Regions};
use crate::replication::protocol::{FORKS, ForksRequest};
use crate::storage::fenced_log::fence::Sink;
use crate::storage::fenced_log::record::decode_header;
use bytes::Bytes;
use cryptorun_core::model::reconcile::{ForksByRegion, digest};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::token::Token;
use std::collections::BTreeMap;
use std::time::Duration;

/// The timeout for a page of fork records, which allows for several megabytes over an intercontinental link.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The forks of all regions that responded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FetchedForks {
    pub forks: ForksByRegion,
    pub records: Vec<(RegionName, Bytes)>,
    /// The regions whose forks could not be fetched, each with its error.
    pub failed_regions: BTreeMap<RegionName, String>,
}

/// Why the fetched forks cannot be confirmed to be the ones that the user reviewed before ordering a merge.
#[derive(Debug, thiserror::Error)]
pub enum ForkReviewError {
    #[error("the forks have changed since they were reviewed")]
    Changed,
    /// Some regions did not respond. Each entry names a region and its error.
    #[error("{}", _0.join("; "))]
    Unavailable(Vec<String>),
}

impl FetchedForks {
    /// Returns the forks' records if the forks still have the digest that they had when the user reviewed them.
    pub fn into_reviewed_records(
        self,
        reviewed_digest: Hash,
    ) -> Result<Vec<(RegionName, Bytes)>, ForkReviewError> {
        if digest(&self.forks) == reviewed_digest {
            return Ok(self.records);
        }
        if self.failed_regions.is_empty() {
            return Err(ForkReviewError::Changed);
        }
        let causes = self.failed_regions.iter().map(|(region, cause)| format!("{region}: {cause}"));
        Err(ForkReviewError::Unavailable(causes.collect()))
    }

    fn add_region(&mut self, sink: &Sink, region: &RegionName, records: Vec<Bytes>) {
        let mut by_token: BTreeMap<Token, Vec<Bytes>> = BTreeMap::new();
        for record in records {
            let Ok(header) = decode_header(&record) else { continue };
            self.records.push((region.clone(), record.clone()));
            by_token.entry(header.token).or_default().push(record);
        }
        let forks =
            by_token.iter().map(|(token, records)| sink.describe_fork(region, *token, records));
        let forks: Vec<_> = forks.collect();
        if !forks.is_empty() {
            self.forks.insert(region.clone(), forks);
        }
    }
}

/// Collects the local forks and those of the regions in `others`.
pub async fn gather(sink: &Sink, regions: &Regions, others: &[RegionName]) -> FetchedForks {
    let scope = sink.scope();
    let mut gathered = FetchedForks::default();
    gathered.add_region(sink, sink.region(), sink.fork_records().await);
    for region in others.iter().filter(|region| *region != sink.region()) {
        match fetch_fork_records(scope, regions, region).await {
            Ok(records) => gathered.add_region(sink, region, records),
            Err(reason) => drop(gathered.failed_regions.insert(region.clone(), reason.to_string())),
        }
    }
    gathered
}

async fn fetch_fork_records(
    scope: &ScopeId,
    regions: &Regions,
    region: &RegionName,
) -> Result<Vec<Bytes>, FetchError> {
    let mut records: Vec<Bytes> = Vec::new();
    loop {
        let request = ForksRequest { scope: scope.clone(), skip: records.len() };
        let (_, more) = regions.request(scope, region, FORKS, request, RESPONSE_TIMEOUT).await?;
        if more.is_empty() {
            return Ok(records);
        }
        records.extend(more);
    }
}
