//! The `on_silence` policy: if approvers do not respond, a scope may accept fewer approvals after a delay.
//!
//! The delay starts when the request's own notice is first delivered. Approvers whom it has not reached do not count
//! as silent.

use crate::machine::Machine;
use crate::model::promotion::{Promotion, State};
use crate::types::time::{Millis, Stamp};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The effect of the `on_silence` policy on a waiting promotion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Silence {
    /// The number of approvals that suffices after the delay.
    pub people: u32,
    /// The time from the first delivered notification until fewer approvals suffice.
    pub after: Millis,
    /// The end of the delay; absent until a notification is delivered.
    pub at: Option<Stamp>,
    /// The number of rows that would be lost and the policy's limit on lost rows, if the loss exceeds that limit.
    pub too_much: Option<(Option<u64>, u64)>,
}

impl Silence {
    /// Returns the policy's effect on a waiting promotion, or `None` if the policy does not apply to it.
    pub fn of(machine: &Machine, promotion: &Promotion) -> Option<Self> {
        let policy = machine.scopes().get(&promotion.scope)?.policy.on_silence.as_ref()?;
        let waits = promotion.state == State::Waiting && policy.kinds.contains(&promotion.kind);
        if !waits || policy.people >= promotion.people_needed {
            return None;
        }
        let loss = &promotion.loss;
        // An application has no rows that could be counted against the limit.
        let rows = (loss.known || promotion.scope.is_application()).then_some(loss.rows);
        let fits = rows.is_some_and(|rows| rows <= policy.max_loss_rows);
        Some(Self {
            people: policy.people,
            after: policy.after,
            at: promotion
                .rung
                .map(|rung| Stamp { log: rung.log + policy.after, wall: rung.wall + policy.after }),
            too_much: (!fits).then_some((rows, policy.max_loss_rows)),
        })
    }

    /// Returns whether the delay has passed and the possible loss is within the policy's limit.
    pub fn is_in_effect(&self, now: Stamp) -> bool {
        // Fewer approvals suffice only once both log time and wall time have reached the end of the delay.
        let over = self.at.is_some_and(|at| now.log >= at.log && now.wall >= at.wall);
        over && self.too_much.is_none()
    }
}

impl fmt::Display for Silence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let after = self.after;
        let enough = match self.people {
            1 => "one user is enough".to_owned(),
            people => format!("{people} users are enough"),
        };
        match (&self.too_much, self.at) {
            (Some((Some(rows), most)), _) => {
                write!(
                    f,
                    "all approvals are needed, because {rows} rows may be lost and `on_silence` allows {most}"
                )
            }
            (Some((None, _)), _) => {
                f.write_str("all approvals are needed, because the possible loss is unknown")
            }
            (None, None) => {
                write!(
                    f,
                    "{enough} {after} after the first notification, which has not been delivered yet"
                )
            }
            (None, Some(at)) => {
                write!(f, "{enough} from {} on, {after} after the first notification", at.wall)
            }
        }
    }
}
