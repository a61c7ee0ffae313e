//! Tests of replication between two regions, without a network.

use super::follower::{FollowStep, Follower};
use super::peers::Regions;
use super::peers::tests::peer;
use super::protocol::{self, FETCH, FetchRequest, WAIT_MS_MAX};
use super::server::DataService;
use crate::replication::access::Access;
use crate::replication::access::tests::session;
use crate::storage::fenced_log::fence::tests::{CandleSink, Host, sink_with_history};
use crate::storage::fenced_log::record::BatchKind;
use crate::testkit::fixtures::{directive, id, token};
use crate::testkit::{EAST, WEST};
use crate::tiers::warm::batch::tests::{batch, row};
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_core::controller::directive::Directive;
use cryptorun_core::model::config::CLUSTER_VERSION;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::disk::CrashSurvival;
use cryptorun_platform::identity::{IdentityClass, SpiffeId};
use cryptorun_platform::net::{CallError, Duplex, Peer, PeerHandler, Peers};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// A transport that calls the other region's service directly.
struct InProcessPeers(DataService);

#[async_trait]
impl Peers for InProcessPeers {
    async fn call(&self, _: u64, kind: u8, body: Bytes, _: Duration) -> Result<Bytes, CallError> {
        let west =
            SpiffeId::new("test.example", "trial", IdentityClass::Worker, WEST, "w").unwrap();
        let answer = self.0.call(&Peer::named(([127, 0, 0, 1], 1).into(), west), kind, body).await;
        answer.map_err(|error| CallError::Refused(error.0))
    }

    async fn stream(&self, _: u64, _: u8) -> Result<Duplex, CallError> {
        Err(CallError::Unreachable)
    }
}

/// Returns the western region's directory of peers, connected to a data service in the eastern region that shuts down
/// on `stop`.
fn regions(host: &Host, east: &CandleSink, stop: &CancellationToken) -> Arc<Regions> {
    let known = session();
    known.direct(vec![Directive {
        peers: vec![peer(WEST)],
        cluster_version: CLUSTER_VERSION,
        ..directive(None)
    }]);
    let access = Access::new(Arc::clone(&known), EAST.into(), BTreeMap::new());
    let sinks = BTreeMap::from([(east.scope().clone(), east.sink.clone())]);
    let service =
        DataService::new(sinks, known, access, host.clock.clone()).with_shutdown(stop.clone());
    let (transport, locate) = (Arc::new(InProcessPeers(service)), Box::new(|_, _| {}));
    let regions = Regions::new(transport, host.clock.clone(), BTreeMap::new(), locate);
    regions.register(east.scope(), &peer(EAST));
    regions
}

#[tokio::test(start_paused = true)]
async fn long_poll_does_not_delay_shutdown() {
    let (host, stop) = (Host::new(EAST), CancellationToken::new());
    let east = host.open().unwrap();
    let (regions, scope) = (regions(&host, &east, &stop), east.scope().clone());
    let (after, wait_ms) = (east.view().end, WAIT_MS_MAX);
    let body = protocol::encode_request(&FetchRequest { scope: scope.clone(), after, wait_ms });
    let (to, within) = (EAST.into(), Duration::from_secs(9));
    let fetch = regions.call(&scope, &to, FETCH, body, within);
    let (begun, ends_after) = (Instant::now(), Duration::from_secs(1));
    let end = async {
        tokio::time::sleep(ends_after).await;
        stop.cancel();
    };
    tokio::join!(fetch, end).0.unwrap();
    assert_eq!(begun.elapsed(), ends_after);
}

#[tokio::test(start_paused = true)]
async fn follower_copies_all_rows_when_needed_records_were_deleted() {
    assert_eq!(id(IdentityClass::Worker, "w").region, EAST);
    let east_host = Host::new(EAST);
    let (east, epoch) = sink_with_history(&east_host, EAST, 700).await;
    let regions = regions(&east_host, &east, &CancellationToken::new());
    let west_directive =
        Directive { peers: vec![peer(EAST)], epochs: vec![epoch.clone()], ..directive(None) };
    // A follower that is killed after this many steps must still catch up after its restart.
    for killed_after in 0..3 {
        let folder = tempfile::tempdir().unwrap();
        let mut host = Host::new(WEST);
        host.store = Some(folder.path().join("candles.sqlite"));
        let mut west = host.open().unwrap();
        west.apply_epochs(vec![epoch.clone()]).await.unwrap();
        let mut follower = Follower::new(west.sink.clone(), Arc::clone(&regions), None);
        for _ in 0..killed_after {
            follower.step(&west_directive, Some(&EAST.into())).await;
        }
        drop((west, follower));
        host.crash(CrashSurvival::Everything);
        west = host.open().unwrap();
        follower = Follower::new(west.sink.clone(), Arc::clone(&regions), None);
        let mut steps = Vec::new();
        while west.view().end != east.view().end {
            steps.push(follower.step(&west_directive, Some(&EAST.into())).await);
            assert!(steps.len() < 20, "{steps:?}");
        }
        let copied = steps.contains(&FollowStep::CopyingRows);
        assert!(copied || killed_after == 2, "{steps:?}");
        let digest = |kept: &CandleSink| kept.candles.clone();
        let (here, there) = (digest(&west).digest().await, digest(&east).digest().await);
        assert_eq!(here.unwrap(), there.unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn follower_notices_that_its_log_is_not_a_prefix_of_the_holders() {
    let east_host = Host::new(EAST);
    let (east, epoch) = sink_with_history(&east_host, EAST, 5).await;
    let regions = regions(&east_host, &east, &CancellationToken::new());
    let directive = Directive { peers: vec![peer(EAST)], epochs: vec![epoch], ..directive(None) };
    // The other log is shorter than the holder's, longer, or so long that it has deleted the records to compare.
    for (records, is_foreign) in [(3, false), (3, true), (9, true), (700, true)] {
        let host = Host::new(WEST);
        let common = if is_foreign { 2 } else { records };
        let (west, _) = sink_with_history(&host, WEST, common).await;
        for hour in common..records {
            let make = move |prev| {
                let mut made =
                    batch(token(1), prev, BatchKind::Data, vec![row("SOL/USD", hour, 7)]);
                made.header.sealed_at = WallTime(hour * 3_600_000);
                made
            };
            west.write(token(1), make, Arc::new(|| true)).await.unwrap();
        }
        let mut follower = Follower::new(west.sink.clone(), Arc::clone(&regions), None);
        let step = follower.step(&directive, Some(&EAST.into())).await;
        assert_eq!(follower.differs_from_holder_at.is_some(), is_foreign, "{records}: {step:?}");
        assert_eq!(west.view().end == east.view().end, !is_foreign);
    }
}
