//! Reads YAML settings files into validated values.
//!
//! A [`Reader`] represents one mapping in the file. Callers request each setting by key and type. Problems are
//! collected rather than returned early, so that one run reports every problem with its key, value, reason and an
//! example. [`Reader::build`] succeeds only if there are none. It also rejects keys that were never requested, so a
//! misspelled key cannot silently select a default.
//!
//! ```ignore
//! Reader::parse("node.yaml", text)?.build(|r| {
//!     let listen = r.map("listen");
//!     let region = r.string("region").example("us-east-1").required();
//!     let api = listen.parsed("api").example("127.0.0.1:7400").default(API_DEFAULT);
//!     Some(Settings { region: region?, api })
//! })
//! ```
//! Request every key before using `?`, as above. After an early return, the remaining keys would be reported as
//! unknown.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::io::Read as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::str::FromStr;
use std::time::Duration;

use serde_yaml_ng::Value;

use crate::telemetry::{self, LogFormat};
use crate::text::{self, InvalidBytes};

pub use address::{parse_address, parse_endpoint, parse_listen};
pub use market::{read_listing, read_named_listing, read_symbol_maps};
pub use units::{
    parse_amount, parse_duration, parse_past_time, parse_seconds, parse_size, show_duration,
    show_size,
};

mod address;
mod document;
mod fields;
mod market;
mod units;
mod unknown;

/// Maximum characters of a value that are quoted in an error message.
const SHOWN_CHARS_MAX: usize = 60;
const STANDARD_INPUT: &str = "-";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingsProblem {
    /// Path of the setting, such as `listen.api` or `regions[2].name`.
    pub key: String,
    /// The offending value, or empty if there is none.
    pub value: String,
    pub reason: String,
    pub example: String,
}

impl fmt::Display for SettingsProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.key)?;
        if !self.value.is_empty() {
            write!(f, ": {}", self.value)?;
        }
        write!(f, ": {}", self.reason)?;
        if !self.example.is_empty() {
            write!(f, " (for example {})", self.example)?;
        }
        Ok(())
    }
}

/// All validation errors in one settings file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingsProblems {
    pub file: String,
    pub list: Vec<SettingsProblem>,
}

impl SettingsProblems {
    /// Creates a single problem that concerns the whole file rather than one key.
    pub fn whole_file(file: &str, reason: String) -> Self {
        let (key, value, example) = ("(the whole file)".into(), String::new(), String::new());
        Self { file: file.to_owned(), list: vec![SettingsProblem { key, value, reason, example }] }
    }
}

impl fmt::Display for SettingsProblems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = self.list.len();
        let noun = if count == 1 { "problem" } else { "problems" };
        write!(f, "{}: {count} {noun}", self.file)?;
        self.list.iter().try_for_each(|problem| write!(f, "\n  {problem}"))
    }
}

impl std::error::Error for SettingsProblems {}

/// The reason why a value is invalid. It is only ever shown to the user, after the name of the setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidValue(String);

impl<T: Into<String>> From<T> for InvalidValue {
    fn from(reason: T) -> Self {
        Self(reason.into())
    }
}

#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    #[error("cannot read {0}: {1}")]
    Unreadable(String, std::io::Error),
    #[error("{0} must hold one line")]
    NotOneLine(String),
}

#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error("cannot read settings {path}")]
    Unreadable { path: PathBuf, source: std::io::Error },
    #[error("{0}")]
    Invalid(SettingsProblems),
}

impl From<SettingsProblems> for SettingsError {
    fn from(problems: SettingsProblems) -> Self {
        Self::Invalid(problems)
    }
}

/// Reads a secret, such as a token or a secret URL, from a one-line file. Longer files are rejected, so that a
/// notification driver whose secret path points at a private key, by mistake or on purpose, cannot leak the key.
pub fn read_secret(path: &str) -> Result<String, SecretError> {
    let text = text::read(path, InvalidBytes::Reject);
    match text.map_err(|e| SecretError::Unreadable(path.into(), e))?.trim() {
        line if line.is_empty() || line.contains('\n') => Err(SecretError::NotOneLine(path.into())),
        line => Ok(line.to_owned()),
    }
}

/// State shared by all readers of one file.
#[derive(Default)]
struct ReaderState {
    file: String,
    problems: Vec<SettingsProblem>,
    /// The path of every key that the program has asked for. The value is `true` if the key's children are read
    /// individually and must be checked for unknown keys.
    requested: BTreeMap<String, bool>,
}

/// Reads the settings in one mapping of a YAML file.
pub struct Reader {
    /// `None` if the file lacks this mapping, in which case each required key is reported as missing.
    value: Option<Value>,
    path: String,
    state: Rc<RefCell<ReaderState>>,
}

