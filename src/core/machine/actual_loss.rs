//! Measures the actual data loss of a promotion.
//!
//! The loss shown to approvers is based on the old holder's last report, but the holder may have kept writing until its
//! lease deadline. Once every sink that could not be sealed follows the new epoch, the records that it had to cut off
//! are in its forks, and are counted.

use super::{ApplyContext, Machine};
use crate::model::promotion::{Promotion, PromotionId};
use crate::model::record::Review;
use crate::model::report::{Fork, ScopeReport};
use crate::model::scope::ScopeId;
use crate::model::session::SessionKey;
use crate::types::token::Token;

/// Returns whether a sink's token or forks have changed, so that a promotion's loss may have become known.
pub(super) fn may_settle(before: Option<&ScopeReport>, after: &ScopeReport) -> bool {
    before.is_none_or(|before| before.token != after.token || before.forks != after.forks)
}

impl Machine {
    /// Records the actual loss of each granted promotion of a scope for which it has become known.
    pub(super) fn settle(&mut self, context: &mut ApplyContext, scope: &ScopeId) {
        let open = self.promotions.values().filter(|promotion| {
            promotion.scope == *scope
                && !scope.is_application()
                && promotion.is_past_grant()
                && promotion.measured.lost_rows.is_none()
        });
        let found: Vec<_> =
            open.filter_map(|promotion| Some((promotion.id, self.lost(promotion)?))).collect();
        for (id, forks) in found {
            self.settled(context, id, &forks);
        }
    }

    /// Returns the forks that a promotion caused, or `None` while an unsealed sink does not follow the new epoch.
    pub(super) fn lost(&self, promotion: &Promotion) -> Option<Vec<Fork>> {
        let (token, start) = (promotion.token?, promotion.start?);
        let report = |region| self.sink_of(region, &promotion.scope).map(|(_, report)| report);
        let back = |region| report(region).is_some_and(|report| report.token >= token);
        if !promotion.unsealed.iter().all(back) {
            return None;
        }
        let since = self.moved_before(&promotion.scope, token);
        let members = &self.scopes.get(&promotion.scope)?.policy.members;
        let forks = members.iter().filter_map(report).flat_map(|report| &report.forks);
        let own = |fork: &&Fork| {
            !fork.is_isolated() && (since..token).contains(&fork.token) && fork.from_seq > start.seq
        };
        Some(forks.filter(own).cloned().collect())
    }

    /// Returns the token of the previous promotion. Forks with a lower token were caused by earlier promotions.
    fn moved_before(&self, scope: &ScopeId, token: Token) -> Token {
        let history = self.scopes.get(scope).map(|scope| &scope.history[..]).unwrap_or_default();
        let before = history.iter().rev().filter(|epoch| epoch.token < token);
        before.filter(|epoch| epoch.promotion.is_some()).map(|r| r.token).next().unwrap_or_default()
    }

    /// Audits a region's isolated writes once per isolation, and opens a review unless the scope has one open.
    pub(super) fn record_isolated_writes(
        &mut self,
        context: &mut ApplyContext,
        id: &ScopeId,
        who: &SessionKey,
    ) {
        let (Some(session), Some(scope)) = (self.sessions.get(who), self.scopes.get(id)) else {
            return;
        };
        let region = session.region.clone();
        let mut forks = session.report.scopes.get(id).into_iter().flat_map(|report| &report.forks);
        let Some(fork) = forks.find(|fork| fork.is_isolated()).cloned() else { return };
        if scope.apart.get(&region).is_some_and(|known| *known >= fork.to_seq) {
            return;
        }
        let told = |review: &Review| review.scope == *id && review.decided.is_none();
        let told = self.open_reviews().any(told);
        let what =
            format!("{region} went on without a lease; what it wrote is kept as {}", fork.name);
        self.change_scope(context, id, |scope| {
            scope.apart.insert(region, fork.to_seq);
        });
        self.note(context, "wrote_apart", &id.to_string(), &format!("{what} ({} rows)", fork.rows));
        if !told {
            self.create_review(context, id, what);
        }
    }

    fn settled(&mut self, context: &mut ApplyContext, id: PromotionId, forks: &[Fork]) {
        let records = forks.iter().map(|fork| fork.to_seq + 1 - fork.from_seq).sum();
        let rows = forks.iter().map(|fork| fork.rows).sum();
        let Some(promotion) = self.promotions.get(&id) else { return };
        let (told, all_reached) = (promotion.loss.clone(), promotion.unsealed.is_empty());
        let scope = promotion.scope.clone();
        self.change_promotion(context, id, |promotion| {
            promotion.measured.lost_records = Some(records);
            promotion.measured.lost_rows = Some(rows);
        });
        if all_reached && forks.is_empty() {
            return; // Every sink was sealed and the tail was fetched, so there is nothing to audit.
        }
        let kept = forks.iter().map(|fork| {
            format!("{} (records {}–{}, {} rows)", fork.name, fork.from_seq, fork.to_seq, fork.rows)
        });
        let kept: Vec<String> = kept.collect();
        let detail = match kept.is_empty() {
            true => format!("nothing was lost; told before: {told}"),
            false => {
                let kept = kept.join(", ");
                let what =
                    format!("{rows} rows in {records} records are no part of it and kept: {kept}");
                let review = self.create_review(context, &scope, format!("{id}: {what}"));
                format!("{what}; review {review}; told before: {told}")
            }
        };
        self.note(context, "settled", &id.to_string(), &detail);
    }
}

