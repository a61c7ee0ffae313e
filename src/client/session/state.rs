//! The state of this process's session: the leases that it holds, and the directives that it has received.
//!
//! The session client writes this state; scopes, the API and reports read it. The central method is
//! [`SessionState::holds`], which compares the deadline with `CLOCK_BOOTTIME` on every call. So a process that was
//! suspended, stopped or slow gets the correct result as soon as it resumes, even before any other task has noticed.
//! Time that this clock misses while a time daemon slows it is taken off the deadlines.
//!
//! Invariants:
//!  1. Authority comes only from the worker's own committed renewal, counted from before it was first sent, and only
//!     for the leases that the response lists.
//!  2. Once a release or handover is sent, its token is never held again, unless the cluster commits a refusal.
//!  3. An older directive never replaces a newer one.
//!  4. With a [`DirectiveCheck`], only its results are visible, and only the leases that it permits are held.

use crate::session::check::{CheckedDirectives, DirectiveCheck, WritePermissions};
use crate::session::lease_history::{LeaseHistory, LeaseSpan};
use cryptorun_core::controller::directive::{Directive, Want};
use cryptorun_core::machine::diagnose::{CLOCK_QUARANTINE_MS, CLOCK_WARN_MS};
use cryptorun_core::model::command::Renewed;
use cryptorun_core::model::config::market::{Assignment, AssignmentVersion};
use cryptorun_core::model::config::{ClusterId, Limits};
use cryptorun_core::model::held_leases::{HeldLease, HeldLeases};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::model::users::PeopleTable;
use cryptorun_core::types::clock_offset::{Offset, OffsetFilter};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::{Millis, Timing, WallTime};
use cryptorun_core::types::token::Token;
use cryptorun_platform::clock::{BootTime, Clock, Slew, SlewMeter};
use cryptorun_platform::lock;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// Returns whether the lease that a write was started under is still valid.
pub type LeaseCheck = Arc<dyn Fn() -> bool + Send + Sync>;

/// Maximum number of distinct session errors that are remembered. Several can alternate, because different nodes may
/// return different errors.
const SESSION_ERRORS_MAX: usize = 16;
/// How long after process start a data read waits for the cluster's time to be known. After that, reads can use the
/// time that a venue has reported.
const CLUSTER_TIME_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a venue's last timestamps count as a reading of its clock.
const VENUE_CLOCK_TTL: Duration = Duration::from_secs(600);

/// The user table, and the cluster that it came from. Versions are comparable only within one cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownPeople {
    pub cluster: ClusterId,
    pub table: PeopleTable,
}

/// The accuracy of the writer's wall clock when it wrote a row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClockState {
    #[default]
    Ok,
    /// The clock was off by more than the warning threshold. The row is served, but flagged.
    Drift,
    /// The clock was off by more than 10 s. The row is withheld until a writer with a good clock confirms it.
    Quarantined,
}

pub struct SessionState {
    clock: Arc<dyn Clock>,
    started: BootTime,
    table: Mutex<LeaseTable>,
    check: Option<Arc<dyn DirectiveCheck>>,
    /// Locked during a check, and always before `table`.
    received: Mutex<Received>,
    /// The checked directives.
    directives: watch::Sender<Arc<BTreeMap<ScopeId, Directive>>>,
    people: watch::Sender<Option<Arc<KnownPeople>>>,
    assignment: watch::Sender<Option<Assignment>>,
    /// Incremented whenever the held leases may have changed.
    changes: watch::Sender<u64>,
    renew: Notify,
    renewals: Renewals,
}

/// Counts of renewals by outcome, since the process started.
#[derive(Default)]
pub struct Renewals {
    /// Renewals that succeeded at the first attempt.
    pub answered: AtomicU64,
    /// Renewals that succeeded after a retry.
    pub retried: AtomicU64,
    /// Renewals that lost the session: they were refused, a lease expired first, or leases were suspended.
    pub lost: AtomicU64,
}

