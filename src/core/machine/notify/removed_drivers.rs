//! Tells a notification target that a rule change has removed it, so that its silence is not taken for good news.
//!
//! The configuration no longer has such a driver, so it is addressed by its name and the rule change: `chat@R-7`.

use crate::machine::Machine;
use crate::model::config::edit::Edit;
use crate::model::notify::{
    Driver, NOTICE_AGE_MAX, Notice, NoticeEvent, NoticeKey, Notify, PendingDelivery,
};
use crate::model::rules::{RuleChange, RuleDiff, RuleOutcome, RuleState};
use crate::types::name::Name;
use crate::types::text::comma_list;

impl Machine {
    /// Looks up a configured driver, or a removed one by a name such as `chat@R-7`.
    pub fn driver(&self, name: &Name) -> Option<&Driver> {
        self.cluster()?.config.driver(name).or_else(|| {
            let (name, rule) = name.rsplit_once('@')?;
            let mut removed = self.drivers_removed_by(self.rules().get(&rule.parse().ok()?)?);
            removed.find(|(it, _)| *it == name).map(|(_, driver)| driver)
        })
    }

    /// Returns the drivers that a rule change has deleted, redirected or taken off the ladder.
    fn drivers_removed_by<'a>(
        &self,
        rule: &'a RuleChange,
    ) -> impl Iterator<Item = (&'a Name, &'a Driver)> + use<'a> {
        let is_applied = rule.state == RuleState::Ended(RuleOutcome::Applied);
        let edits = match &rule.change {
            RuleDiff::Configuration { edits } if is_applied => &edits[..],
            _ => &[],
        };
        let changes = edits.iter().filter_map(|edit| match edit {
            Edit::Notify { was, becomes } => Some((was, becomes)),
            _ => None,
        });
        changes.flat_map(|(was, becomes)| {
            on_ladder(was).filter(move |(_, old)| on_ladder(becomes).all(|(_, new)| new != *old))
        })
    }
}

/// Returns a delivery for each driver that was removed recently.
pub(super) fn removal_notices(machine: &Machine) -> Vec<PendingDelivery> {
    let (now, mut found) = (machine.now(), Vec::new());
    for rule in machine.rules().values() {
        let Some(at) = rule.ended.filter(|at| now.log.since(at.log) < NOTICE_AGE_MAX) else {
            continue;
        };
        for (name, _) in machine.drivers_removed_by(rule) {
            let (id, approvers) = (rule.id, comma_list(rule.approvals.keys()));
            let text = format!(
                "{id} has removed this notification target, {name}, which gets no further notices; approved by {approvers}"
            );
            let notice = Notice {
                command: Some(format!("cryptorun replication history {id}")),
                ..Notice::new(NoticeKey::new(id, NoticeEvent::Removed, at.log), at, text)
                    .with_alert(format!("{id}/removed"))
            };
            let driver = Name::new(format!("{name}@{id}"));
            found.push(PendingDelivery { notice, driver, failed: None });
        }
    }
    found
}

fn on_ladder(notify: &Notify) -> impl Iterator<Item = (&Name, &Driver)> {
    let is_notified = |name| notify.ladder.iter().any(|level| level.ring.contains(name));
    notify.drivers.iter().filter(move |(name, _)| is_notified(*name))
}
