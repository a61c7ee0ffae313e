//! Blocking S3 client that implements [`Storage`].
//!
//! Invariants:
//! 1. Every request ends within one of the timeouts below, or when the worker stops.
//! 2. An existing object is overwritten only if the caller requests it.
//! 3. A writer sends no other request until the store has been shown to honor conditional writes.
//!
//! Requests run on a dedicated thread, so that signing and encryption cannot delay lease renewals.

use super::{BucketCredentials, BucketSettings};
use crate::tiers::cold::storage::{ObjectInfo, PART_BYTES, Storage, none_if_not_found};
use async_trait::async_trait;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::pem::PemBlocks;
use cryptorun_platform::segments::Owner;
use cryptorun_platform::text::{self, InvalidBytes};
use cryptorun_platform::tls::error_chain;
use cryptorun_platform::web::WebClient;
use futures_util::TryStreamExt;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, AwsCredential};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService,
};
use object_store::path::Path as Key;
use object_store::{
    BackoffConfig, ClientOptions, CredentialProvider, Error, GetOptions, GetRange, ObjectMeta,
    ObjectStore, ObjectStoreExt, PutMode, RetryConfig,
};
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio_util::sync::CancellationToken;
use tracing::instrument::WithSubscriber;
use tracing::subscriber::NoSubscriber;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The slowest link on which uploads still succeed, about 0.5 Mbit/s. The S3 client reports no upload progress.
const MIN_UPLOAD_BYTES_PER_SECOND: u64 = 64 << 10;
/// How long transient errors are retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
const RETRIES_MAX: usize = 3;
/// Timeout of one request, including its retries.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout of a listing, which needs one request per thousand objects.
const LIST_TIMEOUT: Duration = Duration::from_secs(120);
/// How long startup waits for the bucket. Short, because the other tiers do not need it.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(3);

/// Name of the object that identifies the only worker allowed to write to a folder.
const OWNER_OBJECT_NAME: &str = "owner";
/// Name of the object that holds the region of the folder's owner.
const OWNER_REGION_OBJECT_NAME: &str = "owner-region";

pub struct Bucket {
    store: AmazonS3,
    address: String,
    /// Key prefix of the scope's objects.
    key_prefix: String,
    /// `None` if the folder is open only for reading.
    owner: Option<String>,
    owner_region: String,
    is_claimed: AtomicBool,
    /// The runtime that runs the S3 requests. It is `None` only while the bucket is being dropped.
    runtime: Option<Runtime>,
    stop: CancellationToken,
}

