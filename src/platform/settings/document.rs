//! Parses text into one YAML value. Resolves merge keys, and explains common syntax errors.

use super::InvalidValue;
use serde::Deserialize as _;
use serde_yaml_ng::{Deserializer, Value};
use std::borrow::Cow;

/// Prefix of top-level keys that only define anchors, such as `x-common: &common {…}` in Compose files.
pub const EXTENSION_KEY_PREFIX: &str = "x-";
/// The YAML merge key, which includes the keys of another mapping.
const MERGE_KEY: &str = "<<";

/// Parses a single YAML document and resolves its merge keys. Syntax errors include the line number.
pub fn parse(text: &str) -> Result<Value, InvalidValue> {
    if let Some((line, char)) = find_non_ascii_indent(text) {
        let code = u32::from(char);
        return Err(format!(
            "line {line} is indented by a character that only looks like a space (U+{code:04X}): \
             write plain spaces"
        )
        .into());
    }
    let text = &replace_insignificant_tabs(text);
    let mut found = Value::Null;
    for document in Deserializer::from_str(text) {
        let value =
            Value::deserialize(document).map_err(|error| explain_parse_error(text, &error))?;
        match (&found, &value) {
            // Ignore empty documents, such as one before the first `---` or after the last.
            (_, Value::Null) => {}
            (Value::Null, _) => found = value,
            _ => return Err("holds more than one document: split it at the line ---".into()),
        }
    }
    // Each pass resolves only one level of nested merges.
    while has_merge_key(&found) {
        found.apply_merge().map_err(|error| format!("has an invalid merge key (<<): {error}"))?;
    }
    Ok(found)
}

/// Replaces tabs with spaces on blank lines and before comments, where editors leave them and they have no meaning.
fn replace_insignificant_tabs(text: &str) -> Cow<'_, str> {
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

fn has_merge_key(value: &Value) -> bool {
    match value {
        Value::Mapping(entries) => {
            entries.contains_key(MERGE_KEY) || entries.values().any(has_merge_key)
        }
        Value::Sequence(items) => items.iter().any(has_merge_key),
        Value::Tagged(tagged) => has_merge_key(&tagged.value),
        _ => false,
    }
}

/// Describes a parse error, naming causes that the parser's message does not: a Markdown fence, an unquoted pattern, a
/// non-ASCII space or a tab.
fn explain_parse_error(text: &str, error: &serde_yaml_ng::Error) -> String {
    let until = error.location().map_or(usize::MAX, |place| place.line());
    if let Some(before) = text.lines().position(|line| line.trim_start().starts_with("```")) {
        let line = before + 1;
        return format!("line {line} is a Markdown fence (```): remove it");
    }
    if let Some(pattern) = text.lines().nth(until.saturating_sub(1)).and_then(find_unquoted_pattern)
    {
        return format!(
            "line {until} has a pattern without quotes, and YAML reads a leading * as an alias: write \"{pattern}\""
        );
    }
    let is_non_ascii_space = |c: char| c.is_whitespace() && !c.is_ascii();
    let after_key =
        |line: &str| line.split_once(':').is_some_and(|(_, to)| to.starts_with(is_non_ascii_space));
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

/// Finds a pattern of pairs, such as `*/USD`, that begins with `*` outside quotes and comments.
fn find_unquoted_pattern(line: &str) -> Option<&str> {
    let is_pattern = |word: &&str| {
        word.strip_prefix('*').is_some_and(|rest| {
            rest.is_empty()
                || rest.contains('/')
                || !rest.contains(char::is_lowercase)
                || rest.starts_with('-')
        })
    };
    line.split(" #").next()?.split([' ', ',', '[', ']', '{', '}']).find(is_pattern)
}

/// Finds the first line indented with non-ASCII whitespace, as pasted from a web page or a word processor.
fn find_non_ascii_indent(text: &str) -> Option<(usize, char)> {
    text.lines().enumerate().find_map(|(before, line)| {
        let mut indent = line.chars().take_while(|c| c.is_whitespace());
        let odd = indent.find(|c| !c.is_ascii())?;
        (!line.trim().is_empty()).then_some((before + 1, odd))
    })
}
