//! Invariant: no two processes run an application's program under one token. While clock rates are within the
//! tolerance, a token is granted only after every program with a lower one has exited or been killed at its deadline.

use super::{Event, FirstApply, Invariant};
use crate::tally::Tally;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::token::Token;
use std::collections::BTreeMap;
use std::time::Duration;

pub struct OneProgram {
    scope: ScopeId,
    drift_bounded: bool,
    first_apply: FirstApply,
    granted: Token,
    /// Each running program's token, and when it is killed.
    running: BTreeMap<u64, (Token, Duration)>,
    owners: BTreeMap<Token, u64>,
    moves: u64,
}

impl OneProgram {
    pub fn new(scope: ScopeId, drift_bounded: bool) -> Self {
        let (first_apply, granted, running, owners, moves) = Default::default();
        Self { scope, drift_bounded, first_apply, granted, running, owners, moves }
    }

    fn check_no_stale_program(&self, now: Duration) -> Result<(), String> {
        let is_stale = |(token, until): &(Token, Duration)| *token < self.granted && *until > now;
        match self.running.iter().find(|(_, it)| self.drift_bounded && is_stale(it)) {
            Some((end, (token, _))) => {
                Err(format!("{end} runs under {token}, but {} is granted", self.granted))
            }
            None => Ok(()),
        }
    }
}

impl Invariant for OneProgram {
    fn name(&self) -> &'static str {
        "one_program"
    }

    fn scope(&self) -> Option<&ScopeId> {
        Some(&self.scope)
    }

    fn observe(&mut self, now: Duration, event: &Event<'_>) -> Result<(), String> {
        match event {
            Event::ProgramRuns { worker, token, until } => {
                self.running.insert(*worker, (*token, *until));
                let last = self.owners.last_key_value();
                self.moves +=
                    u64::from(last.is_some_and(|(known, end)| known < token && end != worker));
                match *self.owners.entry(*token).or_insert(*worker) {
                    owner if owner == *worker => self.check_no_stale_program(now),
                    owner => Err(format!("{worker} and {owner} both ran under {token}")),
                }
            }
            Event::ProgramStopped { worker } | Event::Died { worker } => {
                self.running.remove(worker);
                Ok(())
            }
            Event::Applied { seen, .. } if self.first_apply.is_new(seen) => {
                let epoch = seen.machine.scopes().get(&self.scope).and_then(|scope| scope.epoch());
                self.granted = epoch.map_or(Token::NONE, |epoch| epoch.token);
                self.check_no_stale_program(now)
            }
            _ => Ok(()),
        }
    }

    fn flush_tally(&mut self, tally: &mut Tally) {
        if self.moves > 0 {
            tally.add("application_moved", std::mem::take(&mut self.moves));
        }
    }
}
