//! In-memory indexes for the lookups that nearly every entry needs: leases by session, sink sessions by region, the
//! earliest possible expiry, and open promotions and reviews.
//!
//! Invariants:
//!  1. An index that is rebuilt from the records gives the same results.
//!  2. The index is not part of the state: it is never stored, hashed or compared. A node that installed a snapshot and
//!     a node that replayed the log may scan for expiries at different times, but get the same result.

use super::{
    Machine, audit::AuditState, forks::ForksState, leases::LeasesState, notify::NotifyState,
    promotions::PromotionsState, rules::RulesState,
};
use crate::machine::lease_expiry;
use crate::machine::notify::due;
use crate::model::notify::{CallKey, NOTICE_AGE_MAX};
use crate::model::promotion::{Promotion, PromotionId};
use crate::model::record::{RecordKey, Request, RequestKey, Review};
use crate::model::scope::{Scope, ScopeId};
use crate::model::session::{Session, SessionKey};
use crate::model::users::Actor;
use crate::types::region::RegionName;
use crate::types::time::{LogTime, Millis};
use std::collections::{BTreeMap, BTreeSet};

type SessionsByRegion = BTreeMap<RegionName, BTreeSet<(LogTime, u64, SessionKey)>>;

#[derive(Clone, Debug, Default)]
pub(crate) struct Index {
    /// Scopes by the session that holds their lease.
    scopes_held_by: BTreeMap<SessionKey, BTreeSet<ScopeId>>,
    /// The worker sessions that are still allowed to renew, by region, the newest last.
    sink_sessions: SessionsByRegion,
    /// The sessions that report each scope and are still allowed to renew, by region, the newest last.
    scope_sessions: BTreeMap<ScopeId, SessionsByRegion>,
    open_promotions: BTreeSet<PromotionId>,
    /// Ended promotions, by end time.
    ended_promotions: BTreeSet<(LogTime, PromotionId)>,
    /// Ended promotions that the controller requested. They count against its budget.
    controller_requested: BTreeSet<(LogTime, PromotionId)>,
    /// Ended promotions whose notifications may not all have been delivered.
    pending_notification: BTreeSet<(LogTime, PromotionId)>,
    open_reviews: BTreeSet<u64>,
    /// Stored idempotent requests by identity, the oldest first.
    requests: BTreeMap<String, BTreeSet<(LogTime, u64, String)>>,
    /// No lease or session expires before this time. Renewals only postpone expiries.
    no_expiry_before: LogTime,
    last_expiry_scan: LogTime,
    /// See [`Machine::last_change`].
    last_change: u64,
}

/// The value of `last_change` after records were loaded, because the entry that changed them is unknown.
const UNKNOWN_CHANGE_INDEX: u64 = u64::MAX;

/// All indexes compare equal, so that two state machines with the same records are equal.
impl PartialEq for Index {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Index {}

impl Index {
    pub fn holds_any_lease(&self, key: &SessionKey) -> bool {
        self.scopes_held_by.contains_key(key)
    }

    /// Returns the scopes whose lease names this session, whether or not the lease has expired.
    pub fn scopes_held_by(&self, key: &SessionKey) -> impl Iterator<Item = &ScopeId> {
        self.scopes_held_by.get(key).into_iter().flatten()
    }

    /// Records a change of a scope's lease holder.
    pub fn update_holder(
        &mut self,
        id: &ScopeId,
        from: Option<&SessionKey>,
        to: Option<&SessionKey>,
    ) {
        if from == to {
            return;
        }
        if let Some(from) = from
            && let Some(ids) = self.scopes_held_by.get_mut(from)
        {
            ids.remove(id);
            if ids.is_empty() {
                self.scopes_held_by.remove(from);
            }
        }
        if let Some(to) = to {
            self.scopes_held_by.entry(to.clone()).or_default().insert(id.clone());
        }
    }

    pub fn add_session(&mut self, session: &Session) {
        let add = |pool: &mut SessionsByRegion| {
            pool.entry(session.region.clone()).or_default().insert(session_sort_key(session));
        };
        if session.key.application().is_none() {
            add(&mut self.sink_sessions);
        }
        for id in session.report.scopes.keys().filter(|id| session.key.may_serve(id)) {
            add(self.scope_sessions.entry(id.clone()).or_default());
        }
    }

