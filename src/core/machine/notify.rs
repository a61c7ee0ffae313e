//! Derives the notifications that are due from the state machine and its receipts.

mod authority;
pub mod due;
pub mod firing;
pub mod incidents;
mod isolation;
mod removed_drivers;
mod rule_changes;
#[cfg(test)]
pub(crate) mod tests;