impl Drop for Bucket {
    fn drop(&mut self) {
        // The bucket may be dropped in an async task, which must not block.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Bucket {
    pub fn open(
        settings: &BucketSettings,
        folder: &Path,
        owner: Option<Owner>,
    ) -> io::Result<Self> {
        let address = settings.address(folder);
        let mut runtime = Builder::new_multi_thread();
        let bucket = Self {
            store: build_client(settings)?,
            key_prefix: address.splitn(4, '/').nth(3).unwrap_or_default().to_owned(),
            address,
            owner: owner.map(|it| format!("{:032x}\n", u128::from_be_bytes(it.0))),
            owner_region: format!("{}\n", settings.worker_region),
            is_claimed: AtomicBool::new(false),
            runtime: Some(runtime.worker_threads(1).thread_name("s3").enable_all().build()?),
            stop: CancellationToken::new(),
        };
        match bucket.ensure_claimed(STARTUP_TIMEOUT) {
            Err(error) if is_permanent(&error) => return Err(error),
            Err(error) => {
                tracing::error!(address = bucket.address, %error, "cannot reach the bucket yet");
            }
            Ok(()) => {}
        }
        Ok(bucket)
    }

    /// Verifies that the store honors conditional writes, and claims the folder for this worker. Caches success.
    fn ensure_claimed(&self, time_limit: Duration) -> io::Result<()> {
        let Some(owner) = self.owner.as_ref().filter(|_| !self.is_claimed.load(Ordering::Relaxed))
        else {
            return Ok(());
        };
        // Try twice to create the object that names the owner: a store that honors conditional writes rejects the
        // second attempt. The bytes are the same, so an overwrite is harmless.
        for _ in 0..2 {
            if self.put(owner.clone().into(), OWNER_OBJECT_NAME, PutMode::Create, time_limit)? {
                continue;
            }
            self.verify_claim(OWNER_OBJECT_NAME, owner, time_limit)?;
            let region = self.owner_region.clone().into();
            if !self.put(region, OWNER_REGION_OBJECT_NAME, PutMode::Create, time_limit)? {
                self.verify_claim(OWNER_REGION_OBJECT_NAME, &self.owner_region, time_limit)?;
            }
            self.is_claimed.store(true, Ordering::Relaxed);
            return Ok(());
        }
        let text = "the object store ignores `If-None-Match: *`, so two writers could overwrite each other's \
         history; use a store that supports it";
        Err(io::Error::new(io::ErrorKind::Unsupported, text))
    }

    fn ensure_writable(&self) -> io::Result<()> {
        if self.owner.is_none() {
            return Err(io::Error::other(format!("{} is open only for reading", self.address)));
        }
        self.ensure_claimed(REQUEST_TIMEOUT)
    }

    fn verify_claim(&self, name: &str, expected: &str, time_limit: Duration) -> io::Result<()> {
        if self.get(name, None, time_limit)? == expected.as_bytes() {
            return Ok(());
        }
        let text = format!(
            "another worker writes to {}: give each worker its own `prefix`, or delete the objects `{OWNER_OBJECT_NAME}` and \
             `{OWNER_REGION_OBJECT_NAME}` there if that worker is gone for good",
            self.address
        );
        Err(io::Error::new(io::ErrorKind::ResourceBusy, text))
    }

    /// Returns the client and the key for `name`, after ensuring that the folder is claimed.
    fn client_and_key(&self, name: &str) -> io::Result<(AmazonS3, Key)> {
        self.ensure_claimed(REQUEST_TIMEOUT)?;
        Ok((self.store.clone(), self.key(name)))
    }

    fn key(&self, name: &str) -> Key {
        Key::from(format!("{}/{name}", self.key_prefix))
    }

    /// Runs a request on the S3 thread, and blocks until it finishes, times out or is cancelled.
    fn run_request<T: Send + 'static>(
        &self,
        time_limit: Duration,
        request: impl Future<Output = object_store::Result<T>> + Send + 'static,
    ) -> io::Result<T> {
        let ((result_tx, result_rx), stop) = (mpsc::channel(), self.stop.clone());
        let bounded = async move {
            let answer = async { tokio::time::timeout(time_limit, request).await };
            let _ = result_tx.send(stop.run_until_cancelled(answer).await);
        };
        // Suppress the library's log line for each retry; the caller reports the outcome.
        let bounded = bounded.with_subscriber(NoSubscriber::default());
        if let Some(runtime) = &self.runtime {
            runtime.spawn(bounded);
        }
        match result_rx.recv() {
            Ok(Some(Ok(answer))) => answer.map_err(with_causes),
            Ok(Some(Err(_))) => {
                let text = format!("{} did not respond within {time_limit:?}", self.address);
                Err(io::Error::new(io::ErrorKind::TimedOut, text))
            }
            Ok(None) | Err(_) => Err(io::Error::other("the worker is stopping")),
        }
    }

    /// Writes an object. Returns `false` if it already exists and `mode` forbids overwriting.
    fn put(
        &self,
        bytes: Vec<u8>,
        name: &str,
        mode: PutMode,
        time_limit: Duration,
    ) -> io::Result<bool> {
        let (store, key) = (self.store.clone(), self.key(name));
        self.run_request(time_limit + upload_time(bytes.len()), async move {
            match store.put_opts(&key, bytes.into(), mode.into()).await {
                Err(Error::AlreadyExists { .. }) => Ok(false),
                put => put.map(|_| true),
            }
        })
    }

