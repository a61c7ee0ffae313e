//! Renders API responses as human-readable text and tables.

pub mod decision;
pub mod incident;
pub mod promotion;
pub mod readiness;
pub mod status;
pub mod table;
pub mod text;
