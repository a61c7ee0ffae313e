//! Tests that the program's own parser accepts every command that the program prints as advice.
//!
//! The commands are extracted from the source's string literals, so advice that no other test triggers is covered too.

use crate::program::run;
use clap::error::{ContextKind, ErrorKind};
use clap::{CommandFactory, Parser};
use std::path::{Path, PathBuf};

/// Sample values to try for each placeholder.
const SAMPLES: [&str; 10] = [
    "warm/global",
    "us-east-1",
    "P-1",
    "R-1",
    "0000000000000000000000000000000000000000000000000000000000000000",
    "1",
    "1h",
    "I-3f9a1c27e0",
    "2025-01-01T00:00:00Z/2025-01-01T06:00:00Z",
    "spiffe://cryptorun/cryptorun/prod/person/any/ben",
];
const PLACEHOLDER: &str = "…";
/// Strings that follow the word `cryptorun` and so look like commands, but are really the header lines of text that is
/// hashed.
const FORMAT_TAGS: [&str; 3] = ["audit 1", "audit checkpoint 1", "worker key 1"];

#[derive(Parser)]
enum Grammar {
    #[command(flatten)]
    Client(Box<cryptorun_cli::Verb>),
    Lease(Box<cryptorun_cli::commands::lease::LeaseArgs>),
    User(Box<cryptorun_admin::users::UserArgs>),
    Pki(Box<cryptorun_admin::pki::PkiArgs>),
    Start(Box<cryptorun_admin::start::StartArgs>),
}

#[test]
fn every_printed_command_parses() {
    let (help, mut grammar) = (run(&["--help"]).stdout, Grammar::command());
    let is_verb = |word: &str| help.lines().any(|line| line.starts_with(&format!("  {word} ")));
    let (mut count, mut wrong) = (0, Vec::new());
    for file in source_files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src")) {
        for words in extract_commands(&std::fs::read_to_string(&file).unwrap()) {
            if words.first().is_some_and(|word| is_verb(word))
                && !FORMAT_TAGS.contains(&words.join(" ").as_str())
            {
                count += 1;
                let error = parse(&mut grammar, &words).err();
                wrong
                    .extend(error.map(|reason| format!("{}: {words:?}: {reason}", file.display())));
            }
        }
    }
    assert!(count > 100, "only {count} commands were found");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn invalid_advice_is_detected() {
    let accepts =
        |source: &str| parse(&mut Grammar::command(), &extract_commands(source)[0]).is_ok();
    assert!(accepts("\"move it: cryptorun replication failover --tier {scope} \\\n --to REGION\""));
    for wrong in [
        "\"move it: cryptorun replication failover --tier {scope} \\\n --target REGION\"",
        "\"run: cryptorun replication explain --target {to}\"",
        "\"run `cryptorun pki refresh`\"",
    ] {
        assert!(!accepts(wrong), "{wrong}");
    }
}

pub fn source_files(folder: &Path) -> Vec<PathBuf> {
    let paths = folder.read_dir().unwrap().map(|entry| entry.unwrap().path());
    let product = paths.filter(|path| path.file_stem().is_some_and(|it| it != "tests"));
    let all = product.flat_map(|path| if path.is_dir() { source_files(&path) } else { vec![path] });
    all.filter(|path| path.extension().is_some_and(|it| it == "rs")).collect()
}

/// Returns the words after each `cryptorun` that follows a colon, a comma or a backtick, or begins a literal.
fn extract_commands(source: &str) -> Vec<Vec<String>> {
    let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let lines = product.lines().map(str::trim_start).filter(|line| !line.starts_with("//"));
    let joined = lines.map(|line| line.strip_suffix('\\').map_or(format!("{line}\n"), Into::into));
    let text = joined.collect::<String>().replace("\\\"", "").replace("\\x20", " ");
    let command = |(at, name): (usize, &str)| {
        let before = text[..at].trim_end();
        let is_advice = before.ends_with([':', ',', '`', '"']) || before.ends_with("see");
        let rest = text[at + name.len()..].split(['"', '`', ',', ';', '\\', '>', '·']).next()?;
        (is_advice && !before.ends_with("warning:"))
            .then(|| rest.split_whitespace().map(normalize_word).collect())
    };
    text.match_indices("cryptorun ").filter_map(command).collect()
}

/// Replaces a value such as `{scope}` or `REGION` with the placeholder. Strips a `{…}` suffix from a word, since it
/// stands for optional arguments.
fn normalize_word(written: &str) -> String {
    let is_value = written.starts_with(|c: char| c == '{' || c.is_ascii_uppercase());
    if is_value { PLACEHOLDER } else { written.split('{').next().unwrap() }.to_owned()
}

fn parse(grammar: &mut clap::Command, words: &[String]) -> Result<(), String> {
    if grammar.find_subcommand(&words[0]).is_none() {
        // This subcommand is not in the client's grammar, so run the real binary. `--help` makes the binary exit after
        // parsing.
        let words: Vec<&str> = words.iter().map(String::as_str).chain(["--help"]).collect();
        let output = run(&words);
        return if output.code == 0 { Ok(()) } else { Err(output.stderr) };
    }
    let mut line: Vec<&str> =
        ["cryptorun"].into_iter().chain(words.iter().map(String::as_str)).collect();
    // If a printed command ends in two placeholders, the last placeholder stands for any further arguments.
    let is_abridged = line.ends_with(&[PLACEHOLDER; 2]);
    if is_abridged {
        line.pop();
    }
    let is_name = line.iter().all(|it| *it != PLACEHOLDER && !it.starts_with('-'));
    let open: Vec<usize> = (0..line.len()).filter(|at| line[*at] == PLACEHOLDER).collect();
    let mut first_error = None;
    for choice in 0..SAMPLES.len().pow(open.len() as u32) {
        for (digit, at) in (0..).zip(&open) {
            line[*at] = SAMPLES[choice / SAMPLES.len().pow(digit) % SAMPLES.len()];
        }
        let Err(error) = grammar.try_get_matches_from_mut(&line) else { return Ok(()) };
        match error.kind() {
            ErrorKind::DisplayHelp => return Ok(()),
            // Printed advice that only names a command, or shortens its argument list, may omit required arguments.
            ErrorKind::MissingRequiredArgument
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
                if is_name || is_abridged =>
            {
                return Ok(());
            }
            // The subcommand itself is a placeholder.
            ErrorKind::InvalidSubcommand
                if error
                    .get(ContextKind::InvalidSubcommand)
                    .is_some_and(|it| it.to_string() == SAMPLES[0]) =>
            {
                return Ok(());
            }
            // Accept a missing value, because printed advice may end with just the name of an option.
            ErrorKind::InvalidValue
                if open.is_empty()
                    && error
                        .get(ContextKind::InvalidValue)
                        .is_some_and(|it| it.to_string().is_empty()) =>
            {
                return Ok(());
            }
            ErrorKind::ValueValidation | ErrorKind::InvalidValue => {
                first_error = first_error.or(Some(error))
            }
            _ => return Err(error.to_string()),
        }
    }
    Err(first_error.unwrap().to_string())
}
