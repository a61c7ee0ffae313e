//! The worker program: its settings, the wiring of its components, its status reports, metrics and backups.

pub mod assembly;
pub mod assignment;
pub mod backup;
pub mod decoders;
pub(crate) mod metrics;
pub mod report;
pub mod run;
pub mod settings;
