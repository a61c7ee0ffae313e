//! From a file's bytes to one YAML value: encodings, byte-order marks, merge keys, and what a parser's own
//! words would leave a person to guess.

use serde::Deserialize as _;
use serde_yaml_ng::{Deserializer, Value};
use std::borrow::Cow;

/// A key for what is only referred to: `x-common: &common {…}`, as in Compose files.
pub const EXTRA: &str = "x-";
/// Stands for the keys of another mapping.
const MERGE: &str = "<<";

/// The text of a file, in whichever Unicode encoding it was saved.
///
/// # Errors
/// Why it cannot be read, in a sentence.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let text = match bytes {
        [0xEF, 0xBB, 0xBF, rest @ ..] => utf8(rest)?,
        [0xFF, 0xFE, rest @ ..] => utf16(rest, u16::from_le_bytes)?,
        [0xFE, 0xFF, rest @ ..] => utf16(rest, u16::from_be_bytes)?,
        // YAML begins with an ASCII character, so that the place of its zero tells the order (YAML 1.2, 5.2).
        [first, 0, ..] if *first != 0 => utf16(bytes, u16::from_le_bytes)?,
        [0, second, ..] if *second != 0 => utf16(bytes, u16::from_be_bytes)?,
        _ => utf8(bytes)?,
    };
    match text.find('\0') {
        Some(at) => Err(format!("is not text: line {} has a zero byte", line_of(&text, at))),
        None => Ok(text),
    }
}

fn utf8(bytes: &[u8]) -> Result<String, String> {
    std::str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
        let before = &bytes[..error.valid_up_to()];
        let line = before.iter().filter(|byte| **byte == b'\n').count() + 1;
        format!("is neither UTF-8 nor UTF-16 (line {line}): save it as UTF-8")
    })
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, String> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let units = pairs.iter().map(|pair| unit(*pair));
    let text: Result<String, _> = char::decode_utf16(units).collect();
    match text {
        Ok(text) if rest.is_empty() => Ok(text),
        _ => Err("looks like UTF-16 and is damaged: save it as UTF-8".to_owned()),
    }
}

/// The one document of a text, with what its merge keys stand for.
///
/// # Errors
/// What is wrong, in a sentence, with its line.
pub fn parse(text: &str) -> Result<Value, String> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    if let Some((line, char)) = false_indent(text) {
        let code = u32::from(char);
        return Err(format!(
            "line {line} is indented by a character that only looks like a space (U+{code:04X}): \
             write plain spaces"
        ));
    }
    let text = &without_idle_tabs(text);
    let mut found = Value::Null;
    for document in Deserializer::from_str(text) {
        let value = Value::deserialize(document).map_err(|error| broken(text, &error))?;
        match (&found, &value) {
            // What stands before a first `---`, or after a last one, is often nothing.
            (_, Value::Null) => {}
            (Value::Null, _) => found = value,
            _ => return Err("holds more than one document: split it at the line ---".to_owned()),
        }
    }
    // One pass resolves one level of mappings that themselves merge others.
    while merges(&found) {
        found.apply_merge().map_err(|error| format!("has an invalid merge key (<<): {error}"))?;
    }
    Ok(found)
}

/// Editors leave tabs on empty lines and before comments, where they mean nothing.
fn without_idle_tabs(text: &str) -> Cow<'_, str> {
    if !text.contains('\t') {
        return Cow::Borrowed(text);
    }
    let line = |line: &str| {
        let rest = line.trim_start_matches([' ', '\t']);
        let idle = rest.trim().is_empty() || rest.starts_with('#');
        let indent = line.len() - rest.len();
        if idle { " ".repeat(indent) + rest } else { line.to_owned() }
    };
    Cow::Owned(text.split_inclusive('\n').map(line).collect())
}

fn merges(value: &Value) -> bool {
    match value {
        Value::Mapping(entries) => entries.contains_key(MERGE) || entries.values().any(merges),
        Value::Sequence(items) => items.iter().any(merges),
        Value::Tagged(tagged) => merges(&tagged.value),
        _ => false,
    }
}

/// What a parser says of a tab, a fence or a false space names none of them.
fn broken(text: &str, error: &serde_yaml_ng::Error) -> String {
    let until = error.location().map_or(usize::MAX, |place| place.line());
    if let Some(before) = text.lines().position(|line| line.trim_start().starts_with("```")) {
        let line = before + 1;
        return format!("line {line} is a Markdown fence (```): remove it");
    }
    let false_space = |c: char| c.is_whitespace() && !c.is_ascii();
    let after_key =
        |line: &str| line.split_once(':').is_some_and(|(_, to)| to.starts_with(false_space));
    if let Some(before) = text.lines().take(until).position(after_key) {
        let line = before + 1;
        return format!(
            "line {line} has a character after its colon that only looks like a space: write a plain space"
        );
    }
    let tab = text.lines().take(until).position(|line| {
        let indent = line.len() - line.trim_start_matches([' ', '\t']).len();
        line[..indent].contains('\t') && !line.trim().is_empty()
    });
    match tab {
        Some(before) => {
            let line = before + 1;
            format!("line {line} is indented by a tab, which YAML does not allow: use spaces")
        }
        None => format!("is not YAML: {error}"),
    }
}

/// The first line whose indentation holds a space of another kind, as pages and word processors have them.
fn false_indent(text: &str) -> Option<(usize, char)> {
    text.lines().enumerate().find_map(|(before, line)| {
        let mut indent = line.chars().take_while(|c| c.is_whitespace());
        let odd = indent.find(|c| !c.is_ascii())?;
        (!line.trim().is_empty()).then_some((before + 1, odd))
    })
}

fn line_of(text: &str, at: usize) -> usize {
    text[..at].matches('\n').count() + 1
}
