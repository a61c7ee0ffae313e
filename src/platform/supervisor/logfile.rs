//! A size-bounded log of a child's output: the current file and one rotated file.
//!
//! A child must never block on its log, so output that cannot be written is dropped, with a single warning.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::PathBuf;

pub struct LogFile {
    path: PathBuf,
    bytes_max: u64,
    open_file_and_size: Option<(File, u64)>,
    failed: bool,
}

impl LogFile {
    pub fn new(path: PathBuf, bytes_max: u64) -> Self {
        Self { path, bytes_max, open_file_and_size: None, failed: false }
    }

    pub fn write(&mut self, text: &[u8]) {
        match self.try_write(text) {
            Ok(()) => self.failed = false,
            Err(error) if !self.failed => {
                self.failed = true;
                self.open_file_and_size = None;
                tracing::warn!(path = %self.path.display(), %error, "cannot keep a log");
            }
            Err(_) => self.open_file_and_size = None,
        }
    }

    fn try_write(&mut self, text: &[u8]) -> io::Result<()> {
        let (file, bytes) = match &mut self.open_file_and_size {
            Some(open) => open,
            closed => {
                let file = OpenOptions::new().create(true).append(true).open(&self.path)?;
                let bytes = file.metadata()?.len();
                closed.insert((file, bytes))
            }
        };
        file.write_all(text)?;
        *bytes += text.len() as u64;
        if *bytes >= self.bytes_max / 2 {
            self.open_file_and_size = None;
            let mut before = self.path.clone().into_os_string();
            before.push(".1");
            std::fs::rename(&self.path, before)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_stays_bounded_and_keeps_the_newest_output() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("child.log");
        let mut log = LogFile::new(path.clone(), 1_000);
        (0..500).for_each(|line| log.write(format!("line {line}\n").as_bytes()));
        let kept: Vec<_> = std::fs::read_dir(dir.path()).unwrap().flatten().collect();
        let bytes: u64 = kept.iter().map(|entry| entry.metadata().unwrap().len()).sum();
        assert!(kept.len() == 2 && bytes <= 1_020, "{bytes} bytes in {} files", kept.len());
        log.write(b"last\n");
        assert!(std::fs::read_to_string(path).unwrap().ends_with("last\n"));
    }
}
