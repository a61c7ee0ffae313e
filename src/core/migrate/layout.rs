//! Reads bincode into a tree with named fields, as `layouts.txt` describes it.

use super::MigrateError;
use crate::types::position::Hash;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::str::SplitWhitespace;
use std::sync::LazyLock;

/// A restore's part holds records, which nest about this deep.
const DEPTH_MAX: usize = 32;

/// A primitive, a container with the types of its items, or the name of a layout.
struct Type(&'static str, Vec<Type>);

struct Layout {
    is_enum: bool,
    /// The fields or the variants.
    members: Vec<(&'static str, Option<Type>)>,
}

static LAYOUTS: LazyLock<BTreeMap<&str, Layout>> = LazyLock::new(|| {
    let member = |text: &'static str| {
        let mut words = text.split_whitespace();
        Some((words.next()?, parse_type(&mut words)))
    };
    let layout = |line: &'static str| {
        let (name, members) = line.split_once([':', '='])?;
        let members = members.split([',', '|']).filter_map(member).collect();
        Some((name.trim(), Layout { is_enum: line.contains('='), members }))
    };
    include_str!("layouts.txt")
        .lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(layout)
        .collect()
});

pub(super) struct Reader<'a> {
    rest: &'a [u8],
    depth: usize,
    /// The bytes of the last worker's report, to which a later renewal's changes apply.
    pub report: &'a [u8],
}

impl<'a> Reader<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes, depth: 0, report: &[] }
    }

    /// Reads a value that fills the input.
    pub fn whole(&mut self, layout: &str) -> Result<Value, MigrateError> {
        let value = self.named(layout);
        self.finish(layout, value)
    }

    /// Reads an enum that fills the input, and whose variant is given by a tag of `width` bytes that counts from 1.
    pub fn tagged(&mut self, layout: &str, width: usize) -> Result<Value, MigrateError> {
        let value = self
            .number(width)
            .and_then(|tag| self.variant(LAYOUTS.get(layout)?, tag.checked_sub(1)?));
        self.finish(layout, value)
    }

    fn finish(&self, layout: &str, value: Option<Value>) -> Result<Value, MigrateError> {
        value
            .filter(|_| self.rest.is_empty())
            .ok_or_else(|| MigrateError::Layout(layout.to_owned()))
    }

    fn read(&mut self, Type(name, items): &Type) -> Option<Value> {
        Some(match (*name, &items[..]) {
            ("bool", _) => json!(self.number(1)? == 1),
            ("u8", _) => json!(self.number(1)?),
            ("u32", _) => json!(self.number(4)?),
            ("u64", _) => json!(self.number(8)?),
            ("i64", _) => json!(self.number(8)?.cast_signed()),
            ("hash", _) => json!(Hash(self.bytes(32)?.try_into().ok()?)),
            ("text", _) => {
                let length = self.number(8)?;
                json!(str::from_utf8(self.bytes(length)?).ok()?)
            }
            ("rest", _) => self.bytes(self.rest.len() as u64).map(|_| Value::Null)?,
            ("option", [item]) => match self.number(1)? {
                0 => Value::Null,
                _ => self.read(item)?,
            },
            ("list", [item]) => {
                (0..self.number(8)?).map(|_| self.read(item)).collect::<Option<_>>()?
            }
            ("map", [key, item]) => {
                let count = self.number(8)?;
                let entry = |_| Some((self.read(key)?.as_str()?.to_owned(), self.read(item)?));
                Value::Object((0..count).map(entry).collect::<Option<_>>()?)
            }
            ("pair" | "triple", _) => {
                items.iter().map(|item| self.read(item)).collect::<Option<_>>()?
            }
            _ => self.named(name)?,
        })
    }

    fn named(&mut self, name: &str) -> Option<Value> {
        let (layout, start) = (LAYOUTS.get(name).filter(|_| self.depth < DEPTH_MAX)?, self.rest);
        self.depth += 1;
        let value = match layout.is_enum {
            true => self.number(4).and_then(|index| self.variant(layout, index))?,
            false => Value::Object(self.fields(name, layout)?),
        };
        self.depth -= 1;
        if name == "WorkerReport" {
            self.report = &start[..start.len() - self.rest.len()];
        }
        Some(value)
    }

    fn variant(&mut self, layout: &Layout, index: u64) -> Option<Value> {
        Some(match layout.members.get(usize::try_from(index).ok()?)? {
            (name, None) => json!(name),
            (name, Some(content)) => json!({ *name: self.read(content)? }),
        })
    }

    /// Reads a struct. Flag bits say which of the later fields a configuration and a listing have.
    fn fields(&mut self, name: &str, layout: &Layout) -> Option<Map<String, Value>> {
        let (mut fields, mut flags) = (Map::new(), 0);
        for (field, content) in &layout.members {
            let has = |flags: u64, bit: u32| flags >> bit & 1 == 1;
            let value = match (name, *field, content.as_ref()?) {
                ("ClusterConfig", "version", _) => {
                    flags = self.number(8)?;
                    json!(flags << 4 >> 4)
                }
                ("ClusterConfig", "market", _) if !has(flags, 63) => continue,
                ("ClusterConfig", "services", _) if !has(flags, 62) => continue,
                ("ClusterConfig", "detection", _) if !has(flags, 61) => continue,
                ("ClusterConfig", "retention", _) if !has(flags, 60) => continue,
                ("Listing", "quotes", _) => {
                    flags = self.number(1)?;
                    json!(has(flags, 0))
                }
                ("Listing", "liquidity", _) => json!(has(flags, 1)),
                ("Listing", "rule", _) if !has(flags, 2) => continue,
                ("Listing", "lookback", _) if !has(flags, 3) => continue,
                ("Listing", "rule" | "lookback", Type(_, present)) => {
                    self.read(present.first()?)?
                }
                (.., content) => self.read(content)?,
            };
            fields.insert((*field).to_owned(), value);
        }
        Some(fields)
    }

    fn number(&mut self, width: usize) -> Option<u64> {
        Some(
            self.bytes(width as u64)?
                .iter()
                .rev()
                .fold(0, |number, byte| number << 8 | u64::from(*byte)),
        )
    }

    fn bytes(&mut self, count: u64) -> Option<&'a [u8]> {
        self.rest.split_off(..usize::try_from(count).ok()?)
    }
}

