//! Trades that people bring, while live ones are written.

use super::*;
use crate::cold::import::{BatchImportError, Import};
use crate::cold::in_tables;
use cryptorun_archive::import::batch::{Group, by_time, is_timed};
use cryptorun_archive::trades::{Taker, Trade as Row};
use cryptorun_core::wire::{IdSpan, ImportedRows};
use cryptorun_platform::segments;
use tokio::sync::oneshot;

/// The trades that `Site::hear` brings, as a download has them.
pub(super) fn numbered(ids: std::ops::Range<u64>) -> Group {
    let row = |id: u64| Row {
        venue: "kraken".into(),
        symbol: source().symbol,
        id,
        at_us: 1_766_015_990_000_000 + id * 1_000_000,
        price: in_tables(452_811, 1),
        quantity: in_tables(5_100, 8),
        taker: Taker::Buy,
    };
    let (venue, symbol) = ("kraken".parse().unwrap(), source().symbol);
    Group { venue, symbol, covers: Vec::new(), trades: ids.map(row).collect() }
}

/// The same in a download without numbers.
fn timed(ids: std::ops::Range<u64>) -> Group {
    let mut group = numbered(ids);
    group
        .trades
        .iter_mut()
        .for_each(|row| (row.id, row.taker) = (by_time(row.at_us), Taker::Unknown));
    let [first, .., last] = &group.trades[..] else { panic!("two rows at least") };
    group.covers = vec![IdSpan { first: first.id, last: last.id }];
    group
}

/// New, known and left out.
fn counts(told: &[ImportedRows]) -> (u64, u64, u64) {
    let [it] = told else { panic!("{told:?}") };
    (it.new, it.known, it.overlapping)
}

/// Has a writer take a batch, as its epoch does.
async fn bring(site: &Site, writer: &mut TableWriter, by: Token, group: Group) -> (u64, u64, u64) {
    let numbered_from =
        BTreeMap::from([("kraken:BTC/USD".to_owned(), 1_766_015_990_000_000 + 100_000_000)]);
    let (answer, mut answered) = oneshot::channel();
    site.copier.imports.add(Import { groups: vec![group], numbered_from, answer }).ok().unwrap();
    let ready = writer.import(by).await.unwrap();
    if ready.count > 0 {
        assert!(answered.try_recv().is_err(), "nothing is told before it is written");
        site.write_as(by, ready).await;
        writer.written(segments::LogOffset::default());
    }
    counts(&answered.await.unwrap())
}

#[tokio::test]
async fn each_trade_is_there_once_whoever_brings_it_and_whoever_writes() {
    let (east, west, mut writer, mut follower) = pair().await;
    east.hear(100..120).await;
    writer.drain_input().await.unwrap();
    assert_eq!(bring(&east, &mut writer, token(1), numbered(90..110)).await, (10, 10, 0));
    assert_eq!(east.commit(&mut writer).await, 1, "live ones come in their own version");
    assert_eq!(bring(&east, &mut writer, token(1), numbered(90..110)).await, (0, 20, 0));
    assert_eq!(bring(&east, &mut writer, token(1), timed(40..60)).await, (20, 0, 0));
    level(&mut follower).await;

    // These are on one disk alone when the other region takes over: whoever brought them was told nothing.
    assert_eq!(bring(&east, &mut writer, token(1), numbered(80..90)).await, (10, 0, 0));
    assert_eq!(bring(&east, &mut writer, token(1), timed(50..70)).await, (10, 10, 0));
    let known = west.sink.view().end;
    for site in [&east, &west] {
        site.sink.seal(token(2)).await.unwrap();
        site.sink.acknowledge(vec![epoch_of(2, WEST, known)]).await.unwrap();
    }
    writer.end();
    let (consumer, clock) =
        (west.queue.consumer("cold/global").unwrap(), west.platform.clock.clone());
    let mut writer =
        TableWriter::new(consumer, [source()].into(), west.copier.clone(), clock, None, KEEP);
    writer.begin().await.unwrap();
    west.hear(100..125).await;
    assert_eq!(bring(&west, &mut writer, token(2), numbered(80..90)).await, (10, 0, 0));
    assert_eq!(bring(&west, &mut writer, token(2), timed(50..70)).await, (10, 10, 0));
    writer.drain_input().await.unwrap();
    let ready = writer.drain(WallTime(0), token(2)).await.unwrap();
    west.write_as(token(2), ready).await;

    let mut ids = west.ids().await;
    ids.sort_unstable();
    let times = (40..70).map(|id| by_time(1_766_015_990_000_000 + id * 1_000_000));
    assert_eq!(ids, (80..125).chain(times).collect::<Vec<_>>());
}

#[tokio::test]
async fn rows_with_and_without_numbers_never_tell_of_the_same_time() {
    let (east, _, mut writer, _) = pair().await;
    assert_eq!(bring(&east, &mut writer, token(1), timed(40..60)).await, (20, 0, 0));
    assert_eq!(bring(&east, &mut writer, token(1), numbered(30..62)).await, (12, 0, 20));
    // Now the first number is that of 30: what is older may come without, and nothing else.
    let dry = async |group| {
        let session = session();
        let told =
            east.copier.import(&east.sink, &session, vec![group], true, async |_| Ok(())).await;
        told.map(|told| (counts(&told), told[0].overlapping_from))
    };
    let from = Some(WallTime(1_766_015_990_000 + 30_000));
    assert_eq!(dry(timed(20..35)).await.unwrap(), ((10, 0, 5), from));
    assert_eq!(dry(timed(45..50)).await.unwrap(), ((0, 5, 0), None));
    assert_eq!(dry(numbered(25..32)).await.unwrap(), ((5, 2, 0), None));
    // The same numbers of another venue, or of another column.
    let mut other = numbered(25..32);
    other.trades[6].price += 1;
    assert!(matches!(dry(other).await, Err(BatchImportError::OtherTrade { id: 31, .. })));
    let mut other = numbered(25..32);
    other.trades.iter_mut().for_each(|row| row.at_us -= 400 * 24 * 60 * 60 * 1_000_000);
    assert!(matches!(dry(other).await, Err(BatchImportError::OtherTrade { .. })));
    assert!(
        east.ids().await.into_iter().filter(|id| is_timed(*id)).count() == 20,
        "dry runs write nothing"
    );
}
