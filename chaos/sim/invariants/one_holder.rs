//! Invariant: a scope has at most one holder. The state machine never replaces a lease that is live in LogTime. In true
//! time, the holder's own deadline precedes the next grant by at least the guard interval, unless the holder released
//! the lease.
//!
//! Workers' deadlines are converted from their own clocks to true time. If clock rates exceed the tolerance, deadlines
//! may overlap, and only writes are checked ([`super::visible_once`]).

use super::{Event, FirstApply, Invariant, entry_of};
use crate::cluster::timing;
use crate::tally::Tally;
use cryptorun_core::model::command::Command;
use cryptorun_core::model::scope::{Lease, ScopeId};
use cryptorun_core::model::session::SessionKey;
use cryptorun_core::types::time::LogTime;
use cryptorun_core::types::token::Token;
use std::collections::BTreeMap;
use std::time::Duration;

/// Allows for clocks being read at slightly different moments, and for rate changes during a lease.
const SLACK: Duration = Duration::from_millis(45);

pub struct OneHolder {
    scope: ScopeId,
    drift_bounded: bool,
    first_apply: FirstApply,
    deadlines: BTreeMap<u64, (Token, Duration)>,
    granted: Token,
    /// The token, holder and expiry of the lease, as of the previous entry.
    leases: BTreeMap<ScopeId, (Token, SessionKey, LogTime)>,
    min_gap: Option<Duration>,
    /// The last holder stopped and released its lease, so the next grant needs no guard interval.
    was_released: bool,
    /// The true time at which the cluster considers each token's lease expired, given the renewals so far.
    expiries: BTreeMap<Token, Duration>,
}

impl OneHolder {
    pub fn new(scope: ScopeId, drift_bounded: bool) -> Self {
        Self {
            scope,
            drift_bounded,
            first_apply: FirstApply::default(),
            deadlines: BTreeMap::new(),
            granted: Token::NONE,
            leases: BTreeMap::new(),
            min_gap: None,
            was_released: false,
            expiries: BTreeMap::new(),
        }
    }

    /// Checks that a live lease is ended only by its own holder.
    fn check_lease_change(
        &mut self,
        scope: &ScopeId,
        lease: Option<&Lease>,
        at: LogTime,
        command: &Command,
    ) -> Result<(), String> {
        let Some((token, holder, end)) = &self.leases.get(scope).cloned() else { return Ok(()) };
        let same = lease.is_some_and(|lease| lease.token == *token && lease.holder == *holder);
        if same {
            return Ok(());
        }
        let own = match command {
            Command::Handover(it) => it.session == *holder,
            Command::Release(it) => it.session == *holder,
            Command::EndSession(it) => it.session == *holder,
            _ => false,
        };
        self.was_released = own;
        if own || at >= *end {
            return Ok(());
        }
        Err(format!("{scope}: {holder} lost {token} at {at}, before {end}, by {command:?}"))
    }

    /// Checks that every earlier holder's deadline passed at least the guard interval before `token` is granted.
    fn granted(&mut self, now: Duration, token: Token) -> Result<(), String> {
        let guard = timing().guard.to_duration();
        for (worker, (theirs, until)) in &self.deadlines {
            if *theirs >= token {
                continue;
            }
            let gap = now.checked_sub(*until);
            if self.was_released && gap.is_some() {
                continue;
            }
            if gap.is_none_or(|gap| gap + SLACK < guard) {
                return Err(format!(
                    "{token} is granted at {now:?}; {worker} may act under {theirs} until {until:?}"
                ));
            }
            self.min_gap = self.min_gap.min(gap).or(gap);
        }
        Ok(())
    }
}

impl Invariant for OneHolder {
    fn name(&self) -> &'static str {
        "one_holder"
    }

    fn scope(&self) -> Option<&ScopeId> {
        Some(&self.scope)
    }

    fn observe(&mut self, now: Duration, event: &Event<'_>) -> Result<(), String> {
        match event {
            Event::Holds { worker, token, until } => {
                self.deadlines.insert(*worker, (*token, *until));
                if !self.drift_bounded {
                    return Ok(());
                }
                if let Some(end) = self.expiries.get(token).filter(|end| *until > **end + SLACK) {
                    return Err(format!(
                        "{worker} holds {token} until {until:?}; to the cluster it is over at {end:?}"
                    ));
                }
                let other = (self.deadlines.iter()).find(|(who, (theirs, end))| {
                    *who != worker && theirs != token && *end > now && *until > now
                });
                match other {
                    Some((who, (theirs, end))) => Err(format!(
                        "{worker} holds {token} until {until:?}, {who} holds {theirs} until {end:?}"
                    )),
                    None => Ok(()),
                }
            }
            Event::Stopped { worker } | Event::Died { worker } => {
                // Keep a deadline that has passed: the gap to the next grant is measured from it.
                self.deadlines.retain(|who, (_, until)| who != worker || *until < now);
                Ok(())
            }
            Event::Applied { seen, .. } if self.first_apply.is_new(seen) => {
                let Some(entry) = entry_of(seen) else { return Ok(()) };
                let at = seen.machine.now().log;
                let mut wrong = Ok(());
                if let Some(scope) = seen.machine.scopes().get(&self.scope) {
                    let lease = scope.lease.as_ref();
                    if let Err(why) = self.check_lease_change(&scope.id, lease, at, &entry.command)
                    {
                        wrong = Err(why);
                    }
                    match (lease, seen.machine.lease_expires(scope)) {
                        (Some(lease), Some(end)) => {
                            let left = end.since(at).to_duration();
                            let known = self.expiries.entry(lease.token).or_default();
                            *known = (*known).max(now + left + left / 100);
                            let held = (lease.token, lease.holder.clone(), end);
                            self.leases.insert(scope.id.clone(), held);
                        }
                        _ => drop(self.leases.remove(&scope.id)),
                    }
                }
                let epoch = seen.machine.scopes().get(&self.scope).and_then(|s| s.epoch());
                if let Some(token) = epoch.map(|epoch| epoch.token).filter(|t| *t > self.granted) {
                    self.granted = token;
                    if self.drift_bounded {
                        wrong = wrong.and(self.granted(now, token));
                    }
                }
                wrong
            }
            _ => Ok(()),
        }
    }

    fn flush_tally(&mut self, tally: &mut Tally) {
        if let Some(gap) = self.min_gap.take() {
            tally.record_min("gap_ms", u64::try_from(gap.as_millis()).unwrap_or(u64::MAX));
        }
    }
}
