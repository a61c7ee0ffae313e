//! Pins the English text that `apply` hashes into the audit chain. Nodes of one cluster version must write
//! the same text, or their states diverge.
//!
//! Every audit entry of every scripted test must have a line in `sentences.txt`, with its numbers and
//! hashes masked. `CRYPTORUN_GOLDEN=write` appends the missing lines. A reworded sentence therefore shows
//! up as a new line beside the old one: that is a format change, and needs a new cluster version.

use crate::model::audit::AuditEntry;
use crate::model::statement::{AUDIT_SIGNED, split_audit_detail};
use std::collections::BTreeSet;
use std::io::Write;
use std::sync::{LazyLock, Mutex};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/machine/tests/sentences.txt");

static KNOWN: LazyLock<Mutex<BTreeSet<String>>> = LazyLock::new(|| {
    let text = std::fs::read_to_string(FILE).unwrap();
    Mutex::new(text.lines().map(str::to_owned).collect())
});

pub fn check(entry: &AuditEntry) {
    match split_audit_detail(&entry.detail).filter(|_| entry.action == AUDIT_SIGNED) {
        // Statements combine their lines in many ways, so each line is pinned alone.
        Some((statement, _)) => {
            statement.0.lines().for_each(|line| check_line(&entry.action, line))
        }
        None => check_line(&entry.action, &entry.detail),
    }
}

fn check_line(action: &str, detail: &str) {
    let line = format!("{action}\t{}", masked(detail));
    let is_new = KNOWN.lock().unwrap().insert(line.clone());
    if is_new {
        let writes = std::env::var("CRYPTORUN_GOLDEN").is_ok_and(|value| value == "write");
        assert!(writes, "sentences.txt has no line for this audit entry: {line}");
        let mut file = std::fs::OpenOptions::new().append(true).open(FILE).unwrap();
        file.write_all(format!("{line}\n").as_bytes()).unwrap();
    }
}

/// Replaces each word that has a digit, is a hash, or is a key or its fingerprint, with `#`.
fn masked(text: &str) -> String {
    let is_key = |word: &str| word.starts_with("SHA256:") || word.starts_with("AAAA");
    let words = text.split(' ').map(|word| if is_key(word) { "#" } else { word });
    let text = words.collect::<Vec<_>>().join(" ");
    let mask = |piece: &str| {
        let word = piece.trim_end_matches(|c: char| !c.is_alphanumeric());
        let is_hash = word.len() >= 8 && word.chars().all(|c| c.is_ascii_hexdigit());
        match is_hash || word.contains(|c: char| c.is_ascii_digit()) {
            true => format!("#{}", &piece[word.len()..]),
            false => piece.to_owned(),
        }
    };
    let pieces = text.split_inclusive(|c: char| !c.is_alphanumeric());
    pieces.map(mask).collect::<String>().replace('\n', "\\n")
}
