//! The faults that scenarios inject into real processes.

pub mod cold;
pub mod effects;
pub mod indicator;
pub mod kind;
pub mod network;
pub mod table;
pub mod trial;
pub mod warm;
