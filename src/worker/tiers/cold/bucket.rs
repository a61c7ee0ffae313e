//! Settings for storing a region's tables in an S3-compatible bucket (`docs/history-on-s3.md`).

#[cfg(feature = "s3")]
mod client;
#[cfg(all(test, feature = "s3"))]
pub(crate) mod tests;

use crate::replication::outlets::{Outlet, OutletKind};
use crate::tiers::cold::storage::Storage;
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::segments::Owner;
use std::io;
use std::path::{Path, PathBuf};

/// Whether this build includes S3 support.
pub const HAS_S3: bool = cfg!(feature = "s3");

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketSettings {
    pub bucket: String,
    /// Prefix of all object keys; may be empty.
    pub prefix: String,
    /// The bucket's region, as the object store names it.
    pub region: String,
    /// Whether the settings name `region`. Otherwise it is the worker's.
    pub is_region_declared: bool,
    /// The object store's URL; defaults to Amazon S3.
    pub endpoint: Option<String>,
    /// A file with CA certificates to trust in addition to the system's.
    pub ca: Option<PathBuf>,
    pub credentials: BucketCredentials,
    /// The KMS key that encrypts new objects. If `None`, the bucket's default encryption applies.
    pub kms_key: Option<String>,
    /// The worker's region. It is recorded in the bucket with the name of a folder's owner, because workers in
    /// different regions may have the same name.
    pub worker_region: RegionName,
}

/// The source of the S3 access keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BucketCredentials {
    /// `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and, if set, `AWS_SESSION_TOKEN`.
    Environment,
    /// The `default` profile of an AWS credentials file. It is read for each request, so keys can be rotated.
    File(PathBuf),
    /// The IAM role of this host, container or pod. Only this variant queries the cloud's metadata service.
    Instance,
}

impl BucketSettings {
    /// Returns the region in which the objects are known to be. Amazon refuses a request that names a wrong region,
    /// whereas another store may accept any.
    pub fn location(&self) -> &str {
        let is_known = self.is_region_declared || self.endpoint.is_none();
        if is_known { &self.region } else { crate::replication::access::UNDECLARED_REGION }
    }

    pub fn outlet(&self, kind: OutletKind) -> Outlet {
        Outlet { kind, name: self.address(Path::new("")), region: self.location().into() }
    }

    /// Returns the `s3://` URL of a scope's folder.
    pub fn address(&self, folder: &Path) -> String {
        let parts = [self.bucket.as_str(), &self.prefix, &folder.display().to_string()];
        let parts: Vec<&str> = parts.into_iter().filter(|part| !part.is_empty()).collect();
        format!("s3://{}", parts.join("/"))
    }

    /// Checks that the bucket is reachable and accepts the credentials. Always fails without the `s3` feature.
    pub async fn check(&self) -> io::Result<()> {
        #[cfg(feature = "s3")]
        return client::check(self).await;
        #[cfg(not(feature = "s3"))]
        Err(io::Error::other("this program was built without the feature `s3`"))
    }

    /// Opens a folder in the bucket and claims it for `owner`. If the bucket is unreachable, the claim is retried on
    /// each request. Without an owner, the folder can only be read, and needs no write access.
    ///
    /// # Errors
    /// Fails if credentials are missing, the store ignores conditional writes, or another worker owns the folder.
    #[cfg(feature = "s3")]
    pub fn open(
        &self,
        folder: &Path,
        owner: impl Into<Option<Owner>>,
    ) -> io::Result<Box<dyn Storage>> {
        Ok(Box::new(client::Bucket::open(self, folder, owner.into())?))
    }

    /// Always fails. Without the `s3` feature, settings validation already rejects buckets.
    #[cfg(not(feature = "s3"))]
    pub fn open(&self, _: &Path, _: impl Into<Option<Owner>>) -> io::Result<Box<dyn Storage>> {
        Err(io::Error::other("this program was built without it"))
    }
}
