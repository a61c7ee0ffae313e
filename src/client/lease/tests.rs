use super::*;
use crate::session::client::Reporter;
use cryptorun_core::controller::directive::{Directive, HandOver};
use cryptorun_core::model::command::{Extended, Renewed};
use cryptorun_core::model::config::{ClusterId, Limits};
use cryptorun_core::model::promotion::PromotionId;
use cryptorun_core::model::session::SessionKey;
use cryptorun_core::types::time::{LogTime, Millis, Profile, WallTime};
use cryptorun_platform::clock::ManualClock;
use futures_util::FutureExt;

const TOKEN: Token = Token { incarnation: 0, epoch: 4 };

/// Returns a candidate that holds the lease and is directed to be primary.
fn candidate_holding_the_lease() -> (Arc<CandidateState>, Arc<ManualClock>) {
    let scope: ScopeId = "app/scanner".parse().unwrap();
    let clock = Arc::new(ManualClock::new(WallTime(1_000)));
    let state = SessionState::new(clock.clone());
    let renewed = |seq, extended| Renewed {
        cluster: ClusterId(1),
        session: SessionKey::of_application(&scope, "scanner", 7),
        seq,
        now: LogTime(0),
        extended,
        withheld: Vec::new(),
    };
    state.opened(&renewed(0, vec![]), Timing::of(Profile::Wan), Limits::default());
    let lease = Extended { scope: scope.clone(), token: TOKEN, start: Position::START };
    assert!(state.answered(&renewed(state.attempt(), vec![lease])));
    let candidate = CandidateState::new(scope, state, clock.clone());
    send_directive(&candidate, 1, Want::Primary { token: TOKEN, start: Position::START });
    (candidate, clock)
}

fn send_directive(candidate: &CandidateState, rev: u64, want: Want) {
    candidate.state.direct(vec![Directive::new(candidate.scope.clone(), rev, want)]);
}

fn try_start_work(candidate: &Arc<CandidateState>) -> Option<Tenure> {
    let token = candidate.startable_token().filter(|token| candidate.begin(*token))?;
    Some(Tenure { shared: candidate.clone(), token, fencing_token: 4 })
}

#[test]
fn barrier_and_seal_are_reported_only_after_the_work_has_stopped() {
    let (candidate, _) = candidate_holding_the_lease();
    let running = try_start_work(&candidate).unwrap();
    assert!(try_start_work(&candidate).is_none(), "one tenure at a time");
    let (promotion, end, seal) = (PromotionId(1), Position::START, Some(TOKEN.next()));
    send_directive(&candidate, 2, Want::HandOver(HandOver { promotion, token: TOKEN, end, seal }));
    assert_eq!(running.stop_reason(), Some(StopReason::Requested));
    let report = candidate.scope_report();
    assert_eq!((report.barrier, report.sealed), (None, None));
    assert!(candidate.stopped().now_or_never().is_none(), "the session must not end yet");
    drop(running);
    let report = candidate.scope_report();
    assert_eq!((report.barrier, report.sealed.map(|it| it.token)), (Some(end), seal));
    send_directive(&candidate, 3, Want::Primary { token: TOKEN, start: end });
    assert!(try_start_work(&candidate).is_none(), "the old token is sealed off");
}

#[test]
fn a_cancelled_drain_lets_the_work_start_again() {
    let (candidate, _) = candidate_holding_the_lease();
    let (promotion, deadline) = (PromotionId(1), Millis::secs(30));
    send_directive(&candidate, 2, Want::Drain { promotion, token: TOKEN, deadline });
    assert!(try_start_work(&candidate).is_none());
    send_directive(&candidate, 3, Want::Primary { token: TOKEN, start: Position::START });
    assert!(try_start_work(&candidate).is_some());
}

#[test]
fn work_is_stopped_before_the_lease_expires() {
    let (candidate, clock) = candidate_holding_the_lease();
    let running = try_start_work(&candidate).unwrap();
    clock.advance(Duration::from_millis(8_899));
    assert_eq!(running.stop_reason(), None);
    clock.advance(Duration::from_millis(1));
    assert_eq!(running.stop_reason(), Some(StopReason::Expiring));
    assert_eq!(running.valid_for(), Duration::from_millis(500));
    drop(running);
    assert!(try_start_work(&candidate).is_none(), "too little of the lease is left");
}

#[test]
fn failure_degrades_only_a_holder_and_clears_after_a_move() {
    let (candidate, clock) = candidate_holding_the_lease();
    candidate.set_failure(Some(("exited with code 3".to_owned(), true)));
    let report = candidate.scope_report();
    assert_eq!(report.read_only_cause(), Some("exited with code 3"));
    clock.advance(Duration::from_secs(10));
    assert_eq!(candidate.scope_report().read_only_cause(), None);
    send_directive(
        &candidate,
        2,
        Want::Replica { upstream: Some("us-west-2".into()), token: TOKEN.next() },
    );
    assert_eq!(candidate.scope_report().program_failure, None);
}
