//! Parsers for each type of setting. They accept the forms that users, editors and template engines produce, and reject
//! ambiguous ones.

use super::{InvalidValue, parse_duration, parse_size};
use serde_yaml_ng::Value;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

/// Quotes inserted by word processors and web pages. YAML treats them as part of the value.
const TYPOGRAPHIC_QUOTES: [char; 9] = ['“', '”', '„', '‟', '‘', '’', '‚', '«', '»'];

pub(super) fn text(value: &Value) -> Result<String, InvalidValue> {
    match value {
        Value::String(text) => trim_text(text).map(str::to_owned),
        Value::Number(number) => Err(format!("must be text: write \"{number}\"").into()),
        _ => Err("must be text".into()),
    }
}

/// Trims whitespace, and rejects empty text or text in typographic quotes.
fn trim_text(text: &str) -> Result<&str, InvalidValue> {
    let text = text.trim();
    if text.is_empty() {
        return Err("must not be empty".into());
    }
    match text.trim_matches(TYPOGRAPHIC_QUOTES) {
        inner if inner.len() == text.len() => Ok(text),
        inner => Err(format!("has typographic quotes: write \"{inner}\"").into()),
    }
}

/// Parses a path, rejecting `~` and variables. They would expand differently for the service than for the user who
/// validates the file.
pub(super) fn path(text: String) -> Result<PathBuf, InvalidValue> {
    let variable = text.match_indices('$').any(|(at, _)| {
        text[at + 1..].starts_with(|c: char| c.is_ascii_alphabetic() || "_{(".contains(c))
    });
    let reason = match () {
        () if text.starts_with('~') => "~ is not expanded",
        () if variable => "variables are not expanded",
        () => return Ok(PathBuf::from(text)),
    };
    Err(format!("{reason}, because a service has a different home folder: write the full path")
        .into())
}

pub(super) fn parse_bool(value: &Value) -> Result<bool, InvalidValue> {
    let wrong = || InvalidValue::from("must be true or false");
    match value {
        Value::Bool(truth) => Ok(*truth),
        // Accept YAML 1.1 spellings, and the quoted booleans that templates produce.
        Value::String(text) => match trim_text(text)?.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" => Ok(true),
            "false" | "no" | "off" => Ok(false),
            _ => Err(wrong()),
        },
        _ => Err(wrong()),
    }
}

pub(super) fn parse_integer(value: &Value) -> Result<u64, InvalidValue> {
    /// 2^53: above this, a float such as a template's `2e+09` may not represent an integer exactly.
    const EXACT_FLOAT_INTEGER_MAX: f64 = 9_007_199_254_740_992.0;
    let wrong = || InvalidValue::from("must be a whole number");
    match value {
        Value::String(text) => trim_text(text)?.replace('_', "").parse().map_err(|_| wrong()),
        value => match (value.as_u64(), value.as_f64()) {
            (Some(number), _) => Ok(number),
            (None, Some(number))
                if number.fract() == 0.0 && (0.0..EXACT_FLOAT_INTEGER_MAX).contains(&number) =>
            {
                Ok(number as u64)
            }
            _ => Err(wrong()),
        },
    }
}

pub(super) fn number(value: &Value) -> Result<f64, InvalidValue> {
    let number = match value {
        Value::String(text) => match trim_text(text)? {
            text if text.ends_with('%') => {
                return Err("must be a number: write 5% as 0.05".into());
            }
            text => text.parse().ok(),
        },
        value => value.as_f64(),
    };
    number.filter(|number| number.is_finite()).ok_or_else(|| "must be a number".into())
}

pub(super) fn duration(value: &Value) -> Result<Duration, InvalidValue> {
    match value {
        Value::String(text) => parse_duration(trim_text(text)?),
        Value::Number(number) => Err(format!("a duration needs a unit: write {number}s").into()),
        _ => Err("must be a duration".into()),
    }
}

pub(super) fn size(value: &Value) -> Result<u64, InvalidValue> {
    match value {
        Value::String(text) => parse_size(trim_text(text)?),
        Value::Number(number) => Err(format!("a size needs a unit: write {number}B").into()),
        _ => Err("must be a size".into()),
    }
}

/// Parses a scalar as written, then falls back to lower case. Our keywords are lower case, but editors may capitalize
/// them.
pub(super) fn scalar<T: FromStr<Err: fmt::Display>>(value: &Value) -> Result<T, InvalidValue> {
    let text = match value {
        Value::String(text) => trim_text(text)?.to_owned(),
        Value::Number(number) => number.to_string(),
        Value::Bool(truth) => truth.to_string(),
        _ => return Err("must be one value".into()),
    };
    let read = text.parse::<T>();
    read.or_else(|error| text.to_lowercase().parse::<T>().map_err(|_| error.to_string().into()))
}
