//! What nearly every entry asks, kept beside the records it follows from: who holds what, who keeps a
//! region's sinks, until when nothing runs out, and what is still open of all that was ever asked for.
//!
//! What always holds:
//!  1. an index made anew from the records gives the same answers;
//!  2. it is no part of the state: neither stored, nor hashed, nor compared. A node that came by a
//!     snapshot and one that replayed the log may look at different times, and find the same.

use super::Machine;
use crate::machine::lease_expiry;
use crate::machine::notify::due;
use crate::model::notify::{CallKey, RELEVANT};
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
    /// Scopes by the session that their lease names.
    held: BTreeMap<SessionKey, BTreeSet<ScopeId>>,
    /// Workers' sessions that are not barred, by region, the newest last.
    sink_sessions: SessionsByRegion,
    /// The same for the sessions of each application scope.
    candidates: BTreeMap<ScopeId, SessionsByRegion>,
    /// Promotions that are open.
    open: BTreeSet<PromotionId>,
    /// The others, by when they ended.
    ended: BTreeSet<(LogTime, PromotionId)>,
    /// Those of them that the controller asked for: its budget counts them.
    own: BTreeSet<(LogTime, PromotionId)>,
    /// Those of them that people may still have to be told of.
    untold: BTreeSet<(LogTime, PromotionId)>,
    /// Reviews that nobody has decided.
    undecided: BTreeSet<u64>,
    /// Requests that are remembered, by identity, the oldest first.
    asked: BTreeMap<String, BTreeSet<(LogTime, u64, String)>>,
    /// No lease and no session runs out before this: renewals only move that further away.
    quiet_until: LogTime,
    /// When it was last looked whether something has.
    looked_at: LogTime,
    /// See [`Machine::last_change`].
    last_change: u64,
}

/// Records were loaded: which entry changed them is not known.
const UNKNOWN: u64 = u64::MAX;

/// Two machines with the same records are the same machine.
impl PartialEq for Index {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Index {}

impl Index {
    pub fn holds(&self, key: &SessionKey) -> bool {
        self.held.contains_key(key)
    }

    /// Scopes whose lease names this session, run out or not.
    pub fn held(&self, key: &SessionKey) -> impl Iterator<Item = &ScopeId> {
        self.held.get(key).into_iter().flatten()
    }

    /// A scope's lease names somebody else.
    pub fn passed(&mut self, id: &ScopeId, from: Option<&SessionKey>, to: Option<&SessionKey>) {
        if from == to {
            return;
        }
        if let Some(from) = from
            && let Some(ids) = self.held.get_mut(from)
        {
            ids.remove(id);
            if ids.is_empty() {
                self.held.remove(from);
            }
        }
        if let Some(to) = to {
            self.held.entry(to.clone()).or_default().insert(id.clone());
        }
    }

    pub fn opened(&mut self, session: &Session) {
        self.pool(&session.key).entry(session.region.clone()).or_default().insert(place(session));
    }

    /// It was barred, or is gone.
    pub fn ended(&mut self, session: &Session) {
        if let Some(sink_sessions) = self.pool(&session.key).get_mut(&session.region) {
            sink_sessions.remove(&place(session));
        }
    }

    fn pool(&mut self, key: &SessionKey) -> &mut SessionsByRegion {
        match key.application() {
            Some((scope, _)) => self.candidates.entry(scope).or_default(),
            None => &mut self.sink_sessions,
        }
    }

    pub fn remembered(&mut self, request: &Request) {
        let RequestKey { identity, key } = request.key.clone();
        let of_identity = self.asked.entry(identity).or_default();
        of_identity.insert((request.at.log, request.index, key));
    }

    pub fn forgotten(&mut self, request: &Request) {
        let RequestKey { identity, key } = request.key.clone();
        if let Some(of_identity) = self.asked.get_mut(&identity) {
            of_identity.remove(&(request.at.log, request.index, key));
            if of_identity.is_empty() {
                self.asked.remove(&identity);
            }
        }
    }

    /// The oldest request of an identity that has so many.
    pub fn surplus(&self, identity: &str, most: usize) -> Option<RequestKey> {
        let of_identity = self.asked.get(identity).filter(|all| all.len() >= most)?;
        let (_, _, key) = of_identity.first()?;
        Some(RequestKey { identity: identity.to_owned(), key: key.clone() })
    }

    /// Requests for which it is later than so long after them.
    pub fn stale(&self, now: LogTime, kept: Millis) -> Vec<RequestKey> {
        let of = |(identity, all): (&String, &BTreeSet<(LogTime, u64, String)>)| {
            let old = all.iter().take_while(|(at, ..)| now.since(*at) >= kept);
            let key = |key: &String| RequestKey { identity: identity.clone(), key: key.clone() };
            old.map(|(_, _, it)| key(it)).collect::<Vec<_>>()
        };
        self.asked.iter().flat_map(of).collect()
    }

