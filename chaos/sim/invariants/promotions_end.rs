//! Invariant: every promotion ends exactly once, with an outcome that matches its progress (for example, `done` only
//! after its grant and `rolled_back` only before). Steps complete in plan order and are never reverted.

use super::{Context, Event, Invariant, Violation};
use cryptorun_core::model::command::{Cancel, Command, Deny};
use cryptorun_core::model::promotion::{
    Promotion, PromotionId, PromotionOutcome, State, StepState,
};
use cryptorun_core::types::token::Token;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct PromotionsEnd {
    /// The number of finished steps of each open promotion.
    open: BTreeMap<PromotionId, usize>,
    ended: BTreeMap<PromotionId, (PromotionOutcome, Option<Token>)>,
    /// The promotions whose denial or cancellation was acknowledged to a client.
    withdrawn: BTreeSet<PromotionId>,
}

fn finished_steps(promotion: &Promotion) -> usize {
    let over = |state: &StepState| !matches!(state, StepState::Pending | StepState::Started);
    promotion.steps.iter().take_while(|record| over(&record.state)).count()
}

impl PromotionsEnd {
    fn check_promotion(&mut self, promotion: &Promotion) -> Result<(), Violation> {
        let id = promotion.id;
        let over = finished_steps(promotion);
        let behind = promotion.steps[over..].iter().any(|record| {
            matches!(record.state, StepState::Done { .. } | StepState::Skipped { .. })
        });
        if behind && promotion.state == State::Running {
            return Err(format!("{id}: a step was done before an earlier one"));
        }
        if self.open.insert(id, over).is_some_and(|before| before > over) {
            return Err(format!("{id}: a step that was over is not any more"));
        }
        let State::Ended(outcome) = &promotion.state else { return Ok(()) };
        self.open.remove(&id);
        self.ended.insert(id, (outcome.clone(), promotion.token));
        let granted = promotion.is_past_grant();
        let fits = match outcome {
            PromotionOutcome::Done => granted,
            // A promotion may be superseded only after its grant, or while it is still waiting for approval.
            PromotionOutcome::Superseded { .. } => granted || promotion.token.is_none(),
            PromotionOutcome::RolledBack { .. } => !granted,
            PromotionOutcome::Denied { .. }
            | PromotionOutcome::Cancelled { .. }
            | PromotionOutcome::Expired
            | PromotionOutcome::Void { .. } => promotion.token.is_none(),
        };
        if fits { Ok(()) } else { Err(format!("{id} ended as {outcome:?}: {promotion:?}")) }
    }
}

impl Invariant for PromotionsEnd {
    fn observe(&mut self, _: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
        let machine = match event {
            Event::Applied { seen, is_first: true, .. } => seen.machine,
            Event::End { machine } => {
                let open: Vec<_> =
                    machine.promotions().values().filter(|p| p.is_open()).map(|p| p.id).collect();
                let has_unended =
                    machine.promotions().keys().any(|id| !self.ended.contains_key(id));
                return match open.is_empty() && !has_unended {
                    true => Ok(()),
                    false => Err(format!("still open: {open:?}")),
                };
            }
            Event::Acknowledged { command, committed, .. } if committed.answer.is_ok() => {
                if let Command::Cancel(Cancel { promotion, .. })
                | Command::Deny(Deny { promotion, .. }) = command
                {
                    self.withdrawn.insert(*promotion);
                }
                return Ok(());
            }
            _ => return Ok(()),
        };
        for (id, promotion) in machine.promotions().iter().rev() {
            match self.ended.get(id) {
                Some((how, token)) => {
                    if promotion.state != State::Ended(how.clone()) || promotion.token != *token {
                        return Err(format!("{id} had ended as {how:?}: {promotion:?}"));
                    }
                }
                None if self.withdrawn.contains(id) => {
                    return Err(format!("{id} was called off and is {:?}", promotion.state));
                }
                None => self.check_promotion(promotion)?,
            }
        }
        Ok(())
    }
}
