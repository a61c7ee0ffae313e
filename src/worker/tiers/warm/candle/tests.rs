use super::*;
use crate::ingest::model::Side;
use crate::ingest::test_util::{source, trade};
use crate::tiers::warm::union::build_candle;
use proptest::prelude::*;

const MINUTE: u64 = 60_000_000;

fn aggregator() -> Aggregator {
    Aggregator::new(CandleSettings::default())
}

fn aggregator_with(trades: impl IntoIterator<Item = Trade>) -> Aggregator {
    let mut aggregator = aggregator();
    for trade in trades {
        aggregator.apply(&trade).expect("small numbers");
    }
    aggregator
}

/// Closes and returns all candles.
fn close_all(mut aggregator: Aggregator) -> Vec<Candle> {
    aggregator.advance_watermark(&source(), Micros::MAX);
    aggregator.drain(false)
}

/// Reference implementation: sorts and deduplicates the trades by id, then sums each minute.
fn reference_candles(trades: &[Trade]) -> Vec<(u64, [i64; 4], i128, i128, u64)> {
    let unique: BTreeMap<TradeId, &Trade> = trades.iter().map(|trade| (trade.id, trade)).collect();
    let mut minutes: BTreeMap<u64, Vec<&Trade>> = BTreeMap::new();
    unique.values().for_each(|t| minutes.entry((t.at_us / MINUTE).0).or_default().push(t));
    let sum = |(minute, trades): (u64, Vec<&Trade>)| {
        let prices: Vec<i64> = trades.iter().map(|t| t.price).collect();
        let (high, low) = (prices.iter().max().unwrap(), prices.iter().min().unwrap());
        let ohlc = [prices[0], *high, *low, prices[prices.len() - 1]];
        let volume = trades.iter().map(|t| i128::from(t.qty)).sum();
        let quote = trades.iter().map(|t| i128::from(t.price) * i128::from(t.qty)).sum();
        (minute * MINUTE, ohlc, volume, quote, trades.len() as u64)
    };
    minutes.into_iter().map(sum).collect()
}

fn candle_values(candles: &[Candle]) -> Vec<(u64, [i64; 4], i128, i128, u64)> {
    let show = |c: &Candle| {
        (c.open_us.0, [c.open, c.high, c.low, c.close], c.volume, c.quote_volume, c.trades)
    };
    candles.iter().map(show).collect()
}

#[test]
fn candle_closes_once_the_watermark_reaches_its_end() {
    let mut aggregator = aggregator_with((0..90).map(trade));
    aggregator.advance_watermark(&source(), Micros(MINUTE - 1));
    assert_eq!(aggregator.drain(false), []);
    aggregator.advance_watermark(&source(), Micros(MINUTE));
    let candles = aggregator.drain(false);
    let [first] = candles.as_slice() else { panic!("one candle, not {candles:?}") };
    assert_eq!((first.open_us.0, first.trades, first.state), (0, 60, CandleState::Closed));
    assert_eq!((first.first_trade_id.0, first.last_trade_id.0, first.revision), (0, 59, 0));
    assert!(first.complete);
    assert_eq!(aggregator.drain(false), [], "the candle was already drained");
    // A watermark never goes back.
    aggregator.advance_watermark(&source(), Micros(1));
    assert_eq!(aggregator.watermark(&source()), Some(Micros(MINUTE)));
}

#[test]
fn taker_buy_volume_sums_the_buys_once_across_a_change_of_precision() {
    let of = |id, taker, qty, qty_scale| Trade { taker, qty, qty_scale, ..trade(id) };
    let trades = [of(1, Side::Buy, 15, 1), of(2, Side::Sell, 7, 1), of(3, Side::Buy, 25, 2)];
    let candle = close_all(aggregator_with(trades.iter().chain(&trades).cloned())).remove(0);
    assert_eq!((candle.volume, candle.taker_buy_volume, candle.qty_scale), (245, Some(175), 2));
    assert!(candle.check_structure().is_ok());
    assert!(Candle { taker_buy_volume: Some(246), ..candle }.check_structure().is_err());
}

#[test]
fn a_candle_stored_without_taker_buy_volume_never_gets_a_partial_one() {
    let whole = build_candle(&[trade(1), trade(2)]).unwrap();
    let stored = Candle { taker_buy_volume: None, ..build_candle(&[trade(1)]).unwrap() };
    let mut aggregator = aggregator();
    aggregator.seed(vec![stored]).unwrap();
    aggregator.apply(&trade(2)).unwrap();
    let continued = close_all(aggregator).remove(0);
    assert_eq!((continued.trades, continued.taker_buy_volume), (2, None));
    assert!(continued.has_same_numbers(&whole));
    assert!(!Candle { taker_buy_volume: Some(0), ..continued }.has_same_numbers(&whole));
}

