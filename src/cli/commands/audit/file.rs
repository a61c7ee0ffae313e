//! The audit export file: a header line, one line per roster entry, one line per audit entry, and a trailer line (`docs/formats.md`).
//!
//! The reader verifies the hash chain as it goes and keeps one line in memory. It returns an entry only after verifying
//! it, and reports the first damaged line along with the expected content.
//!
//! A file cannot prove its own origin, because a forger can recompute the whole chain. Proving the origin requires the
//! hash of a later entry from a trusted source. Only the signatures in it cannot be forged.

use super::roster::{RosterHistory, RosterSpan};
use crate::Failure;
use crate::output::line_file::{LineHashChain, file_error};
use cryptorun_core::model::audit::AuditEntry;
use cryptorun_core::model::config::ClusterId;
use cryptorun_core::model::statement::SignedStatement;
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::chain;
use cryptorun_core::types::position::{Hash, Position};
use cryptorun_core::types::time::WallTime;
use cryptorun_view::args::shell_quote;
use cryptorun_view::audit::AuditMatches;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

/// The format of an export without a roster.
pub const FORMAT: u32 = 1;
/// The format of an export with a roster.
pub const FORMAT_WITH_ROSTER: u32 = 2;
/// Maximum line length in bytes. A log entry is at most 2 MiB, and JSON escaping can expand one byte to six.
const LINE_MAX: u64 = 16 << 20;

/// The first line of an export: the source cluster and the range of entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExportHeader {
    /// Format version; see [`FORMAT`] and [`FORMAT_WITH_ROSTER`].
    pub format: u32,
    pub cluster: String,
    pub id: ClusterId,
    /// Time of the export, by the responding node's clock.
    pub taken: WallTime,
    /// The sequence number and chain hash of the audit entry that precedes the first exported entry.
    pub before: Position,
    /// The last exported entry, and the hash of the chain up to it.
    pub last: Position,
    /// The roster's entries, which follow this line; absent in format 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub roster: Option<RosterSpan>,
}

impl ExportHeader {
    /// Returns the sequence number of the first entry.
    pub fn first(&self) -> u64 {
        self.before.seq + 1
    }
}

/// One line of an export file.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExportLine {
    /// The header line.
    CryptorunAudit(ExportHeader),
    Roster(SignedStatement),
    Entry(AuditEntry),
    /// The trailer line, written by [`crate::output::line_file`].
    End {
        /// Number of preceding lines.
        lines: u64,
        /// Hash of the preceding lines.
        hash: Hash,
    },
}

/// The first damaged line of an export.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DamagedLine {
    /// Sequence number of the wrong or missing entry; `None` for the header and the trailer.
    pub entry: Option<u64>,
    /// Line number, starting at 1.
    pub line: u64,
    pub expected: String,
    pub found: String,
}

/// An error that stops the reading of an export.
#[derive(Debug)]
pub enum ExportReadError {
    /// The file could not be read, or has an unsupported format version.
    Unreadable(Failure),
    /// The content failed verification.
    Damaged(Box<DamagedLine>),
}

