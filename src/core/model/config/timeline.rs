//! The timeline of events that follow the loss of a scope's holder.
//!
//! Each event has its own timer, and the timers are configured in different places. The timeline sorts them to show
//! users what happens and when.

use super::{ClusterConfig, Limits};
use crate::model::notify::ISOLATION_CRITICAL_AFTER;
use crate::model::scope::{Mode, ScopeId};
use crate::types::text::comma_list;
use crate::types::time::Millis;
use serde::Serialize;

/// An event that follows the loss of a scope's holder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TimelineEvent {
    /// The earliest time of the event, counted from the holder's last sign of life.
    pub after: Millis,
    /// A description of the event.
    pub what: String,
    /// The name of the setting that determines the time.
    pub by: &'static str,
}

impl ClusterConfig {
    /// Returns a scope's timeline in chronological order, or `None` if the scope is not configured.
    pub fn timeline(&self, scope: &ScopeId) -> Option<Vec<TimelineEvent>> {
        let policy = self.scopes.get(scope)?;
        let (timing, limits) = (&self.timing, &self.limits);
        let Limits { detection, approval, emergency_age, .. } = *limits;
        let after_detection = |span: Millis| Millis(detection.0.saturating_add(span.0));
        let mut events = Vec::new();
        let mut add_event =
            |after, by, what: String| events.push(TimelineEvent { after, what, by });
        let stops = "the holder, if it is alive, has stopped writing by its own clock".to_owned();
        add_event(timing.holder_span(), "profile", stops);
        let free = "its lease has expired: a worker in the same region can be granted the scope";
        add_event(timing.expiry(), "profile", free.to_owned());
        let moves = policy.members.len() > 1;
        if !moves {
            let stays = "it counts as lost; the scope cannot leave its region";
            add_event(detection, "limits.detection", stays.to_owned());
        } else {
            let acts = match policy.mode {
                Mode::Observe => {
                    "it counts as lost: the controller reports what it would do".to_owned()
                }
                Mode::Approve => format!(
                    "it counts as lost: the controller asks for {} approvals",
                    policy.people
                ),
                Mode::Auto => "it counts as lost: the controller fails over".to_owned(),
            };
            add_event(detection, "limits.detection", acts);
            let emergency = "an emergency promotion becomes possible if a failover is refused";
            add_event(emergency_age.max(detection), "limits.emergency_age", emergency.to_owned());
        }
        if moves && policy.mode == Mode::Approve {
            for level in &self.notify.ladder {
                let drivers = comma_list(&level.ring);
                let what = format!("{drivers} is notified if the request is still waiting");
                add_event(after_detection(level.after), "notify.ladder", what);
            }
            if let Some(silence) = &policy.on_silence {
                let what = format!(
                    "{} approvals suffice for {} if at most {} rows are known to be lost",
                    silence.people,
                    comma_list(&silence.kinds),
                    silence.max_loss_rows
                );
                add_event(after_detection(silence.after), "on_silence", what);
            }
            let again = "the request expires, and is repeated while the cause lasts";
            add_event(after_detection(approval), "limits.approval", again.to_owned());
        }
        let critical = "a region that is still cut off is critical";
        add_event(ISOLATION_CRITICAL_AFTER, "built in", critical.to_owned());
        events.sort_by_key(|moment| moment.after);
        Some(events)
    }
}
