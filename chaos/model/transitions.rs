//! Recognizes the required situations that show in a single entry of the Raft log, whichever model proposed it.

use crate::facts::Fact;
use crate::setup;
use cryptorun_core::machine::{Machine, diagnose};
use cryptorun_core::model::command::Command;
use cryptorun_core::model::promotion::{Kind, Promotion, PromotionOutcome, State};
use cryptorun_core::model::scope::{KeptUntil, Mode, Scope};
use cryptorun_core::model::users::Actor;

/// Returns the situations that were reached when `command` changed the state machine from `before` to `after`.
pub fn reached(
    before: &Machine,
    command: &Command,
    is_accepted: bool,
    after: &Machine,
) -> Vec<Fact> {
    let id = setup::warm_scope();
    let (old, new) = (&before.scopes()[&id], &after.scopes()[&id]);
    let known_end = |scope: &Scope| scope.last_known.as_ref().map(|known| known.end);
    let candidates = match (command, is_accepted) {
        (Command::RenewChanges(_), true) => vec![(Fact::RenewalOfChanges, true)],
        (Command::OpenSession(open), false) => {
            let attempt = after.sessions().get(&open.session);
            let is_blocked = attempt.is_some_and(|it| after.session_blocking(it).is_some());
            vec![(Fact::DuplicateRefused, is_blocked)]
        }
        (Command::EndSession(_), true) => {
            vec![(Fact::SessionEndReleases, old.lease.is_some() && new.kept_until.is_some())]
        }
        (Command::Release(_), true) => {
            vec![(Fact::ReleaseRecordsEnd, known_end(old) != known_end(new))]
        }
        (Command::Reserve(reserve), true) => {
            let is_read_only = diagnose::degraded_holder(before, old).is_some();
            let promotion = reserve.promotion.map(|id| &before.promotions()[&id]);
            let is_failover = promotion.is_some_and(|it| it.kind != Kind::Switchover);
            vec![(Fact::ReadOnlyHolderReplaced, is_read_only && is_failover)]
        }
        (Command::Grant(_), true) => match new.epoch().and_then(|epoch| epoch.promotion) {
            Some(id) => of_promotion_grant(before, old, &before.promotions()[&id], after),
            None => Vec::new(),
        },
        _ => Vec::new(),
    };
    candidates.into_iter().filter(|(_, is_reached)| *is_reached).map(|(fact, _)| fact).collect()
}

/// Returns each situation that a promotion's grant can reach, and whether this grant did. `scope` is that of `before`.
fn of_promotion_grant(
    before: &Machine,
    scope: &Scope,
    promotion: &Promotion,
    after: &Machine,
) -> Vec<(Fact, bool)> {
    let is_in_place = promotion.from == promotion.to;
    // The holder cannot count as lost before `kept_until`, so only its release can have allowed this move.
    let follows_release = promotion.kind != Kind::Switchover
        && matches!(promotion.requester, Actor::Person(_))
        && scope
            .kept_until
            .is_some_and(|until| !matches!(until, KeptUntil::Time(it) if it < before.now().log));
    let is_excluded =
        |region| before.sink_of(region, &scope.id).is_some_and(|(_, report)| report.is_excluded);
    let is_limited = scope.mode == Mode::Auto
        && promotion.requester == Actor::Controller
        && promotion.people_needed > 0;
    let superseded = State::Ended(PromotionOutcome::Superseded { by: promotion.id });
    let supersedes = before
        .open_promotions()
        .any(|it| it.state == State::Waiting && after.promotions()[&it.id].state == superseded);
    vec![
        (Fact::PromotionInPlace, is_in_place),
        (Fact::MoveAfterRelease, follows_release && !is_in_place),
        (Fact::ExcludedCopySkipped, promotion.unsealed.iter().any(is_excluded)),
        (Fact::LimitedFailoverApproved, is_limited),
        (Fact::WaitingRequestSuperseded, supersedes),
    ]
}