    fn get(
        &self,
        name: &str,
        range: Option<GetRange>,
        time_limit: Duration,
    ) -> io::Result<Vec<u8>> {
        let (store, key) = (self.store.clone(), self.key(name));
        let options = GetOptions { range, ..GetOptions::default() };
        let request = async move { store.get_opts(&key, options).await };
        let mut body = self.run_request(time_limit, request)?.into_stream();
        // The timeout applies to each chunk, so that a slow link is not mistaken for a stalled one.
        let mut bytes = Vec::new();
        loop {
            let next = async move { Ok((body.try_next().await?, body)) };
            let (Some(chunk), rest) = self.run_request(time_limit, next)? else { return Ok(bytes) };
            bytes.extend_from_slice(&chunk);
            body = rest;
        }
    }

    fn upload(&self, staged: &Path, name: &str, mode: PutMode) -> io::Result<bool> {
        self.ensure_writable()?;
        let is_done = if staged.metadata()?.len() <= PART_BYTES as u64 {
            self.put(fs::read(staged)?, name, mode, REQUEST_TIMEOUT)?
        } else if mode == PutMode::Create && self.len(name)?.is_some() {
            false
        } else {
            // This multipart upload is unconditional. That is safe, because files this large are named by their hash
            // and only this worker writes to the folder.
            self.upload_parts(File::open(staged)?, name)?;
            true
        };
        if is_done {
            fs::remove_file(staged)?;
        }
        Ok(is_done)
    }

    fn upload_parts(&self, staged: File, name: &str) -> io::Result<()> {
        let (store, key) = self.client_and_key(name)?;
        let begun = async move { store.put_multipart(&key).await };
        let mut upload = self.run_request(REQUEST_TIMEOUT, begun)?;
        let mut send = || loop {
            let mut part = Vec::with_capacity(PART_BYTES);
            (&staged).take(PART_BYTES as u64).read_to_end(&mut part)?;
            if part.is_empty() {
                return Ok(());
            }
            let time_limit = REQUEST_TIMEOUT + upload_time(part.len());
            self.run_request(time_limit, upload.put_part(part.into()))?;
        };
        let sent: io::Result<()> = send();
        let ended = self.run_request(REQUEST_TIMEOUT, async move {
            let ended = match sent.is_ok() {
                true => upload.complete().await.map(drop),
                false => Ok(()),
            };
            // Abort a failed upload, because the store charges for orphaned parts.
            if sent.is_err() || ended.is_err() {
                let _ = upload.abort().await;
            }
            ended.map(|()| sent)
        });
        ended?
    }
}

impl Storage for Bucket {
    fn address(&self, name: &str) -> String {
        format!("{}/{name}", self.address)
    }

    fn path(&self, _: &str) -> Option<PathBuf> {
        None
    }

    fn len(&self, name: &str) -> io::Result<Option<u64>> {
        let (store, key) = self.client_and_key(name)?;
        let head = self.run_request(REQUEST_TIMEOUT, async move { store.head(&key).await });
        Ok(none_if_not_found(head)?.map(|object| object.size))
    }

    fn read(&self, name: &str, from: u64, max: usize) -> io::Result<Vec<u8>> {
        self.ensure_claimed(REQUEST_TIMEOUT)?;
        let range = GetRange::Bounded(from..from.saturating_add(max as u64));
        match self.get(name, Some(range), REQUEST_TIMEOUT) {
            // S3 rejects a range that starts at or after the end of the object.
            Err(error) if error.kind() == io::ErrorKind::Other => match self.len(name)? {
                Some(len) if len <= from => Ok(Vec::new()),
                _ => Err(error),
            },
            read => read,
        }
    }

    fn list(&self, folder: &str) -> io::Result<Vec<ObjectInfo>> {
        let (store, key) = self.client_and_key(folder)?;
        let list = async move { store.list(Some(&key)).try_collect::<Vec<ObjectMeta>>().await };
        let listed = self.run_request(LIST_TIMEOUT, list)?.into_iter().filter_map(|object| {
            let name =
                object.location.as_ref().strip_prefix(&self.key_prefix)?.strip_prefix('/')?;
            let at = u64::try_from(object.last_modified.timestamp_millis()).unwrap_or_default();
            let (name, modified_at) = (name.to_owned(), WallTime(at));
            Some(ObjectInfo { name, bytes: object.size, modified_at })
        });
        Ok(listed.collect())
    }

    fn create(&self, staged: &Path, name: &str) -> io::Result<bool> {
        self.upload(staged, name, PutMode::Create)
    }

