//! A bucket of S3, or of a store that speaks like it, as the place of a region's tables (docs/history-on-s3.md).
//!
//! Next: `bucket/client.rs` for what is asked of the store.

#[cfg(feature = "s3")]
mod client;
#[cfg(all(test, feature = "s3"))]
pub(crate) mod tests;

use crate::tiers::cold::storage::Storage;
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::segments::Owner;
use std::io;
use std::path::{Path, PathBuf};

/// Whether this program can speak to one.
pub const HAS_S3: bool = cfg!(feature = "s3");

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketSettings {
    pub bucket: String,
    /// What names in it begin with; may be empty.
    pub prefix: String,
    /// As the store calls it.
    pub region: String,
    /// Amazon's own where none is named.
    pub endpoint: Option<String>,
    /// Authorities that signed the store's certificate, beside the system's.
    pub ca: Option<PathBuf>,
    pub credentials: Credentials,
    /// The KMS key that encrypts new objects; the bucket's default encryption applies without one.
    pub kms_key: Option<String>,
    /// Part of the claim on a folder, since workers of different regions may have the same name.
    pub worker_region: RegionName,
}

/// Where the keys come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Credentials {
    /// `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, and `AWS_SESSION_TOKEN` where there is one.
    Environment,
    /// The profile `default` of a file as Amazon's tools write it. Read for each request: keys may change.
    File(PathBuf),
    /// The role of this machine, container or pod. Nothing else asks the cloud who we are.
    Instance,
}

impl BucketSettings {
    /// As readers name a scope's folder.
    pub fn address(&self, folder: &Path) -> String {
        let parts = [self.bucket.as_str(), &self.prefix, &folder.display().to_string()];
        let parts: Vec<&str> = parts.into_iter().filter(|part| !part.is_empty()).collect();
        format!("s3://{}", parts.join("/"))
    }

    /// Checks that the bucket answers and accepts the keys.
    ///
    /// # Errors
    /// It does not, or this program was built without the feature `s3`.
    pub async fn check(&self) -> io::Result<()> {
        #[cfg(feature = "s3")]
        return client::check(self).await;
        #[cfg(not(feature = "s3"))]
        Err(io::Error::other("this program was built without the feature `s3`"))
    }

    /// A scope's folder in the bucket, for this worker alone. One that cannot be reached now is looked for again
    /// with every request.
    ///
    /// # Errors
    /// There are no keys, the store loses what two write at once, or the folder is another worker's.
    #[cfg(feature = "s3")]
    pub fn open(&self, folder: &Path, owner: Owner) -> io::Result<Box<dyn Storage>> {
        Ok(Box::new(client::Bucket::open(self, folder, owner)?))
    }

    /// # Errors
    /// Always: settings that name a bucket are refused before.
    #[cfg(not(feature = "s3"))]
    pub fn open(&self, _: &Path, _: Owner) -> io::Result<Box<dyn Storage>> {
        Err(io::Error::other("this program was built without it"))
    }
}