impl Reader {
    /// Reads a settings file, or standard input if `path` is `-`.
    pub fn open(path: &Path) -> Result<Reader, SettingsError> {
        let read = match path == Path::new(STANDARD_INPUT) {
            true => {
                let mut bytes = Vec::new();
                std::io::stdin().lock().read_to_end(&mut bytes).map(|_| bytes)
            }
            false => std::fs::read(path),
        };
        let bytes =
            read.map_err(|source| SettingsError::Unreadable { path: path.to_owned(), source })?;
        Ok(Self::decode(&path.display().to_string(), &bytes)?)
    }

    /// Parses the contents of a file encoded in UTF-8 or UTF-16.
    pub fn decode(file: &str, bytes: &[u8]) -> Result<Reader, SettingsProblems> {
        let text = text::decode(bytes, InvalidBytes::Reject)
            .map_err(|error| SettingsProblems::whole_file(file, error.to_string()))?;
        Self::parse(file, &text)
    }

    /// Parses YAML text. `file` is the name used in error messages.
    pub fn parse(file: &str, text: &str) -> Result<Reader, SettingsProblems> {
        let broken = |reason: InvalidValue| SettingsProblems::whole_file(file, reason.0);
        match document::parse(text).map_err(broken)? {
            value @ (Value::Mapping(_) | Value::Null) => Ok(Self::new(file, value)),
            _ => Err(broken("must be a mapping of keys to values".into())),
        }
    }

    pub fn new(file: &str, value: Value) -> Reader {
        let state = ReaderState { file: file.to_owned(), ..ReaderState::default() };
        Reader { value: Some(value), path: String::new(), state: Rc::new(RefCell::new(state)) }
    }

    /// Runs `read` and returns its result, or all problems found, including unknown keys.
    pub fn build<T>(self, read: impl FnOnce(&Reader) -> Option<T>) -> Result<T, SettingsProblems> {
        let parsed = read(&self);
        let mut unknown = Vec::new();
        if let Some(value) = &self.value {
            unknown::unknown_keys(value, &self.path, &self.state.borrow().requested, &mut unknown);
        }
        let mut state = self.state.borrow_mut();
        state.problems.extend(unknown);
        match parsed {
            Some(parsed) if state.problems.is_empty() => Ok(parsed),
            _ => Err(SettingsProblems {
                file: state.file.clone(),
                list: std::mem::take(&mut state.problems),
            }),
        }
    }

    /// Returns whether `key` has a non-null value, and marks the key as known.
    pub fn has(&self, key: &str) -> bool {
        self.mark_requested(&self.join(key), false);
        self.peek(key).is_some()
    }

    /// Rejects `key` if it is present but empty. Use this where treating it as absent would drop a protection that the
    /// author intended; `consequence` describes the effect.
    pub fn reject_empty(&self, key: &str, consequence: &str) {
        let value = self.value.as_ref().and_then(|value| value.get(key));
        if value.is_some_and(Value::is_null) {
            let reason = format!(
                "is empty, and {consequence}: write a value, or remove the line if that is meant"
            );
            self.record_problem(self.join(key), String::new(), reason, "");
        }
    }

