//! The worker's durable logs, and the tracking of damage to stored data.

pub(crate) mod codec;
pub mod event_log;
pub mod fenced_log;
pub mod findings;
pub mod removed_scopes;
pub mod scrub_pace;
pub(crate) mod watchdog;