#[cfg(test)]
mod tests {
    use crate::machine::tests::world::{World, warm};
    use crate::model::audit::AuditEntry;
    use crate::model::command::{Approve, Command, DecideReview};
    use crate::model::promotion::{Kind, Outcome, PromotionId, State};
    use crate::model::report::{Fork, WorkerReport};
    use crate::model::scope::Mode;
    use crate::types::time::Millis;
    use crate::types::token::Token;

    const EAST: &str = "us-east-1";
    const WEST: &str = "us-west-2";
    const P1: PromotionId = PromotionId(1);
    const P2: PromotionId = PromotionId(2);

    /// Loses the holder's region, and has two users approve the failover.
    fn moved_away(world: &mut World, from: &str, id: PromotionId) {
        world.lost.insert(from.into(), world.now);
        world.advance(Millis::secs(90));
        for person in ["ana", "ben"] {
            let reason = Some("lost".to_owned());
            let approve = Approve { promotion: id, reason, certificate: None };
            world.by(person, Command::Approve(approve)).unwrap();
        }
        world.advance(Millis::secs(40));
        let promotion = &world.machine.promotions()[&id];
        assert_eq!((promotion.kind, promotion.from.as_str()), (Kind::Failover, from));
        assert_eq!(promotion.state, State::Ended(Outcome::Done), "{promotion:#?}");
        assert!(promotion.loss.unreported > Millis::ZERO, "the unreported period must be stated");
    }

    fn lost(world: &World, id: PromotionId) -> (Option<u64>, Option<u64>) {
        let measured = &world.machine.promotions()[&id].measured;
        (measured.lost_records, measured.lost_rows)
    }

    fn told(world: &World) -> Vec<&AuditEntry> {
        world.machine.audit().values().filter(|entry| entry.action == "settled").collect()
    }

    /// Adds a fork of two records from the given epoch to a report.
    fn forked(report: &mut WorkerReport, epoch: u64, rows: u64) {
        let Some(sink) = report.scopes.get_mut(&warm()) else { return };
        let from_seq = sink.end.seq + 1;
        sink.forks.push(Fork {
            name: format!("warm-global-0.{epoch}"),
            token: Token { incarnation: 0, epoch },
            from_seq,
            to_seq: from_seq + 1,
            rows,
            bytes: 100,
        });
    }

    /// Reports a fork of records that were written during an isolation.
    fn isolated(report: &mut WorkerReport, to_seq: u64) {
        let Some(sink) = report.scopes.get_mut(&warm()) else { return };
        let (name, token) = ("warm-global-apart-us-east-1".to_owned(), Token::NONE);
        sink.forks = vec![Fork { name, token, from_seq: 1, to_seq, rows: 9, bytes: 900 }];
    }

    #[test]
    fn what_was_lost_is_not_known_before_who_had_it_is_back() {
        let mut world = World::running(Mode::Approve);
        moved_away(&mut world, EAST, P1);
        world.advance(Millis::mins(30));
        assert_eq!((lost(&world, P1), told(&world).len()), ((None, None), 0));
        world.lost.clear();
        world.advance(Millis::secs(30));
        assert_eq!(lost(&world, P1), (Some(0), Some(0)));
        assert!(told(&world)[0].detail.starts_with("nothing was lost; told before: 0, and what"));
    }

    #[test]
    fn what_a_region_wrote_in_isolation_is_left_to_people_once_each_time() {
        let mut world = World::running(Mode::Approve);
        let open = |world: &World| {
            world.machine.reviews().values().filter(|review| review.decided.is_none()).count()
        };
        world.worker_says.insert(EAST.into(), |report| isolated(report, 4));
        world.advance(Millis::secs(30));
        assert_eq!(open(&world), 1);
        let decision = "it has all been traded again".to_owned();
        world.by("ana", Command::DecideReview(DecideReview { review: 1, decision })).unwrap();
        world.advance(Millis::secs(30));
        assert_eq!(open(&world), 0, "the same writes open no second review");
        world.worker_says.insert(EAST.into(), |report| isolated(report, 7));
        world.advance(Millis::secs(30));
        assert_eq!(open(&world), 1, "a second isolation opens a new review");
        let told = world.machine.audit().values().filter(|entry| entry.action == "wrote_apart");
        assert_eq!(told.count(), 2);
    }

    #[test]
    fn each_promotion_counts_the_forks_that_were_cut_for_it() {
        let mut world = World::running(Mode::Approve);
        moved_away(&mut world, EAST, P1);
        world.worker_says.insert(EAST.into(), |report| forked(report, 1, 7));
        world.lost.clear();
        world.advance(Millis::secs(30));
        assert_eq!(lost(&world, P1), (Some(2), Some(7)), "{:?}", told(&world));
        assert_eq!(told(&world).len(), 1, "audited once despite repeated renewals");
        assert!(told(&world)[0].detail.contains("warm-global-0.1 (records"), "{:?}", told(&world));
        let review = &world.machine.reviews()[&1];
        assert!(review.what.starts_with("P-1: 7 rows in 2 records"), "{review:?}");
        let decide = |decision: &str| {
            Command::DecideReview(DecideReview { review: 1, decision: decision.to_owned() })
        };
        assert!(world.by("guest", decide("whatever")).is_err());
        assert!(world.by("ana", decide(" ")).is_err());
        world.by("ana", decide("computed again from the venue's history")).unwrap();
        assert!(world.by("ben", decide("too late")).is_err());

        world.advance(Millis::mins(15)); // Wait for the controller's cooldown.
        moved_away(&mut world, WEST, P2);
        world.worker_says.insert(WEST.into(), |report| forked(report, 2, 5));
        world.lost.clear();
        world.advance(Millis::secs(30));
        assert_eq!(lost(&world, P2), (Some(2), Some(5)), "the older fork is still reported");
        assert_eq!(lost(&world, P1), (Some(2), Some(7)));
    }
}
