//! Collects the expiry of every process's certificate, CAs and revocation lists, for `status`.

use crate::service::Service;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::{Credentials, Expiry};
use cryptorun_platform::https::{HttpsClient, HttpsRequest};
use cryptorun_platform::{boxed, lock};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(30);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// The certificate expiry dates from the last poll, by process.
#[derive(Default)]
pub(crate) struct Expiries(Mutex<Vec<(String, Vec<Expiry>)>>);

impl Expiries {
    /// Returns one warning for each certificate, CA or revocation list that is due for renewal, naming the affected
    /// processes.
    pub fn warnings(&self, now: WallTime) -> Vec<String> {
        let known = lock(&self.0);
        let mut due: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        for (process, expiries) in known.iter() {
            for warning in expiries.iter().filter_map(|expiry| expiry.warning(now)) {
                due.entry(warning).or_default().push(process);
            }
        }
        due.into_iter()
            .map(|(warning, processes)| format!("{warning} ({})", processes.join(", ")))
            .collect()
    }
}

/// Polls all nodes and workers for their certificates' expiry dates. A process that does not respond is skipped,
/// because the failure detector reports it.
#[boxed]
pub(crate) async fn poll(service: Service, workers: HttpsClient) {
    loop {
        let nodes = service.certs().await.unwrap_or_default();
        let mut found: Vec<(String, Vec<Expiry>)> = nodes
            .into_iter()
            .filter_map(|it| Some((format!("node in {}", it.region), it.credentials?.expiries)))
            .collect();
        let sessions: Vec<_> = service.read_machine(|machine, _| {
            machine.live_workers().map(|it| (it.region.clone(), it.addresses.api.clone())).collect()
        });
        let answers = sessions.into_iter().map(async |(region, address)| {
            Some((format!("worker in {region}"), worker_expiries(&workers, &address).await?))
        });
        found.extend(join_all(answers).await.into_iter().flatten());
        *lock(&service.state.expiries.0) = found;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn worker_expiries(client: &HttpsClient, address: &str) -> Option<Vec<Expiry>> {
    let response =
        client.send(address, HttpsRequest::get("/v1/certs"), REQUEST_TIMEOUT).await.ok()?;
    Some(serde_json::from_slice::<Credentials>(&response.body).ok()?.expiries)
}