/// Calls `change` with each struct in a value of the layout `name`, innermost first.
pub(super) fn visit(name: &str, value: &mut Value, change: fn(&str, &mut Map<String, Value>)) {
    let (Some(layout), Some(fields)) = (LAYOUTS.get(name), value.as_object_mut()) else { return };
    for (field, content) in &layout.members {
        if let (Some(content), Some(value)) = (content, fields.get_mut(*field)) {
            visit_type(content, value, change);
        }
    }
    change(name, fields);
}

fn visit_type(
    Type(name, items): &Type,
    value: &mut Value,
    change: fn(&str, &mut Map<String, Value>),
) {
    match (*name, &items[..], value) {
        ("option", [item], value) => visit_type(item, value, change),
        ("list", [item], Value::Array(values)) => {
            values.iter_mut().for_each(|it| visit_type(item, it, change))
        }
        ("map", [_, item], Value::Object(values)) => {
            values.values_mut().for_each(|it| visit_type(item, it, change))
        }
        (name, _, value) => visit(name, value, change),
    }
}

fn parse_type(words: &mut SplitWhitespace<'static>) -> Option<Type> {
    let name = words.next()?;
    let items = match name {
        "option" | "list" => 1,
        "map" | "pair" => 2,
        "triple" => 3,
        _ => 0,
    };
    Some(Type(name, (0..items).filter_map(|_| parse_type(words)).collect()))
}
