//! Measures the actual data loss of a promotion.
//!
//! The loss shown to approvers is based on the old holder's last report, but the holder may have kept writing until its
//! lease deadline. Once every sink that could not be sealed follows the new epoch, the records that it had to cut off
//! are in its forks, and are counted.

use crate::machine::{ApplyContext, Machine};
use crate::model::loss::format_row_count;
use crate::model::promotion::{Promotion, PromotionId};
use crate::model::record::{Conflict, Review};
use crate::model::report::{Fork, ScopeReport};
use crate::model::scope::{ScopeId, Tier};
use crate::model::session::SessionKey;
use crate::types::text::comma_list;
use crate::types::token::Token;

/// Returns whether a sink's token or forks have changed, so that a promotion's loss may have become known.
pub(in crate::machine) fn may_reveal_loss(
    before: Option<&ScopeReport>,
    after: &ScopeReport,
) -> bool {
    before.is_none_or(|before| before.token != after.token || before.forks != after.forks)
}

impl Machine {
    /// Records the actual loss of each granted promotion of a scope for which it has become known.
    pub(in crate::machine) fn record_known_losses(
        &mut self,
        context: &mut ApplyContext,
        scope: &ScopeId,
    ) {
        let open = self.promotions.all.values().filter(|promotion| {
            promotion.scope == *scope
                && !scope.is_application()
                && promotion.is_past_grant()
                && promotion.measured.lost_rows.is_none()
        });
        let found: Vec<_> = open
            .filter_map(|promotion| Some((promotion.id, self.lost_forks(promotion)?)))
            .collect();
        for (id, forks) in found {
            self.record_loss(context, id, &forks);
        }
    }

    /// Returns the forks that a promotion caused, or `None` while a sink that the promotion could not reach does not
    /// follow the new epoch yet.
    pub(super) fn lost_forks(&self, promotion: &Promotion) -> Option<Vec<Fork>> {
        let (token, start) = (promotion.token?, promotion.start?);
        let report = |region| self.sink_of(region, &promotion.scope).map(|(_, report)| report);
        let has_returned = |region| report(region).is_some_and(|report| report.token >= token);
        if !promotion.unsealed.iter().all(has_returned) {
            return None;
        }
        let since = self.previous_promotion_token(&promotion.scope, token);
        let members = &self.leases.scopes.get(&promotion.scope)?.policy.members;
        let forks = members.iter().filter_map(report).flat_map(|report| &report.forks);
        let own = |fork: &&Fork| {
            !fork.is_isolated() && (since..token).contains(&fork.token) && fork.from_seq > start.seq
        };
        Some(forks.filter(own).cloned().collect())
    }

    /// Returns the token of the previous promotion. Forks with a lower token were caused by earlier promotions.
    fn previous_promotion_token(&self, scope: &ScopeId, token: Token) -> Token {
        let history =
            self.leases.scopes.get(scope).map(|scope| &scope.history[..]).unwrap_or_default();
        let before = history.iter().rev().filter(|epoch| epoch.token < token);
        before.filter(|epoch| epoch.promotion.is_some()).map(|r| r.token).next().unwrap_or_default()
    }

    /// Audits the writes that a region made while it was cut off, once per isolation. Also opens a review for users,
    /// unless the scope already has an open review.
    pub(in crate::machine) fn record_isolated_writes(
        &mut self,
        context: &mut ApplyContext,
        id: &ScopeId,
        key: &SessionKey,
    ) {
        let (Some(session), Some(scope)) =
            (self.leases.sessions.get(key), self.leases.scopes.get(id))
        else {
            return;
        };
        let region = session.region.clone();
        let mut forks = session.report.scopes.get(id).into_iter().flat_map(|report| &report.forks);
        let Some(fork) = forks.find(|fork| fork.is_isolated()).cloned() else { return };
        if scope.apart.get(&region).is_some_and(|known| *known >= fork.to_seq) {
            return;
        }
        let is_open_here = |review: &Review| review.scope == *id && review.decided.is_none();
        let has_review = self.open_reviews().any(is_open_here);
        self.change_scope(context, id, |scope| {
            scope.apart.insert(region.clone(), fork.to_seq);
        });
        // A cold scope is never written without a lease, so this fork holds the history that survived a restore.
        if id.tier == Tier::Cold {
            let detail = format!(
                "the tables in {region} were newer than the restored state; their versions are kept as {} ({})",
                fork.name,
                format_row_count(id.tier, fork.rows)
            );
            self.append_audit(context, "kept_newer_history", &id.to_string(), &detail);
            return;
        }
        let detail = format!(
            "{region} went on without a lease; what it wrote is kept as {} ({} rows)",
            fork.name, fork.rows
        );
        self.append_audit(context, "wrote_apart", &id.to_string(), &detail);
        if !has_review {
            self.create_review(context, id, Conflict::WroteApart { region, fork: fork.name });
        }
    }

