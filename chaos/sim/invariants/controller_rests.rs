//! Invariant: the controller does not commit one command over and over. A command that leaves its own cause in place
//! would fill the log at the speed of the network, while the cluster looks converged.

use super::{Context, Event, Invariant, Violation, entry_of};
use cryptorun_core::model::command::Command;
use cryptorun_core::model::users::Actor;
use std::time::Duration;

const WINDOW: Duration = Duration::from_secs(10);
/// Three times as many as there are retries of a refused command.
const REPEATS_MAX: usize = 30;

#[derive(Default)]
pub struct ControllerRests {
    recent: Vec<(Duration, Command)>,
    /// Commands that the fault injector proposed in the controller's name and that are not yet applied.
    injected: Vec<(Duration, Command)>,
}

impl Invariant for ControllerRests {
    fn observe(&mut self, context: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
        if let Event::CommandInjected { command } = event {
            self.injected.push((context.now, Command::clone(command)));
        }
        let Event::Applied { seen, is_first: true, .. } = event else { return Ok(()) };
        let Some(entry) = entry_of(seen).filter(|it| it.actor == Actor::Controller) else {
            return Ok(());
        };
        for commands in [&mut self.recent, &mut self.injected] {
            commands.retain(|(at, _)| *at + WINDOW > context.now);
        }
        if let Some(index) = self.injected.iter().position(|(_, it)| *it == entry.command) {
            self.injected.remove(index);
            return Ok(());
        }
        let repeats = self.recent.iter().filter(|(_, it)| *it == entry.command).count();
        self.recent.push((context.now, entry.command.clone()));
        match repeats == REPEATS_MAX {
            true => Err(format!("repeated {repeats} times within {WINDOW:?}: {:?}", entry.command)),
            false => Ok(()),
        }
    }
}
