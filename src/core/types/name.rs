//! The string type for names that the state machine looks up, which are short, immutable and often cloned.
//!
//! Up to 23 bytes are stored inline, so comparing map keys follows no pointer and cloning does not allocate. Longer
//! names are reference-counted.

/// A worker's, a region's or a group's name.
pub type Name = smol_str::SmolStr;