/// The cluster's messages, before any check.
#[derive(Default)]
struct Received {
    directives: BTreeMap<ScopeId, Directive>,
    /// The number of roster entries in the last user table.
    roster_entries: u64,
}

impl Received {
    /// Stores a directive unless the same or a newer one is known. Returns whether it was stored.
    fn insert(&mut self, directive: Directive) -> bool {
        // A new roster entry does not change the revision.
        let age = |it: &Directive| (it.rev, it.roster);
        let known = self.directives.get(&directive.scope);
        let is_new = known.is_none_or(|known| age(known) <= age(&directive) && *known != directive);
        if is_new {
            self.directives.insert(directive.scope.clone(), directive);
        }
        is_new
    }

    fn lacks_roster_entry(&self) -> bool {
        self.directives.values().any(|it| it.roster > Some(self.roster_entries))
    }
}

#[derive(Default)]
struct LeaseTable {
    /// The leases of the current session.
    leases: Option<HeldLeases>,
    slew: SlewMeter,
    /// Whether a slew has moved the deadlines since that was last announced.
    have_deadlines_moved: bool,
    /// The reason why leases are suspended. While it is set, no lease is held.
    suspension_reason: Option<String>,
    permissions: WritePermissions,
    timing: Option<Timing>,
    limits: Option<Limits>,
    /// The offset between the nodes' clock and this host's, measured by renewals.
    clock_offset_filter: OffsetFilter,
    /// A node's wall clock in its last response, and when that response arrived.
    node_time: Option<(WallTime, BootTime)>,
    /// The newest time that a venue has reported, and when that report arrived.
    venue_time: Option<(WallTime, BootTime)>,
    /// A recent reading of each venue's clock.
    venue_clocks: Vec<(WallTime, BootTime)>,
    last_response_at: Option<BootTime>,
    /// The reason why there is currently no session.
    session_error: Option<String>,
    /// The distinct errors since a session was last opened, up to [`SESSION_ERRORS_MAX`].
    seen_session_errors: BTreeSet<String>,
    history: LeaseHistory,
}

impl LeaseTable {
    /// Returns the boot time, after moving the deadlines by the time that this clock has missed.
    fn now(&mut self, clock: &dyn Clock) -> BootTime {
        let Slew { now, lost, .. } = self.slew.observe(clock);
        if let Some(leases) = self.leases.as_mut().filter(|_| !lost.is_zero()) {
            leases.shorten(u64::try_from(lost.as_nanos()).unwrap_or(u64::MAX));
            self.have_deadlines_moved = true;
        }
        now
    }

    /// Returns the lease that the cluster has granted, whether or not it may be used.
    fn granted(&mut self, scope: &ScopeId, clock: &dyn Clock) -> Option<HeldLease> {
        let now = self.now(clock);
        let leases = self.leases.as_ref().filter(|_| self.suspension_reason.is_none())?;
        let token = leases.may_act(scope, now.0)?;
        leases.held(scope).filter(|held| held.token == token)
    }

    /// Replaces the permissions, and records the leases that thereby begin or cease to be held.
    fn set_permissions(&mut self, permissions: WritePermissions, now: BootTime) {
        for (scope, held) in self.leases.iter().flat_map(HeldLeases::all) {
            match (self.permissions.allows(scope), permissions.allows(scope)) {
                (false, true) => self.history.holds(now.0, scope, held),
                (true, false) => self.history.record_release(now.0, Some(scope)),
                _ => {}
            }
        }
        self.permissions = permissions;
    }

    fn relinquish_all(&mut self, clock: &dyn Clock) {
        if let Some(leases) = &mut self.leases {
            leases.relinquish_all();
        }
        self.history.record_release(clock.boot().0, None);
    }
}

impl SessionState {
    pub fn new(clock: Arc<dyn Clock>) -> Arc<Self> {
        Self::build(clock, None)
    }

