//! Invariant: only one region's writes become visible at a time. No write becomes visible after a later token is
//! granted, or after the holder's own deadline.
//!
//! If clock rates exceed the tolerance, only a weaker rule is checked: no write becomes visible at a sink that knows of
//! a later token.

use super::{Event, FirstApply, Invariant};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::token::Token;
use std::collections::BTreeMap;
use std::time::Duration;

/// Allows for clock rate changes during a lease.
const SLACK: Duration = Duration::from_millis(45);

pub struct VisibleOnce {
    scope: ScopeId,
    drift_bounded: bool,
    first_apply: FirstApply,
    granted: (Token, Duration),
    /// The highest token that each sink has reported as durable.
    highest: BTreeMap<u64, Token>,
    /// The write deadline of each worker under each token.
    deadlines: BTreeMap<(u64, Token), Duration>,
}

impl VisibleOnce {
    pub fn new(scope: ScopeId, drift_bounded: bool) -> Self {
        let granted = (Token::NONE, Duration::ZERO);
        Self {
            scope,
            drift_bounded,
            first_apply: FirstApply::default(),
            granted,
            highest: BTreeMap::new(),
            deadlines: BTreeMap::new(),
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

    fn observe(&mut self, now: Duration, event: &Event<'_>) -> Result<(), String> {
        match event {
            Event::Applied { seen, .. } if self.first_apply.is_new(seen) => {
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
                *highest = (*highest).max(view.highest_token);
                Ok(())
            }
            Event::Holds { worker, token, until } => {
                self.deadlines.insert((*worker, *token), *until);
                Ok(())
            }
            Event::Visible { worker, token, at } => {
                let until = self.deadlines.get(&(*worker, *token)).copied().unwrap_or_default();
                if self.drift_bounded && now > until + SLACK {
                    return Err(format!(
                        "{worker} shows {at} under {token}, whose lease it held until {until:?}"
                    ));
                }
                let (granted, since) = self.granted;
                if self.drift_bounded && *token < granted {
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