    fn replace(&self, staged: &Path, name: &str) -> io::Result<()> {
        self.upload(staged, name, PutMode::Overwrite).map(drop)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.ensure_writable()?;
        let (store, key) = self.client_and_key(name)?;
        let deleted = self.run_request(REQUEST_TIMEOUT, async move { store.delete(&key).await });
        none_if_not_found(deleted).map(drop)
    }

    fn close(&self) {
        self.stop.cancel();
    }
}

/// Lists the top level of the worker's prefix, which tests the credentials without writing.
pub async fn check(settings: &BucketSettings) -> io::Result<()> {
    let (store, prefix) = (build_client(settings)?, Key::from(settings.prefix.as_str()));
    tokio::time::timeout(STARTUP_TIMEOUT, store.list_with_delimiter(Some(&prefix)))
        .await?
        .map_err(with_causes)?;
    Ok(())
}

/// The library's text ends before the cause, such as a refused connection or an unknown CA.
fn with_causes(error: Error) -> io::Error {
    let text = error_chain(&error);
    io::Error::new(io::Error::from(error).kind(), text)
}

fn upload_time(bytes: usize) -> Duration {
    Duration::from_secs(bytes as u64 / MIN_UPLOAD_BYTES_PER_SECOND)
}

/// Returns whether the error persists until an operator changes the settings or the store.
fn is_permanent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::Unsupported | io::ErrorKind::ResourceBusy)
}

/// Gives buckets the proxies and CAs that venues and webhooks have.
#[derive(Clone, Debug)]
struct Connections(WebClient);

impl HttpConnector for Connections {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Connections {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        HttpService::call(self.0.client_for(request.uri()), request).await
    }
}

fn build_client(settings: &BucketSettings) -> io::Result<AmazonS3> {
    let endpoint = endpoint(settings, |name| std::env::var(name).ok());
    let own = settings.ca.as_deref().map(|path| {
        let read = PemBlocks::read(path).map_err(|error| io::Error::other(error_chain(&error)))?;
        let none =
            || error_with_path(path, io::Error::other("it has no certificate in PEM format"));
        Some(read.certificates).filter(|it| !it.is_empty()).ok_or_else(none)
    });
    // `Bucket::run_request` sets each request's timeout according to its size.
    let web = WebClient::with(&own.transpose()?.unwrap_or_default(), Some(CONNECT_TIMEOUT))?;
    let backoff = BackoffConfig { max_backoff: Duration::from_secs(1), ..BackoffConfig::default() };
    // Always set credentials explicitly: without any, the library queries the instance metadata service.
    let with_keys = match &settings.credentials {
        BucketCredentials::Instance => AmazonS3Builder::from_env(),
        BucketCredentials::Environment => {
            let keys = credentials_from(|name| std::env::var(name.to_uppercase()).ok()).ok_or_else(|| {
                io::Error::other(
                    "there are no keys: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or name a file that has \
                     them as `cold.s3.credentials`",
                )
            })?;
            let keys = object_store::StaticCredentialProvider::new(keys);
            AmazonS3Builder::new().with_credentials(Arc::new(keys))
        }
        BucketCredentials::File(path) => {
            let file = KeyFile(path.clone());
            file.read()?;
            AmazonS3Builder::new().with_credentials(Arc::new(file))
        }
    };
    let mut builder = with_keys
        .with_bucket_name(&settings.bucket)
        .with_region(&settings.region)
        .with_http_connector(Connections(web))
        .with_retry(RetryConfig { backoff, max_retries: RETRIES_MAX, retry_timeout: RETRY_TIMEOUT })
        // Not every S3-compatible store supports bulk deletes.
        .with_disable_bulk_delete(true);
    if let Some(key) = &settings.kms_key {
        builder = builder.with_sse_kms_encryption(key);
    }
    builder = match endpoint {
        // This configuration setting takes precedence over any endpoint that `from_env` has read from the environment.
        Some(Endpoint { url, host_includes_bucket }) => builder
            .with_config(AmazonS3ConfigKey::S3Endpoint, url)
            .with_virtual_hosted_style_request(host_includes_bucket),
        // Amazon's wildcard certificate does not cover bucket names that contain a dot.
        None => builder.with_virtual_hosted_style_request(!settings.bucket.contains('.')),
    };
    Ok(builder.build()?)
}

