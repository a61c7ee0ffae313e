//! Invariant: a sink's highest token never decreases, even across crashes. Once a sink has reported its end position
//! for a seal, it accepts no more records until the grant, except for the missing records that the promotion's target
//! region fetches.

use super::{Context, Event, Invariant, Violation};
use crate::network::region_id_of;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::token::Token;
use std::collections::BTreeMap;

#[derive(Default)]
pub struct FenceHolds {
    highest_tokens: BTreeMap<u64, Token>,
    /// The token and end position of each sink's latest seal.
    sealed: BTreeMap<u64, (Token, Position)>,
    granted_token: Token,
    /// The position up to which each region may fetch its missing records under each token. Entries are never removed,
    /// because a fetch may complete after its promotion was rolled back.
    fetch_limits: BTreeMap<(Token, RegionName), Position>,
}

impl Invariant for FenceHolds {
    fn observe(&mut self, context: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
        match event {
            Event::Applied { seen, is_first: true, .. } => {
                let Some(scope) = seen.machine.scopes().get(context.scope) else { return Ok(()) };
                self.granted_token = scope.epoch().map_or(Token::NONE, |epoch| epoch.token);
                if let Some(r) = &scope.reservation {
                    self.fetch_limits.insert((r.token, r.region.clone()), r.highest_sealed_end());
                }
                Ok(())
            }
            // The sink's highest token was lost with the disk, so only tokens that the new disk has seen count.
            Event::DiskWiped { worker } => {
                self.highest_tokens.remove(worker);
                self.sealed.remove(worker);
                Ok(())
            }
            Event::SinkChanged { worker, view, .. } => {
                let known = self.highest_tokens.entry(*worker).or_insert(Token::NONE);
                if view.highest_token < *known {
                    let highest = view.highest_token;
                    return Err(format!(
                        "{worker} forgot {known}: its highest token is {highest} now"
                    ));
                }
                *known = view.highest_token;
                if let Some(sealed) = view.sealed {
                    let first = self.sealed.entry(*worker).or_insert((sealed.token, sealed.end));
                    if first.0 != sealed.token {
                        *first = (sealed.token, sealed.end);
                    }
                }
                let Some((token, end)) = self.sealed.get(worker).copied() else { return Ok(()) };
                if token <= self.granted_token || view.end.seq <= end.seq {
                    return Ok(());
                }
                let own = RegionName::from(crate::cluster::region(region_id_of(*worker)));
                let fetched =
                    self.fetch_limits.get(&(token, own)).is_some_and(|to| view.end.seq <= to.seq);
                if fetched {
                    return Ok(());
                }
                Err(format!(
                    "{worker} sealed {end} under {token} and ends at {} before that was granted",
                    view.end
                ))
            }
            _ => Ok(()),
        }
    }
}
