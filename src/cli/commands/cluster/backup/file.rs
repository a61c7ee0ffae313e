//! The backup file: JSON lines with a header, the audit entries, the state records and a trailer.
//!
//! The reader checks all lines against the trailer's hash before it returns any data. [`crate::output::line_file`]
//! writes the file.

use crate::Failure;
use crate::output::line_file::{LineHashChain, file_error};
use cryptorun_core::model::audit::AuditEntry;
use cryptorun_core::types::position::Hash;
use cryptorun_core::wire::Backup;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;

/// One line of a backup file.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupLine {
    /// The header line. The backup's state records and audit entries follow on their own lines.
    CryptorunBackup(Box<Backup>),
    /// An audit entry; the oldest comes first.
    Audit(AuditEntry),
    /// A state record, as the cluster stores it.
    Record(String),
    /// The trailer line.
    End {
        /// Number of preceding lines.
        lines: u64,
        /// Hash of the preceding lines.
        hash: Hash,
    },
}

/// The verified contents of a backup file.
pub struct BackupFile {
    /// The backup's metadata, without records and audit entries.
    pub header: Backup,
    pub audit: Vec<AuditEntry>,
    pub records: Vec<String>,
    /// Hash of the file's lines, which identifies the backup.
    pub hash: Hash,
}

/// Reads and verifies a backup file.
pub fn read(path: &Path) -> Result<BackupFile, Failure> {
    let file = File::open(path).map_err(|e| file_error("read", path, &e))?;
    read_from(BufReader::new(file), path)
}

/// Like [`read`], but reads from `from`. `path` is used only in error messages.
pub fn read_from(from: impl BufRead, path: &Path) -> Result<BackupFile, Failure> {
    let damaged = |number: u64, why: &str| {
        Failure::usage_hint(
            format!("{} is not a complete backup: line {number} {why}", path.display()),
            "nothing was sent; use another copy of the backup",
        )
    };
    let (mut header, mut audit, mut records) = (None, Vec::new(), Vec::new());
    let mut chain = LineHashChain::default();
    let mut ended = false;
    for line in from.lines() {
        let text = line.map_err(|e| file_error("read", path, &e))?;
        let number = chain.lines + 1;
        if ended {
            return Err(damaged(number, "comes after its end"));
        }
        let parsed: BackupLine = serde_json::from_str(&text)
            .map_err(|e| damaged(number, &format!("cannot be read: {e}")))?;
        match parsed {
            BackupLine::CryptorunBackup(it) if header.is_none() => header = Some(*it),
            BackupLine::Audit(entry) if header.is_some() => audit.push(entry),
            BackupLine::Record(record) if header.is_some() => records.push(record),
            BackupLine::End { lines, hash } if lines == chain.lines && hash == chain.hash => {
                ended = true
            }
            BackupLine::End { .. } => {
                return Err(damaged(number, "does not fit the lines before it"));
            }
            _ => return Err(damaged(number, "is out of order")),
        }
        if !ended {
            chain.add(text.as_bytes());
        }
    }
    match header {
        Some(header) if ended => Ok(BackupFile { header, audit, records, hash: chain.hash }),
        _ => Err(damaged(chain.lines + 1, "is missing")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::line_file::LineFileWriter;
    use cryptorun_core::model::config::ClusterId;
    use cryptorun_core::types::position::Position;
    use cryptorun_core::types::time::Stamp;

    fn header() -> Backup {
        Backup {
            format: 1,
            cluster: "prod".to_owned(),
            id: ClusterId(7),
            version: 1,
            incarnation: 0,
            index: 42,
            committed: 42,
            taken: Stamp::default(),
            begin: vec!["YQ==".to_owned()],
            records: Vec::new(),
            start: Position::START,
            audit: Vec::new(),
        }
    }

    #[test]
    fn backup_round_trips_and_detects_changed_bytes_and_missing_lines() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.backup");
        let mut writer = LineFileWriter::create(&path).unwrap();
        writer.write_line(&BackupLine::CryptorunBackup(Box::new(header()))).unwrap();
        for record in ["Yg==", "Yw=="] {
            writer.write_line(&BackupLine::Record(record.to_owned())).unwrap();
        }
        assert!(!path.exists(), "the file must not appear before it is complete");
        let hash = writer.finish().unwrap();
        let whole = read(&path).unwrap();
        assert_eq!((whole.hash, whole.records.len(), whole.header), (hash, 2, header()));
        assert!(LineFileWriter::create(&path).is_err(), "an existing file must not be overwritten");

        let good = std::fs::read(&path).unwrap();
        let bad = dir.path().join("b.backup");
        for at in 0..good.len() {
            let mut bytes = good.clone();
            bytes[at] ^= 1;
            std::fs::write(&bad, &bytes).unwrap();
            assert!(read(&bad).is_err(), "byte {at}");
        }
        let lines: Vec<&[u8]> = good.split_inclusive(|byte| *byte == b'\n').collect();
        for gone in 0..lines.len() {
            let mut kept = lines.clone();
            kept.remove(gone);
            std::fs::write(&bad, kept.concat()).unwrap();
            assert!(read(&bad).is_err(), "without line {gone}");
        }
    }
}
