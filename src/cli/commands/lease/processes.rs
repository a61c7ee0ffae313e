//! Finding, starting and killing a program's processes.

use clap::Args;
use cryptorun_platform::os::{self, all_processes};
use rustix::io::Errno;
use rustix::process::{self, Pid, Signal};
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The exit codes that a shell uses for a program that cannot start.
pub const NOT_EXECUTABLE: u8 = 126;
pub const NOT_FOUND: u8 = 127;

#[derive(Clone, Debug, Args)]
pub struct ExecArgs {
    #[arg(long)]
    parent: i32,
    #[arg(last = true, required = true)]
    program: Vec<OsString>,
}

/// Returns a command that runs this executable as a helper, even if its file was replaced.
///
/// The new process gets a different name, so that the guard process survives `pkill cryptorun` and can still kill the
/// user's program.
pub fn helper_command(verb: &str) -> Command {
    let mut command = Command::new(os::running_program());
    let name = format!("lease-{verb}");
    command.arg0(&name).arg(name).process_group(0);
    command
}

/// Replaces this process with the program, which the kernel kills if `parent` dies. Returns only on failure, with the
/// exit code.
pub fn exec(ExecArgs { parent, program }: &ExecArgs) -> u8 {
    let Some((name, arguments)) = program.split_first() else { return NOT_FOUND };
    if os::kill_when_parent_dies().is_err() || process::getppid() != Pid::from_raw(*parent) {
        return NOT_EXECUTABLE;
    }
    report_start_failure(name, &Command::new(name).args(arguments).exec())
}

/// Checks that a program exists and is executable, so that a standby region reports a bad path at startup and not
/// during a failover.
pub fn check_executable(name: &OsStr) -> io::Result<()> {
    let candidates: Vec<PathBuf> = match std::env::var_os("PATH") {
        _ if name.as_encoded_bytes().contains(&b'/') => vec![name.into()],
        Some(path) => std::env::split_paths(&path).map(|folder| folder.join(name)).collect(),
        None => return Ok(()),
    };
    let is_executable = |path: &Path| {
        path.is_file() && rustix::fs::access(path, rustix::fs::Access::EXEC_OK).is_ok()
    };
    match candidates.iter().any(|path| is_executable(path)) {
        true => Ok(()),
        false if candidates.iter().any(|path| path.exists()) => Err(Errno::ACCESS.into()),
        false => Err(Errno::NOENT.into()),
    }
}

/// Prints why a program cannot start, and returns the exit code for that.
pub fn report_start_failure(name: &OsStr, error: &io::Error) -> u8 {
    eprintln!("error: cannot start {}: {error}", name.display());
    if error.kind() != io::ErrorKind::NotFound {
        return NOT_EXECUTABLE;
    }
    if Path::new(name).is_file() {
        eprintln!(
            "hint: a program in this folder needs ./ before its name, and a script needs a valid #! line with Unix line ends"
        );
    }
    NOT_FOUND
}

/// Kills this process's children. After [`os::adopt_orphans`], their children become this process's children, so repeated
/// calls kill every descendant, in any process group.
pub fn kill_children() {
    let own = process::getpid();
    for child in all_processes().iter().filter(|it| it.parent == Some(own)) {
        // Ignore errors: the child may already have exited.
        let _ = process::kill_process(child.pid, Signal::KILL);
    }
}

/// Sends a signal to a process group, and to the descendants of this process that have left that group.
pub fn signal_all(group: Pid, signal: Signal) {
    let (all, mut parents) = (all_processes(), vec![process::getpid()]);
    // Any of these processes may have exited by now.
    let _ = process::kill_process_group(group, signal);
    while let Some(parent) = parents.pop() {
        for child in all.iter().filter(|it| it.parent == Some(parent)) {
            parents.push(child.pid);
            if child.group != Some(group) {
                let _ = process::kill_process(child.pid, signal);
            }
        }
    }
}
