//! Invariant: before a lease is granted, enough sinks are sealed (reject lower tokens), and the new epoch starts no
//! earlier than the end of any sink whose seal the state machine counted. Seals are observed at the sinks, not taken
//! from the workers' reports.

use super::{Context, Event, Invariant, Violation, entry_of};
use crate::cluster::region;
use crate::network::region_id_of;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::token::Token;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct GrantsSealed {
    /// Each sink's end position at the time it was sealed, by token and worker.
    sealed_ends: BTreeMap<(Token, u64), Position>,
    /// The seals, by token and worker, whose disk has since been wiped. Such a seal still counts until the new disk is
    /// sealed under the same token.
    wiped_seals: BTreeSet<(Token, u64)>,
    granted_token: Token,
    /// The reserved token and the regions whose seals the state machine had recorded, as of the previous entry.
    counted_seals: (Token, BTreeSet<String>),
}

impl Invariant for GrantsSealed {
    fn observe(&mut self, context: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
        match event {
            Event::SinkChanged { worker, view, .. } => {
                if let Some(sealed) = view.sealed
                    && view.highest_token >= sealed.token
                {
                    let key = (sealed.token, *worker);
                    if self.wiped_seals.remove(&key) {
                        self.sealed_ends.remove(&key);
                    }
                    self.sealed_ends.entry(key).or_insert(view.end);
                }
                Ok(())
            }
            Event::DiskWiped { worker } => {
                self.wiped_seals.extend(self.sealed_ends.keys().filter(|(_, of)| of == worker));
                Ok(())
            }
            Event::Applied { seen, is_first: true, .. } => {
                let Some(scope) = seen.machine.scopes().get(context.scope) else { return Ok(()) };
                let counted = std::mem::take(&mut self.counted_seals);
                if let Some(r) = &scope.reservation {
                    self.counted_seals =
                        (r.token, r.sealed.keys().map(ToString::to_string).collect());
                }
                let Some(epoch) = scope.epoch().filter(|r| r.token > self.granted_token) else {
                    return Ok(());
                };
                self.granted_token = epoch.token;
                let ends: Vec<(u64, Position)> = self
                    .sealed_ends
                    .range((epoch.token, 0)..=(epoch.token, u64::MAX))
                    .map(|((_, worker), end)| (*worker, *end))
                    .collect();
                let needed = if epoch.promotion.is_some() { 2 } else { 1 };
                if ends.len() < needed {
                    let by = entry_of(seen).map(|entry| &entry.command);
                    return Err(format!(
                        "{} is granted to {} by {by:?}; sealed: {ends:?}",
                        epoch.token, epoch.region
                    ));
                }
                let is_candidate = |worker| region(region_id_of(worker)) == epoch.region.as_str();
                if !ends.iter().any(|(worker, _)| is_candidate(*worker)) {
                    return Err(format!("{}: the candidate's own sink is not sealed", epoch.token));
                }
                // A seal that was reported too late is not counted, and that sink's extra records become a fork.
                let was_counted = |worker: u64| {
                    counted.0 == epoch.token && counted.1.contains(region(region_id_of(worker)))
                };
                let beyond = ends.iter().find(|(worker, end)| {
                    epoch.promotion.is_some() && was_counted(*worker) && end.seq > epoch.start.seq
                });
                match beyond {
                    Some((worker, end)) => Err(format!(
                        "{} starts after {}, {worker} held {end}",
                        epoch.token, epoch.start
                    )),
                    None => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }
}