    /// Creates the state of a worker, whose directives must pass `check`. `people` is the table of an earlier run.
    pub fn with_check(
        clock: Arc<dyn Clock>,
        check: Arc<dyn DirectiveCheck>,
        people: Option<KnownPeople>,
    ) -> Arc<Self> {
        let permissions = check.check(None, &BTreeMap::new()).permissions;
        let state = Self::build(clock, Some(check));
        state.table().permissions = permissions;
        state.people.send_replace(people.map(Arc::new));
        state
    }

    fn build(clock: Arc<dyn Clock>, check: Option<Arc<dyn DirectiveCheck>>) -> Arc<Self> {
        Arc::new(Self {
            started: clock.boot(),
            clock,
            table: Mutex::default(),
            check,
            received: Mutex::default(),
            directives: watch::Sender::default(),
            people: watch::Sender::default(),
            assignment: watch::Sender::default(),
            changes: watch::Sender::new(0),
            renew: Notify::new(),
            renewals: Renewals::default(),
        })
    }

    /// Returns the lease on `scope`, if it is valid at this instant and this process may use it.
    pub fn holds(&self, scope: &ScopeId) -> Option<HeldLease> {
        let mut table = self.table();
        table.granted(scope, &*self.clock).filter(|_| table.permissions.allows(scope))
    }

    /// Returns the token of the scope's valid lease, even if this process may only release that lease.
    pub fn granted_token(&self, scope: &ScopeId) -> Option<Token> {
        self.table().granted(scope, &*self.clock).map(|held| held.token)
    }

    /// Returns whether the [`DirectiveCheck`] lets this process write the scope.
    pub fn is_permitted(&self, scope: &ScopeId) -> bool {
        self.table().permissions.allows(scope)
    }

    /// Returns the reason why the [`DirectiveCheck`] refused the scope's directive, if it did.
    pub fn directive_refusal(&self, scope: &ScopeId) -> Option<String> {
        self.table().permissions.refusals.get(scope).cloned()
    }

    /// Returns a closure that a write can call to test whether the scope's lease is still valid under exactly this
    /// token.
    pub fn lease_check(self: &Arc<Self>, scope: &ScopeId, token: Token) -> LeaseCheck {
        let (state, scope) = (Arc::clone(self), scope.clone());
        Arc::new(move || state.holds(&scope).is_some_and(|held| held.token == token))
    }

    /// Stops acting under the scope's current token. Call it before sending the release or handover.
    pub fn relinquish(&self, scope: &ScopeId) {
        let mut table = self.table();
        if let Some(leases) = &mut table.leases {
            leases.relinquish(scope);
        }
        // Read the clock after relinquishing, so that the lease was no longer held at the recorded time.
        table.history.record_release(self.clock.boot().0, Some(scope));
        drop(table);
        self.notify_change();
    }

    /// Records that the cluster refused a release or handover, so that a later renewal may list the lease again.
    pub fn refused(&self, scope: &ScopeId, token: Token) {
        if let Some(leases) = &mut self.table().leases {
            leases.undo_relinquish(scope, token);
        }
        self.notify_change();
        self.renew_now();
    }

    /// Sets or clears the reason for suspending leases. Setting it drops all leases, and none is held until it is
    /// cleared.
    pub fn suspend(&self, why: Option<String>) {
        let mut table = self.table();
        if table.suspension_reason == why {
            return;
        }
        if let Some(why) = &why {
            tracing::error!(why, "leases dropped");
            table.relinquish_all(&*self.clock);
        }
        table.suspension_reason = why;
        drop(table);
        self.notify_change();
        self.renew_now(); // The session client then ends the session, which frees its leases at once.
    }

    /// Returns the reason why leases are suspended, if they are.
    pub fn suspended(&self) -> Option<String> {
        self.table().suspension_reason.clone()
    }

    /// Waits until leases are not suspended.
    pub async fn resumed(&self) {
        let mut changes = self.watch_changes();
        while self.suspended().is_some() {
            // The sender is part of `self`, so the wait cannot fail.
            drop(changes.changed().await);
        }
    }

