//! Settings: a YAML file as somebody wrote it, read into checked values.
//!
//! A [`Reader`] stands at one mapping of the file. Each setting is asked for by key and kind;
//! whatever is wrong is noted, and reading goes on, so that one run names *every* problem with its
//! key, its value, the reason and an example. [`Reader::build`] hands the result over only if
//! there was none, and refuses keys that nobody asked for: a misspelt key is never a default.
//!
//! ```ignore
//! Reader::parse("node.yaml", text)?.build(|r| {
//!     let listen = r.map("listen");
//!     let region = r.string("region").example("us-east-1").required();
//!     let api = listen.parsed("api").example("127.0.0.1:7400").default(API_DEFAULT);
//!     Some(Settings { region: region?, api })
//! })
//! ```
//! Ask for everything first and put it together with `?` last, as here: what was never asked for
//! would be reported as unknown.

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

use crate::telemetry::{self, Format};

pub use address::{parse_address, parse_endpoint, parse_listen};
pub use market::{read_listing, read_symbol_maps};
pub use units::{
    parse_duration, parse_past_time, parse_seconds, parse_size, show_duration, show_size,
};

mod address;
mod document;
mod fields;
mod market;
mod units;
mod unknown;

/// A value is shown to whoever made the mistake, not archived.
const SHOWN_CHARS_MAX: usize = 60;
/// In a path's place, as elsewhere.
const STANDARD_INPUT: &str = "-";

/// One thing that is wrong with a settings file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Where: `listen.api`, `regions[2].name`.
    pub key: String,
    /// What stands there; empty when nothing does.
    pub value: String,
    pub reason: String,
    pub example: String,
}

impl fmt::Display for Problem {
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

/// Everything that is wrong with one file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problems {
    pub file: String,
    pub list: Vec<Problem>,
}

impl Problems {
    /// One that no key stands for.
    pub fn of_all(file: &str, reason: String) -> Self {
        let (key, value, example) = ("(the whole file)".into(), String::new(), String::new());
        Self { file: file.to_owned(), list: vec![Problem { key, value, reason, example }] }
    }
}

impl fmt::Display for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = self.list.len();
        let noun = if count == 1 { "problem" } else { "problems" };
        write!(f, "{}: {count} {noun}", self.file)?;
        for problem in &self.list {
            write!(f, "\n  {problem}")?;
        }
        Ok(())
    }
}

impl std::error::Error for Problems {}

#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error("cannot read settings {path}")]
    Unreadable { path: PathBuf, source: std::io::Error },
    #[error("{0}")]
    Wrong(Problems),
}

impl From<Problems> for SettingsError {
    fn from(problems: Problems) -> Self {
        Self::Wrong(problems)
    }
}

/// The one line of a file that holds what is told to nobody: a token, or a URL that is one. More is refused:
/// a key that a driver was pointed at by mistake or otherwise goes nowhere.
///
/// # Errors
/// Why it cannot be used, with its path.
pub fn secret(path: &str) -> Result<String, String> {
    let text = std::fs::read_to_string(path).map_err(|e| format!("cannot read {path}: {e}"))?;
    match text.trim() {
        line if line.is_empty() || line.contains('\n') => Err(format!("{path} must hold one line")),
        line => Ok(line.to_owned()),
    }
}

/// What the readers of one file share.
struct Notes {
    file: String,
    problems: Vec<Problem>,
    /// Each key somebody asked for; `true` where its inside was asked for key by key.
    asked: BTreeMap<String, bool>,
}

/// One mapping of a settings file.
pub struct Reader {
    /// `None` where the file has no such mapping: every required key in it is then missing.
    value: Option<Value>,
    path: String,
    notes: Rc<RefCell<Notes>>,
}

impl Reader {
    /// A file, or standard input for `-`.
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

    /// A file's content, in whichever Unicode encoding it was saved.
    pub fn decode(file: &str, bytes: &[u8]) -> Result<Reader, Problems> {
        let text = document::decode(bytes).map_err(|reason| Problems::of_all(file, reason))?;
        Self::parse(file, &text)
    }

    /// `file` is what problems name it by.
    pub fn parse(file: &str, text: &str) -> Result<Reader, Problems> {
        let broken = |reason: String| Problems::of_all(file, reason);
        match document::parse(text).map_err(broken)? {
            value @ (Value::Mapping(_) | Value::Null) => Ok(Self::new(file, value)),
            _ => Err(broken("must be a mapping of keys to values".into())),
        }
    }

    pub fn new(file: &str, value: Value) -> Reader {
        let notes =
            Notes { file: file.to_owned(), problems: Vec::new(), asked: BTreeMap::default() };
        Reader { value: Some(value), path: String::new(), notes: Rc::new(RefCell::new(notes)) }
    }