/// The content that was found instead of a valid line.
#[derive(Debug, thiserror::Error)]
enum BadLine {
    #[error("the end of the file")]
    EndOfFile,
    #[error("a line too long")]
    TooLong,
    #[error("a truncated line")]
    Truncated,
    #[error("unreadable content: {0}")]
    NotJson(#[from] serde_json::Error),
    #[error("a line in non-canonical form")]
    NonCanonical,
}

/// Reads and verifies an export sequentially.
pub struct ExportReader<R> {
    input: R,
    path: PathBuf,
    header: ExportHeader,
    roster: Option<RosterHistory>,
    line_hashes: LineHashChain,
    chain_position: Position,
}

/// Opens an export and reads its header and its roster.
pub fn open(path: &Path) -> Result<ExportReader<BufReader<File>>, ExportReadError> {
    match File::open(path) {
        Ok(file) => ExportReader::new(BufReader::new(file), path),
        Err(error) => Err(ExportReadError::Unreadable(file_error("read", path, &error))),
    }
}

impl<R: BufRead> ExportReader<R> {
    /// Reads the header and the roster from `input`. `path` is used only in error messages.
    pub fn new(mut input: R, path: &Path) -> Result<Self, ExportReadError> {
        let mut chain = LineHashChain::default();
        let expected = "the header line, {\"cryptorun_audit\":…}";
        let damage = |found: String| damaged_line_error(None, 1, expected, found);
        let text = line(&mut input, path)?.map_err(|bad| damage(bad.to_string()))?;
        let known = u64::from(FORMAT)..=u64::from(FORMAT_WITH_ROSTER);
        if let Some(format) = parse_format_version(&text).filter(|format| !known.contains(format)) {
            let path = path.display();
            return Err(ExportReadError::Unreadable(Failure::usage_hint(
                format!(
                    "{path} has format {format}; this program reads format {FORMAT} or {FORMAT_WITH_ROSTER}"
                ),
                "read it with the cryptorun that wrote it, or a later one",
            )));
        }
        let header = match parse_canonical(&text) {
            Ok(ExportLine::CryptorunAudit(header)) => header,
            Ok(_) => return Err(damage("another line".to_owned())),
            Err(bad) => return Err(damage(bad.to_string())),
        };
        let is_valid_range = header.before.seq < header.last.seq
            && (header.before.seq > 0 || header.before == Position::START);
        if !is_valid_range {
            return Err(damage("an invalid range".to_owned()));
        }
        if header.roster.is_some() != (header.format == FORMAT_WITH_ROSTER) {
            return Err(damage("the fields of another format".to_owned()));
        }
        chain.add(&text);
        let roster = header
            .roster
            .map(|span| read_roster(&mut input, path, span, &mut chain))
            .transpose()?;
        Ok(Self {
            roster,
            input,
            path: path.to_owned(),
            chain_position: header.before,
            header,
            line_hashes: chain,
        })
    }

    pub fn header(&self) -> &ExportHeader {
        &self.header
    }

    /// Returns the roster, whose signatures have not been verified.
    pub fn roster(&self) -> Option<&RosterHistory> {
        self.roster.as_ref()
    }

    /// Returns the next verified entry, or `None` after a valid trailer.
    pub fn next_entry(&mut self) -> Result<Option<AuditEntry>, ExportReadError> {
        let (number, next) =
            (self.line_hashes.lines + 1, self.chain_position.seq.saturating_add(1));
        let is_past_last = self.chain_position.seq == self.header.last.seq;
        let (entry, expected) = match is_past_last {
            true => (None, "the trailer line".to_owned()),
            false => (Some(next), format!("entry {next}")),
        };
        let damage = |found: String| damaged_line_error(entry, number, &expected, found);
        let text = line(&mut self.input, &self.path)?.map_err(|bad| damage(bad.to_string()))?;
        match parse_canonical(&text).map_err(|bad| damage(bad.to_string()))? {
            ExportLine::CryptorunAudit(_) => Err(damage("another beginning".to_owned())),
            ExportLine::Roster(_) => Err(damage("a roster entry".to_owned())),
            ExportLine::Entry(entry) if is_past_last || entry.seq != next => {
                Err(damage(format!("entry {}", entry.seq)))
            }
            ExportLine::Entry(entry) => {
                self.chain_position = self.verify_entry(&entry, number)?;
                self.line_hashes.add(&text);
                Ok(Some(entry))
            }
            ExportLine::End { .. } if !is_past_last => Err(damage("the trailer line".to_owned())),
            ExportLine::End { lines, hash } => {
                if (LineHashChain { lines, hash }) != self.line_hashes {
                    let LineHashChain { lines, hash } = self.line_hashes;
                    let expected = format!("{lines} lines that hash to {hash}");
                    let found = format!("a line that was changed, or another end: {hash}");
                    return Err(damaged_line_error(None, number, &expected, found));
                }
                match line(&mut self.input, &self.path)? {
                    Err(_) if self.is_at_end() => Ok(None),
                    _ => {
                        let expected = "the end of the file";
                        Err(damaged_line_error(None, number + 1, expected, "more lines".to_owned()))
                    }
                }
            }
        }
    }

    /// Verifies the hash of `entry` and returns the chain position after it.
    fn verify_entry(&self, entry: &AuditEntry, line: u64) -> Result<Position, ExportReadError> {
        let damage = |expected: String, found: String| {
            damaged_line_error(Some(entry.seq), line, &expected, found)
        };
        let reached = chain::Chain::Audit.append(self.chain_position, &entry.body());
        if reached.hash != entry.hash {
            return Err(damage(
                format!("hash {} of the line's content", reached.hash),
                format!("hash {}", entry.hash),
            ));
        }
        // The hash covers only the actor's text form, so reject any actor that does not parse back from that text.
        if entry.actor.to_string().parse::<Actor>().as_ref() != Ok(&entry.actor) {
            return Err(damage(
                format!("the actor that is written '{}'", entry.actor),
                "another kind of actor by that name".to_owned(),
            ));
        }
        if reached.seq == self.header.last.seq && reached.hash != self.header.last.hash {
            return Err(damage(
                format!("hash {}, by the first line", self.header.last.hash),
                format!("hash {}", reached.hash),
            ));
        }
        Ok(reached)
    }

