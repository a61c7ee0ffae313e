//! Tests of which responses count as reads that a worker has failed.

use super::quality::{add_earlier_trades, import, start_workers};
use super::*;
use cryptorun_platform::disk::Disk;
use cryptorun_worker::testkit::{START_MS, WEST};
use std::path::Path;

#[tokio::test(start_paused = true)]
async fn unreadable_file_fails_a_read_and_a_wrong_request_does_not() {
    let lab = start_workers(30, &["BTC/USD"]).await;
    let old =
        add_earlier_trades(&lab, (1..=50).map(|id| (id, (START_MS - 86_400_000 + id) * 1000)));
    import(&lab, 1, Some(&old)).await;
    let (site, table) = (lab.site(WEST), Path::new("cold-global/trades"));
    let (api, _folder) = api_of(site.shared);
    let status = async |path| get_text(&api, user("ana"), path).await.0;
    let failures = || api.read_health.failures(api.platform.clock.boot());
    assert_eq!(status("/v1/data/trades?since=soon").await, 400);
    assert_eq!(failures(), None);

    for date in site.disk.list_dirs(table).unwrap().iter().filter(|it| it.starts_with("date=")) {
        for file in site.disk.list(&table.join(date)).unwrap() {
            site.disk.corrupt(&table.join(date).join(file), Vec::clear).unwrap();
        }
    }
    assert_eq!(status("/v1/data/trades?since=30d").await, 503);
    assert_eq!(failures().map(|it| (it.failed, it.all)), Some((1, 1)));
}
