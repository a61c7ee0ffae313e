//! The command line's output: the terminal, formats for programs, and exported files.

pub mod audit;
pub mod csv;
pub(crate) mod formats;
pub(crate) mod line_file;
pub mod notify;
pub mod screen;
