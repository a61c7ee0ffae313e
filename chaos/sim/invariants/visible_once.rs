//! Invariant: only one region's writes become visible at a time. No write becomes visible after a later token is
//! granted, or after the holder's own deadline.
//!
//! If clock rates exceed the tolerance, only a weaker rule is checked: no write becomes visible at a sink that knows of
//! a later token.

use super::{Context, Event, Invariant, Violation};
use cryptorun_core::types::token::Token;
use std::collections::BTreeMap;
use std::time::Duration;

/// A tolerance for clock rate changes during a lease.
const SLACK: Duration = Duration::from_millis(45);

#[derive(Default)]
pub struct OneVisibleWriter {
    granted: (Token, Duration),
    /// The highest token that each sink has reported as durable.
    highest: BTreeMap<u64, Token>,
    /// The write deadline of each worker under each token.
    deadlines: BTreeMap<(u64, Token), Duration>,
}

impl Invariant for OneVisibleWriter {
    fn observe(&mut self, context: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
        let now = context.now;
        match event {
            Event::Applied { seen, is_first: true, .. } => {
                let epoch =
                    seen.machine.scopes().get(context.scope).and_then(|scope| scope.epoch());
                if let Some(token) = epoch.map(|epoch| epoch.token).filter(|t| *t > self.granted.0)
                {
                    self.granted = (token, now);
                }
            }
            Event::Wiped { worker } => {
                self.highest.remove(worker);
            }
            Event::Sink { worker, view, .. } => {
                let highest = self.highest.entry(*worker).or_insert(Token::NONE);
                *highest = (*highest).max(view.highest_token);
            }
            Event::Holds { worker, token, until } => {
                self.deadlines.insert((*worker, *token), *until);
            }
            Event::Visible { worker, token, at } => {
                let until = self.deadlines.get(&(*worker, *token)).copied().unwrap_or_default();
                if context.drift_bounded && now > until + SLACK {
                    return Err(format!(
                        "{worker} shows {at} under {token}, whose lease it held until {until:?}"
                    ));
                }
                let (granted, since) = self.granted;
                if context.drift_bounded && *token < granted {
                    return Err(format!(
                        "{worker} shows {at} under {token}, {granted} is granted since {since:?}"
                    ));
                }
                let highest = self.highest.get(worker).copied().unwrap_or(Token::NONE);
                if *token < highest {
                    return Err(format!("{worker} shows {at} under {token} below {highest}"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