    /// Returns whether leases have expired because the cluster stopped responding.
    pub fn has_expired(&self) -> bool {
        let mut table = self.table();
        let now = table.now(&*self.clock).0;
        table.leases.as_ref().is_some_and(|leases| leases.has_session_expired(now))
    }

    /// Notifies the watchers of changes if a slew has moved the deadlines.
    pub(crate) fn announce_moved_deadlines(&self) {
        let mut table = self.table();
        table.now(&*self.clock);
        if std::mem::take(&mut table.have_deadlines_moved) {
            drop(table);
            self.notify_change();
        }
    }

    /// Records a newly opened session, which holds no leases yet.
    pub fn opened(&self, renewed: &Renewed, timing: Timing, limits: Limits) {
        let mut table = self.table();
        let before = table.leases.as_ref().map(HeldLeases::cluster);
        table.leases = Some(HeldLeases::new(timing, renewed));
        (table.timing, table.limits) = (Some(timing), Some(limits));
        table.session_error = None;
        table.seen_session_errors.clear();
        table.last_response_at = Some(self.clock.boot());
        drop(table);
        if before.is_some_and(|cluster| cluster != renewed.cluster) {
            // Another cluster's directives do not apply.
            let mut received = lock(&self.received);
            *received = Received::default();
            self.publish_checked(&received, None);
        }
        self.notify_change();
    }

    /// Records that the session has ended. Drops all leases, and a late response cannot restore their tokens.
    pub fn closed(&self) {
        self.table().relinquish_all(&*self.clock);
        self.notify_change();
    }

    /// Returns the sequence number to send. Call it before each renewal attempt; the first call records the send time.
    pub fn attempt(&self) -> u64 {
        let mut table = self.table();
        let now = table.now(&*self.clock).0;
        table.leases.as_mut().map_or(0, |leases| leases.begin_attempt(now))
    }

    /// Applies a renewal response. Returns whether it matched the outstanding renewal.
    pub fn answered(&self, renewed: &Renewed) -> bool {
        let mut table = self.table();
        let counts = table.leases.as_mut().is_some_and(|leases| leases.apply_response(renewed));
        if counts {
            let now = table.now(&*self.clock);
            table.last_response_at = Some(now);
            let LeaseTable { leases, history, permissions, .. } = &mut *table;
            let all = leases.iter().flat_map(HeldLeases::all);
            for (scope, held) in all.filter(|(scope, _)| permissions.allows(scope)) {
                history.holds(now.0, scope, held);
            }
        }
        drop(table);
        self.notify_change();
        counts
    }

    /// Records a node's time. The venues overrule it if most of them, and at least two, are far ahead: no delay can
    /// explain that.
    pub fn set_clock_offset(&self, node: WallTime, round_trip: Duration) {
        let venues = self.median_venue_clock(2).filter(|it| it.age_at(node).is_none());
        let node = venues.unwrap_or(node);
        let answered = self.clock.wall().0;
        let took = u64::try_from(round_trip.as_millis()).unwrap_or(u64::MAX);
        let rtt_us = u64::try_from(round_trip.as_micros()).unwrap_or(u64::MAX);
        let sent_at = answered.saturating_sub(took);
        let mut table = self.table();
        table.clock_offset_filter.add_sample(node.0, (sent_at, answered), rtt_us);
        let before = table.node_time.replace((WallTime(node.0 + took / 2), self.clock.boot()));
        drop(table);
        if before.is_none() {
            self.notify_change();
        }
    }

    /// Returns the time on which a majority of the nodes agrees. A wrong clock on this host does not move it, even
    /// if the local node shares that clock. Before the first renewal it is this host's time.
    pub fn cluster_time(&self) -> WallTime {
        self.node_time().unwrap_or_else(|| self.clock.wall())
    }