    fn is_at_end(&mut self) -> bool {
        self.input.fill_buf().is_ok_and(<[u8]>::is_empty)
    }
}

fn read_roster(
    input: &mut impl BufRead,
    path: &Path,
    span: RosterSpan,
    line_hashes: &mut LineHashChain,
) -> Result<RosterHistory, ExportReadError> {
    let mut entries = Vec::new();
    for number in 1..=span.entries {
        let damage = |found: String| {
            damaged_line_error(None, number + 1, &format!("roster entry {number}"), found)
        };
        let text = line(input, path)?.map_err(|bad| damage(bad.to_string()))?;
        match parse_canonical(&text).map_err(|bad| damage(bad.to_string()))? {
            ExportLine::Roster(signed) => entries.push(signed),
            _ => return Err(damage("another line".to_owned())),
        }
        line_hashes.add(&text);
    }
    Ok(RosterHistory { span, entries })
}

fn damaged_line_error(
    entry: Option<u64>,
    line: u64,
    expected: &str,
    found: String,
) -> ExportReadError {
    let expected = expected.to_owned();
    ExportReadError::Damaged(Box::new(DamagedLine { entry, line, expected, found }))
}

/// Reads the next line without its newline. The inner error describes what was found instead of a complete line.
fn line(from: &mut impl BufRead, path: &Path) -> Result<Result<Vec<u8>, BadLine>, ExportReadError> {
    let mut text = Vec::new();
    from.take(LINE_MAX)
        .read_until(b'\n', &mut text)
        .map_err(|error| ExportReadError::Unreadable(file_error("read", path, &error)))?;
    Ok(match text.pop() {
        Some(b'\n') => Ok(text),
        None => Err(BadLine::EndOfFile),
        Some(_) if text.len() as u64 + 1 == LINE_MAX => Err(BadLine::TooLong),
        Some(_) => Err(BadLine::Truncated),
    })
}

/// Parses a line and requires its canonical encoding, so that no byte escapes verification.
fn parse_canonical(text: &[u8]) -> Result<ExportLine, BadLine> {
    let line: ExportLine = serde_json::from_slice(text)?;
    match serde_json::to_vec(&line) {
        Ok(again) if again == text => Ok(line),
        _ => Err(BadLine::NonCanonical),
    }
}

/// Returns the format version in a header line.
fn parse_format_version(text: &[u8]) -> Option<u64> {
    let line: serde_json::Value = serde_json::from_slice(text).ok()?;
    line.get("cryptorun_audit")?.get("format")?.as_u64()
}

/// Verifies a whole export and returns the entries that match `predicate`.
pub fn find_in_export(
    path: &Path,
    mut predicate: impl FnMut(&AuditEntry) -> bool,
) -> Result<AuditMatches, Failure> {
    let damaged = |stopped: ExportReadError| match stopped {
        ExportReadError::Unreadable(failure) => failure,
        ExportReadError::Damaged(damage) => damaged_file_error(path, &damage),
    };
    let mut reader = open(path).map_err(damaged)?;
    let of = reader.header();
    let (start, first, end) = (of.before, of.first(), of.last);
    let mut found = AuditMatches { start, first, end, ..AuditMatches::default() };
    while let Some(entry) = reader.next_entry().map_err(damaged)? {
        if predicate(&entry) {
            found.entries.push(entry);
        }
    }
    Ok(found)
}

/// Returns the error for a damaged export. No results are shown from such a file.
fn damaged_file_error(path: &Path, damage: &DamagedLine) -> Failure {
    let path = path.display();
    let hint =
        format!("use another copy; for details: cryptorun audit verify {}", shell_quote(&path));
    Failure::check_hint(format!("{path} is damaged: {damage}"), hint)
}

impl std::fmt::Display for DamagedLine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { entry, line, expected, found } = self;
        match entry {
            Some(entry) => write!(f, "at entry {entry} (line {line})")?,
            None => write!(f, "at line {line}")?,
        }
        write!(f, " expected {expected}, found {found}")
    }
}
