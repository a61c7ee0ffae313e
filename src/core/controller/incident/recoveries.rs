//! Closes an incident once its effects have stayed away.

use crate::model::command::Command;
use crate::model::incident::CloseIncident;
use crate::types::name::Name;
use crate::types::time::Millis;
use std::collections::BTreeMap;

/// An incident is closed once its effects have been gone for this long, so that a brief recovery does not close it.
const END_DELAY: Millis = Millis::secs(10);

/// For each open incident without effects, the time at which one leader saw them end.
#[derive(Default)]
pub struct Recoveries(BTreeMap<Name, Millis>);

impl Recoveries {
    /// Records the subjects that have no effect at `now`, a time on the leader's own clock. Returns the commands that
    /// close the incidents that have had none for long enough.
    pub fn close_commands(&mut self, ended: Vec<Name>, now: Millis) -> Vec<Command> {
        self.0.retain(|subject, _| ended.contains(subject));
        let close = |subject: Name| {
            let ago = Millis(now.0.saturating_sub(self.0.entry(subject.clone()).or_insert(now).0));
            (ago >= END_DELAY).then_some(Command::CloseIncident(CloseIncident { subject, ago }))
        };
        ended.into_iter().filter_map(close).collect()
    }
}
