//! Invariant: no scope leaves a holder that could have renewed. While only the nodes are sick, a lease may expire, but
//! the controller requests no move, and pages no lost holder. Checked only in runs whose workers are healthy.

use super::{Context, Event, Invariant, Violation, entry_of};
use cryptorun_core::model::command::Command;

#[derive(Default)]
pub struct ScopesStay;

impl Invariant for ScopesStay {
    fn observe(&mut self, context: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
        let Event::Applied { seen, is_first: true, .. } = event else { return Ok(()) };
        match entry_of(seen).map(|entry| &entry.command) {
            Some(Command::RequestPromotion(request)) if request.scope == *context.scope => {
                Err(format!("a move is requested: {request:?}"))
            }
            Some(Command::OpenIncident(incident))
                if incident.scopes.contains(context.scope)
                    && ["holder_lost", "region_lost"].contains(&incident.cause.as_str()) =>
            {
                Err(format!("a healthy holder is blamed: {incident:?}"))
            }
            _ => Ok(()),
        }
    }
}