    /// Removes a session that was deleted, is no longer allowed to renew, or is about to report other scopes.
    pub fn remove_session(&mut self, session: &Session) {
        let remove = |pool: &mut SessionsByRegion| {
            if let Some(sessions) = pool.get_mut(&session.region) {
                sessions.remove(&session_sort_key(session));
            }
        };
        remove(&mut self.sink_sessions);
        for id in session.report.scopes.keys() {
            let Some(pool) = self.scope_sessions.get_mut(id) else { continue };
            remove(pool);
            if pool.values().all(BTreeSet::is_empty) {
                self.scope_sessions.remove(id);
            }
        }
    }

    pub fn add_request(&mut self, request: &Request) {
        let RequestKey { identity, key } = request.key.clone();
        let of_identity = self.requests.entry(identity).or_default();
        of_identity.insert((request.at.log, request.index, key));
    }

    pub fn remove_request(&mut self, request: &Request) {
        let RequestKey { identity, key } = request.key.clone();
        if let Some(of_identity) = self.requests.get_mut(&identity) {
            of_identity.remove(&(request.at.log, request.index, key));
            if of_identity.is_empty() {
                self.requests.remove(&identity);
            }
        }
    }

    /// Returns an identity's oldest request, if the identity has at least `most` requests.
    pub fn request_to_evict(&self, identity: &str, most: usize) -> Option<RequestKey> {
        let of_identity = self.requests.get(identity).filter(|all| all.len() >= most)?;
        let (_, _, key) = of_identity.first()?;
        Some(RequestKey { identity: identity.to_owned(), key: key.clone() })
    }

    /// Returns the requests that are at least `kept` old.
    pub fn expired_requests(&self, now: LogTime, kept: Millis) -> Vec<RequestKey> {
        let of = |(identity, all): (&String, &BTreeSet<(LogTime, u64, String)>)| {
            let old = all.iter().take_while(|(at, ..)| now.since(*at) >= kept);
            let key = |key: &String| RequestKey { identity: identity.clone(), key: key.clone() };
            old.map(|(_, _, it)| key(it)).collect::<Vec<_>>()
        };
        self.requests.iter().flat_map(of).collect()
    }

    fn update_promotion(&mut self, id: PromotionId, now: Option<&Promotion>) {
        let open = now.is_some_and(Promotion::is_open);
        if open {
            self.open_promotions.insert(id);
        } else {
            self.open_promotions.remove(&id);
        }
        match now {
            Some(promotion) if !open => {
                self.ended_promotions.insert(end_time_key(promotion));
                if promotion.requester == Actor::Controller {
                    self.controller_requested.insert(end_time_key(promotion));
                }
            }
            Some(_) => {}
            None => {
                for all in [
                    &mut self.ended_promotions,
                    &mut self.controller_requested,
                    &mut self.pending_notification,
                ] {
                    all.retain(|(_, ended)| *ended != id);
                }
            }
        }
    }

    fn update_review(&mut self, id: u64, now: Option<&Review>) {
        match now.is_some_and(|review| review.decided.is_none()) {
            true => self.open_reviews.insert(id),
            false => self.open_reviews.remove(&id),
        };
    }

    /// Records that a lease or a session may expire as early as `at`.
    pub fn schedule_expiry_scan(&mut self, at: LogTime) {
        self.no_expiry_before = self.no_expiry_before.min(at);
    }

    /// Forces an expiry scan at the next entry.
    pub fn invalidate_expiry(&mut self) {
        self.schedule_expiry_scan(LogTime::default());
    }

    pub fn can_skip_expiry_scan(&self, now: LogTime) -> bool {
        now < self.no_expiry_before
    }

    pub fn record_expiry_scan(&mut self, now: LogTime, quiet_until: LogTime) {
        (self.last_expiry_scan, self.no_expiry_before) = (now, quiet_until);
    }

    pub fn last_expiry_scan(&self) -> LogTime {
        self.last_expiry_scan
    }

    pub fn last_change(&self) -> u64 {
        self.last_change
    }

    pub fn set_last_change(&mut self, index: u64) {
        self.last_change = index;
    }

    /// Records that the state was modified outside `apply`. The next entry sets `last_change` and scans for expiries.
    pub fn mark_loaded(&mut self) {
        self.last_change = UNKNOWN_CHANGE_INDEX;
        self.invalidate_expiry();
    }

