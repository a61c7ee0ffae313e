//! Invariant: the controller requests no promotion for a scope that is paused or in `observe` mode. It requests
//! switchovers only on behalf of users who approved them earlier, so a pause blocks them but the mode does not.

use super::{Event, Invariant, Once, entry_of};
use cryptorun_core::model::command::Command;
use cryptorun_core::model::promotion::Kind;
use cryptorun_core::model::scope::{Mode, Pause, ScopeId};
use cryptorun_core::model::users::Actor;
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Default)]
pub struct PausesRespected {
    once: Once,
    promotions: usize,
    /// Each scope's pause and mode, as of the previous entry.
    pauses: BTreeMap<ScopeId, (Option<Pause>, Mode)>,
}

impl Invariant for PausesRespected {
    fn name(&self) -> &'static str {
        "pauses_respected"
    }

    fn see(&mut self, _now: Duration, event: &Event<'_>) -> Result<(), String> {
        let Event::Applied { seen, .. } = event else { return Ok(()) };
        if !self.once.is_new(seen) {
            return Ok(());
        }
        let count = seen.machine.promotions().len();
        let grew = std::mem::replace(&mut self.promotions, count) < count;
        let mut wrong = Ok(());
        if let Some(entry) = entry_of(seen)
            && let Command::RequestPromotion(ask) = &entry.command
            && entry.actor == Actor::Controller
            && grew
            && let Some((pause, mode)) = self.pauses.get(&ask.scope)
        {
            let paused = pause.as_ref().is_some_and(|pause| !pause.is_over(entry.stamp));
            if paused || *mode == Mode::Observe && ask.kind != Kind::Switchover {
                wrong = Err(format!("{} was asked for by the controller: {pause:?}", ask.scope));
            }
        }
        for scope in seen.machine.scopes().values() {
            self.pauses.insert(scope.id.clone(), (scope.pause.clone(), scope.mode));
        }
        wrong
    }
}
