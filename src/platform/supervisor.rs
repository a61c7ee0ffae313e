//! A process supervisor that starts children, restarts them when they exit, and stops them all at shutdown.
//!
//! Each child leads its own process group, so that a terminal's Ctrl-C reaches only the supervisor and a signal to a
//! child also reaches its descendants. Unless it was stopped on purpose, a child is restarted after a delay that
//! doubles while it keeps failing.
//!
//! Invariants:
//! 1. No signal is sent to a child that is known to have exited. Its pid is cleared at once, long before the kernel
//!    reuses it.
//! 2. After [`Supervisor::shutdown`], or once the last handle is dropped, no child is left, even a frozen one. If the
//!    supervisor itself is killed, children that called [`die_with_parent`] die too.
//! 3. A child never blocks on its log.

mod child;
mod launcher;
mod logfile;
mod status;
#[cfg(test)]
mod tests;

pub use launcher::{PARENT_VARIABLE, die_with_parent};
pub use status::{Addresses, KillSignal, ProcessState, ProcessStatus};

use crate::boxed;
use crate::clock::Clock;
use child::{Child, DesiredState};
use launcher::Launcher;
use rustix::process::Signal;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

#[derive(Clone)]
pub struct SupervisorSettings {
    /// The folder for the children's logs. It is created if necessary.
    pub logs: PathBuf,
    /// The size limit of each child's log, including the rotated file.
    pub log_bytes_max: u64,
    pub clock: Arc<dyn Clock>,
}

#[derive(Clone, Debug)]
pub struct ChildSettings {
    /// A unique name, which also names the log file.
    pub name: String,
    /// The kind of process, such as `node`, `worker` or `venue`.
    pub role: String,
    pub region: Option<String>,
    pub program: PathBuf,
    pub args: Vec<String>,
    pub env: Vec<(String, String)>,
    pub addresses: Addresses,
    /// Whether to restart the process when it exits.
    pub restart: bool,
    /// At shutdown, children are stopped in ascending order of this value, and concurrently if it is equal.
    pub stop_order: u32,
    /// The time between SIGTERM and SIGKILL.
    pub grace: Duration,
}

