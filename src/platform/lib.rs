//! Injected clocks, randomness, tasks, disks and networks, with TLS, settings, metrics and the append-only log.
//!
//! Production code receives the real implementations, and tests and the simulator supply their own. Code that runs
//! under the simulator must use these interfaces. The CLI and settings readers use the file system directly.

// Without the `server` feature there are no listeners, so the server-side code in `tls` is unused.
#![cfg_attr(not(feature = "server"), allow(dead_code))]

mod addresses;
pub mod backoff;
pub mod clock;
#[cfg(feature = "server")]
pub mod decoders;
#[cfg(feature = "server")]
pub mod dial;
pub mod disk;
#[cfg(feature = "server")]
pub mod framed;
pub mod https;
pub mod identity;
#[cfg(feature = "server")]
pub mod listener;
#[cfg(feature = "server")]
pub mod metrics;
pub mod net;
pub mod os;
pub mod pem;
#[cfg(feature = "server")]
pub mod pki;
pub mod processes;
pub mod random;
#[cfg(feature = "server")]
pub mod segments;
#[cfg(feature = "server")]
pub mod settings;
#[cfg(feature = "server")]
pub mod shutdown;
pub mod spawn;
#[cfg(feature = "server")]
pub mod supervisor;
#[cfg(feature = "server")]
pub mod systemd;
#[cfg(feature = "server")]
pub mod telemetry;
pub mod text;
pub mod tls;
#[cfg(feature = "server")]
pub mod web;

#[cfg(test)]
mod testkit;

/// Boxes the future of an async function that other crates call. An unboxed future, and every future that it awaits, is
/// compiled again in each calling crate, so each binary would recompile the whole product.
pub use async_recursion::async_recursion as boxed;

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use clock::{Clock, SystemClock};
use disk::{Disk, RealDisk};
use random::{OsRandom, Random};
use spawn::{Spawn, TokioSpawn};

/// The injected clock, random source, task spawner and disk that most components need.
#[derive(Clone)]
pub struct Platform {
    pub clock: Arc<dyn Clock>,
    pub random: Arc<dyn Random>,
    pub spawn: Arc<dyn Spawn>,
    pub disk: Arc<dyn Disk>,
}

impl Platform {
    /// Returns the production implementations, with disk paths relative to `root`.
    pub fn real(root: PathBuf) -> Self {
        Self {
            clock: Arc::new(SystemClock),
            random: Arc::new(OsRandom),
            spawn: Arc::new(TokioSpawn),
            disk: Arc::new(RealDisk::new(root)),
        }
    }
}

/// Locks a mutex even if another thread panicked while holding it.
pub fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
