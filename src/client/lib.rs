//! Clients of a cryptorun cluster, without Raft or storage.
//!
//! - [`lease`] holds the lease of an application scope.
//! - [`watch`] follows the holder of any scope.
//! - [`api`] calls the admin API.
//! - [`session`] keeps a session with the cluster, for workers and for [`lease`].

pub mod api;
pub mod lease;
pub mod session;
pub mod watch;

pub use cryptorun_core::model::scope::ScopeId;
pub use cryptorun_platform::tls::{TlsFiles, TlsStore};