    /// The checked result, or every problem noted on the way and every key nobody asked for.
    pub fn build<T>(self, read: impl FnOnce(&Reader) -> Option<T>) -> Result<T, Problems> {
        let made = read(&self);
        let mut unknown = Vec::new();
        if let Some(value) = &self.value {
            unknown::unknown_keys(value, &self.path, &self.notes.borrow().asked, &mut unknown);
        }
        let mut notes = self.notes.borrow_mut();
        notes.problems.extend(unknown);
        match made {
            Some(made) if notes.problems.is_empty() => Ok(made),
            _ => Err(Problems {
                file: notes.file.clone(),
                list: std::mem::take(&mut notes.problems),
            }),
        }
    }

    /// Whether something stands there; a key with nothing behind it counts as absent, and is known.
    pub fn has(&self, key: &str) -> bool {
        self.ask(&self.join(key), false);
        self.peek(key).is_some()
    }

    /// Refuses a key with nothing behind it where the absent one protects less than whoever wrote the line
    /// had in mind; `lost` says what would follow.
    pub fn never_empty(&self, key: &str, lost: &str) {
        let value = self.value.as_ref().and_then(|value| value.get(key));
        if value.is_some_and(Value::is_null) {
            let reason =
                format!("is empty, and {lost}: write a value, or remove the line if that is meant");
            self.note(self.join(key), String::new(), reason, "");
        }
    }

    pub fn string(&self, key: &str) -> Field<'_, String> {
        self.field(key, fields::text)
    }

    pub fn path(&self, key: &str) -> Field<'_, PathBuf> {
        self.string(key).map(fields::path)
    }

    /// `host:port` where others reach a process, in the one form that is dialled.
    pub fn address(&self, key: &str) -> Field<'_, String> {
        self.string(key).map(|text| parse_address(&text))
    }

    /// An address of this machine to listen on.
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
            let field =
                field.check(|filter| telemetry::targets(filter).err().map(|it| it.to_string()));
            field.default("info".to_owned())
        };
        let is_json = self.bool("log_json").example("true").default(false);
        if !self.is_mapping("log") {
            return (filter(self, "log"), is_json);
        }
        let log = self.map("log");
        let format = log.parsed::<Format>("format").example("text").optional();
        (filter(&log, "level"), format.map_or(is_json, |format| format == Format::Json))
    }

    pub fn bool(&self, key: &str) -> Field<'_, bool> {
        self.field(key, fields::parse_bool)
    }

    pub fn integer(&self, key: &str) -> Field<'_, u64> {
        self.field(key, fields::parse_integer)
    }

    /// A whole number of four bytes.
    pub fn count(&self, key: &str) -> Field<'_, u32> {
        self.integer(key).map(|number| {
            u32::try_from(number).map_err(|_| format!("must be at most {}", u32::MAX))
        })
    }

    pub fn number(&self, key: &str) -> Field<'_, f64> {
        self.field(key, fields::number)
    }

    /// `60s`, `500ms`, `30m`, `24h`, `7d`.
    pub fn duration(&self, key: &str) -> Field<'_, Duration> {
        self.field(key, fields::duration).example("60s")
    }

    /// `64MiB`, `8GiB`, `512B`: bytes.
    pub fn size(&self, key: &str) -> Field<'_, u64> {
        self.field(key, fields::size).example("64MiB")
    }

    /// Anything that reads itself from text: addresses, regions, enums.
    pub fn parsed<T>(&self, key: &str) -> Field<'_, T>
    where
        T: FromStr + 'static,
        T::Err: fmt::Display,
    {
        self.field(key, fields::scalar::<T>)
    }

    /// A list of values that read themselves from text; absent is the same as empty.
    pub fn parsed_list<T>(&self, key: &str) -> Vec<T>
    where
        T: FromStr + 'static,
        T::Err: fmt::Display,
    {
        self.items(key)
            .into_iter()
            .filter_map(|(path, value)| match fields::scalar::<T>(&value) {
                Ok(made) => Some(made),
                Err(reason) => {
                    self.note(path, shown(&value), reason, "");
                    None
                }
            })
            .collect()
    }

    pub fn strings(&self, key: &str) -> Vec<String> {
        self.parsed_list(key)
    }

    /// The mapping under `key`. Absent: a reader in which every key is absent.
    pub fn map(&self, key: &str) -> Reader {
        let path = self.join(key);
        self.ask(&path, true);
        let value = match self.peek(key) {
            Some(value @ Value::Mapping(_)) => Some(value.clone()),
            Some(other) => {
                self.note(path.clone(), shown(other), "must be a mapping of keys to values", "");
                None
            }
            None => None,
        };
        Reader { value, path, notes: Rc::clone(&self.notes) }
    }

    /// Like [`Reader::map`], or `None` when the file does not have it.
    pub fn optional_map(&self, key: &str) -> Option<Reader> {
        self.has(key).then(|| self.map(key))
    }

    /// A list of mappings; absent is the same as empty.
    pub fn maps(&self, key: &str) -> Vec<Reader> {
        self.items(key).into_iter().map(|(path, value)| self.inside(path, value)).collect()
    }

    /// Returns the sections of a mapping whose keys the user chose, in the order of the file.
    pub fn entries(&self, key: &str) -> Vec<(String, Reader)> {
        let map = self.map(key);
        let section = |(name, value): (&str, &Value)| {
            let path = map.join(name);
            map.ask(&path, true);
            (name.to_owned(), map.inside(path, value.clone()))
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
                self.note(self.path.clone(), shown(name), "a key must be text", "");
            }
            Some((name.as_str()?, value))
        })
    }

    /// All that stands here, for what is known by its whole shape.
    pub fn raw(&self) -> Option<&Value> {
        self.value.as_ref()
    }

    /// Notes a problem that only shows when several settings are seen together.
    pub fn problem(&self, key: &str, reason: impl Into<String>, example: &str) {
        let value = self.peek(key).map(shown).unwrap_or_default();
        self.note(self.join(key), value, reason, example);
    }

    /// The file's name in problems.
    pub fn file(&self) -> String {
        self.notes.borrow().file.clone()
    }

    fn inside(&self, path: String, value: Value) -> Reader {
        let value = match value {
            Value::Mapping(_) => Some(value),
            Value::Null => None,
            other => {
                self.note(path.clone(), shown(&other), "must be a mapping of keys to values", "");
                None
            }
        };
        Reader { value, path, notes: Rc::clone(&self.notes) }
    }

    fn items(&self, key: &str) -> Vec<(String, Value)> {
        let path = self.join(key);
        self.ask(&path, true);
        match self.peek(key) {
            None => Vec::new(),
            Some(Value::Sequence(items)) => items
                .iter()
                .enumerate()
                .map(|(at, value)| {
                    let path = format!("{path}[{at}]");
                    self.ask(&path, true);
                    (path, value.clone())
                })
                .collect(),
            Some(other) => {
                self.note(path, shown(other), "must be a list", "");
                Vec::new()
            }
        }
    }

    fn field<T>(
        &self,
        key: &str,
        parse: impl Fn(&Value) -> Result<T, String> + 'static,
    ) -> Field<'_, T> {
        let path = self.join(key);
        self.ask(&path, false);
        Field {
            reader: self,
            value: self.peek(key).cloned(),
            path,
            example: String::new(),
            secret: false,
            parse: Box::new(parse),
        }
    }

    /// A key written with nothing behind it counts as absent.
    fn peek(&self, key: &str) -> Option<&Value> {
        self.value.as_ref()?.get(key).filter(|value| !value.is_null())
    }

    fn join(&self, key: &str) -> String {
        join(&self.path, key)
    }

    fn ask(&self, path: &str, opened: bool) {
        let mut notes = self.notes.borrow_mut();
        *notes.asked.entry(path.to_owned()).or_default() |= opened;
    }

    fn note(&self, key: String, value: String, reason: impl Into<String>, example: &str) {
        let problem = Problem { key, value, reason: reason.into(), example: example.to_owned() };
        let mut notes = self.notes.borrow_mut();
        if !notes.problems.contains(&problem) {
            notes.problems.push(problem);
        }
    }
}