#[test]
fn late_trade_produces_a_new_revision() {
    let mut aggregator = aggregator_with((0..60).filter(|id| *id != 30).map(trade));
    aggregator.advance_watermark(&source(), Micros(2 * MINUTE));
    aggregator.set_proof(&source(), IdSet::new(), WallTime(2 * MINUTE / 1000));
    let before = aggregator.drain(false);
    assert_eq!((before[0].revision, before[0].complete), (0, false));
    assert_eq!(before[0].holes, [IdRange { first: TradeId(30), last: TradeId(30) }]);
    assert_eq!(aggregator.ids(&source()).missing_in(before[0].id_span()), before[0].holes);

    assert_eq!(aggregator.apply(&trade(30)), Ok(ApplyOutcome::RevisedClosedCandle));
    assert_eq!(aggregator.apply(&trade(30)), Ok(ApplyOutcome::Duplicate));
    let after = aggregator.drain(false);
    assert_eq!((after[0].revision, after[0].state), (1, CandleState::Revised));
    assert_eq!((after[0].trades, after[0].complete), (60, true));
    assert_eq!(aggregator.drain(true), []);
}

#[test]
fn proof_raises_the_revision_but_does_not_count_as_a_late_trade() {
    let mut aggregator = aggregator_with((0..60).map(trade));
    aggregator.advance_watermark(&source(), Micros(MINUTE));
    assert!(!aggregator.drain(false)[0].complete);
    aggregator.apply(&trade(60)).unwrap();
    assert_eq!(aggregator.drain_except(true, &[source()].into()), []);
    let proven = aggregator.drain(false).remove(0);
    assert_eq!((proven.complete, proven.revision, proven.state), (true, 1, CandleState::Closed));
}

#[test]
fn late_trade_in_an_empty_minute_is_a_revision() {
    let mut aggregator = aggregator_with([trade(1)]);
    aggregator.advance_watermark(&source(), Micros(5 * MINUTE));
    aggregator.drain(false);
    let late = Trade { at_us: Micros(2 * MINUTE), ..trade(2) };
    assert_eq!(aggregator.apply(&late), Ok(ApplyOutcome::RevisedClosedCandle));
    let candles = aggregator.drain(false);
    assert_eq!((candles[0].state, candles[0].revision), (CandleState::Revised, 1));
}

#[test]
fn open_candle_is_drained_on_request_and_closes_unrevised() {
    let mut aggregator = aggregator_with((0..10).map(trade));
    assert_eq!(aggregator.drain(false), []);
    assert_eq!(aggregator.drain(true)[0].state, CandleState::Open);
    assert_eq!(aggregator.drain(true), [], "nothing changed since");
    aggregator.advance_watermark(&source(), Micros(2 * MINUTE));
    let closed = aggregator.drain(false);
    assert_eq!((closed[0].state, closed[0].revision), (CandleState::Closed, 0));
}

#[test]
fn first_candle_of_a_late_starting_feed_is_incomplete() {
    let candles = close_all(aggregator_with((1_000..1_200).map(trade)));
    let complete: Vec<bool> = candles.iter().map(|candle| candle.complete).collect();
    assert_eq!(complete, [false, true, true, false], "a watermark does not prove the last one");
}

#[test]
fn proof_completes_the_newest_candle_until_a_later_hole() {
    let mut aggregator = aggregator_with((0..60).map(trade));
    let mut flags = |change: &dyn Fn(&mut Aggregator)| {
        change(&mut aggregator);
        aggregator.drain(false).iter().map(|candle| candle.complete).collect::<Vec<_>>()
    };
    let prove =
        |it: &mut Aggregator, skipped| it.set_proof(&source(), skipped, Micros::MINUTE.wall());
    assert_eq!(flags(&|it| it.advance_watermark(&source(), Micros(2 * MINUTE))), [false]);
    assert_eq!(flags(&|it| prove(it, IdSet::new())), [true]);
    assert_eq!(flags(&|it| drop(it.apply(&trade(200)))), [false]);
    assert_eq!(flags(&|it| prove(it, IdSet::span(TradeId(60), TradeId(199)))), [true]);
}

#[test]
fn a_gap_between_two_candles_leaves_neither_complete() {
    let candles =
        close_all(aggregator_with((0..120).filter(|id| !(59..61).contains(id)).map(trade)));
    assert!(candles.iter().all(|candle| candle.holes.is_empty() && !candle.complete));
}

