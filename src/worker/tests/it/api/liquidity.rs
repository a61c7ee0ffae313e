//! Tests of the liquidity route, and of the table `liquidity` on assembled workers.

use super::*;
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::tables::liquidity::{self, HotLiquidity, Liquidity};
use cryptorun_core::model::config::market::Listing;
use cryptorun_core::types::market_time::Micros;
use cryptorun_platform::disk::Disk;
use cryptorun_worker::testkit::{WEST, source};
use cryptorun_worker::tiers::cold::LIQUIDITY;
use cryptorun_worker::tiers::sources::SourceSet;

#[tokio::test(start_paused = true)]
async fn liquidity_is_filtered_and_stays_in_its_home_region() {
    let (api, _folder) = worker().await;
    let get = async |who, query| get_text(&api, who, &format!("/v1/hot/liquidity{query}")).await;
    let (status, text) = get(user("ana"), "?symbol=xbt-usd").await;
    assert_eq!(status, 200, "{text}");
    let [row]: [HotLiquidity; 1] = serde_json::from_str(&text).unwrap();
    assert_eq!((row.symbol.as_str(), row.spread_bps, row.bid_depth_2), ("BTC/USD", None, None));
    assert!(row.why.unwrap().contains("no verified book"));
    assert_eq!(get(user("ana"), "?venue=okx").await, (200, "[]".to_owned()));
    for query in ["?venue=krakn", "?symbol=ETH/USD", "?band=2"] {
        assert_eq!(get(user("ana"), query).await.0, 400, "{query}");
    }
    assert_eq!(get(user("eve"), "").await.0, 403);

    make_resident(&api);
    let west = SpiffeId::new("test.example", "trial", IdentityClass::Person, WEST, "ana").unwrap();
    assert_eq!(get(west.clone(), "").await, (200, "[]".to_owned()));
    assert_eq!(get(west, "?symbol=BTC/USD").await.0, 403);
}

#[tokio::test(start_paused = true)]
async fn the_holders_samples_reach_the_table_of_every_region_once() {
    let lab = TestWorkers::start_three(["BTC/USD"; 3]);
    lab.run(5, &["BTC/USD"]).await;
    let (east, minute) = (lab.site(EAST), lab.now().0 / 60_000 - 1);
    let depths = Default::default();
    let sample =
        Liquidity { at_us: Micros::ZERO, spread_bps: 1.5, spread_mean_bps: Some(2.5), depths };
    let pairs = ["BTC/USD", "ETH/USD"].map(|symbol| (source(symbol), sample));
    east.shared.hot.liquidity.record(minute, pairs);
    lab.run(20, &["BTC/USD"]).await;
    assert!(!east.tables().inventory().contains_key(LIQUIDITY), "the table is optional");

    let sources = &east.handle(&cold()).sources;
    let listing = Some(Listing { liquidity: true, ..sources.listing().unwrap_or_default() });
    sources.set(SourceSet { listing, ..SourceSet::clone(&sources.snapshot()) });
    lab.run(40, &["BTC/USD"]).await;
    let west = lab.site(WEST);
    let [file] = &west.tables().cold.live_files(LIQUIDITY).await.unwrap()[..] else {
        panic!("expected one file");
    };
    let bytes = west.disk.read(format!("cold-global/liquidity/{}", file.path()).as_ref()).unwrap();
    let rows = liquidity::read(bytes::Bytes::from(bytes), &Selection::everything()).unwrap();
    let expected = Liquidity { at_us: Micros(minute * 60_000_000), ..sample };
    assert_eq!(rows, [("kraken:BTC/USD".to_owned(), expected)]);
}
