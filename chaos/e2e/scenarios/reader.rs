//! A client that reads candles from one worker. It trusts the worker's own claim about whether it is the primary.

use crate::world::World;
use cryptorun_core::wire::{CandleRow, Candles};
use cryptorun_lab::demo::CLUSTER;
use cryptorun_lab::probe::{Result, fail};
use cryptorun_platform::https::{HttpsClient, HttpsRequest};
use cryptorun_platform::identity::IdentityClass;
use cryptorun_platform::tls::{Expect, TlsFiles, TlsStore};
use std::time::Duration;

/// The timeout of a read. It is long enough for a frozen worker to be resumed and then respond.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub struct CandleClient {
    client: HttpsClient,
    endpoint: String,
}

impl CandleClient {
    pub fn new(world: &World, region: &str) -> Result<Self> {
        Self::with_identity(world, region, "ana")
    }

    /// Creates a reader with the certificate of `identity`, which determines the region that the reader belongs to.
    pub fn with_identity(world: &World, region: &str, identity: &str) -> Result<Self> {
        let tls = TlsStore::load(TlsFiles::in_folder(&world.lab.identity_folder(identity)))?;
        let client = HttpsClient::new(&tls, Expect::any_of(CLUSTER, &[IdentityClass::Worker]));
        Ok(Self { client, endpoint: world.site(region)?.worker_api.to_string() })
    }

    pub async fn candles(&self) -> Result<Candles> {
        self.latest("BTC/USD", 1).await
    }

    /// Returns the latest `count` candles, oldest first.
    pub async fn rows(&self, symbol: &str, count: usize) -> Result<Vec<CandleRow>> {
        Ok(self.latest(symbol, count).await?.rows)
    }

    async fn latest(&self, symbol: &str, count: usize) -> Result<Candles> {
        let request = HttpsRequest::get(format!("/v1/warm/candles?symbol={symbol}&limit={count}"));
        let response = self.client.send(&self.endpoint, request, REQUEST_TIMEOUT).await?;
        serde_json::from_slice(&response.body).or(fail(format!("status {}", response.status)))
    }
}
