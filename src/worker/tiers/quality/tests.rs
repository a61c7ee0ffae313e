use super::*;
use cryptorun_core::types::quality::UnprovenReason;

const NOW: WallTime = WallTime(1_000);

fn ids(ranges: &[(u64, u64)]) -> IdSet {
    ranges
        .iter()
        .map(|(first, last)| IdRange { first: TradeId(*first), last: TradeId(*last) })
        .collect()
}

/// Returns an `IdEvidence` in which the time of each trade, in milliseconds, equals its id.
fn evidence(venue_latest: Option<(u64, u64)>) -> IdEvidence {
    let venue_latest = venue_latest.map(|(id, ms)| Latest {
        last_id: Some(TradeId(id)),
        to_us: Micros(ms * 1000),
        is_halted: false,
    });
    let times_us = [10, 20, 30, 40].map(|id| (TradeId(id), Micros(id * 1000))).into();
    IdEvidence { venue_latest, times_us, ..IdEvidence::default() }
}

fn proven_to(evidence: &IdEvidence, held: &[(u64, u64)]) -> u64 {
    evidence.extend_proof(SourceProof::default(), &ids(held), None, NOW).proven_to.0
}

#[test]
fn proof_stops_at_a_hole_until_it_is_resolved() {
    let (answered, held) = (evidence(Some((40, 500))), [(10, 20), (30, 40)]);
    assert_eq!(proven_to(&answered, &held), 20);
    assert_eq!(proven_to(&answered, &[(10, 40)]), 500);
    let resolved = IdEvidence { lost: ids(&[(21, 25)]), not_issued: ids(&[(26, 29)]), ..answered };
    assert_eq!(proven_to(&resolved, &held), 500);
}

#[test]
fn venue_fact_with_missing_trade_or_future_time_is_ignored() {
    assert_eq!(proven_to(&evidence(Some((41, 500))), &[(10, 40)]), 40);
    assert_eq!(proven_to(&evidence(Some((40, 60_000))), &[(10, 40)]), 40);
}

#[test]
fn first_stored_trades_replace_the_initial_time_of_a_proof() {
    let extended = |last_id, held: &[(u64, u64)]| {
        let before = SourceProof { last_id, proven_to: WallTime(900), ..SourceProof::default() };
        evidence(None).extend_proof(before, &ids(held), None, NOW).proven_to.0
    };
    assert_eq!(extended(None, &[]), 900);
    assert_eq!(extended(None, &[(10, 20)]), 20);
    assert_eq!(extended(Some(TradeId(20)), &[(10, 20)]), 900);
}

#[test]
fn proof_without_an_id_ends_at_the_newest_held_trade() {
    let before = SourceProof { proven_to: WallTime(900), ..SourceProof::default() };
    let newest = Some(TradeIdAndTime { id: TradeId(3), at_us: Micros(3_000) });
    let proof = evidence(None).extend_proof(before, &ids(&[(1, 3)]), newest, NOW);
    assert_eq!((proof.last_id, proof.proven_to), (None, WallTime(3)));
}

#[test]
fn gaps_in_imported_history_do_not_stop_a_proof() {
    assert_eq!(proven_to(&evidence(None), &[(1, 3), (10, 40), (1 << 63, u64::MAX)]), 40);
}

#[test]
fn candle_is_complete_only_with_both_adjacent_trades_or_a_confirmed_end() {
    let complete = |held: &[(u64, u64)], not_issued: &[(u64, u64)], proven_to| {
        let candle = IdRange { first: TradeId(10), last: TradeId(20) };
        is_complete(candle, Micros(60_000), &ids(held), &ids(not_issued), WallTime(proven_to))
    };
    assert!(complete(&[(9, 21)], &[], 0) && complete(&[(9, 20)], &[], 60));
    assert!(!complete(&[(9, 20)], &[], 59) && !complete(&[(10, 21)], &[], 60));
    assert!(!complete(&[(9, 20), (22, 22)], &[], 60), "a later hole withdraws the proof");
    assert!(complete(&[(5, 5), (10, 14), (16, 20), (30, 30)], &[(6, 9), (15, 15), (21, 29)], 0));
    assert!(!complete(&[(10, 21)], &[(6, 9)], 0), "trade 5 may be of this minute");
}

#[test]
fn minutes_awaiting_a_rebuild_are_not_proven() {
    let minutes = |first: u64, end: u64| Micros::mins(first)..Micros::mins(end);
    let timeline = Timeline::new(None, Micros::mins(90), Micros::MAX, false);
    assert_eq!(timeline.verdict(minutes(10, 80), true).doubt(), None);
    let timeline = timeline.with_minutes_awaiting_rebuild(Some(&ids(&[(20, 100)]).cast()));
    assert_eq!(timeline.verdict(minutes(10, 80), true).doubt(), Some(UnprovenReason::Repairing));
    // The minutes that await a rebuild affect neither the time before them nor the period of live recording.
    assert_eq!(
        [minutes(10, 20), minutes(90, 91)].map(|it| timeline.verdict(it, true).doubt()),
        [None; 2]
    );
}

#[test]
fn age_does_not_count_withheld_minutes_at_the_end() {
    let proof = SourceProof { proven_to: WallTime(330_000), ..SourceProof::default() };
    let proven_to = |minutes: &[u64]| {
        let withheld = minutes.iter().map(|minute| Micros::mins(*minute));
        Timeline::new(Some(proof), Micros::ZERO, Micros::ZERO, false)
            .with_withheld_minutes(withheld)
            .proven_to()
    };
    assert_eq!(proven_to(&[1, 6]), Some(proof.proven_to));
    assert_eq!(proven_to(&[4, 5, 6, 1]), Some(WallTime(240_000)));
}
