//! Tests that factors from kept hourly candles equal those that are computed from the stores.

use super::origins::{BTC, LIVE_US, Market};
use super::quality::import;
use super::*;
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::responses::FactorRow;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_worker::query::factors::{LatestFactors, Memberships, compute_latest};
use cryptorun_worker::query::reads::ReadableScopes;
use cryptorun_worker::storage::fenced_log::store::Store;
use cryptorun_worker::testkit::{WEST, source, warm};
use cryptorun_worker::tiers::warm::damage::{DamagedRow, Flaw};

/// Updates `kept`, and returns its row with the number of hours that it had to read.
async fn compare(lab: &TestWorkers, kept: &mut LatestFactors) -> (FactorRow, u64) {
    // The workers write at whole seconds, and no write may land between the two computations.
    tokio::time::sleep(Duration::from_millis(7)).await;
    let (site, before) = (lab.site(WEST), kept.hours_read());
    let [main, cold] = [warm(), cold()].map(|it| site.handle(&it).clone());
    let scopes =
        ReadableScopes { warm: Some(main.clone()), cold: Some(cold), main, with_fork: false };
    let (reader, _) =
        site.shared.candle_reader(&scopes, &Selection::everything(), None).await.unwrap();
    let row = kept.compute(&reader, &Memberships::new(&Default::default())).unwrap().remove(0).row;
    assert_eq!(row, compute_latest(&reader).unwrap().remove(0).row);
    (row, kept.hours_read() - before)
}

#[tokio::test(start_paused = true)]
async fn only_changed_hours_are_read_again() {
    let (market, mut kept) = (Market::start().await, LatestFactors::default());
    let lab = &market.lab;
    assert_eq!(compare(lab, &mut kept).await.0.rsi, None);

    let mut trades = Vec::from_iter(
        market.earlier.iter().filter(|it| it.at_us > LIVE_US - 10 * Micros::HOUR).cloned(),
    );
    trades.iter_mut().rev().zip((1..=100).rev()).for_each(|(trade, id)| trade.id = TradeId(id));
    import(lab, 2, Some(&trades)).await;
    assert!(compare(lab, &mut kept).await.0.return_4h.is_some());
    import(lab, 2, None).await;
    assert_eq!(compare(lab, &mut kept).await.0.return_4h, None);

    market.fetch(9).await;
    let (fetched, read) = compare(lab, &mut kept).await;
    assert!(fetched.rsi.is_some() && read == 200, "{read} hours for {fetched:?}");
    lab.run(70, &[BTC]).await;
    let (later, read) = compare(lab, &mut kept).await;
    assert!(later.as_of > fetched.as_of && read == 0, "{read} hours for {later:?}");

    // The last minute of the closed hour is withheld, and then replaced outside the log.
    let (site, open_us) = (lab.site(WEST), LIVE_US + Micros::mins(2));
    site.candles().damage().add(DamagedRow {
        source: Some(source(BTC)),
        open_us,
        flaw: Flaw::ChecksumMismatch,
    });
    assert_eq!(compare(lab, &mut kept).await.0.rsi, None);
    for added in [0, 1_000] {
        site.candles().query_blocking(|store| {
            let mut candle =
                store.candles(&source(BTC), open_us, Micros::MAX, 1).unwrap().remove(0);
            candle.high += added;
            store
                .repair(store.position(), &[((source(BTC), open_us), Some(candle))].into(), None)
                .unwrap();
        });
        assert_eq!(compare(lab, &mut kept).await.0.atr == later.atr, added == 0);
    }
}

#[tokio::test(start_paused = true)]
async fn late_trades_reach_an_hour_that_has_closed() {
    let (lab, mut kept) = (TestWorkers::new(), LatestFactors::default());
    lab.state().scrub_every = Some("1h");
    tokio::time::sleep(Duration::from_secs(57 * 60)).await;
    lab.start(WEST, BTC);
    [warm(), cold()].iter().for_each(|scope| lab.grant(scope, WEST));
    lab.run(150, &[BTC]).await;
    let at_us = lab.now().micros();
    let late = lab.state().issue_trade(source(BTC), at_us);
    for step in 0..60 {
        if step == 25 {
            lab.state().deliver(WEST, std::slice::from_ref(&late));
        }
        lab.run(2, &[]).await;
        let (_, read) = compare(&lab, &mut kept).await;
        assert!(step == 0 || read <= 1, "{read} hours at step {step}");
    }
    let price = late.price as f64 / 10_f64.powi(late.price_scale.into());
    assert_eq!(compare(&lab, &mut kept).await.0.price, price);
}
