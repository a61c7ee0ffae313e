//! Tests of the order, the sources, the backoff and the verdicts of repairs.

use crate::history::ListedTrades;
use crate::ids::IdSet;
use crate::model::IdRange;
use crate::repairer::{Patience, Repairer, VenueRequest};
use crate::test_util::trade;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::clock::BootTime;
use std::time::Duration;

fn at(seconds: u64) -> BootTime {
    BootTime::default() + Duration::from_secs(seconds)
}

fn ids(ranges: &[(u64, u64)]) -> IdSet {
    ranges
        .iter()
        .map(|&(first, last)| IdRange { first: TradeId(first), last: TradeId(last) })
        .collect()
}

fn lacking(missing: &[(u64, u64)], held: &[(u64, u64)]) -> Repairer {
    let mut repairer = Repairer::new(Patience::default());
    repairer.set_missing(at(0), ids(missing), &ids(held));
    repairer
}

/// Returns the next request for a pair that trades once a second.
fn request(repairer: &mut Repairer, second: u64) -> Option<VenueRequest> {
    repairer.next_request(at(second), |ids| trade(ids.first.0).at_us..=trade(ids.last.0).at_us)
}

/// Gives each request of two minutes this response. Returns the times of the requests, and the ids not issued.
fn always_respond(repairer: &mut Repairer, listed: &ListedTrades) -> (Vec<u64>, IdSet) {
    let (mut seconds, mut not_issued) = (Vec::new(), IdSet::new());
    for second in 0..120 {
        if let Some(request) = request(repairer, second) {
            not_issued.insert_all(&repairer.on_listed(at(second), &request, listed));
            seconds.push(second);
        }
    }
    (seconds, not_issued)
}

#[test]
fn short_holes_share_a_request_and_do_not_wait_for_a_long_one() {
    let mut repairer = lacking(&[(1, 5_000), (6_001, 6_002), (6_010, 6_010), (9_000, 9_000)], &[]);
    let requests = std::iter::from_fn(|| request(&mut repairer, 0));
    let requested: Vec<_> = requests.map(|it| (it.ids.first.0, it.ids.last.0)).collect();
    assert_eq!(requested, [(6_001, 6_010), (1, 5_000)]);
}

#[test]
fn venue_is_asked_for_a_held_id_only_after_a_search_has_failed() {
    let mut repairer = lacking(&[(5, 9)], &[(1, 20)]);
    assert_eq!(request(&mut repairer, 0), None);
    let searched = repairer.next_search(at(0));
    let mut found = [4, 5, 5, 6].map(trade).to_vec();
    repairer.accept(at(0), &mut found);
    assert_eq!(found, [5, 6].map(trade));
    assert_eq!(repairer.on_searched(at(0), &searched, true), IdSet::new());
    assert_eq!(
        request(&mut repairer, 0).unwrap().ids,
        IdRange { first: TradeId(7), last: TradeId(9) }
    );
    assert_eq!(repairer.wanted(at(1)), ids(&[(5, 9)]), "trades that were not stored are wanted");
}

#[test]
fn failing_hole_backs_off_alone_and_is_never_lost() {
    let mut repairer = lacking(&[(5, 9)], &[]);
    let (seconds, _) = always_respond(&mut repairer, &ListedTrades::default());
    assert_eq!(seconds, [0, 1, 3, 7, 15, 31, 61, 91]);
    assert_eq!(repairer.on_searched(at(119), &ids(&[(5, 9)]), true), IdSet::new());
    repairer.set_missing(at(119), ids(&[(5, 9), (20, 21)]), &IdSet::new());
    assert_eq!(
        request(&mut repairer, 119).unwrap().ids,
        IdRange { first: TradeId(20), last: TradeId(21) }
    );
}

#[test]
fn id_is_lost_only_if_the_venue_omits_it_five_times_and_every_region_lacks_it() {
    let (missing, skipped_ids) = (ids(&[(5, 9)]), ids(&[(9, 9)]));
    let mut repairer = lacking(&[(5, 9)], &[]);
    assert_eq!(repairer.on_searched(at(0), &missing, true), IdSet::new());
    let listed = ListedTrades { trades: Vec::new(), covered_ids: missing.clone(), skipped_ids };
    let (seconds, not_issued) = always_respond(&mut repairer, &listed);
    assert_eq!((seconds, not_issued), (vec![0, 1, 3, 7, 15, 31, 61, 91], ids(&[(9, 9)])));
    assert_eq!(repairer.on_searched(at(120), &missing, false), IdSet::new());
    assert_eq!(repairer.on_searched(at(121), &missing, true), ids(&[(5, 8)]));
    assert_eq!(repairer.wanted(at(121)), IdSet::new());
}
