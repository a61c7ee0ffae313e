//! Tests of replication between two regions, without a network.

use super::follower::{Follower, Step};
use super::peers::Regions;
use super::peers::tests::peer;
use super::protocol::{self, FETCH, FetchRequest, WAIT_MS_MAX};
use super::server::DataService;
use crate::replication::access::Access;
use crate::replication::access::tests::{directive, id, session};
use crate::storage::fenced_log::fence::tests::{Host, Kept, with_a_past};
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_core::controller::directive::Directive;
use cryptorun_platform::disk::Keep;
use cryptorun_platform::identity::{Class, SpiffeId};
use cryptorun_platform::net::{CallError, Duplex, Peer, Peers, Service};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

const EAST: &str = "us-east-1";
const WEST: &str = "us-west-2";

/// A transport that calls the other region's service directly.
struct Direct(DataService);

#[async_trait]
impl Peers for Direct {
    async fn call(&self, _: u64, kind: u8, body: Bytes, _: Duration) -> Result<Bytes, CallError> {
        let west = SpiffeId::new("test.example", "trial", Class::Worker, WEST, "w").unwrap();
        let answer = self.0.call(&Peer::named(([127, 0, 0, 1], 1).into(), west), kind, body).await;
        answer.map_err(|error| CallError::Refused(error.0))
    }

    async fn stream(&self, _: u64, _: u8) -> Result<Duplex, CallError> {
        Err(CallError::Unreachable)
    }
}

/// Returns the west's peer directory, connected to an east service that shuts down on `stop`.
fn regions(host: &Host, east: &Kept, stop: &CancellationToken) -> Arc<Regions> {
    let known = session();
    known.direct(vec![Directive { peers: vec![peer(WEST)], ..directive(None) }]);
    let access = Access::new(Arc::clone(&known), EAST.into(), BTreeMap::new());
    let sinks = BTreeMap::from([(east.scope().clone(), east.sink.clone())]);
    let service = DataService::new(sinks, known, access, host.clock.clone()).until(stop.clone());
    let (way, locate) = (Arc::new(Direct(service)), Box::new(|_, _| {}));
    let regions = Regions::new(way, host.clock.clone(), BTreeMap::new(), locate);
    regions.know(east.scope(), &peer(EAST));
    regions
}

#[tokio::test(start_paused = true)]
async fn nobody_who_waits_for_records_holds_up_a_worker_that_ends() {
    let (host, stop) = (Host::new(EAST), CancellationToken::new());
    let east = host.open().unwrap();
    let (regions, scope) = (regions(&host, &east, &stop), east.scope().clone());
    let (after, wait_ms) = (east.view().end, WAIT_MS_MAX);
    let body = protocol::ask(&FetchRequest { scope: scope.clone(), after, wait_ms });
    let (to, within) = (EAST.into(), Duration::from_secs(9));
    let asked = regions.ask(&scope, &to, FETCH, body, within);
    let (begun, ends_after) = (Instant::now(), Duration::from_secs(1));
    let end = async {
        tokio::time::sleep(ends_after).await;
        stop.cancel();
    };
    tokio::join!(asked, end).0.unwrap();
    assert_eq!(begun.elapsed(), ends_after);
}

#[tokio::test(start_paused = true)]
async fn a_region_that_lacks_records_which_are_gone_gets_all_rows_and_follows_from_there() {
    assert_eq!(id(Class::Worker, "w").region, EAST);
    let east_host = Host::new(EAST);
    let (east, epoch) = with_a_past(&east_host, EAST, 700).await;
    let regions = regions(&east_host, &east, &CancellationToken::new());
    let told =
        Directive { peers: vec![peer(EAST)], epochs: vec![epoch.clone()], ..directive(None) };
    // A follower that is killed after this many steps must still catch up after its restart.
    for killed_after in 0..3 {
        let folder = tempfile::tempdir().unwrap();
        let mut host = Host::new(WEST);
        host.store = Some(folder.path().join("candles.sqlite"));
        let mut west = host.open().unwrap();
        west.acknowledge(vec![epoch.clone()]).await.unwrap();
        let mut follower = Follower::new(west.sink.clone(), Arc::clone(&regions), None);
        for _ in 0..killed_after {
            follower.step(&told, Some(&EAST.into())).await;
        }
        drop((west, follower));
        host.crash(Keep::Everything);
        west = host.open().unwrap();
        follower = Follower::new(west.sink.clone(), Arc::clone(&regions), None);
        let mut steps = Vec::new();
        while west.view().end != east.view().end {
            steps.push(follower.step(&told, Some(&EAST.into())).await);
            assert!(steps.len() < 20, "{steps:?}");
        }
        let copied = steps.contains(&Step::Copied);
        assert!(copied || killed_after == 2, "{steps:?}");
        let digest = |kept: &Kept| kept.candles.clone();
        let (here, there) = (digest(&west).digest().await, digest(&east).digest().await);
        assert_eq!(here.unwrap(), there.unwrap());
    }
}
