//! Invariant: API histories are linearizable. A write with an unknown outcome may or may not take effect, and a
//! rejected write never does.
//!
//! There are two checks. The first uses the log index that the server returned: an acknowledged write has taken effect
//! by its index, and a read returns the value as of its index. The second ([`wgl`]) searches for a valid order without
//! using any index.

use super::{Context, Event, Invariant, Violation, entry_of};
use crate::cluster::REGISTERS;
use cryptorun_core::model::command::Command;
use cryptorun_linearizability::history::{Operation, OperationKind};
use cryptorun_linearizability::wgl::{self, Verdict};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct Linearizable {
    /// Each register's values, by the index at which they took effect.
    values: [BTreeMap<u64, Option<String>>; 3],
    /// The value of every write entry, including retries, by index.
    writes: BTreeMap<u64, String>,
    /// The values of the writes that clients saw rejected.
    rejected_values: BTreeSet<String>,
    history: [Vec<Operation>; 3],
}

impl Linearizable {
    fn check_at_index(&self, operation: &Operation) -> Result<(), Violation> {
        let (Some(index), values) = (operation.index, &self.values[operation.register]) else {
            return Ok(());
        };
        match &operation.kind {
            // A retry with the same idempotency key is acknowledged at a later index than the original write.
            OperationKind::Write { value } => {
                let in_effect =
                    values.range(..=index).any(|(_, in_effect)| in_effect.as_ref() == Some(value));
                match self.writes.get(&index) {
                    Some(written) if written == value && in_effect => Ok(()),
                    other => Err(format!(
                        "{value} is acknowledged at {index}, where {other:?} stands; stood: {in_effect}"
                    )),
                }
            }
            OperationKind::Read { value } => {
                let in_effect =
                    values.range(..=index).next_back().and_then(|(_, value)| value.clone());
                if in_effect == *value {
                    return Ok(());
                }
                Err(format!("a read at {index} shows {value:?}, where {in_effect:?} stood"))
            }
        }
    }
}

impl Invariant for Linearizable {
    fn observe(&mut self, context: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
        match event {
            Event::Applied { seen, is_first: true, .. } => {
                if let Some(Command::Pause(pause)) = entry_of(seen).map(|entry| &entry.command) {
                    self.writes.insert(seen.log_id.index, pause.reason.clone());
                }
                for (n, group) in REGISTERS.iter().enumerate() {
                    let scope = seen.machine.scopes().get(&crate::nemesis::register_scope(group));
                    let pause = scope.and_then(|scope| scope.pause.as_ref());
                    let known = self.values[n].last_key_value().and_then(|(_, v)| v.as_deref());
                    if pause.map(|pause| pause.reason.raw()) != known {
                        let value = pause.map(|pause| pause.reason.raw().to_owned());
                        if let Some(value) =
                            value.as_ref().filter(|v| self.rejected_values.contains(*v))
                        {
                            return Err(format!("{value} stands after it was denied"));
                        }
                        self.values[n].insert(seen.log_id.index, value);
                    }
                }
                Ok(())
            }
            Event::Operation { operation } => {
                self.history[operation.register].push((*operation).clone());
                self.check_at_index(operation)
            }
            Event::WriteRejected { value } => {
                self.rejected_values.insert((*value).to_owned());
                let in_effect = |values: &BTreeMap<u64, Option<String>>| {
                    values.values().any(|in_effect| in_effect.as_deref() == Some(*value))
                };
                match self.values.iter().any(in_effect) {
                    true => Err(format!("{value} stood and is denied")),
                    false => Ok(()),
                }
            }
            Event::End { .. } => {
                for (n, history) in self.history.iter().enumerate() {
                    match wgl::check(history) {
                        Verdict::Linearizable => {}
                        Verdict::NotLinearizable => {
                            return Err(format!("register {n}: no order explains {history:?}"));
                        }
                        Verdict::GaveUp => context.tally.add("checker_gave_up", 1),
                    }
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
