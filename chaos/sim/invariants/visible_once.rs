//! Invariant: only one region's writes become visible at a time. No write becomes visible after a later token is
//! granted, or after the holder's own deadline.
//!
//! If clock rates exceed the tolerance, only a weaker rule is checked: no write becomes visible at a sink that knows of
//! a later token.

use super::{Event, Invariant, Once};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::token::Token;
use std::collections::BTreeMap;
use std::time::Duration;

/// Allows for clock rate changes during a lease.
const LATE: Duration = Duration::from_millis(45);

pub struct VisibleOnce {
    scope: ScopeId,
    in_time: bool,
    once: Once,
    granted: (Token, Duration),
    /// The highest token that each sink has reported as durable.
    highest: BTreeMap<u64, Token>,
    /// The write deadline of each worker under each token.
    holds: BTreeMap<(u64, Token), Duration>,
}

impl VisibleOnce {
    pub fn new(scope: ScopeId, in_time: bool) -> Self {
        let granted = (Token::NONE, Duration::ZERO);
        Self {
            scope,
            in_time,
            once: Once::default(),
            granted,
            highest: BTreeMap::new(),
            holds: BTreeMap::new(),
        }
    }
}

impl Invariant for VisibleOnce {
    fn name(&self) -> &'static str {
        "visible_once"
    }

    fn scope(&self) -> Option<&ScopeId> {
        Some(&self.scope)
    }

    fn see(&mut self, now: Duration, event: &Event<'_>) -> Result<(), String> {
        match event {
            Event::Applied { seen, .. } if self.once.is_new(seen) => {
                let epoch = seen.machine.scopes().get(&self.scope).and_then(|scope| scope.epoch());
                if let Some(token) = epoch.map(|epoch| epoch.token).filter(|t| *t > self.granted.0)
                {
                    self.granted = (token, now);
                }
                Ok(())
            }
            Event::Wiped { worker } => {
                self.highest.remove(worker);
                Ok(())
            }
            Event::Sink { worker, view, .. } => {
                let highest = self.highest.entry(*worker).or_insert(Token::NONE);
                *highest = (*highest).max(view.highest);
                Ok(())
            }
            Event::Holds { worker, token, until } => {
                self.holds.insert((*worker, *token), *until);
                Ok(())
            }
            Event::Visible { worker, token, at } => {
                let until = self.holds.get(&(*worker, *token)).copied().unwrap_or_default();
                if self.in_time && now > until + LATE {
                    return Err(format!(
                        "{worker} shows {at} under {token}, whose lease it held until {until:?}"
                    ));
                }
                let (granted, since) = self.granted;
                if self.in_time && *token < granted {
                    return Err(format!(
                        "{worker} shows {at} under {token}, {granted} is granted since {since:?}"
                    ));
                }
                let highest = self.highest.get(worker).copied().unwrap_or(Token::NONE);
                if *token < highest {
                    return Err(format!("{worker} shows {at} under {token} below {highest}"));
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
