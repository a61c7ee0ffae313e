//! Dry runs: the response that a command would get now, without changing any state.
//!
//! A dry run applies the command to a copy of the state machine, so it performs every check of a real run.

use crate::machine::Machine;
use crate::model::command::{Command, CommandResult, Entry};
use crate::model::users::Actor;

/// Returns the response that an actor's command would get now.
///
/// # Errors
/// The refusal that the command would get.
pub fn try_command(machine: &Machine, actor: &Actor, command: Command) -> CommandResult {
    let (stamp, actor) = (machine.now(), actor.clone());
    machine.clone().apply(0, &Entry { stamp, actor, via: None, request: None, command }).answer
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::tests::world::{World, promotion_request, warm};
    use crate::model::command::{Outcome, ProposeRules};
    use crate::model::promotion::{Kind, PromotionId};
    use crate::model::refusal::Refusal;
    use crate::model::rules::RuleDiff;
    use crate::model::scope::Mode;
    use crate::types::time::Millis;

    #[test]
    fn dry_run_returns_the_real_response_and_changes_nothing() {
        let mut world = World::running(Mode::Approve);
        let to = "us-west-2";
        let request = || promotion_request(Kind::Switchover, to, None);
        let at = |span| {
            let change =
                RuleDiff::Switchover { scope: warm(), to: to.into(), at: world.wall() + span };
            Command::ProposeRules(ProposeRules { change, reason: None })
        };
        let (over, later) = (at(Millis::ZERO), at(Millis::mins(60)));
        let (ana, guest) = (Actor::Person("ana".into()), Actor::Person("guest".into()));
        let before = world.machine.clone();
        let first = Ok(Outcome::Promotion { id: PromotionId(1), people_missing: 1 });
        assert_eq!(try_command(&world.machine, &ana, request()), first);
        let response = try_command(&world.machine, &guest, request());
        assert!(matches!(response, Err(Refusal::NotAllowed { .. })));
        assert!(
            try_command(&world.machine, &ana, over)
                .unwrap_err()
                .to_string()
                .contains("not in the future")
        );
        assert!(try_command(&world.machine, &ana, later).is_ok());
        assert!(world.machine == before);
        world.switchover(to);
        let response = try_command(&world.machine, &ana, request());
        assert!(matches!(response, Err(Refusal::AlreadyAsked { .. })));
    }
}