    pub fn string(&self, key: &str) -> Field<'_, String> {
        self.field(key, fields::text)
    }

    pub fn path(&self, key: &str) -> Field<'_, PathBuf> {
        self.string(key).map(fields::path)
    }

    /// Reads the `host:port` address at which other hosts reach a process, and normalizes it.
    pub fn address(&self, key: &str) -> Field<'_, String> {
        self.string(key).map(|text| parse_address(&text))
    }

    pub fn listen(&self, key: &str) -> Field<'_, SocketAddr> {
        self.string(key).map(|text| parse_listen(&text))
    }

    /// Returns the key to read: `key`, unless the file uses its older name.
    pub fn key_or_alias<'k>(&self, key: &'k str, alias: &'k str) -> &'k str {
        match (self.has(key), self.has(alias)) {
            (false, true) => alias,
            (true, true) => {
                self.problem(alias, format!("is an older name of `{key}`; set only `{key}`"), "");
                key
            }
            (_, false) => key,
        }
    }

    /// Returns whether the value under `key` is a mapping.
    pub fn is_mapping(&self, key: &str) -> bool {
        self.peek(key).is_some_and(Value::is_mapping)
    }

    /// Reads the log filter and whether logs are JSON, from `log: {level, format}` or from `log` and `log_json`.
    pub fn log_settings(&self) -> (String, bool) {
        let filter = |reader: &Reader, key: &str| {
            let field = reader.string(key).example("info");
            let field = field
                .check(|filter| telemetry::parse_filter(filter).err().map(|it| it.to_string()));
            field.default("info".to_owned())
        };
        let is_json = self.bool("log_json").example("true").default(false);
        if !self.is_mapping("log") {
            return (filter(self, "log"), is_json);
        }
        let log = self.map("log");
        let format = log.parsed::<LogFormat>("format").example("text").optional();
        (filter(&log, "level"), format.map_or(is_json, |format| format == LogFormat::Json))
    }

    pub fn bool(&self, key: &str) -> Field<'_, bool> {
        self.field(key, fields::parse_bool)
    }

    pub fn integer(&self, key: &str) -> Field<'_, u64> {
        self.field(key, fields::parse_integer)
    }

    /// Reads an integer that fits in a `u32`.
    pub fn count(&self, key: &str) -> Field<'_, u32> {
        self.integer(key).map(|number| {
            u32::try_from(number).map_err(|_| format!("must be at most {}", u32::MAX))
        })
    }

    pub fn number(&self, key: &str) -> Field<'_, f64> {
        self.field(key, fields::number)
    }

    /// Reads a duration, such as `500ms`, `60s`, `30m`, `24h` or `7d`.
    pub fn duration(&self, key: &str) -> Field<'_, Duration> {
        self.field(key, fields::duration).example("60s")
    }

    /// Reads a size in bytes, such as `512B`, `64MiB` or `8GiB`.
    pub fn size(&self, key: &str) -> Field<'_, u64> {
        self.field(key, fields::size).example("64MiB")
    }

    /// Reads any value that implements `FromStr`, such as an address, a region or an enum.
    pub fn parsed<T: FromStr<Err: fmt::Display> + 'static>(&self, key: &str) -> Field<'_, T> {
        self.field(key, fields::scalar::<T>)
    }

    /// Reads a list of `FromStr` values. An absent key yields an empty list.
    pub fn parsed_list<T: FromStr<Err: fmt::Display> + 'static>(&self, key: &str) -> Vec<T> {
        let parse = |(path, value): (String, Value)| {
            fields::scalar(&value).map_err(|reason| self.reject(&path, &value, &reason.0)).ok()
        };
        self.items(key).into_iter().filter_map(parse).collect()
    }

    pub fn strings(&self, key: &str) -> Vec<String> {
        self.parsed_list(key)
    }

    /// Returns a reader for the mapping under `key`. If the mapping is absent, so are all of its keys.
    pub fn map(&self, key: &str) -> Reader {
        let path = self.join(key);
        self.mark_requested(&path, true);
        self.child_reader(path, self.peek(key).cloned().unwrap_or_default())
    }

    /// Like [`Reader::map`], but returns `None` if the key is absent.
    pub fn optional_map(&self, key: &str) -> Option<Reader> {
        self.has(key).then(|| self.map(key))
    }

    /// Returns a reader for each mapping in a list. An absent key yields an empty list.
    pub fn maps(&self, key: &str) -> Vec<Reader> {
        self.items(key).into_iter().map(|(path, value)| self.child_reader(path, value)).collect()
    }

    /// Returns the name and a reader for each entry of a mapping with user-chosen keys, in file order.
    pub fn entries(&self, key: &str) -> Vec<(String, Reader)> {
        let map = self.map(key);
        let section = |(name, value): (&str, &Value)| {
            let path = map.join(name);
            map.mark_requested(&path, true);
            (name.to_owned(), map.child_reader(path, value.clone()))
        };
        map.named_values().map(section).collect()
    }

    /// Returns the keys of this mapping, in the order of the file.
    pub fn keys(&self) -> Vec<&str> {
        self.named_values().map(|(name, _)| name).collect()
    }

    fn named_values(&self) -> impl Iterator<Item = (&str, &Value)> {
        let entries = self.value.as_ref().and_then(Value::as_mapping).into_iter().flatten();
        entries.filter_map(|(name, value)| {
            if !name.is_string() {
                self.reject(&self.path, name, "a key must be text");
            }
            Some((name.as_str()?, value))
        })
    }

    /// Returns the raw YAML value, for callers that inspect its overall structure.
    pub fn raw(&self) -> Option<&Value> {
        self.value.as_ref()
    }

    /// Reports a problem with `key` that involves several settings.
    pub fn problem(&self, key: &str, reason: impl Into<String>, example: &str) {
        let value = self.peek(key).map(display_value).unwrap_or_default();
        self.record_problem(self.join(key), value, reason, example);
    }

    /// Returns the file name used in error messages.
    pub fn file(&self) -> String {
        self.state.borrow().file.clone()
    }

    fn child_reader(&self, path: String, value: Value) -> Reader {
        if !matches!(value, Value::Mapping(_) | Value::Null) {
            self.reject(&path, &value, "must be a mapping of keys to values");
        }
        let value = matches!(value, Value::Mapping(_)).then_some(value);
        Reader { value, path, state: Rc::clone(&self.state) }
    }

    fn items(&self, key: &str) -> Vec<(String, Value)> {
        let path = self.join(key);
        self.mark_requested(&path, true);
        let Some(value) = self.peek(key) else { return Vec::new() };
        let Value::Sequence(items) = value else {
            self.reject(&path, value, "must be a list");
            return Vec::new();
        };
        let paths = (0..items.len()).map(|at| format!("{path}[{at}]"));
        paths.inspect(|path| self.mark_requested(path, true)).zip(items.iter().cloned()).collect()
    }

    fn field<T: 'static>(
        &self,
        key: &str,
        parse: fn(&Value) -> Result<T, InvalidValue>,
    ) -> Field<'_, T> {
        let (path, value) = (self.join(key), self.peek(key).cloned());
        self.mark_requested(&path, false);
        Field { reader: self, value, path, example: String::new(), parse: Box::new(parse) }
    }

    /// Returns the value of `key` without marking it as known. A null value counts as absent.
    fn peek(&self, key: &str) -> Option<&Value> {
        self.value.as_ref()?.get(key).filter(|value| !value.is_null())
    }

    fn join(&self, key: &str) -> String {
        join(&self.path, key)
    }

    fn mark_requested(&self, path: &str, opened: bool) {
        let mut state = self.state.borrow_mut();
        *state.requested.entry(path.to_owned()).or_default() |= opened;
    }

    fn reject(&self, path: &str, value: &Value, reason: &str) {
        self.record_problem(path.to_owned(), display_value(value), reason, "");
    }

    fn record_problem(&self, key: String, value: String, reason: impl Into<String>, example: &str) {
        let problem =
            SettingsProblem { key, value, reason: reason.into(), example: example.to_owned() };
        let mut state = self.state.borrow_mut();
        if !state.problems.contains(&problem) {
            state.problems.push(problem);
        }
    }
}