    /// Returns the current time for measuring the age of data. This is the later of the cluster's time, or before the
    /// first renewal this host's, and the venues' time. So wrong clocks can make data look older, but not fresher.
    pub fn reader_time(&self) -> WallTime {
        let own = self.node_time();
        let own =
            own.unwrap_or_else(|| self.clock.wall().max(self.venue_time().unwrap_or_default()));
        own.max(self.median_venue_clock(1).unwrap_or_default())
    }

    /// Returns the age of data that is dated `at`. If that lies in the future, the age is unknown, and the result is
    /// that of a scope without data: too large for any limit.
    pub fn age_of(&self, at: WallTime) -> Millis {
        let now = self.reader_time();
        at.age_at(now).unwrap_or(Millis(now.0))
    }

    /// Replaces the readings of the venues' clocks, each with the time at which it was taken.
    pub fn set_venue_clocks(&self, readings: Vec<(WallTime, BootTime)>) {
        self.table().venue_clocks = readings;
    }

    /// Returns the time that most venues' clocks have reached, if there are at least `count` recent readings.
    pub(crate) fn median_venue_clock(&self, count: usize) -> Option<WallTime> {
        let (now, table) = (self.clock.boot(), self.table());
        let recent = table.venue_clocks.iter().filter(|(_, at)| now - *at < VENUE_CLOCK_TTL);
        let mut times: Vec<WallTime> =
            recent.map(|(wall, at)| *wall + Millis::from(now - *at)).collect();
        times.sort_unstable();
        times.get(times.len().checked_sub(1)? / 2).copied().filter(|_| times.len() >= count)
    }

    /// Returns once the cluster's time is known, and at the latest a few seconds after the start.
    pub async fn wait_for_time(&self) {
        let mut changes = self.watch_changes();
        while self.node_time().is_none()
            && let Some(left) = CLUSTER_TIME_TIMEOUT.checked_sub(self.clock.boot() - self.started)
            && tokio::time::timeout(left, changes.changed()).await.is_ok()
        {}
    }

    /// Records a time that a venue has reported, unless a later one is known.
    pub fn observe_venue_time(&self, at: WallTime) {
        if Some(at) > self.venue_time() {
            self.table().venue_time = Some((at, self.clock.boot()));
        }
    }

    /// Returns the current time according to the venues, or `None` until a venue has reported a time. The result lags
    /// slightly behind their clocks.
    pub fn venue_time(&self) -> Option<WallTime> {
        self.table().venue_time.map(|reading| self.extrapolate(reading))
    }

    fn node_time(&self) -> Option<WallTime> {
        self.table().node_time.map(|reading| self.extrapolate(reading))
    }

    /// Extrapolates an earlier reading of a wall clock to the present.
    fn extrapolate(&self, (wall, at): (WallTime, BootTime)) -> WallTime {
        WallTime(wall.0 + Millis::from(self.clock.boot() - at).0)
    }

    /// Returns how trustworthy this host's wall clock is at this moment.
    pub fn clock_state(&self, scope: &ScopeId, region: &RegionName) -> ClockState {
        let off = self.clock.wall().0.abs_diff(self.cluster_time().0);
        match off.saturating_sub(self.clock_offset().within_ms) {
            off if off > CLOCK_QUARANTINE_MS || self.is_quarantined(scope, region) => {
                ClockState::Quarantined
            }
            // A single slow response can shift `cluster_time`, so report drift only if the offset filtered over several
            // renewals shows it too.
            off if off.min(self.clock_offset().lower_bound_ms()) > CLOCK_WARN_MS => {
                ClockState::Drift
            }
            _ => ClockState::Ok,
        }
    }

    /// Returns the periods during which this process believed that it held a lease.
    pub fn lease_history(&self) -> Vec<LeaseSpan> {
        self.table().history.all()
    }

    /// Returns this host's wall clock minus the cluster's time.
    pub fn clock_offset(&self) -> Offset {
        self.table().clock_offset_filter.best().unwrap_or_default().reversed()
    }

