//! Pauses and resumes the controller's moves of a scope.

use crate::machine::{ApplyContext, Machine};
use crate::model::command::{CommandResult, Outcome, PauseScope, Unpause};
use crate::model::refusal::{Operation, Problem};
use crate::model::scope::{PAUSE_MAX, Pause};
use crate::model::users::Role;
use crate::types::time::Millis;

impl Machine {
    pub(in crate::machine) fn pause(
        &mut self,
        context: &mut ApplyContext,
        pause: &PauseScope,
    ) -> CommandResult {
        let owner = context.require_user(Role::Operator)?;
        self.scope(&pause.scope)?;
        self.require_scope_role(&owner, Role::Operator, &pause.scope)?;
        let operation = || Operation::Pause { scope: pause.scope.clone() };
        operation().require_reason(&pause.reason)?;
        let is_bounded = pause.span > Millis::ZERO && pause.span <= PAUSE_MAX;
        operation().require(is_bounded, Problem::Duration { span: pause.span, max: PAUSE_MAX })?;
        let record = Pause {
            owner: owner.to_string(),
            reason: pause.reason.as_str().into(),
            at: context.at,
            until_log: context.now() + pause.span,
            until_wall: context.at.wall + pause.span,
        };
        let detail = format!("for {}: {}", pause.span, pause.reason);
        self.change_scope(context, &pause.scope, |scope| scope.pause = Some(record));
        self.append_audit(context, "pause", &pause.scope.to_string(), &detail);
        Ok(Outcome::Done)
    }

    pub(in crate::machine) fn unpause(
        &mut self,
        context: &mut ApplyContext,
        unpause: &Unpause,
    ) -> CommandResult {
        let who = context.require_user(Role::Operator)?;
        let scope = self.scope(&unpause.scope)?;
        self.require_scope_role(&who, Role::Operator, &unpause.scope)?;
        Operation::Resume { scope: unpause.scope.clone() }
            .require(scope.pause.is_some(), Problem::NotPaused)?;
        self.change_scope(context, &unpause.scope, |scope| scope.pause = None);
        self.append_audit(context, "resume", &unpause.scope.to_string(), "pause ended by hand");
        Ok(Outcome::Done)
    }
}
