//! Adds up the times in which a scope's holder has let its lease expire, so that a holder that keeps failing is moved
//! like a lost one.

use crate::machine::Machine;
use crate::model::scope::{Lapse, Phase, Scope};
use crate::types::time::{LogTime, Millis, WINDOW_FACTOR};

impl Machine {
    /// Returns the number and the total length of a holder's recent lapses, if they are several and together exceed the
    /// detection time.
    pub fn repeated_lapses(&self, scope: &Scope) -> Option<(usize, Millis)> {
        if scope.lapses.is_empty() {
            return None;
        }
        let (lapses, start) = (self.recent_lapses(scope), self.lapse_window_start(scope));
        let total = Millis(lapses.iter().map(|it| it.to.since(it.from.max(start)).0).sum());
        (lapses.len() > 1 && total > self.detection_time(&scope.id))
            .then_some((lapses.len(), total))
    }

    /// Forgets all lapses, which earlier releases did not count in their decisions.
    pub(crate) fn forget_lapses(&mut self) {
        self.leases.scopes.values_mut().for_each(|it| it.lapses.clear());
    }

    /// Returns a scope's lapses within the window, including the current one.
    pub(super) fn recent_lapses(&self, scope: &Scope) -> Vec<Lapse> {
        let (start, to) = (self.lapse_window_start(scope), self.now().log);
        let mut lapses: Vec<Lapse> =
            scope.lapses.iter().filter(|it| it.to > start).copied().collect();
        lapses.extend(self.lapse_start(scope).map(|from| Lapse { from, to }));
        lapses
    }

    /// Returns the last renewal before the current vacancy, if the fault is the holder's own. A stall of the cluster
    /// also delays the renewals of the standbys.
    fn lapse_start(&self, scope: &Scope) -> Option<LogTime> {
        let epoch = scope.epoch().filter(|_| scope.phase == Phase::Vacant)?;
        let from = LogTime(scope.phase_since.0.saturating_sub(self.session_expiry().0));
        let others = scope.policy.members.iter().filter(|it| **it != scope.assigned);
        let standbys = others.filter_map(|it| self.usable_sink_of(it, &scope.id));
        let mut punctual = standbys.filter_map(|it| it.0.on_time_since(self.now(), self.timing()?));
        let has_expired = scope.kept_until.is_none() && epoch.token == scope.highest;
        (has_expired && punctual.any(|since| since <= from)).then_some(from.max(epoch.at.log))
    }

    fn lapse_window_start(&self, scope: &Scope) -> LogTime {
        let window = WINDOW_FACTOR * self.detection_time(&scope.id).0;
        LogTime(self.now().log.0.saturating_sub(window))
    }
}
