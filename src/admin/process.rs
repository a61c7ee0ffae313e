//! The Tokio runtime and error reporting for commands that run on a host.

use cryptorun_platform::telemetry;
use std::process::ExitCode;
use std::time::Duration;

/// Exit code for invalid arguments or configuration.
pub const EXIT_USAGE: u8 = 2;

/// Exit code for a problem on this host that prevents startup.
pub const EXIT_CANNOT_START: u8 = 8;

/// How long an idle blocking thread is kept. The allocator holds freed memory for each thread until it exits, and Tokio
/// gives work to all idle threads in turn, so with its default of 10 s a large import spreads over dozens of them.
const BLOCKING_THREAD_IDLE_MAX: Duration = Duration::from_millis(100);

/// Prints an error with its chain of causes, and returns `code` as the exit code.
pub fn fail(error: &(dyn std::error::Error + 'static), code: u8) -> ExitCode {
    let mut text = format!("error: {error}\n");
    let mut cause = error.source();
    while let Some(inner) = cause {
        text += &format!("  {inner}\n");
        cause = inner.source();
    }
    telemetry::write_error(&text);
    ExitCode::from(code)
}

/// Builds a single-threaded runtime. Three nodes and their load may share few cores, and task wake-ups are fastest
/// within one thread.
pub fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().thread_keep_alive(BLOCKING_THREAD_IDLE_MAX).build()
}
