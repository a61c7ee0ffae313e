//! Invariant: the controller requests no promotion for a scope that is paused or in `observe` mode. Switchovers are an
//! exception: the controller requests them only on behalf of users who approved them earlier, so a pause blocks them
//! but `observe` mode does not.

use super::{Context, Event, Invariant, Violation, entry_of};
use cryptorun_core::model::command::Command;
use cryptorun_core::model::promotion::Kind;
use cryptorun_core::model::scope::{Mode, Pause, ScopeId};
use cryptorun_core::model::users::Actor;
use std::collections::BTreeMap;

#[derive(Default)]
pub struct PausesRespected {
    promotion_count: usize,
    /// Each scope's pause and mode, as of the previous entry.
    pauses: BTreeMap<ScopeId, (Option<Pause>, Mode)>,
}

impl Invariant for PausesRespected {
    fn observe(&mut self, _: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
        let Event::Applied { seen, is_first: true, .. } = event else { return Ok(()) };
        let count = seen.machine.promotions().len();
        let grew = std::mem::replace(&mut self.promotion_count, count) < count;
        let mut wrong = Ok(());
        if let Some(entry) = entry_of(seen)
            && let Command::RequestPromotion(request) = &entry.command
            && entry.actor == Actor::Controller
            && grew
            && let Some((pause, mode)) = self.pauses.get(&request.scope)
        {
            let paused = pause.as_ref().is_some_and(|pause| !pause.is_over(entry.stamp));
            if paused || *mode == Mode::Observe && request.kind != Kind::Switchover {
                wrong =
                    Err(format!("{} was asked for by the controller: {pause:?}", request.scope));
            }
        }
        for scope in seen.machine.scopes().values() {
            self.pauses.insert(scope.id.clone(), (scope.pause.clone(), scope.mode));
        }
        wrong
    }
}
