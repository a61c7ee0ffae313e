//! Tests of the built program's arguments, files and exit codes, in one binary.
//!
//! Whole clusters are tested by `cryptorun demo` and `chaos/e2e/scenarios`.

mod alerts;
mod bad_input;
mod deploy;
mod deployment_folder;
mod given_files;
mod kubernetes;
mod layers;
mod manual;
mod pki;
mod printed_commands;
mod program;
mod proxy;
mod settings_formats;
mod setup_mistakes;
mod shipped_files;
mod start;
mod users;
#[cfg(feature = "lab")]
mod venue_check;
mod version;
