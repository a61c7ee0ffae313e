//! Tests the shipped settings files as users, editors and template engines might save them. Each variant must parse to
//! the same settings, or be rejected with a message that names the cause.

use crate::deployment_folder::{DeploymentFolder, EAST_BUNDLE};
use cryptorun_control::settings::{cluster_of, node_of, sources_of};
use cryptorun_platform::settings::{Reader, SettingsProblems};
use cryptorun_worker::app::settings::read_worker_from;
use serde_yaml_ng::{Mapping, Value};
use std::path::Path;

/// Parses a settings file into text that can be compared.
type ParseToText = fn(Reader) -> Result<String, SettingsProblems>;

const FILES: [(&str, &str, ParseToText); 4] = [
    ("node.yaml", include_str!("../../config/node.yaml"), |file| {
        node_of(file, Path::new("node.yaml")).map(|read| format!("{read:#?}"))
    }),
    ("worker.yaml", include_str!("../../config/worker.yaml"), |file| {
        read_worker_from(file, Path::new("worker.yaml")).map(|read| format!("{read:#?}"))
    }),
    ("cluster.yaml", include_str!("../../config/cluster.yaml"), |file| {
        cluster_of(file, None).map(|read| format!("{read:#?}"))
    }),
    ("data_sources.yaml", include_str!("../../config/data_sources.yaml"), |file| {
        sources_of(file).map(|read| format!("{read:#?}"))
    }),
];

fn read(name: &str, bytes: &[u8], parse: ParseToText) -> Result<String, String> {
    Reader::decode(name, bytes).and_then(parse).map_err(|problems| problems.to_string())
}

/// Transforms each line with `line`, and terminates it with `end`.
fn map_lines(text: &str, end: &str, line: impl Fn(&str) -> String) -> Vec<u8> {
    text.lines().map(|text| line(text) + end).collect::<String>().into_bytes()
}

fn to_utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(unit).collect()
}

/// Parses YAML and transforms each scalar with `transform`, which also receives the enclosing key.
fn map_values(text: &str, transform: &dyn Fn(&str, &str) -> Option<String>) -> Value {
    fn walk(key: &str, value: Value, transform: &dyn Fn(&str, &str) -> Option<String>) -> Value {
        match value {
            Value::Mapping(entries) => {
                let entries = entries.into_iter().map(|(name, value)| {
                    let turned = walk(name.as_str().unwrap_or_default(), value, transform);
                    (name, turned)
                });
                Value::Mapping(entries.collect::<Mapping>())
            }
            Value::Sequence(items) => {
                Value::Sequence(items.into_iter().map(|item| walk(key, item, transform)).collect())
            }
            Value::String(text) => Value::String(transform(key, &text).unwrap_or(text)),
            Value::Number(_) | Value::Bool(_) => {
                let text = serde_yaml_ng::to_string(&value).unwrap_or_default();
                transform(key, text.trim()).map_or(value, Value::String)
            }
            other => other,
        }
    }
    walk("", serde_yaml_ng::from_str(text).unwrap(), transform)
}

/// Splits a value such as `45s` into its number and unit. Returns `None` for other values.
fn split_unit(text: &str) -> Option<(&str, &str)> {
    let at = text.find(|c: char| !c.is_ascii_digit()).filter(|at| *at > 0)?;
    let (number, unit) = text.split_at(at);
    let known = ["ms", "s", "m", "h", "d", "B", "KiB", "MiB", "GiB", "TiB"];
    known.contains(&unit).then_some((number, unit))
}

/// Keys whose values are keywords rather than user-chosen names.
const KEYWORD_KEYS: [&str; 8] = [
    "profile",
    "role",
    "roles",
    "tier",
    "mode",
    "partition_writes",
    "format",
    "conflict_resolution",
];

