//! A dedicated thread that spawns all child processes.
//!
//! A child can ask the kernel to kill it when its parent dies ([`die_with_parent`]), but Linux watches the
//! *thread* that spawned it. That thread must therefore live as long as the supervisor, which an async runtime does not
//! guarantee for its own threads.

use crate::os;
use rustix::process::{Pid, getpid, getppid, test_kill_process};
use std::io;
use std::sync::mpsc;
use tokio::process::{Child, Command};
use tokio::sync::oneshot;

/// The environment variable that passes the supervisor's pid to a child, for [`die_with_parent`].
pub const PARENT_VARIABLE: &str = "CRYPTORUN_SUPERVISED_BY";

/// The maximum number of queued launch requests.
const LAUNCHES_MAX: usize = 64;

#[derive(Clone)]
pub struct Launcher(mpsc::SyncSender<Launch>);

struct Launch {
    command: Command,
    reply: oneshot::Sender<io::Result<Child>>,
}

impl Launcher {
    /// Starts the launcher thread, which exits when the last clone is dropped. Must be called within a Tokio runtime.
    pub fn start() -> io::Result<Self> {
        let (send, receive) = mpsc::sync_channel::<Launch>(LAUNCHES_MAX);
        let runtime = tokio::runtime::Handle::current();
        std::thread::Builder::new().name("launcher".into()).spawn(move || {
            let _entered = runtime.enter();
            while let Ok(Launch { mut command, reply }) = receive.recv() {
                // If the receiver is gone, the child is dropped, which kills it.
                let _ = reply.send(command.spawn());
            }
        })?;
        Ok(Self(send))
    }

    pub async fn launch(&self, mut command: Command) -> io::Result<Child> {
        command.env(PARENT_VARIABLE, getpid().as_raw_nonzero().to_string());
        let (reply, result) = oneshot::channel();
        let gone = || io::Error::other("the launcher thread is gone");
        self.0.try_send(Launch { command, reply }).map_err(|_| gone())?;
        result.await.map_err(|_| gone())?
    }
}

/// Arranges for this process to be killed when its supervisor dies, for any reason. Call it first in a supervised
/// process.
///
/// Has no effect unless this process is a direct child of a supervisor.
pub fn die_with_parent() -> io::Result<()> {
    let named = std::env::var(PARENT_VARIABLE).ok().and_then(|pid| pid.parse().ok());
    let Some(supervisor) = named.and_then(Pid::from_raw) else { return Ok(()) };
    let is_alive = if getppid() == Some(supervisor) {
        os::kill_when_parent_dies()?;
        getppid() == Some(supervisor)
    } else {
        // Either the supervisor has already died, or this process is its grandchild.
        test_kill_process(supervisor).is_ok()
    };
    if is_alive {
        return Ok(());
    }
    let gone = format!("supervisor {} is gone", supervisor.as_raw_nonzero());
    Err(io::Error::other(gone))
}
