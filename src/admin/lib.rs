//! The commands that work on a host's own files: deployment bundles, certificates, invitations, backups and settings checks,
//! `start`, and `venue check`.

/// Prints a line. Unlike `println!`, it does not panic when the reader has closed the pipe.
macro_rules! say {
    ($($argument:tt)*) => {{
        use std::io::Write as _;
        let _ = writeln!(std::io::stdout(), $($argument)*);
    }};
}

pub mod backup;
pub mod deploy;
pub mod inspect;
mod issued;
pub mod pki;
pub mod process;
pub mod settings_files;
pub mod start;
pub mod users;
pub mod venue;
