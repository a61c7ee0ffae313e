//! Adds the context of `start`. No other context is replaced, and commands that go to another cluster keep going there.

use cryptorun_view::contexts::{
    BUNDLE_FILE, add_from_bundle, belongs_to_start, cannot_write, current_context_name,
    existing_context_path, make_current, read,
};
use cryptorun_view::failure::Failure;
use std::path::{Path, PathBuf};

/// The variables that take precedence over the current context.
const CLIENT_VARIABLES: [&str; 5] =
    ["CRYPTORUN_CONTEXT", "CRYPTORUN_ENDPOINTS", "CRYPTORUN_CA", "CRYPTORUN_CERT", "CRYPTORUN_KEY"];

/// Adds the bundle's context, and returns the option that a command needs to use it: none if it is the current one.
pub fn install(bundle: &Path) -> Result<String, Failure> {
    let file = bundle.join(BUNDLE_FILE);
    let file = file.canonicalize().map_err(cannot_write(&file))?;
    let wanted = read(&file)?.name;
    let is_taken =
        |name: &str| existing_context_path(name).is_ok() && target(name).as_ref() != Some(&file);
    let (mut name, mut number) = (wanted.clone(), 1);
    while is_taken(&name) {
        number += 1;
        name = format!("{wanted}-{number}");
    }
    add_from_bundle(&file, Some(name.clone()))?;

    let option = format!(" --context {name}");
    match current_context_name()?.filter(|current| *current != name) {
        Some(current) if target(&current).is_some_and(|it| !belongs_to_start(&it)) => {
            say!("the current context stays {current}; to switch: cryptorun context use {name}");
            return Ok(option);
        }
        Some(current) => say!("{}; it was {current}", make_current(&name)?),
        None => say!("{}", make_current(&name)?),
    }
    let is_set = |variable: &&str| std::env::var_os(variable).is_some_and(|it| !it.is_empty());
    Ok(if CLIENT_VARIABLES.iter().any(is_set) { option } else { String::new() })
}

/// Returns the file that holds a context, if it exists.
fn target(name: &str) -> Option<PathBuf> {
    existing_context_path(name).ok()?.canonicalize().ok()
}
