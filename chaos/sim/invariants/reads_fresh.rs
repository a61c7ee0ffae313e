//! Invariant: a linearizable read reflects every entry that was acknowledged before the read began.

use super::{Context, Event, Invariant, Violation};
use std::time::Duration;

#[derive(Default)]
pub struct ReadsFresh {
    /// The time at which each new highest index was acknowledged, in ascending order.
    acknowledged: Vec<(Duration, u64)>,
}

impl Invariant for ReadsFresh {
    fn observe(&mut self, context: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
        match event {
            Event::Acknowledged { committed, .. } => {
                if self.acknowledged.last().is_none_or(|(_, index)| *index < committed.index) {
                    self.acknowledged.push((context.now, committed.index));
                }
                Ok(())
            }
            Event::Read { node, began, index } => {
                let before = self.acknowledged.partition_point(|(at, _)| at < began);
                match before.checked_sub(1).map(|last| self.acknowledged[last].1) {
                    Some(known) if *index < known => Err(format!(
                        "node {node} answered from {index}, {known} was acknowledged before"
                    )),
                    _ => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }
}