#[test]
fn new_holder_counts_no_trade_twice() {
    let whole = close_all(aggregator_with((0..200).map(trade)));

    // The first holder stored three minutes. The last one is open and has a gap.
    let mut first = aggregator_with((0..150).filter(|id| *id != 140).map(trade));
    first.advance_watermark(&source(), Micros(2 * MINUTE));
    let stored = first.drain(true);
    assert_eq!(stored.len(), 3);

    let mut successor = aggregator();
    successor.seed(stored.clone()).expect("the stored candles are valid");
    assert_eq!(
        successor.ids(&source()),
        IdSet::span(TradeId::ZERO, TradeId(149)).without(&IdSet::span(TradeId(140), TradeId(140)))
    );
    assert_eq!(successor.drain(true), [], "seeded candles are not drained again");
    let mut added = 0;
    for id in 0..200 {
        let outcome = successor.apply(&trade(id)).expect("small numbers");
        added += usize::from(outcome == ApplyOutcome::Added);
    }
    assert_eq!(added, 51, "id 140 and the fifty after 149");
    successor.advance_watermark(&source(), Micros::MAX);
    let mut all: BTreeMap<Micros, Candle> = stored.into_iter().map(|c| (c.open_us, c)).collect();
    all.extend(successor.drain(false).into_iter().map(|c| (c.open_us, c)));
    assert_eq!(all.into_values().collect::<Vec<_>>(), whole);
}

#[test]
fn trade_older_than_the_seed_starts_no_candle() {
    let stored = close_all(aggregator_with((120..240).map(trade)));
    let mut successor = aggregator();
    successor.seed(stored).expect("sound");
    assert_eq!(successor.apply(&trade(119)), Ok(ApplyOutcome::Evicted { open_us: Micros(MINUTE) }));
    assert_eq!(successor.drain(true), []);
}

/// The cold tier archives no open candle, and would take the hour around it for complete.
#[test]
fn repaired_minute_before_a_closed_candle_is_not_open_after_a_start() {
    let mut successor = aggregator();
    successor.seed(close_all(aggregator_with((0..60).chain(120..180).map(trade)))).expect("sound");
    successor.apply(&trade(60)).expect("small numbers");
    let repaired = successor.drain(true).into_iter().find(|it| it.open_us == Micros(MINUTE));
    assert_eq!(repaired.map(|it| it.state), Some(CandleState::Revised));
}

#[test]
fn evicted_candle_can_be_reloaded_and_revised() {
    let settings = CandleSettings { closed_candles_kept: 1, ..CandleSettings::default() };
    let mut aggregator = Aggregator::new(settings);
    for id in (0..180).filter(|id| *id != 7) {
        aggregator.apply(&trade(id)).expect("small numbers");
    }
    aggregator.advance_watermark(&source(), Micros::MAX);
    let stored = aggregator.drain(false);
    assert_eq!(aggregator.apply(&trade(8)), Ok(ApplyOutcome::Duplicate));
    assert_eq!(aggregator.apply(&trade(7)), Ok(ApplyOutcome::Evicted { open_us: Micros::ZERO }));
    aggregator.seed(vec![stored[0].clone()]).expect("sound");
    assert_eq!(aggregator.apply(&trade(7)), Ok(ApplyOutcome::RevisedClosedCandle));
    let revised = aggregator.drain(false);
    assert_eq!((revised[0].open_us.0, revised[0].trades, revised[0].revision), (0, 60, 1));
}

#[test]
fn inconsistent_stored_candle_is_rejected() {
    let valid = close_all(aggregator_with((0..60).map(trade))).remove(0);
    let refuse = |change: fn(&mut Candle)| {
        let mut candle = valid.clone();
        change(&mut candle);
        aggregator().seed(vec![candle]).expect_err("it contradicts itself").to_string()
    };
    assert!(refuse(|c| c.trades += 1).contains("61 trades"));
    assert!(refuse(|c| c.low = c.high + 1).contains("low and high"));
    assert!(refuse(|c| c.interval_us += Micros(1)).contains("interval"));
    assert!(refuse(|c| c.first_trade_id = c.last_trade_id + 1).contains("above its last"));
    assert!(
        refuse(|c| c.holes = vec![IdRange { first: TradeId::ZERO, last: TradeId(3) }])
            .contains("hole")
    );

    let shifted = Candle { open_us: Micros(MINUTE), ..valid.clone() };
    let both = aggregator().seed(vec![valid.clone(), shifted]);
    assert!(matches!(both, Err(SeedError::Overlap { .. })));
    let mut twice = aggregator();
    twice.seed(vec![valid.clone()]).expect("sound");
    assert!(matches!(twice.seed(vec![valid]), Err(SeedError::AlreadyInMemory { .. })));
}

#[test]
fn precision_change_within_a_minute_preserves_values() {
    let coarse = trade(1);
    let fine = Trade { price: coarse.price * 10 + 5, price_scale: 2, qty: 30, ..trade(2) };
    for order in [[&coarse, &fine], [&fine, &coarse]] {
        let candle = close_all(aggregator_with(order.into_iter().cloned())).remove(0);
        assert_eq!((candle.price_scale, candle.qty_scale), (2, 8));
        assert_eq!((candle.open, candle.close), (coarse.price * 10, fine.price));
        let quote = i128::from(coarse.price * 10) * i128::from(coarse.qty)
            + i128::from(fine.price) * i128::from(fine.qty);
        assert_eq!(candle.quote_volume, quote);
    }
}