/// A custom endpoint, used instead of Amazon's default for the region.
#[derive(Debug, PartialEq, Eq)]
struct Endpoint {
    url: String,
    /// Whether the host name begins with the bucket name, in which case paths must omit it.
    host_includes_bucket: bool,
}

/// Returns the configured endpoint. Only `credentials: instance` falls back to the environment's, as the AWS SDKs do.
fn endpoint(
    settings: &BucketSettings,
    variable: impl Fn(&str) -> Option<String>,
) -> Option<Endpoint> {
    if let Some(url) = settings.endpoint.clone() {
        return Some(Endpoint { url, host_includes_bucket: false });
    }
    let names = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
    let url = names.into_iter().filter_map(variable).find(|url| !url.is_empty());
    let url = url.filter(|_| matches!(settings.credentials, BucketCredentials::Instance))?;
    Some(Endpoint { host_includes_bucket: url.contains(&format!("://{}.", settings.bucket)), url })
}

/// An AWS credentials file, which is reread for each request.
#[derive(Debug)]
struct KeyFile(PathBuf);

impl KeyFile {
    fn read(&self) -> io::Result<AwsCredential> {
        let text = text::read(&self.0, InvalidBytes::Replace)
            .map_err(|error| error_with_path(&self.0, error))?;
        let profile = text.lines().map(str::trim).skip_while(|line| *line != "[default]").skip(1);
        let lines: Vec<(&str, &str)> = profile
            .take_while(|line| !line.starts_with('['))
            .filter_map(|line| line.split_once('='))
            .map(|(name, value)| (name.trim(), value.trim()))
            .collect();
        let of = |key_name: &str| {
            let line = lines.iter().find(|(name, _)| *name == key_name);
            line.map(|(_, value)| (*value).to_owned())
        };
        credentials_from(of).ok_or_else(|| {
            let text = format!(
                "{} has no aws_access_key_id and aws_secret_access_key below [default]",
                self.0.display()
            );
            io::Error::new(io::ErrorKind::InvalidData, text)
        })
    }
}

#[async_trait]
impl CredentialProvider for KeyFile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let read = self.read().map(Arc::new);
        read.map_err(|source| Error::Generic { store: "S3", source: source.into() })
    }
}

/// Builds credentials from named values. Returns `None` if the key id or the secret is missing.
fn credentials_from(value: impl Fn(&str) -> Option<String>) -> Option<AwsCredential> {
    let value = |name: &str| value(name).filter(|value| !value.is_empty());
    Some(AwsCredential {
        key_id: value("aws_access_key_id")?,
        secret_key: value("aws_secret_access_key")?,
        token: value("aws_session_token"),
    })
}

fn error_with_path(path: &Path, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environment_endpoint_is_path_style_unless_host_names_the_bucket() {
        let instance = BucketSettings {
            bucket: "history".to_owned(),
            prefix: "east".to_owned(),
            region: "us-east-1".to_owned(),
            is_region_declared: true,
            endpoint: None,
            ca: None,
            credentials: BucketCredentials::Instance,
            kms_key: None,
            worker_region: "us-east-1".into(),
        };
        let with = |settings: &BucketSettings, url: &str| {
            endpoint(settings, |name| (name == "AWS_ENDPOINT_URL").then(|| url.to_owned()))
        };
        let at = |url: &str, host_includes_bucket| {
            Some(Endpoint { url: url.to_owned(), host_includes_bucket })
        };
        assert_eq!(with(&instance, "https://s3.example"), at("https://s3.example", false));
        assert_eq!(
            with(&instance, "https://history.s3.example"),
            at("https://history.s3.example", true)
        );
        let configured =
            BucketSettings { endpoint: Some("https://own.example".to_owned()), ..instance.clone() };
        assert_eq!(with(&configured, "https://s3.example"), at("https://own.example", false));
        let with_keys = BucketSettings { credentials: BucketCredentials::Environment, ..instance };
        assert_eq!(with(&with_keys, "https://s3.example"), None);
    }
}
