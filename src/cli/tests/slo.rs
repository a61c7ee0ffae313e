//! Tests of the output and exit code of `slo`.

use super::fixtures;
use super::harness::{MockCluster, run, serve};
use cryptorun_core::model::report::RegionReport;
use cryptorun_core::types::link_stats::Path;
use cryptorun_core::types::region::Link;
use cryptorun_core::wire::RegionStatus;
use cryptorun_view::exit::Exit;
use std::collections::BTreeMap;

#[tokio::test]
async fn each_objective_shows_its_value_or_not_measured() {
    let link = (fixtures::region("us-west-2"), Path::up(210_000));
    let report = RegionReport { control: BTreeMap::from([link]), ..RegionReport::default() };
    let region = RegionStatus {
        region: fixtures::region("eu-west-1"),
        aliases: Vec::new(),
        link: Link::Connected,
        health: 1000,
        inputs: BTreeMap::new(),
        report: Some(report),
        reported: None,
    };
    let cluster = MockCluster::with_routes([
        ("/v1/status", serve(fixtures::status())),
        ("/v1/regions", serve(vec![region])),
    ]);
    let ran = run(&cluster, "cryptorun slo").await;
    assert_eq!(ran.exit, Exit::Done, "{ran:?}");
    let line = |what: &str| {
        let line = ran.out.lines().find(|line| line.contains(what)).unwrap();
        line.split_whitespace().collect::<Vec<_>>().join(" ")
    };
    assert_eq!(ran.out.lines().count(), 10, "{}", ran.out);
    let slow = "all round trip 210 ms eu-west-1 to us-west-2 WARN 150 ms 200 ms 500 ms –";
    assert_eq!(line("round trip"), slow);
    assert!(line("batch sync").contains("ok"), "{}", ran.out);
    assert!(line("cache hits").contains("not measured"), "{}", ran.out);
    assert_eq!(run(&cluster, "cryptorun slo --check").await.exit, Exit::CheckFailed);
}
