//! Clients of a cryptorun cluster, without Raft, storage or server code.
//!
//! - [`lease`] holds the lease of an application scope.
//! - [`watch`] follows the holder of any scope.
//! - [`api`] calls the admin API.
//!
//! # Hold a lease
//!
//! ```no_run
//! use cryptorun_client::lease::Candidate;
//! use cryptorun_client::{TlsFiles, TlsStore};
//!
//! # async fn work(fencing_token: i64) {}
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! let tls = TlsStore::load(TlsFiles::in_folder("bundle".as_ref()))?;
//! let candidate = Candidate::join("app/scanner".parse()?, vec!["node:7400".into()], &tls)?;
//! let tenure = candidate.acquire().await?;
//! tenure.started();
//! tokio::select! {
//!     reason = tenure.must_stop() => println!("stopping: {reason:?}"),
//!     () = work(tenure.fencing_token()) => {}
//! }
//! drop(tenure); // Lets the next holder start.
//! candidate.leave().await;
//! # Ok(())
//! # }
//! ```
//!
//! # Follow a holder
//!
//! ```no_run
//! use cryptorun_client::api::Client;
//! use cryptorun_client::watch::HolderWatch;
//! use cryptorun_client::{Clock, SystemClock, TlsFiles, TlsStore};
//! use std::sync::Arc;
//!
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! let tls = TlsStore::load(TlsFiles::in_folder("bundle".as_ref()))?;
//! let client = Client::over_tls(vec!["node:7400".into()], &tls);
//! let watch = HolderWatch::new(client, "warm/global".parse()?, Arc::new(SystemClock));
//! let mut holder = watch.subscribe();
//! tokio::spawn(async move { watch.run().await });
//! while holder.changed().await.is_ok() {
//!     let valid = holder.borrow().clone().filter(|it| SystemClock.boot() < it.valid_until);
//!     println!("{:?}", valid.map(|it| it.region));
//! }
//! # Ok(())
//! # }
//! ```

pub mod api;
pub mod lease;
#[doc(hidden)]
pub mod session;
pub mod watch;
pub mod worker_roster;

pub use cryptorun_core::model::scope::{ScopeId, Tier};
pub use cryptorun_core::types::parse::ParseError;
pub use cryptorun_core::types::region::RegionName;
pub use cryptorun_core::types::time::{Millis, Timing, WallTime};
pub use cryptorun_core::types::token::Token;
pub use cryptorun_core::wire::{self, Accepted, Problem};
pub use cryptorun_platform::clock::{BootTime, Clock, SystemClock};
pub use cryptorun_platform::identity::SpiffeId;
pub use cryptorun_platform::random::{OsRandom, Random};
pub use cryptorun_platform::tls::{TlsError, TlsFiles, TlsStore};
