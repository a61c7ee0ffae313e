//! Derives the notifications that are due from the state machine and its receipts.

pub mod due;
pub mod firing;
pub mod incidents;
mod isolation;
mod rule_changes;
#[cfg(test)]
pub(crate) mod tests;
