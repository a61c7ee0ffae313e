//! A table's Delta Lake log: its versions, their schemas and their checkpoints.

pub mod checkpoint;
pub mod external_spans;
pub mod note;
pub mod schema;
pub mod version;
