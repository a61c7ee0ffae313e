//! Handles two processes that use the same worker certificate: the process that has a session keeps it.
//!
//! A restart on the same host replaces its own session at once. Any other process is refused while that session is
//! live. Its attempts are kept as a barred session, opened at the first attempt and renewed by the last, so that
//! `status` can name both addresses.

use crate::machine::{ApplyContext, Machine};
use crate::model::command::OpenSession;
use crate::model::record::RecordKey;
use crate::model::refusal::Refusal;
use crate::model::session::{Session, SessionKey};
use crate::types::time::Millis;

/// How long a refused process is remembered after its last attempt.
const DUPLICATE_RETENTION: Millis = Millis::mins(5);

impl Machine {
    /// Refuses to open a session while another instance of the worker has a live one.
    pub(super) fn refuse_duplicate(
        &mut self,
        context: &mut ApplyContext,
        open: &OpenSession,
    ) -> Result<(), Refusal> {
        let is_own = |session: &&Session| session.key.instance() == open.session.instance();
        let siblings = || self.sessions_of(&open.session).filter(|it| it.region == open.region);
        let is_live = |session: &&Session| self.live_session(&session.key).is_some();
        let Some(holder) = siblings().filter(|it| !is_own(it)).find(is_live) else { return Ok(()) };
        let (worker, address) = (holder.key.worker.to_string(), holder.addresses.api.clone());
        // The attempts of a process that keeps losing its data folder have different instance ids, but one address.
        let earlier = siblings()
            .find(|it| it.addresses == open.addresses && self.session_blocking(it).is_some());
        let (mut attempts, now) = (earlier.cloned(), context.now());
        if attempts.is_none() {
            let detail = format!("{} refused: {address} has the session", open.addresses.api);
            self.append_audit(context, "duplicate_worker", &open.session.to_string(), &detail);
        }
        let attempts = attempts.get_or_insert_with(|| Session::opened(open, context.at));
        if now.since(attempts.renewed_at) > self.session_expiry() {
            attempts.opened_at = now;
        }
        (attempts.renewed_at, attempts.barred) = (now, true);
        context.mark_record_changed(RecordKey::Session(attempts.key.clone()));
        self.leases.sessions.insert(attempts.key.clone(), attempts.clone());
        Err(match self.is_confirmed_duplicate(attempts) {
            true => Refusal::DuplicateWorker { worker, address },
            false => Refusal::SessionOpen { worker, address },
        })
    }

    /// Refuses a process that has run beside the worker, so that the worker's restart cannot give it the session. The
    /// refusal is not recorded, so it ends once the worker has been away for [`DUPLICATE_RETENTION`].
    pub fn bar_duplicate(&self, open: &OpenSession) -> Result<(), Refusal> {
        let siblings = || self.sessions_of(&open.session).filter(|it| it.region == open.region);
        let is_own = |it: &&Session| it.key.instance() == open.session.instance();
        let is_barred = siblings().filter(is_own).any(|it| self.is_recent_duplicate(it))
            && siblings().all(|it| self.live_session(&it.key).is_none());
        let worker = open.session.worker.to_string();
        if is_barred {
            Err(Refusal::DuplicateWorker { worker, address: "its earlier host".to_owned() })
        } else {
            Ok(())
        }
    }

    pub(in crate::machine) fn is_recent_duplicate(&self, refused: &Session) -> bool {
        self.is_recent_attempt(refused) && self.is_confirmed_duplicate(refused)
    }

    fn is_recent_attempt(&self, refused: &Session) -> bool {
        refused.barred
            && refused.renew_seq == 0
            && self.clock.now.log.since(refused.renewed_at) < DUPLICATE_RETENTION
    }

    /// If `refused` records the recent attempts of a duplicate process, returns the live session that blocked them.
    pub fn session_blocking(&self, refused: &Session) -> Option<&Session> {
        if !self.is_recent_attempt(refused) {
            return None;
        }
        self.sessions_of(&refused.key).find(|other| {
            other.region == refused.region
                && other.key.instance() != refused.key.instance()
                && other.opened_at <= refused.opened_at
                && self.live_session(&other.key).is_some()
        })
    }

    /// Returns whether a refused process has kept trying to open a session for longer than the session of a dead
    /// process can stay live. The other process must then be running.
    pub fn is_confirmed_duplicate(&self, refused: &Session) -> bool {
        refused.renewed_at.since(refused.opened_at) > self.session_expiry()
    }

    /// Returns the sessions of all workers with the same id, in any region.
    pub(crate) fn sessions_of(&self, key: &SessionKey) -> impl Iterator<Item = &Session> {
        let of = |boot| SessionKey { worker: key.worker.clone(), boot };
        self.leases.sessions.range(of(0)..=of(u64::MAX)).map(|(_, session)| session)
    }

    /// Returns how long a session lives without a renewal.
    pub fn session_expiry(&self) -> Millis {
        self.timing().map(|timing| timing.expiry()).unwrap_or_default()
    }
}
