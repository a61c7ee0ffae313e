//! Completes refusals for users. An audited refusal keeps its bytes, and some of them omit a cause that the state has.

use super::Machine;
use super::break_glass::NO_REVIEW_DUE;
use crate::model::promotion::{PromotionOutcome, State};
use crate::model::refusal::{Refusal, explain_void};

impl Machine {
    /// Returns the refusal with its exact cause, if the state still has it.
    pub fn with_cause(&self, mut refusal: Refusal) -> Refusal {
        match &mut refusal {
            Refusal::Ended { promotion, outcome } => {
                let state = self.promotions().get(promotion).map(|it| &it.state);
                if let Some(State::Ended(PromotionOutcome::Void { differences })) = state {
                    *outcome = explain_void(differences);
                }
            }
            Refusal::Invalid { what, why } if why == NO_REVIEW_DUE => {
                if let Some(cause) = what.rsplit(' ').next().and_then(|id| self.why_no_review(id)) {
                    *why = cause;
                }
            }
            _ => {}
        }
        refusal
    }

    fn why_no_review(&self, promotion: &str) -> Option<String> {
        let mut entries = self.audit().values().rev().filter(|it| it.subject == promotion);
        entries.find_map(|it| match it.action.as_str() {
            "review" => Some(format!("{} has already reviewed it", it.actor)),
            "request" => Some("it did not use break-glass, so it needs no review".to_owned()),
            _ => None,
        })
    }
}