    pub fn timing(&self) -> Option<Timing> {
        self.table().timing
    }

    /// Returns how long ago the cluster last responded, or `None` if it never has.
    pub fn answered_ago(&self) -> Option<Duration> {
        self.table().last_response_at.map(|at| self.clock.boot() - at)
    }

    /// Returns whether the cluster has never responded, or no renewal has committed for as long as a lease lasts.
    pub fn is_cut_off(&self) -> bool {
        let span = self.timing().map(|timing| timing.holder_span().to_duration());
        self.answered_ago().zip(span).is_none_or(|(ago, span)| ago > span)
    }

    /// Waits until this process is not cut off from the cluster.
    pub async fn heard(&self) {
        let mut changes = self.watch_changes();
        while self.is_cut_off() {
            drop(changes.changed().await); // The sender is part of `self`, so the wait cannot fail.
        }
    }

    /// Returns the reason why there is no session, if there is none and the reason is known.
    pub fn trouble(&self) -> Option<String> {
        self.table().session_error.clone()
    }

    /// Records the reason why there is no session. Returns whether the reason is new and should be logged.
    pub fn in_trouble(&self, why: String) -> bool {
        let mut table = self.table();
        table.session_error = Some(why.clone());
        table.seen_session_errors.len() < SESSION_ERRORS_MAX
            && table.seen_session_errors.insert(why)
    }

    /// Returns the latest user table from the cluster, or `None` if there is none yet.
    pub fn people(&self) -> Option<Arc<KnownPeople>> {
        self.people.borrow().clone()
    }

    /// Stores a user table, unless the same or a newer version from the same cluster is known.
    pub fn set_people(&self, received: KnownPeople) {
        self.receive(Some(received), Vec::new());
    }

    /// Stores a user table without its roster, which the check keeps. The revoked certificates only grow. A
    /// worker's proofs stay until newer ones come, because a restored or new cluster lacks them at first.
    fn store_people(&self, mut received: KnownPeople) {
        received.table.roster.clear();
        self.people.send_if_modified(|known| {
            if let Some(known) = known {
                let revoked = &known.table.revoked | &received.table.revoked;
                let is_old = known.cluster == received.cluster
                    && known.table.version >= received.table.version;
                if is_old {
                    received = KnownPeople::clone(known);
                }
                received.table.revoked = revoked;
                for (worker, proofs) in &known.table.workers {
                    received.table.workers.entry(worker.clone()).or_insert_with(|| proofs.clone());
                }
            }
            let is_changed = known.as_deref() != Some(&received);
            *known = Some(Arc::new(received));
            is_changed
        });
    }

    /// Returns the version of the known user table, if it came from `cluster`.
    pub fn people_version(&self, cluster: ClusterId) -> Option<u64> {
        let known = self.people.borrow();
        known.as_ref().filter(|known| known.cluster == cluster).map(|known| known.table.version)
    }

    /// Stores this worker's assignment from the cluster, unless a newer one from the same cluster is known. A lagging
    /// node may send an outdated assignment.
    pub fn set_assignment(&self, received: Assignment) {
        if self.lacks_assignment(received.cluster, received.full_version()) {
            self.assignment.send_replace(Some(received));
        }
    }

    /// Returns whether the known assignment is from another cluster or older than `version`.
    pub(crate) fn lacks_assignment(&self, cluster: ClusterId, version: AssignmentVersion) -> bool {
        let known = self.assignment.borrow();
        known.as_ref().is_none_or(|it| it.cluster != cluster || it.full_version() < version)
    }

    /// Returns the configuration version of the last assignment from that cluster.
    pub fn assignment_version(&self, cluster: ClusterId) -> Option<u64> {
        self.assignment.borrow().as_ref().filter(|it| it.cluster == cluster).map(|it| it.version)
    }

    pub fn watch_assignment(&self) -> watch::Receiver<Option<Assignment>> {
        self.assignment.subscribe()
    }

