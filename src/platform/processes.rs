//! Signals and child processes, for a process that supervises others.

use futures_util::stream::{self, BoxStream, SelectAll, StreamExt};
use rustix::io::Errno;
use rustix::process::{self, Pid, Signal, WaitOptions, WaitStatus};
use std::io;
use tokio::signal::unix::{SignalKind, signal};

pub type Signals = SelectAll<BoxStream<'static, Signal>>;

/// Handles the signals from now on, and returns the stream of those that arrive.
pub fn listen_for_signals(wanted: impl IntoIterator<Item = Signal>) -> io::Result<Signals> {
    let listen = |wanted: Signal| {
        let mut listener = signal(SignalKind::from_raw(wanted.as_raw()))?;
        Ok(stream::poll_fn(move |context| listener.poll_recv(context))
            .map(move |()| wanted)
            .boxed())
    };
    wanted.into_iter().map(listen).collect()
}

/// Collects the children that have exited. Returns whether any child remains.
pub fn reap(mut exited: impl FnMut(Pid, WaitStatus)) -> bool {
    loop {
        match process::wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) => exited(pid, status),
            Ok(None) => return true,
            Err(Errno::INTR) => {}
            Err(_) => return false,
        }
    }
}