type Parse<T> = Box<dyn Fn(&Value) -> Result<T, InvalidValue>>;

/// Builder for reading one setting. Finish it with [`required`](Field::required), [`optional`](Field::optional) or
/// [`default`](Field::default).
#[must_use = "a setting is read by `required`, `optional` or `default`"]
pub struct Field<'r, T> {
    reader: &'r Reader,
    path: String,
    value: Option<Value>,
    example: String,
    parse: Parse<T>,
}

impl<'r, T: 'static> Field<'r, T> {
    /// Sets the example value shown in this setting's error messages.
    pub fn example(mut self, example: &str) -> Self {
        self.example = example.to_owned();
        self
    }

    /// Rejects values for which `refuse` returns a reason.
    pub fn check(self, refuse: impl Fn(&T) -> Option<String> + 'static) -> Self {
        self.map(move |value| refuse(&value).map_or(Ok(value), Err))
    }

    /// Converts the parsed value with a fallible function.
    pub fn map<U, E: fmt::Display>(
        self,
        convert: impl Fn(T) -> Result<U, E> + 'static,
    ) -> Field<'r, U> {
        let Field { reader, path, value, example, parse } = self;
        let parse = move |value: &Value| convert(parse(value)?).map_err(|e| e.to_string().into());
        Field { reader, path, value, example, parse: Box::new(parse) }
    }

    /// Returns the value, or records a problem and returns `None` if it is missing or invalid.
    pub fn required(self) -> Option<T> {
        if self.value.is_none() {
            self.reader.record_problem(self.path, String::new(), "is missing", &self.example);
            return None;
        }
        self.optional()
    }

    /// Returns the value if it is present and valid. An invalid value is recorded as a problem.
    pub fn optional(self) -> Option<T> {
        let value = self.value.as_ref()?;
        let report = |reason: InvalidValue| {
            self.reader.record_problem(self.path, display_value(value), reason.0, &self.example);
        };
        (self.parse)(value).map_err(report).ok()
    }

    /// Returns the value, or `default` if it is absent or invalid. An invalid value is still recorded as a problem.
    pub fn default(self, default: T) -> T {
        self.optional().unwrap_or(default)
    }
}

fn join(path: &str, key: &str) -> String {
    match (path, key) {
        ("", key) => key.to_owned(),
        (path, "") => path.to_owned(),
        (path, key) => format!("{path}.{key}"),
    }
}

fn display_value(value: &Value) -> String {
    let text = match value {
        Value::String(text) => format!("'{text}'"),
        Value::Mapping(_) => "a mapping".into(),
        Value::Sequence(_) => "a list".into(),
        other => serde_yaml_ng::to_string(other).unwrap_or_default().trim_end().to_owned(),
    };
    if text.chars().count() <= SHOWN_CHARS_MAX {
        return text;
    }
    text.chars().take(SHOWN_CHARS_MAX).chain(['…']).collect()
}

#[cfg(test)]
mod tests;