#[test]
fn overflowing_trade_is_rejected_and_changes_nothing() {
    let mut aggregator = aggregator_with([trade(1)]);
    let huge = Trade { price: i64::MAX, price_scale: 0, ..trade(2) };
    assert!(aggregator.apply(&huge).is_err());
    let candle = close_all(aggregator).remove(0);
    assert_eq!((candle.trades, candle.last_trade_id.0), (1, 1));
}

/// Generates trades with ids from 0. Times rise with ids except for small steps back, as at real venues.
fn any_trades() -> impl Strategy<Value = Vec<Trade>> {
    prop::collection::vec((0u64..9_000_000, 1i64..1_000, 1i64..1_000), 1..120).prop_map(|rows| {
        let mut clock = 10 * MINUTE;
        let mut trades = Vec::new();
        for (id, (step, price, qty)) in rows.into_iter().enumerate() {
            clock += step;
            let at_us = clock - (step * 7919) % 1_000_000;
            let taker = if qty % 2 == 0 { Side::Buy } else { Side::Sell };
            trades.push(Trade { price, qty, taker, at_us: Micros(at_us), ..trade(id as u64) });
        }
        trades
    })
}

/// Generates a list of trades, and a shuffled copy with duplicates.
fn any_trades_with_shuffled_copy() -> impl Strategy<Value = (Vec<Trade>, Vec<Trade>)> {
    any_trades().prop_flat_map(|trades| {
        let again = prop::sample::subsequence(trades.clone(), 0..=trades.len());
        let all = trades.clone();
        let shuffled = again.prop_map(move |again| [all.clone(), again].concat()).prop_shuffle();
        (Just(trades), shuffled)
    })
}

proptest! {
    #[test]
    fn order_and_repetition_change_nothing((trades, delivered) in any_trades_with_shuffled_copy()) {
        let in_order = close_all(aggregator_with(trades.clone()));
        prop_assert_eq!(candle_values(&in_order), reference_candles(&trades));
        prop_assert_eq!(close_all(aggregator_with(delivered)), in_order);
    }

    /// Closing candles early causes revisions, but the final values are the same.
    #[test]
    fn late_trades_end_at_the_same_values((trades, delivered) in any_trades_with_shuffled_copy(), at in 0usize..200) {
        let mut aggregator = aggregator();
        let mut last: BTreeMap<Micros, Candle> = BTreeMap::new();
        for (n, trade) in delivered.iter().enumerate() {
            aggregator.apply(trade).expect("small numbers");
            if n == at {
                aggregator.advance_watermark(&source(), Micros::MAX);
            }
            for candle in aggregator.drain(true) {
                let before = last.insert(candle.open_us, candle.clone());
                prop_assert!(before.is_none_or(|b| b.state == CandleState::Open || b.revision < candle.revision));
            }
        }
        aggregator.advance_watermark(&source(), Micros::MAX);
        last.extend(aggregator.drain(true).into_iter().map(|candle| (candle.open_us, candle)));
        prop_assert_eq!(candle_values(&last.into_values().collect::<Vec<_>>()), reference_candles(&trades));
    }

    /// No trade counts twice, whenever a new holder takes over and however many trades it reads again.
    #[test]
    fn a_takeover_anywhere_changes_nothing((trades, delivered) in any_trades_with_shuffled_copy(), at in any::<prop::sample::Index>()) {
        let at = at.index(delivered.len());
        let mut first = aggregator_with(delivered[..at].iter().cloned());
        let stored = first.drain(true);
        let mut second = aggregator();
        second.seed(stored.clone()).expect("the stored candles are valid");
        let mut last: BTreeMap<Micros, Candle> = stored.into_iter().map(|c| (c.open_us, c)).collect();
        let mut forgotten = 0;
        for trade in &delivered {
            let outcome = second.apply(trade).expect("small numbers");
            forgotten += usize::from(matches!(outcome, ApplyOutcome::Evicted { .. }));
        }
        second.advance_watermark(&source(), Micros::MAX);
        last.extend(second.drain(false).into_iter().map(|candle| (candle.open_us, candle)));
        let result = candle_values(&last.into_values().collect::<Vec<_>>());
        let wanted = reference_candles(&trades);
        if forgotten == 0 {
            prop_assert_eq!(result, wanted);
        } else {
            // Trades older than the oldest stored candle were rejected instead of starting a second candle.
            prop_assert!(result.iter().all(|candle| wanted.contains(candle)));
        }
    }
}