    pub fn watch_people(&self) -> watch::Receiver<Option<Arc<KnownPeople>>> {
        self.people.subscribe()
    }

    /// Stores the controller's directives, ignoring older revisions. A `Primary` directive only triggers a renewal,
    /// because only a renewal's response can grant the lease.
    pub fn direct(&self, directives: Vec<Directive>) {
        self.receive(None, directives);
    }

    /// Stores a response's user table and directives in one step, so that neither is checked against an older version
    /// of the other.
    pub(crate) fn receive(&self, people: Option<KnownPeople>, directives: Vec<Directive>) {
        let mut received = lock(&self.received);
        let (lacked_entry, mut is_changed) = (received.lacks_roster_entry(), people.is_some());
        if let Some(people) = &people {
            received.roster_entries = people.table.roster.len() as u64;
        }
        for directive in directives {
            is_changed |= received.insert(directive);
        }
        if is_changed {
            self.publish_checked(&received, people.as_ref().map(|it| &it.table));
        }
        // Only a renewal's response carries the roster.
        if self.check.is_some() && !lacked_entry && received.lacks_roster_entry() {
            self.renew_now();
        }
        if let Some(people) = people {
            self.store_people(people);
        }
    }

    /// Checks the received directives, and publishes the permissions and then the directives that result.
    fn publish_checked(&self, received: &Received, users: Option<&PeopleTable>) {
        let CheckedDirectives { directives, permissions } = match &self.check {
            Some(check) => check.check(users, &received.directives),
            None => CheckedDirectives {
                directives: received.directives.clone(),
                permissions: WritePermissions::default(),
            },
        };
        if self.table().permissions != permissions {
            self.table().set_permissions(permissions, self.clock.boot());
            self.notify_change();
        }
        let before = Arc::clone(&self.directives.borrow());
        let needs_lease = directives.iter().any(|(scope, directive)| {
            before.get(scope) != Some(directive)
                && matches!(directive.want, Want::Primary { token, .. }
                    if self.holds(scope).is_none_or(|held| held.token != token))
        });
        if *before != directives {
            self.directives.send_replace(Arc::new(directives));
        }
        if needs_lease {
            self.renew_now();
        }
    }

    pub fn directive(&self, scope: &ScopeId) -> Option<Directive> {
        self.directives.borrow().get(scope).cloned()
    }

    /// Returns whether the writes under `token` were timestamped in a region whose clock is quarantined as too wrong to
    /// trust.
    pub fn is_misdated(&self, scope: &ScopeId, token: Token) -> bool {
        let directives = self.directives.borrow();
        directives.get(scope).is_some_and(|directive| {
            let mut epochs = directive.epochs.iter().filter(|epoch| epoch.token == token);
            epochs.any(|epoch| directive.quarantined.contains(&epoch.region))
        })
    }

    /// Returns whether the region's clock is quarantined: so wrong that none of its timestamps can be trusted.
    pub fn is_quarantined(&self, scope: &ScopeId, region: &RegionName) -> bool {
        let directives = self.directives.borrow();
        directives.get(scope).is_some_and(|directive| directive.quarantined.contains(region))
    }

    pub fn watch_directives(&self) -> watch::Receiver<Arc<BTreeMap<ScopeId, Directive>>> {
        self.directives.subscribe()
    }

    /// Returns a receiver that is notified of every change of the held leases, and of every committed renewal.
    pub fn watch_changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    pub fn renewals(&self) -> &Renewals {
        &self.renewals
    }

    /// Requests an immediate renewal, to report a change to the cluster.
    pub fn renew_now(&self) {
        self.renew.notify_one();
    }

    pub async fn renewal_wanted(&self) {
        self.renew.notified().await;
    }

    fn notify_change(&self) {
        self.changes.send_modify(|count| *count += 1);
    }

    fn table(&self) -> MutexGuard<'_, LeaseTable> {
        lock(&self.table)
    }
}