type Parse<T> = Box<dyn Fn(&Value) -> Result<T, String>>;

/// One setting, not yet read. Ends with [`required`](Field::required),
/// [`optional`](Field::optional) or [`default`](Field::default).
#[must_use = "a setting is read by `required`, `optional` or `default`"]
pub struct Field<'r, T> {
    reader: &'r Reader,
    path: String,
    value: Option<Value>,
    example: String,
    secret: bool,
    parse: Parse<T>,
}

impl<T: 'static> Field<'_, T> {
    /// Shown with each problem of this setting.
    pub fn example(mut self, example: &str) -> Self {
        self.example = example.to_owned();
        self
    }

    /// Keeps the value out of messages.
    pub fn secret(mut self) -> Self {
        self.secret = true;
        self
    }

    /// Refuses values for which `refuse` gives a reason.
    pub fn check(self, refuse: impl Fn(&T) -> Option<String> + 'static) -> Self {
        self.map(move |value| match refuse(&value) {
            Some(reason) => Err(reason),
            None => Ok(value),
        })
    }
}

impl<'r, T: 'static> Field<'r, T> {
    /// Turns the value into what the program works with.
    pub fn map<U>(self, turn: impl Fn(T) -> Result<U, String> + 'static) -> Field<'r, U> {
        let Field { reader, path, value, example, secret, parse } = self;
        Field {
            reader,
            path,
            value,
            example,
            secret,
            parse: Box::new(move |value| parse(value).and_then(&turn)),
        }
    }

    /// The value; `None` means that a problem was noted.
    pub fn required(self) -> Option<T> {
        if self.value.is_none() {
            self.reader.note(self.path, String::new(), "is missing", &self.example);
            return None;
        }
        self.optional()
    }

    /// The value where there is a good one.
    pub fn optional(self) -> Option<T> {
        let value = self.value.as_ref()?;
        match (self.parse)(value) {
            Ok(made) => Some(made),
            Err(reason) => {
                let value = if self.secret { "(not shown)".to_owned() } else { shown(value) };
                self.reader.note(self.path, value, reason, &self.example);
                None
            }
        }
    }

    /// The value, or `default` when there is none. A wrong value is noted all the same.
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

fn shown(value: &Value) -> String {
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
