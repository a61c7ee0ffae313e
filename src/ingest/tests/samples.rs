//! Frames that other projects recorded from real venues. They are not part of the repository.

use std::fs;
use std::io::Read;
use std::path::PathBuf;

/// Reads a recording from the folder that `CRYPTORUN_SAMPLES` names. Panics if it is missing.
pub fn read(name: &str) -> String {
    let dir = std::env::var_os("CRYPTORUN_SAMPLES").expect("CRYPTORUN_SAMPLES names a folder");
    let path = PathBuf::from(dir).join(name);
    let bytes = fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let mut text = String::new();
    if name.ends_with(".gz") {
        flate2::read::GzDecoder::new(bytes.as_slice()).read_to_string(&mut text).expect("gzip");
    } else {
        text = String::from_utf8(bytes).expect("text");
    }
    text
}
