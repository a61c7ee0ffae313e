//! JSON and YAML output for programs.

use cryptorun_view::args::Format;
use cryptorun_view::failure::Failure;
use cryptorun_view::render::text;
use serde::Serialize;

/// Serializes a result as JSON or YAML, with a trailing newline.
pub fn serialize_result<T: Serialize>(format: Format, value: &T) -> Result<String, Failure> {
    if format == Format::Yaml {
        let text = serde_yaml_ng::to_string(value).map_err(std::io::Error::other)?;
        // The YAML serializer leaves some hidden characters unescaped. In that case emit escaped JSON, which is valid
        // YAML.
        if !text.chars().any(text::is_hidden) {
            return Ok(text);
        }
        let text = serde_json::to_string_pretty(value).map_err(std::io::Error::other)?;
        return Ok(escape_serialized(&text, |c| format!("\\U{:08x}", u32::from(c))) + "\n");
    }
    let text = serde_json::to_string_pretty(value).map_err(std::io::Error::other)?;
    Ok(escape_serialized(&text, json_escape) + "\n")
}

/// Serializes a value as a single line of JSON.
pub fn json_line<T: Serialize>(value: &T) -> Result<String, Failure> {
    Ok(escape_serialized(
        &serde_json::to_string(value).map_err(std::io::Error::other)?,
        json_escape,
    ))
}

/// Escapes control and invisible characters in serialized text, without changing its decoded value.
fn escape_serialized(text: &str, escape: impl Fn(char) -> String) -> String {
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        match text::is_hidden(c) {
            true => shown.push_str(&escape(c)),
            false => shown.push(c),
        }
    }
    shown
}

fn json_escape(c: char) -> String {
    c.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_and_yaml_escape_hidden_characters_and_round_trip() {
        let reason = "a\u{1b}[2J\u{202e}b\u{e0041}\r\n\u{7f}";
        for format in [Format::Json, Format::Yaml] {
            let text = serialize_result(format, &[reason]).unwrap();
            assert!(!text.chars().any(text::is_hidden), "{text:?}");
            let read: Vec<String> = match format {
                Format::Yaml => serde_yaml_ng::from_str(&text).unwrap(),
                _ => serde_json::from_str(&text).unwrap(),
            };
            assert_eq!(read, [reason]);
        }
    }
}