impl ChildSettings {
    /// Returns the settings of a process that belongs to no region and is restarted when it exits.
    pub fn new(name: &str, role: &str, program: impl Into<PathBuf>, args: Vec<String>) -> Self {
        Self {
            name: name.to_owned(),
            role: role.to_owned(),
            region: None,
            program: program.into(),
            args,
            env: Vec::new(),
            addresses: Addresses::new(),
            restart: true,
            stop_order: 0,
            grace: Duration::from_secs(10),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum SupervisorError {
    #[error("cannot make the log folder {}", path.display())]
    Logs { path: PathBuf, source: std::io::Error },
    #[error("cannot start the thread that starts processes")]
    Launcher { source: std::io::Error },
    #[error("there is already a process named '{name}'")]
    NameTaken { name: String },
    #[error("cannot start {name}: {}", program.display())]
    CannotStart { name: String, program: PathBuf, source: std::io::Error },
    #[error("no process or region '{target}'; known: {known}")]
    Unknown { target: String, known: String },
    #[error("{name} does not run")]
    NotRunning { name: String },
    #[error("cannot signal {name}")]
    Signal { name: String, source: std::io::Error },
    #[error("the supervisor is shutting down")]
    ShuttingDown,
}

/// A cloneable handle to the supervisor. Dropping the last handle kills every child.
#[derive(Clone)]
pub struct Supervisor(Arc<Inner>);

struct Inner {
    settings: SupervisorSettings,
    launcher: Launcher,
    children: Mutex<Children>,
}

#[derive(Default)]
struct Children {
    by_name: BTreeMap<String, Arc<Child>>,
    closed: bool,
}

impl Supervisor {
    /// Creates a supervisor. Must be called within a Tokio runtime that has I/O and timers enabled.
    pub fn new(settings: SupervisorSettings) -> Result<Self, SupervisorError> {
        std::fs::create_dir_all(&settings.logs)
            .map_err(|source| SupervisorError::Logs { path: settings.logs.clone(), source })?;
        let launcher = Launcher::start().map_err(|source| SupervisorError::Launcher { source })?;
        Ok(Self(Arc::new(Inner { settings, launcher, children: Mutex::default() })))
    }

    /// Starts a child and keeps it running. If this fails, the child is not registered and is not retried.
    #[boxed]
    pub async fn start(&self, settings: ChildSettings) -> Result<(), SupervisorError> {
        let name = settings.name.clone();
        let child = Arc::new(Child::new(settings, &self.0.settings));
        {
            let mut children = self.children();
            if children.closed {
                return Err(SupervisorError::ShuttingDown);
            }
            if children.by_name.contains_key(&name) {
                return Err(SupervisorError::NameTaken { name });
            }
            children.by_name.insert(name.clone(), child.clone());
        }
        let started = child.launch(&self.0.launcher).await;
        match started {
            Ok(process) => {
                tokio::spawn(child.supervise(process, self.0.launcher.clone()));
                Ok(())
            }
            Err(source) => {
                self.children().by_name.remove(&name);
                let program = child.settings.program.clone();
                Err(SupervisorError::CannotStart { name, program, source })
            }
        }
    }

    pub fn status(&self) -> Vec<ProcessStatus> {
        self.children().by_name.values().map(|child| child.status()).collect()
    }

    /// Waits until the status of the named process satisfies `condition`.
    pub async fn wait_until(
        &self,
        name: &str,
        condition: impl Fn(&ProcessStatus) -> bool,
    ) -> Result<ProcessStatus, SupervisorError> {
        let child = self.resolve_target(name)?.remove(0);
        Ok(child.wait_until(condition).await)
    }

    /// Kills a process, or all processes of a region. They are restarted after a delay unless `keep_down` is set.
    pub fn kill(
        &self,
        target: &str,
        signal: KillSignal,
        keep_down: bool,
    ) -> Result<Vec<ProcessStatus>, SupervisorError> {
        self.apply_to_target(target, |child| {
            if keep_down {
                child.set_desired(DesiredState::Down);
            }
            match signal {
                KillSignal::Kill => child.signal(Signal::KILL),
                KillSignal::Term => child.terminate(),
            }
        })
    }

    /// Suspends a process, or all processes of a region, with SIGSTOP. They keep their sockets and locks.
    pub fn freeze(&self, target: &str) -> Result<Vec<ProcessStatus>, SupervisorError> {
        self.apply_to_target(target, |child| child.freeze(true))
    }

    pub fn thaw(&self, target: &str) -> Result<Vec<ProcessStatus>, SupervisorError> {
        self.apply_to_target(target, |child| child.freeze(false))
    }

    /// Immediately restarts processes that were kept down.
    pub fn start_again(&self, target: &str) -> Result<Vec<ProcessStatus>, SupervisorError> {
        self.apply_to_target(target, |child| {
            child.set_desired(DesiredState::Up);
            Ok(())
        })
    }

    /// Stops all children in `stop_order`: SIGTERM, then SIGKILL after the grace period. None can start afterwards.
    #[boxed]
    pub async fn shutdown(&self) {
        let children: Vec<_> = {
            let mut children = self.children();
            children.closed = true;
            children.by_name.values().cloned().collect()
        };
        children.iter().for_each(|child| child.set_desired(DesiredState::Gone));
        let orders: BTreeSet<u32> =
            children.iter().map(|child| child.settings.stop_order).collect();
        for order in orders {
            let mut stopping = tokio::task::JoinSet::new();
            for child in children.iter().filter(|child| child.settings.stop_order == order) {
                let child = child.clone();
                stopping.spawn(async move { child.stop().await });
            }
            while stopping.join_next().await.is_some() {}
        }
    }

    /// Applies `act` to every process that `target` names. If there are several, skips those that are not running.
    fn apply_to_target(
        &self,
        target: &str,
        act: impl Fn(&Child) -> Result<(), SupervisorError>,
    ) -> Result<Vec<ProcessStatus>, SupervisorError> {
        let chosen = self.resolve_target(target)?;
        let several = chosen.len() > 1;
        for child in &chosen {
            match act(child) {
                Err(SupervisorError::NotRunning { .. }) if several => {}
                acted => acted?,
            }
        }
        Ok(chosen.iter().map(|child| child.status()).collect())
    }

    fn resolve_target(&self, target: &str) -> Result<Vec<Arc<Child>>, SupervisorError> {
        let children = self.children();
        if let Some(child) = children.by_name.get(target) {
            return Ok(vec![child.clone()]);
        }
        let of_region = |child: &&Arc<Child>| child.settings.region.as_deref() == Some(target);
        let chosen: Vec<_> = children.by_name.values().filter(of_region).cloned().collect();
        if chosen.is_empty() {
            let names = children.by_name.keys().map(String::as_str);
            let regions =
                children.by_name.values().filter_map(|child| child.settings.region.as_deref());
            let known: BTreeSet<&str> = names.chain(regions).collect();
            let known = known.into_iter().collect::<Vec<_>>().join(", ");
            return Err(SupervisorError::Unknown { target: target.into(), known });
        }
        Ok(chosen)
    }

    fn children(&self) -> MutexGuard<'_, Children> {
        self.0.children.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        let children = self.children.get_mut().unwrap_or_else(PoisonError::into_inner);
        for child in children.by_name.values() {
            child.set_desired(DesiredState::Gone);
            let _ = child.signal(Signal::KILL);
        }
    }
}