fn equivalent_forms(text: &str) -> Vec<(&'static str, Vec<u8>)> {
    let yaml = |value: Value| serde_yaml_ng::to_string(&value).unwrap().into_bytes();
    let respelled = |spell: fn(&str, &str) -> String| {
        yaml(map_values(text, &|_, value| {
            split_unit(value).map(|(number, unit)| spell(number, unit))
        }))
    };
    vec![
        ("with a byte-order mark", [b"\xEF\xBB\xBF", text.as_bytes()].concat()),
        (
            "in UTF-16 as Windows saves it",
            [b"\xFF\xFE", &*to_utf16(text, u16::to_le_bytes)].concat(),
        ),
        ("in UTF-16, big end first", [b"\xFE\xFF", &*to_utf16(text, u16::to_be_bytes)].concat()),
        ("with CRLF", map_lines(text, "\r\n", str::to_owned)),
        ("with CR", map_lines(text, "\r", str::to_owned)),
        ("without an end of its last line", text.trim_end().as_bytes().to_vec()),
        ("with blanks after each line", map_lines(text, "\n", |line| format!("{line} \t"))),
        ("with empty lines between", map_lines(text, "\n\n", str::to_owned)),
        ("as a document of several", format!("---\n{text}\n...\n---\n").into_bytes()),
        ("written by a program", yaml(map_values(text, &|_, _| None))),
        ("with every value quoted", yaml(map_values(text, &|_, value| Some(value.to_owned())))),
        (
            "with blanks in its quotes",
            yaml(map_values(text, &|_, value| Some(format!(" {value} ")))),
        ),
        ("as JSON", serde_json::to_vec_pretty(&map_values(text, &|_, _| None)).unwrap()),
        ("with a blank before units", respelled(|number, unit| format!("{number} {unit}"))),
        (
            "with units in small letters",
            respelled(|number, unit| format!("{number}{}", unit.to_lowercase())),
        ),
        ("with fractions", respelled(|number, unit| format!("{number}.0{unit}"))),
        (
            "with words in capitals",
            yaml(map_values(text, &|key, value| {
                KEYWORD_KEYS.contains(&key).then(|| value.to_uppercase())
            })),
        ),
        (
            "with yes and no",
            yaml(map_values(text, &|_, value| match value {
                "true" => Some("Yes".to_owned()),
                "false" => Some("No".to_owned()),
                _ => None,
            })),
        ),
    ]
}

#[test]
fn a_deployment_file_saved_in_other_forms_renders_the_same_cluster() {
    let site = DeploymentFolder::new();
    site.append(
        "deploy.yaml",
        "certificates: { lifetime: 90d }\nlimits: { detection: 45s }\nquotes: true\n",
    );
    let rendered = || {
        site.run_ok("deploy render");
        let cluster = read("cluster.yaml", site.read("deploy/cluster.yaml").as_bytes(), FILES[2].2);
        (cluster.unwrap(), site.read(&format!("{EAST_BUNDLE}/node.yaml")))
    };
    let good = rendered();
    for (form, bytes) in equivalent_forms(&site.read("deploy.yaml")) {
        std::fs::write(site.path("deploy.yaml"), bytes).unwrap();
        assert_eq!(rendered(), good, "{form}");
    }
}

#[test]
fn shipped_files_parse_identically_in_equivalent_forms() {
    for (name, text, parse) in FILES {
        let good = read(name, text.as_bytes(), parse).unwrap();
        for (form, bytes) in equivalent_forms(text) {
            assert_eq!(read(name, &bytes, parse).as_ref(), Ok(&good), "{name} {form}");
        }
    }
}

#[test]
fn malformed_files_are_rejected_with_their_cause() {
    for (name, text, parse) in FILES {
        let indented = |by: &str| map_lines(text, "\n", |line| line.replace("  ", by));
        let no_unit = yaml_without_units(text);
        for (form, bytes, cause) in [
            ("indented by tabs", indented("\t"), "indented by a tab"),
            ("indented by hard spaces", indented("\u{a0}\u{a0}"), "only looks like a space"),
            ("without units", no_unit, "one of"),
            ("in typographic quotes", text.replace('"', "”").into_bytes(), "typographic quotes"),
            (
                "in a code page",
                map_lines(&format!("# \u{b7}\n{text}"), "\n", str::to_owned),
                "UTF-8",
            ),
        ] {
            // Encode `·` as a single byte, as in Windows-1252.
            let bytes = match form {
                "in a code page" => {
                    String::from_utf8(bytes).unwrap().chars().map(|c| c as u8).collect()
                }
                _ => bytes,
            };
            match read(name, &bytes, parse) {
                Ok(read_all) => {
                    assert_eq!(Ok(read_all), read(name, text.as_bytes(), parse), "{name} {form}")
                }
                Err(message) => assert!(message.contains(cause), "{name} {form}: {message}"),
            }
        }
    }
}

fn yaml_without_units(text: &str) -> Vec<u8> {
    let value =
        map_values(text, &|_, value| split_unit(value).map(|(number, _)| number.to_owned()));
    serde_yaml_ng::to_string(&value).unwrap().into_bytes()
}