    fn promotion(&mut self, id: PromotionId, now: Option<&Promotion>) {
        let open = now.is_some_and(Promotion::is_open);
        if open {
            self.open.insert(id);
        } else {
            self.open.remove(&id);
        }
        match now {
            Some(promotion) if !open => {
                self.ended.insert(end(promotion));
                if promotion.requester == Actor::Controller {
                    self.own.insert(end(promotion));
                }
            }
            Some(_) => {}
            None => {
                for all in [&mut self.ended, &mut self.own, &mut self.untold] {
                    all.retain(|(_, ended)| *ended != id);
                }
            }
        }
    }

    fn review(&mut self, id: u64, now: Option<&Review>) {
        match now.is_some_and(|review| review.decided.is_none()) {
            true => self.undecided.insert(id),
            false => self.undecided.remove(&id),
        };
    }

    /// Something may run out as early as this.
    pub fn ends(&mut self, at: LogTime) {
        self.quiet_until = self.quiet_until.min(at);
    }

    /// Something may run out at any time.
    pub fn invalidate_expiry(&mut self) {
        self.ends(LogTime::default());
    }

    pub fn is_quiet(&self, now: LogTime) -> bool {
        now < self.quiet_until
    }

    pub fn record_expiry_scan(&mut self, now: LogTime, quiet_until: LogTime) {
        (self.looked_at, self.quiet_until) = (now, quiet_until);
    }

    pub fn last_expiry_scan(&self) -> LogTime {
        self.looked_at
    }

    pub fn last_change(&self) -> u64 {
        self.last_change
    }

    pub fn set_last_change(&mut self, index: u64) {
        self.last_change = index;
    }

    /// From here on by the entry that comes next.
    pub fn loaded(&mut self) {
        self.last_change = UNKNOWN;
        self.invalidate_expiry();
    }

    pub fn is_unknown(&self) -> bool {
        self.last_change == UNKNOWN
    }
}

fn end(promotion: &Promotion) -> (LogTime, PromotionId) {
    (promotion.ended.map(|at| at.log).unwrap_or_default(), promotion.id)
}

pub(super) fn place(session: &Session) -> (LogTime, u64, SessionKey) {
    (session.opened_at, session.key.boot, session.key.clone())
}

impl Machine {
    /// Index of the last entry that changed more than the time and what sessions report of
    /// themselves; beyond every index until one was applied on top of what was loaded. As long as it
    /// stays, directives, leases and who lives stay too.
    pub fn last_change(&self) -> u64 {
        self.index.last_change()
    }

