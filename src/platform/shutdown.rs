//! Two-stage shutdown: the first signal starts draining, and the second stops the process immediately.
//!
//! This module only signals the stages. Each service decides how to drain, for example by transferring leadership,
//! releasing leases or finishing requests.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

/// Handle for requesting and awaiting shutdown. Clones are cheap and share their state.
#[derive(Clone, Debug, Default)]
pub struct Shutdown {
    drain: CancellationToken,
    now: CancellationToken,
}

impl Shutdown {
    /// Installs signal handlers: the first SIGTERM or SIGINT starts draining, and the second requests an immediate
    /// stop.
    pub fn on_signals() -> io::Result<Self> {
        let mut term = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let shutdown = Self::default();
        let handle = shutdown.clone();
        tokio::spawn(async move {
            let signal = next_signal(&mut term, &mut interrupt).await;
            info!(signal, "draining");
            handle.drain.cancel();
            let signal = next_signal(&mut term, &mut interrupt).await;
            warn!(signal, "stopping without draining");
            handle.stop_now();
        });
        Ok(shutdown)
    }

    /// Requests a graceful shutdown, in which services finish their current work.
    pub fn drain(&self) {
        self.drain.cancel();
    }

    /// Requests an immediate shutdown, in which services abandon their current work.
    pub fn stop_now(&self) {
        self.drain.cancel();
        self.now.cancel();
    }

    pub fn is_draining(&self) -> bool {
        self.drain.is_cancelled()
    }

    pub async fn draining(&self) {
        self.drain.cancelled().await;
    }

    pub async fn stopping_now(&self) {
        self.now.cancelled().await;
    }

    /// Returns a token that is cancelled when draining begins.
    pub fn token(&self) -> CancellationToken {
        self.drain.clone()
    }
}

async fn next_signal(term: &mut Signal, interrupt: &mut Signal) -> &'static str {
    tokio::select! {
        _ = term.recv() => "SIGTERM",
        _ = interrupt.recv() => "SIGINT",
    }
}

#[cfg(test)]
mod tests {
    use rustix::process::{Signal, getpid, kill_process};

    use super::Shutdown;

    #[tokio::test]
    async fn the_first_signal_drains_and_the_second_stops() {
        let shutdown = Shutdown::on_signals().unwrap();
        assert!(!shutdown.is_draining());
        kill_process(getpid(), Signal::TERM).unwrap();
        shutdown.draining().await;
        assert!(!shutdown.now.is_cancelled());
        kill_process(getpid(), Signal::INT).unwrap();
        shutdown.stopping_now().await;
    }
}