    fn record_loss(&mut self, context: &mut ApplyContext, id: PromotionId, forks: &[Fork]) {
        let records = forks.iter().map(|fork| fork.to_seq + 1 - fork.from_seq).sum();
        let rows = forks.iter().map(|fork| fork.rows).sum();
        let Some(promotion) = self.promotions.all.get(&id) else { return };
        let (estimate, all_reached) = (promotion.loss.clone(), promotion.unsealed.is_empty());
        let scope = promotion.scope.clone();
        self.change_promotion(context, id, |promotion| {
            promotion.measured.lost_records = Some(records);
            promotion.measured.lost_rows = Some(rows);
        });
        if all_reached && forks.is_empty() {
            return; // Every sink was reached and the new holder has all records, so there is no loss to audit.
        }
        let detail = match forks.is_empty() {
            true => format!("nothing was lost; told before: {estimate}"),
            false => {
                let what = Conflict::Forks { promotion: id, rows, records, forks: forks.to_vec() };
                let (review, kept) = (self.create_review(context, &scope, what), comma_list(forks));
                format!(
                    "{rows} rows in {records} records are no part of it and kept: {kept}; review {review}; told before: {estimate}"
                )
            }
        };
        self.append_audit(context, "settled", &id.to_string(), &detail);
    }
}

#[cfg(test)]
mod tests {
    use crate::machine::tests::world::{EAST, WEST, World, approve_command, warm};
    use crate::model::audit::AuditEntry;
    use crate::model::command::{Command, DecideReview};
    use crate::model::promotion::{Kind, PromotionId, PromotionOutcome, State};
    use crate::model::report::{Fork, WorkerReport};
    use crate::model::scope::Mode;
    use crate::types::time::Millis;
    use crate::types::token::Token;

    const P1: PromotionId = PromotionId(1);
    const P2: PromotionId = PromotionId(2);

    /// Simulates the loss of the holder's region, and has two users approve the failover.
    fn fail_over_from(world: &mut World, from: &str, id: PromotionId) {
        world.lost_regions.insert(from.into(), world.now);
        world.advance(Millis::secs(90));
        for person in ["ana", "ben"] {
            world.run_as_user(person, approve_command(id, Some("lost"))).unwrap();
        }
        world.advance(Millis::secs(40));
        let promotion = &world.machine.promotions()[&id];
        assert_eq!((promotion.kind, promotion.from.as_str()), (Kind::Failover, from));
        assert_eq!(promotion.state, State::Ended(PromotionOutcome::Done), "{promotion:#?}");
        assert!(promotion.loss.unreported > Millis::ZERO, "the unreported period must be stated");
    }

    fn lost_records_and_rows(world: &World, id: PromotionId) -> (Option<u64>, Option<u64>) {
        let measured = &world.machine.promotions()[&id].measured;
        (measured.lost_records, measured.lost_rows)
    }

    fn loss_audit_entries(world: &World) -> Vec<&AuditEntry> {
        world.machine.audit().values().filter(|entry| entry.action == "settled").collect()
    }

