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
    latest_grant: (Token, Duration),
    /// The highest token that each sink has reported as durable.
    highest_tokens: BTreeMap<u64, Token>,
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
                if let Some(token) =
                    epoch.map(|epoch| epoch.token).filter(|t| *t > self.latest_grant.0)
                {
                    self.latest_grant = (token, now);
                }
            }
            Event::DiskWiped { worker } => {
                self.highest_tokens.remove(worker);
            }
            Event::SinkChanged { worker, view, .. } => {
                let highest = self.highest_tokens.entry(*worker).or_insert(Token::NONE);
                *highest = (*highest).max(view.highest_token);
            }
            Event::HoldsLease { worker, token, until } => {
                self.deadlines.insert((*worker, *token), *until);
            }
            Event::WriteVisible { worker, token, at } => {
                let until = self.deadlines.get(&(*worker, *token)).copied().unwrap_or_default();
                if context.drift_bounded && now > until + SLACK {
                    return Err(format!(
                        "{worker} shows {at} under {token}, whose lease it held until {until:?}"
                    ));
                }
                let (granted, since) = self.latest_grant;
                if context.drift_bounded && *token < granted {
                    return Err(format!(
                        "{worker} shows {at} under {token}, {granted} is granted since {since:?}"
                    ));
                }
                let highest = self.highest_tokens.get(worker).copied().unwrap_or(Token::NONE);
                if *token < highest {
                    return Err(format!("{worker} shows {at} under {token} below {highest}"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