    pub fn is_last_change_unknown(&self) -> bool {
        self.last_change == UNKNOWN_CHANGE_INDEX
    }
}

fn end_time_key(promotion: &Promotion) -> (LogTime, PromotionId) {
    (promotion.ended.map(|at| at.log).unwrap_or_default(), promotion.id)
}

pub(super) fn session_sort_key(session: &Session) -> (LogTime, u64, SessionKey) {
    (session.opened_at, session.key.boot, session.key.clone())
}

impl Machine {
    /// Returns the index of the last entry that changed more than the time and the sessions' own reports. After records
    /// are loaded it is `u64::MAX`, until the next entry is applied. While it is unchanged, so are the directives, the
    /// leases and the set of live sessions.
    pub fn last_change(&self) -> u64 {
        self.index.last_change()
    }

    /// Returns a region's live sessions that keep a scope. The first one represents the region: the scope's holder or
    /// reserved candidate comes first, then the others from newest to oldest. The higher boot number wins a tie.
    pub fn sink_sessions<'m>(
        &'m self,
        region: &RegionName,
        scope: &Scope,
    ) -> impl Iterator<Item = &'m Session> {
        let is_shared = scope.id.is_application() || self.has_several_workers(region);
        let pool = match is_shared {
            true => self.index.scope_sessions.get(&scope.id).and_then(|it| it.get(region)),
            false => self.index.sink_sessions.get(region),
        };
        let live_in_region =
            |key| self.live_session(key).filter(|session| session.region == *region);
        let holder = scope.lease.iter().map(|lease| &lease.holder);
        let candidate = scope.reservation.iter().map(|reservation| &reservation.candidate);
        let first = holder.chain(candidate).filter(|_| is_shared).find_map(live_in_region);
        let newest = pool.into_iter().flatten().rev();
        let newest = newest.filter_map(|(_, _, key)| self.live_session(key));
        let others = newest.filter(move |session| first.is_none_or(|it| it.key != session.key));
        let keeps = move |it: &&Session| !is_shared || it.report.scopes.contains_key(&scope.id);
        first.into_iter().chain(others).filter(keeps)
    }

    /// Returns whether a region has more than one worker session that is still allowed to renew.
    pub(super) fn has_several_workers(&self, region: &RegionName) -> bool {
        self.index.sink_sessions.get(region).is_some_and(|all| all.len() > 1)
    }

    /// Returns the open promotions, ordered by id.
    pub fn open_promotions(&self) -> impl DoubleEndedIterator<Item = &Promotion> + Clone {
        self.index.open_promotions.iter().filter_map(|id| self.promotions.all.get(id))
    }

    /// Returns the open promotions and those that ended within `span`, ordered by id, without scanning the history.
    pub fn recent_promotions(&self, span: Millis) -> Vec<&Promotion> {
        self.open_and_recently_ended(&self.index.ended_promotions, span)
    }

    /// Returns all open promotions, and the controller's promotions that ended within `span`, ordered by id.
    pub fn open_and_controller_promotions(&self, span: Millis) -> Vec<&Promotion> {
        self.open_and_recently_ended(&self.index.controller_requested, span)
    }

    /// Returns the open promotions, and the ended ones that may have undelivered notifications, ordered by id.
    pub(crate) fn promotions_to_notify(&self) -> Vec<&Promotion> {
        self.open_and_recently_ended(&self.index.pending_notification, NOTICE_AGE_MAX)
    }

    fn open_and_recently_ended(
        &self,
        ended: &BTreeSet<(LogTime, PromotionId)>,
        span: Millis,
    ) -> Vec<&Promotion> {
        let since = LogTime(self.now().log.0.saturating_sub(span.0));
        let ended = ended.range((since, PromotionId(0))..).map(|(_, id)| id);
        let ids: BTreeSet<&PromotionId> = self.index.open_promotions.iter().chain(ended).collect();
        ids.into_iter().filter_map(|id| self.promotions.all.get(id)).collect()
    }

    /// Returns the undecided reviews, ordered by id.
    pub fn open_reviews(&self) -> impl DoubleEndedIterator<Item = &Review> + Clone {
        self.index.open_reviews.iter().filter_map(|id| self.forks.reviews.get(id))
    }

    /// Updates the index after a record was written or removed. This runs at the end of `apply` at the latest. A new
    /// record must be indexed at once, because the same entry may look it up again.
    pub(super) fn index_record(&mut self, key: &RecordKey) {
        match key {
            RecordKey::Promotion(id) => {
                self.index.update_promotion(*id, self.promotions.all.get(id));
                self.update_pending_notification(*id);
            }
            RecordKey::Receipt(call) => {
                if let Ok(id) = call.notice.subject.parse() {
                    self.update_pending_notification(id);
                }
            }
            // The configured notification drivers may have changed, and a new driver has not been notified yet.
            RecordKey::Cluster => {
                self.index.pending_notification = self.index.ended_promotions.clone()
            }
            RecordKey::Review(id) => self.index.update_review(*id, self.forks.reviews.get(id)),
            _ => {}
        }
    }

    fn update_pending_notification(&mut self, id: PromotionId) {
        let Some(promotion) = self.promotions.all.get(&id).filter(|it| !it.is_open()) else {
            return;
        };
        let end = end_time_key(promotion);
        if due::is_delivered(self, promotion) {
            self.index.pending_notification.remove(&end);
        } else {
            self.index.pending_notification.insert(end);
        }
    }

    pub(super) fn forget_request(&mut self, key: &RequestKey) {
        if let Some(request) = self.requests.remove(key) {
            self.index.remove_request(&request);
        }
    }

    /// Drops a session that has ended, when the state is rebuilt for a replay.
    pub fn unload_session(&mut self, key: &SessionKey) {
        if let Some(session) = self.leases.sessions.remove(key) {
            self.index.remove_session(&session);
            self.index.mark_loaded();
        }
    }

    /// Returns a copy for speculative execution. It omits long-ended records and all but the end of the audit log: no
    /// later decision depends on them, and the cost of copying them would grow with the cluster's age.
    pub fn clone_without_history(&self) -> Self {
        /// The period over which the controller's automatic promotions are counted against its daily budget.
        const A_DAY: Millis = Millis::mins(24 * 60);
        /// The number of recent audit entries that are searched for a duplicate refusal.
        const AUDIT_TAIL_LEN: usize = 32;
        let recent = self.open_and_controller_promotions(A_DAY.max(self.limits().cooldown));
        let mut promotions: BTreeMap<_, _> =
            recent.into_iter().map(|p| (p.id, p.clone())).collect();
        for scope in self.leases.scopes.values() {
            // Keep the promotions that brought each scope to its current region.
            let Some(region) = scope.epoch().map(|epoch| &epoch.region) else { continue };
            let stay = scope.history.iter().rev().take_while(|epoch| epoch.region == *region);
            let arrivals = stay.filter_map(|epoch| self.promotions.all.get(&epoch.promotion?));
            promotions.extend(arrivals.map(|p| (p.id, p.clone())));
        }
        // Keep the last rule change, because the next id is derived from it.
        let last = self.rules.changes.last_key_value().map(|(id, _)| *id);
        let rules =
            self.rules.changes.values().filter(|rule| rule.is_open() || Some(rule.id) == last);
        // Receipts about ended promotions are needed only for sending notifications.
        let is_over = |call: &CallKey| {
            call.notice.subject.parse().is_ok_and(|id| !self.index.open_promotions.contains(&id))
        };
        let receipts = self.notify.receipts.iter().filter(|(call, _)| !is_over(call));
        let audit = self
            .audit
            .entries
            .iter()
            .rev()
            .take(AUDIT_TAIL_LEN)
            .map(|(seq, it)| (*seq, it.clone()))
            .collect();
        Self {
            clock: self.clock,
            cluster: self.cluster.clone(),
            requests: BTreeMap::new(),
            audit: AuditState {
                head: self.audit.head.clone(),
                entries: audit,
                marks: self.audit.marks.clone(),
            },
            leases: LeasesState {
                sessions: self.leases.sessions.clone(),
                scopes: self.leases.scopes.clone(),
                ..LeasesState::default()
            },
            promotions: PromotionsState {
                all: promotions,
                unreviewed_break_glass: self.promotions.unreviewed_break_glass.clone(),
            },
            planned: self.planned.clone(),
            rules: RulesState {
                changes: rules.map(|rule| (rule.id, rule.clone())).collect(),
                preferred_leader_regions: self.rules.preferred_leader_regions.clone(),
            },
            roster: self.roster.clone(),
            forks: ForksState {
                reviews: self.open_reviews().map(|review| (review.id, review.clone())).collect(),
                reconciliations: self.forks.reconciliations.clone(),
            },
            health: self.health.clone(),
            notify: NotifyState {
                receipts: receipts.map(|(call, receipt)| (call.clone(), receipt.clone())).collect(),
            },
            market: Default::default(),
            recovery: self.recovery.clone(),
            index: Index { requests: BTreeMap::new(), ..self.index.clone() },
        }
    }

    /// Returns when the next lease or session expires, unless it is renewed.
    pub fn next_expiry(&self) -> LogTime {
        let never = LogTime(u64::MAX);
        let Some(timing) = self.timing() else { return never };
        let leases = self.leases.scopes.values().filter_map(|scope| self.lease_expires(scope));
        let sessions =
            self.live_sessions().map(|session| lease_expiry::session_expires(session, timing));
        leases.chain(sessions).min().unwrap_or(never)
    }

    pub(super) fn index_scope(&mut self, before: Option<&Scope>, after: &Scope) {
        let from = before.and_then(|scope| scope.lease.as_ref()).map(|lease| &lease.holder);
        let to = after.lease.as_ref().map(|lease| &lease.holder);
        self.index.update_holder(&after.id, from, to);
    }

    pub(super) fn index_session(&mut self, before: Option<&Session>, after: &Session) {
        if let Some(before) = before {
            self.index.remove_session(before);
        }
        if !after.barred {
            self.index.add_session(after);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::ApplyContext;
    use crate::machine::tests::world::{World, warm};
    use crate::machine::upkeep::MAX_REVIEWS_KEPT;
    use crate::model::command::{Cancel, Command, DecideReview, Entry, OpenReview, Outcome};
    use crate::model::record::Record;
    use crate::model::scope::Mode;

    /// Applies a command without the checks of [`World::propose`], which scan every record each time.
    fn apply(world: &mut World, actor: Actor, command: Command) -> Outcome {
        let stamp = world.machine.now();
        let entry = Entry { stamp, actor, via: None, request: None, command };
        world.machine.apply(world.index(), &entry).answer.unwrap()
    }

    fn add_decided_reviews(world: &mut World, count: usize) {
        for n in 0..count {
            let what = format!("{n} rows");
            let open = Command::OpenReview(OpenReview { scope: warm(), what });
            let Outcome::Review { id: review } = apply(world, Actor::Controller, open) else {
                panic!("no review")
            };
            let decide = DecideReview { review, decision: "kept".to_owned() };
            apply(world, Actor::Person("ben".into()), Command::DecideReview(decide));
        }
        let open = OpenReview { scope: warm(), what: "the last".to_owned() };
        apply(world, Actor::Controller, Command::OpenReview(open));
        apply(world, Actor::Node(1), Command::Tick);
    }

    #[test]
    fn only_decided_reviews_are_pruned() {
        let mut world = World::running(Mode::Approve);
        let first = OpenReview { scope: warm(), what: "the first".to_owned() };
        apply(&mut world, Actor::Controller, Command::OpenReview(first));
        add_decided_reviews(&mut world, MAX_REVIEWS_KEPT + 10);
        assert_eq!(world.machine.reviews().len(), MAX_REVIEWS_KEPT);
        let open: Vec<String> =
            world.machine.open_reviews().map(|review| review.what.raw()).collect();
        assert_eq!(open, ["the first", "the last"]);
    }

    #[test]
    fn new_review_is_indexed_within_the_same_entry() {
        let mut world = World::running(Mode::Approve);
        let actor = Actor::Controller;
        let mut context = ApplyContext {
            wording: crate::model::audit::sentence::describe,
            signature: None,
            index: 99,
            at: world.machine.now(),
            actor: &actor,
            forwarding_node: None,
            directives_changed: false,
            changed_records: BTreeSet::new(),
        };
        let id = world.machine.create_review(&mut context, &warm(), "two rows".into());
        assert!(world.machine.open_reviews().any(|review| review.id == id));
    }

    #[test]
    fn clone_without_history_omits_old_promotions() {
        let mut world = World::running(Mode::Approve);
        for _ in 0..20 {
            let promotion = world.switchover("us-west-2");
            apply(
                &mut world,
                Actor::Person("ana".into()),
                Command::Cancel(Cancel { promotion, reason: None }),
            );
        }
        assert_eq!(world.machine.promotions().len(), 20);
        assert_eq!(world.machine.recent_promotions(Millis::mins(1)).len(), 20);
        let copied = |world: &World| world.machine.clone_without_history().promotions().len();
        assert_eq!(copied(&world), 0, "users' promotions do not count against the budget");
        for mut promotion in world.machine.promotions().values().cloned().collect::<Vec<_>>() {
            promotion.requester = Actor::Controller;
            world.machine.load(Record::Promotion(promotion));
        }
        assert_eq!(copied(&world), 20, "today's promotions count against the controller's budget");
        let later = LogTime(world.machine.now().log.0 + Millis::mins(25 * 60).0);
        world.machine.clock.now.log = later;
        assert_eq!(copied(&world), 0);
        let open = world.machine.open_promotions().count();
        assert_eq!((open, world.machine.recent_promotions(Millis::mins(1)).len()), (0, 0));
    }
}
