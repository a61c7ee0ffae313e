//! The runtime and the error exit of commands that run on a host.

use cryptorun_platform::telemetry;
use std::process::ExitCode;

/// Arguments or configuration that make no sense.
pub const USAGE: u8 = 2;

/// Something on this machine prevents the start.
pub const CANNOT_START: u8 = 8;

/// Says what went wrong, cause by cause.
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

/// One thread: three nodes and their load share few cores, and one wakes the next fastest.
pub fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}