    /// Adds a fork of two records from the given epoch to a report.
    fn add_fork(report: &mut WorkerReport, epoch: u64, rows: u64) {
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
    fn add_isolation_fork(report: &mut WorkerReport, to_seq: u64) {
        let Some(sink) = report.scopes.get_mut(&warm()) else { return };
        let (name, token) = ("warm-global-apart-us-east-1".to_owned(), Token::NONE);
        sink.forks = vec![Fork { name, token, from_seq: 1, to_seq, rows: 9, bytes: 900 }];
    }

    #[test]
    fn loss_is_unknown_until_the_old_holder_returns() {
        let mut world = World::running(Mode::Approve);
        fail_over_from(&mut world, EAST, P1);
        world.advance(Millis::mins(30));
        assert_eq!(
            (lost_records_and_rows(&world, P1), loss_audit_entries(&world).len()),
            ((None, None), 0)
        );
        world.lost_regions.clear();
        world.advance(Millis::secs(30));
        assert_eq!(lost_records_and_rows(&world, P1), (Some(0), Some(0)));
        let detail = &loss_audit_entries(&world)[0].detail;
        assert!(detail.starts_with("nothing was lost; told before: 0, and what"));
    }

    #[test]
    fn isolated_writes_open_one_review_per_isolation() {
        let mut world = World::running(Mode::Approve);
        let open = |world: &World| {
            world.machine.reviews().values().filter(|review| review.decided.is_none()).count()
        };
        world.worker_report_overrides.insert(EAST.into(), |report| add_isolation_fork(report, 4));
        world.advance(Millis::secs(30));
        assert_eq!(open(&world), 1);
        let decision = "it has all been traded again".to_owned();
        world
            .run_as_user("ana", Command::DecideReview(DecideReview { review: 1, decision }))
            .unwrap();
        world.advance(Millis::secs(30));
        assert_eq!(open(&world), 0, "the same writes open no second review");
        world.worker_report_overrides.insert(EAST.into(), |report| add_isolation_fork(report, 7));
        world.advance(Millis::secs(30));
        assert_eq!(open(&world), 1, "a second isolation opens a new review");
        let entries = world.machine.audit().values().filter(|entry| entry.action == "wrote_apart");
        assert_eq!(entries.count(), 2);
    }

    #[test]
    fn each_promotion_counts_only_its_own_forks() {
        let mut world = World::running(Mode::Approve);
        fail_over_from(&mut world, EAST, P1);
        world.worker_report_overrides.insert(EAST.into(), |report| add_fork(report, 1, 7));
        world.lost_regions.clear();
        world.advance(Millis::secs(30));
        assert_eq!(
            lost_records_and_rows(&world, P1),
            (Some(2), Some(7)),
            "{:?}",
            loss_audit_entries(&world)
        );
        assert_eq!(loss_audit_entries(&world).len(), 1, "audited once despite repeated renewals");
        let detail = &loss_audit_entries(&world)[0].detail;
        assert!(detail.contains("warm-global-0.1 (records"), "{detail}");
        let review = &world.machine.reviews()[&1];
        assert!(review.what.raw().starts_with("P-1: 7 rows in 2 records"), "{review:?}");
        let decide = |decision: &str| {
            Command::DecideReview(DecideReview { review: 1, decision: decision.to_owned() })
        };
        assert!(world.run_as_user("guest", decide("whatever")).is_err());
        assert!(world.run_as_user("ana", decide(" ")).is_err());
        world.run_as_user("ana", decide("computed again from the venue's history")).unwrap();
        assert!(world.run_as_user("ben", decide("too late")).is_err());

        world.advance(Millis::mins(15)); // Wait for the controller's cooldown.
        fail_over_from(&mut world, WEST, P2);
        world.worker_report_overrides.insert(WEST.into(), |report| add_fork(report, 2, 5));
        world.lost_regions.clear();
        world.advance(Millis::secs(30));
        assert_eq!(
            lost_records_and_rows(&world, P2),
            (Some(2), Some(5)),
            "the older fork is still reported"
        );
        assert_eq!(lost_records_and_rows(&world, P1), (Some(2), Some(7)));
    }
}
