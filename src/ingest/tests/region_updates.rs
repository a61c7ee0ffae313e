//! Tests of updates from other regions to a disconnected feed.

use crate::feed::{FeedEvent, FeedGap, Via};
use crate::intake::{Intake, IntakeAction, Now};
use crate::model::IdRange;
use crate::region_updates::{RegionUpdate, Update};
use crate::sequence::ResumePoints;
use crate::test_util::{source, symbol, trade};
use crate::venue::kraken::Kraken;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::clock::BootTime;

#[test]
fn disconnected_feed_continues_with_trades_from_other_regions() {
    let mut intake =
        Intake::new(Box::new(Kraken::new(10)), &[symbol("BTC/USD")], 10, &ResumePoints::new());
    let now = Now { boot: BootTime(1), wall: WallTime(100_000) };
    let mut apply = |update| {
        let mut actions = Vec::new();
        let update = RegionUpdate { via: Via::Region("us-west-2".into()), update };
        intake.on_region_update(now, update, &mut actions);
        let events = actions.into_iter().map(|act| match act {
            IntakeAction::Emit(event) => event,
            other => panic!("unexpected action while disconnected: {other:?}"),
        });
        events.collect::<Vec<_>>()
    };
    let from_region = |id| FeedEvent::Trade(trade(id), Via::Region("us-west-2".into()));
    assert_eq!(
        apply(Update::Trades(vec![trade(5), trade(6), trade(5)])),
        [from_region(5), from_region(6)]
    );
    let complete = |at_us| Update::Complete { source: source(), at_us };
    let watermark = FeedEvent::Watermark { source: source(), at_us: Micros(6_500_000) };
    assert_eq!(apply(complete(Micros(6_500_000))), [watermark]);
    assert_eq!(apply(complete(Micros::secs(200))), [], "a future time must not move the watermark");
    // The other region also lacks trade 7. The gap holds back the watermark until the trade arrives.
    let gap = FeedGap::Trades(IdRange { first: TradeId(7), last: TradeId(7) });
    let opened = FeedEvent::GapOpened { source: source(), gap };
    assert_eq!(apply(Update::Trades(vec![trade(8)])), [opened, from_region(8)]);
    assert_eq!(apply(complete(Micros::secs(9))), []);
    let closed = FeedEvent::GapClosed { source: source(), gap };
    assert_eq!(apply(Update::Trades(vec![trade(7)])), [from_region(7), closed]);
    // A trade that was already seen is ignored in `Update::Trades`, but emitted again in `Update::Corrected`.
    assert_eq!(apply(Update::Trades(vec![trade(6)])), []);
    assert_eq!(apply(Update::Corrected(vec![trade(6)])), [from_region(6)]);
}
