//! Invariant: no two processes run an application's program under one token. While clock rates are within the
//! tolerance, a token is granted only after every program with a lower one has exited or been killed at its deadline.

use super::{Context, Event, Invariant, Violation};
use cryptorun_core::types::token::Token;
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Default)]
pub struct OneProgram {
    granted_token: Token,
    /// Each running program's token, and when it is killed.
    running: BTreeMap<u64, (Token, Duration)>,
    address_by_token: BTreeMap<Token, u64>,
}

impl OneProgram {
    fn check_no_stale_program(&self, context: &Context<'_>) -> Result<(), Violation> {
        let is_stale = |(token, until): &(Token, Duration)| {
            *token < self.granted_token && *until > context.now
        };
        match self.running.iter().find(|(_, it)| context.drift_bounded && is_stale(it)) {
            Some((end, (token, _))) => {
                Err(format!("{end} runs under {token}, but {} is granted", self.granted_token))
            }
            None => Ok(()),
        }
    }
}

impl Invariant for OneProgram {
    fn observe(&mut self, context: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
        match event {
            Event::ProgramRuns { worker, token, until } => {
                self.running.insert(*worker, (*token, *until));
                let last = self.address_by_token.last_key_value();
                if last.is_some_and(|(known, end)| known < token && end != worker) {
                    context.tally.add("application_moved", 1);
                }
                match *self.address_by_token.entry(*token).or_insert(*worker) {
                    owner if owner == *worker => self.check_no_stale_program(context),
                    owner => Err(format!("{worker} and {owner} both ran under {token}")),
                }
            }
            Event::ProgramStopped { worker } | Event::Died { worker } => {
                self.running.remove(worker);
                Ok(())
            }
            Event::Applied { seen, is_first: true, .. } => {
                let epoch =
                    seen.machine.scopes().get(context.scope).and_then(|scope| scope.epoch());
                self.granted_token = epoch.map_or(Token::NONE, |epoch| epoch.token);
                self.check_no_stale_program(context)
            }
            _ => Ok(()),
        }
    }
}