    /// Live sessions of a region that keep a scope. Who speaks for the region comes first: who holds the scope
    /// there or shall hold it, then the one opened last, and the last of equals.
    pub fn sink_sessions<'m>(
        &'m self,
        region: &RegionName,
        scope: &Scope,
    ) -> impl Iterator<Item = &'m Session> {
        let (places, share) = match scope.id.is_application() {
            true => (self.index.candidates.get(&scope.id).and_then(|it| it.get(region)), true),
            // To older programs whoever was opened last kept all scopes of a region.
            false => (
                self.index.sink_sessions.get(region),
                self.has_cluster_version(3) && self.is_shared(region),
            ),
        };
        let there = |key| self.live_session(key).filter(|session| session.region == *region);
        let holder = scope.lease.iter().map(|lease| &lease.holder);
        let candidate = scope.reservation.iter().map(|reservation| &reservation.candidate);
        let first = holder.chain(candidate).filter(|_| share).find_map(there);
        let newest = places.into_iter().flatten().rev();
        let newest = newest.filter_map(|(_, _, key)| self.live_session(key));
        let others = newest.filter(move |session| first.is_none_or(|it| it.key != session.key));
        let keeps = move |it: &&Session| !share || it.report.scopes.contains_key(&scope.id);
        first.into_iter().chain(others).filter(keeps)
    }

    /// Whether several workers may keep scopes of a region.
    pub(super) fn is_shared(&self, region: &RegionName) -> bool {
        self.index.sink_sessions.get(region).is_some_and(|all| all.len() > 1)
    }

    /// Promotions that are open, by number.
    pub fn open_promotions(&self) -> impl DoubleEndedIterator<Item = &Promotion> + Clone {
        self.index.open.iter().filter_map(|id| self.promotions.get(id))
    }

    /// Those and the ones that ended within a span, by number: of years of them a few.
    pub fn recent_promotions(&self, span: Millis) -> Vec<&Promotion> {
        self.open_and(&self.index.ended, span)
    }

    /// The open ones and what the controller asked for and ended within a span, by number.
    pub fn own_promotions(&self, span: Millis) -> Vec<&Promotion> {
        self.open_and(&self.index.own, span)
    }

    /// The open ones and what people may still have to be told of, by number.
    pub(crate) fn promotions_to_notify(&self) -> Vec<&Promotion> {
        self.open_and(&self.index.untold, RELEVANT)
    }

    fn open_and(&self, ended: &BTreeSet<(LogTime, PromotionId)>, span: Millis) -> Vec<&Promotion> {
        let since = LogTime(self.now().log.0.saturating_sub(span.0));
        let ended = ended.range((since, PromotionId(0))..).map(|(_, id)| id);
        let ids: BTreeSet<&PromotionId> = self.index.open.iter().chain(ended).collect();
        ids.into_iter().filter_map(|id| self.promotions.get(id)).collect()
    }

    /// Reviews that nobody has decided, by number.
    pub fn open_reviews(&self) -> impl DoubleEndedIterator<Item = &Review> + Clone {
        self.index.undecided.iter().filter_map(|id| self.reviews.get(id))
    }

    /// A record was written, or is gone. At the latest when its entry is applied; what is new at once, since
    /// the same entry may ask for it again.
    pub(super) fn index_record(&mut self, key: &RecordKey) {
        match key {
            RecordKey::Promotion(id) => {
                self.index.promotion(*id, self.promotions.get(id));
                self.look_whether_told(*id);
            }
            RecordKey::Receipt(call) => {
                if let Ok(id) = call.notice.subject.parse() {
                    self.look_whether_told(id);
                }
            }
            // Other drivers may want to know.
            RecordKey::Cluster => self.index.untold = self.index.ended.clone(),
            RecordKey::Review(id) => self.index.review(*id, self.reviews.get(id)),
            _ => {}
        }
    }

    fn look_whether_told(&mut self, id: PromotionId) {
        let Some(promotion) = self.promotions.get(&id).filter(|it| !it.is_open()) else { return };
        let end = end(promotion);
        if due::is_delivered(self, promotion) {
            self.index.untold.remove(&end);
        } else {
            self.index.untold.insert(end);
        }
    }

    pub(super) fn forget_request(&mut self, key: &RequestKey) {
        if let Some(request) = self.requests.remove(key) {
            self.index.forgotten(&request);
        }
    }

    /// Drops a session that history shows no more.
    pub fn unload_session(&mut self, key: &SessionKey) {
        if let Some(session) = self.sessions.remove(key) {
            self.index.ended(&session);
            self.index.loaded();
        }
    }

    /// A copy to think ahead on. What ended long ago is left out, and the audit but for its end: nothing
    /// that comes next depends on it, and copying all of it would take longer with each year.
    pub fn clone_without_history(&self) -> Self {
        /// The controller's budget is a day's.
        const A_DAY: Millis = Millis::mins(24 * 60);
        /// A refusal is told once, unless others were since.
        const AUDIT: usize = 32;
        let recent = self.own_promotions(A_DAY.max(self.limits().cooldown));
        let mut promotions: BTreeMap<_, _> =
            recent.into_iter().map(|p| (p.id, p.clone())).collect();
        for scope in self.scopes.values() {
            // How a scope came to where it is.
            let Some(region) = scope.epoch().map(|epoch| &epoch.region) else { continue };
            let stay = scope.history.iter().rev().take_while(|epoch| epoch.region == *region);
            let came = stay.filter_map(|epoch| self.promotions.get(&epoch.promotion?));
            promotions.extend(came.map(|p| (p.id, p.clone())));
        }
        // The next rule's number follows from the last one's.
        let last = self.rules.last_key_value().map(|(id, _)| *id);
        let rules = self.rules.values().filter(|rule| rule.is_open() || Some(rule.id) == last);
        // Who was told that a promotion is over matters to those who tell, alone.
        let is_over = |call: &CallKey| {
            call.notice.subject.parse().is_ok_and(|id| !self.index.open.contains(&id))
        };
        let receipts = self.receipts.iter().filter(|(call, _)| !is_over(call));
        let audit =
            self.audit.iter().rev().take(AUDIT).map(|(seq, it)| (*seq, it.clone())).collect();
        Self {
            clock: self.clock,
            cluster: self.cluster.clone(),
            regions: self.regions.clone(),
            sessions: self.sessions.clone(),
            scopes: self.scopes.clone(),
            promotions,
            requests: BTreeMap::new(),
            reviews: self.open_reviews().map(|review| (review.id, review.clone())).collect(),
            audit_head: self.audit_head.clone(),
            audit,
            audit_marks: self.audit_marks.clone(),
            rules: rules.map(|rule| (rule.id, rule.clone())).collect(),
            restored: self.restored.clone(),
            preference: self.preference.clone(),
            receipts: receipts.map(|(call, receipt)| (call.clone(), receipt.clone())).collect(),
            drains: self.drains.clone(),
            glass: self.glass.clone(),
            schedule: self.schedule.clone(),
            reconciliations: self.reconciliations.clone(),
            retired: BTreeMap::new(),
            incidents: self.incidents.clone(),
            index: Index { asked: BTreeMap::new(), ..self.index.clone() },
        }
    }

    /// When the next lease or session runs out, unless it is renewed.
    pub(super) fn next_end(&self) -> LogTime {
        let never = LogTime(u64::MAX);
        let Some(timing) = self.timing() else { return never };
        let leases = self.scopes.values().filter_map(|scope| self.lease_expires(scope));
        let sessions =
            self.live_sessions().map(|session| lease_expiry::session_expires(session, timing));
        leases.chain(sessions).min().unwrap_or(never)
    }

    pub(super) fn index_scope(&mut self, before: Option<&Scope>, after: &Scope) {
        let from = before.and_then(|scope| scope.lease.as_ref()).map(|lease| &lease.holder);
        let to = after.lease.as_ref().map(|lease| &lease.holder);
        self.index.passed(&after.id, from, to);
    }

    pub(super) fn index_session(&mut self, before: Option<&Session>, after: &Session) {
        if let Some(before) = before {
            self.index.ended(before);
        }
        if !after.barred {
            self.index.opened(after);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::ApplyContext;
    use crate::machine::tests::world::{World, warm};
    use crate::machine::upkeep::REVIEWS_KEPT;
    use crate::model::command::{Cancel, Command, DecideReview, Entry, OpenReview, Outcome};
    use crate::model::record::Record;
    use crate::model::scope::Mode;

    /// Without the checks of [`World::propose`], which look at every record each time.
    fn apply(world: &mut World, actor: Actor, command: Command) -> Outcome {
        let stamp = world.machine.now();
        let entry = Entry { stamp, actor, via: None, request: None, command };
        world.machine.apply(world.index(), &entry).answer.unwrap()
    }

    fn decided_reviews(world: &mut World, count: usize) {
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
    fn decided_reviews_are_let_go_once_there_are_many_and_open_ones_never() {
        let mut world = World::current(Mode::Approve);
        let first = OpenReview { scope: warm(), what: "the first".to_owned() };
        apply(&mut world, Actor::Controller, Command::OpenReview(first));
        decided_reviews(&mut world, REVIEWS_KEPT + 10);
        assert_eq!(world.machine.reviews().len(), REVIEWS_KEPT);
        let open: Vec<&str> = world.machine.open_reviews().map(|review| &*review.what).collect();
        assert_eq!(open, ["the first", "the last"]);

        let mut older = World::running(Mode::Approve);
        decided_reviews(&mut older, REVIEWS_KEPT + 10);
        let kept = older.machine.reviews().len();
        assert_eq!(kept, REVIEWS_KEPT + 11, "as the program before does it");
    }

    #[test]
    fn a_review_is_known_to_the_entry_that_opened_it() {
        let mut world = World::running(Mode::Approve);
        let actor = Actor::Controller;
        let mut context = ApplyContext {
            index: 99,
            at: world.machine.now(),
            actor: &actor,
            via: None,
            directs: false,
            changed: BTreeSet::new(),
        };
        let id = world.machine.create_review(&mut context, &warm(), "two rows".to_owned());
        assert!(world.machine.open_reviews().any(|review| review.id == id));
    }

    #[test]
    fn what_ended_long_ago_is_not_copied_to_think_ahead() {
        let mut world = World::running(Mode::Approve);
        for _ in 0..20 {
            let promotion = world.switchover("us-west-2");
            apply(&mut world, Actor::Person("ana".into()), Command::Cancel(Cancel { promotion }));
        }
        assert_eq!(world.machine.promotions().len(), 20);
        assert_eq!(world.machine.recent_promotions(Millis::mins(1)).len(), 20);
        let copied = |world: &World| world.machine.clone_without_history().promotions().len();
        assert_eq!(copied(&world), 0, "what people asked for is in no budget");
        for mut promotion in world.machine.promotions().values().cloned().collect::<Vec<_>>() {
            promotion.requester = Actor::Controller;
            world.machine.load(Record::Promotion(promotion));
        }
        assert_eq!(copied(&world), 20, "today's count for the controller's budget");
        let later = LogTime(world.machine.now().log.0 + Millis::mins(25 * 60).0);
        world.machine.clock.now.log = later;
        assert_eq!(copied(&world), 0);
        let open = world.machine.open_promotions().count();
        assert_eq!((open, world.machine.recent_promotions(Millis::mins(1)).len()), (0, 0));
    }
}
