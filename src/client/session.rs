//! A session with the cluster: [`client`] opens, renews and ends it, and [`state`] tracks which leases are held.

pub mod check;
pub mod client;
pub mod clock_rate;
pub mod control;
pub mod lease_history;
pub mod state;
