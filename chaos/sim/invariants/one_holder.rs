//! Invariant: a scope has at most one holder. The state machine never replaces a lease that is live in LogTime. In true
//! time, the holder's own deadline precedes the next grant by at least the guard interval, unless the holder released
//! the lease.
//!
//! Workers' deadlines are converted from their own clocks to true time. If clock rates exceed the tolerance, deadlines
//! may overlap, and only writes are checked ([`super::visible_once`]).

use super::{Context, Event, Invariant, Violation, entry_of};
use crate::cluster::timing;
use cryptorun_core::model::command::Command;
use cryptorun_core::model::scope::{Lease, ScopeId};
use cryptorun_core::model::session::SessionKey;
use cryptorun_core::types::time::LogTime;
use cryptorun_core::types::token::Token;
use std::collections::BTreeMap;
use std::time::Duration;

/// A tolerance for clocks being read at slightly different moments, and for clock rate changes during a lease.
const SLACK: Duration = Duration::from_millis(45);

#[derive(Default)]
pub struct OneHolder {
    deadlines: BTreeMap<u64, (Token, Duration)>,
    /// The token of the newest grant.
    granted_token: Token,
    /// The token, holder and expiry of the lease, as of the previous entry.
    lease: Option<(Token, SessionKey, LogTime)>,
    /// Whether the last holder stopped and released its lease, in which case the next grant needs no safety margin
    /// (guard interval).
    was_released: bool,
    /// The true time at which the cluster considers each token's lease expired, given the renewals so far.
    expiries: BTreeMap<Token, Duration>,
}

impl OneHolder {
    /// Checks that a live lease is ended only by its own holder.
    fn check_lease_change(
        &mut self,
        scope: &ScopeId,
        lease: Option<&Lease>,
        at: LogTime,
        command: &Command,
    ) -> Result<(), Violation> {
        let Some((token, holder, end)) = &self.lease else { return Ok(()) };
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
    fn check_guard_interval(
        &self,
        context: &mut Context<'_>,
        token: Token,
    ) -> Result<(), Violation> {
        let now = context.now;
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
            context.tally.record_min("gap_ms", gap.unwrap_or_default().as_millis() as u64);
        }
        Ok(())
    }
}

impl Invariant for OneHolder {
    fn observe(&mut self, context: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
        let now = context.now;
        match event {
            Event::HoldsLease { worker, token, until } => {
                self.deadlines.insert(*worker, (*token, *until));
                if !context.drift_bounded {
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
            Event::StoppedHolding { worker } | Event::Died { worker } => {
                // Keep a deadline that has passed: the gap to the next grant is measured from it.
                self.deadlines.retain(|who, (_, until)| who != worker || *until < now);
                Ok(())
            }
            Event::Applied { seen, is_first: true, .. } => {
                let Some(entry) = entry_of(seen) else { return Ok(()) };
                let at = seen.machine.now().log;
                let mut wrong = Ok(());
                if let Some(scope) = seen.machine.scopes().get(context.scope) {
                    let lease = scope.lease.as_ref();
                    wrong = self.check_lease_change(&scope.id, lease, at, &entry.command);
                    self.lease = None;
                    if let (Some(lease), Some(end)) = (lease, seen.machine.lease_expires(scope)) {
                        let left = end.since(at).to_duration();
                        let known = self.expiries.entry(lease.token).or_default();
                        *known = (*known).max(now + left + left / 100);
                        self.lease = Some((lease.token, lease.holder.clone(), end));
                    }
                }
                let epoch = seen.machine.scopes().get(context.scope).and_then(|s| s.epoch());
                if let Some(token) =
                    epoch.map(|epoch| epoch.token).filter(|t| *t > self.granted_token)
                {
                    self.granted_token = token;
                    if context.drift_bounded {
                        wrong = wrong.and(self.check_guard_interval(context, token));
                    }
                }
                wrong
            }
            _ => Ok(()),
        }
    }
}
