//! Checks that the top-level modules of `core` and of the worker import each other in one direction only.

use crate::printed_commands::source_files;
use proc_macro2::{Delimiter, TokenStream, TokenTree};
use std::path::Path;

/// The modules of `core`, lowest layer first. Each module may import only the modules listed before it, so there can be
/// no cycle.
const CORE_LAYERS: &[&str] = &["types", "model", "machine", "controller", "wire"];
const WORKER_LAYERS: &[&str] =
    &["run_blocking", "ingest", "storage", "replication", "scope", "tiers", "query", "api", "app"];

#[test]
fn layers_import_only_lower_layers() {
    for (folder, layers) in [("src/core", CORE_LAYERS), ("src/worker", WORKER_LAYERS)] {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
        let (mut checked, mut violations) = (0, Vec::new());
        for file in source_files(&root) {
            let module = file.strip_prefix(&root).unwrap().with_extension("");
            let module: Vec<_> = module.iter().map(|it| it.to_str().unwrap()).collect();
            if module != ["lib"] && !module.contains(&"testkit") {
                let source = std::fs::read_to_string(&file).unwrap();
                let upward = upward_imports(layers, &module, &source).into_iter();
                violations.extend(upward.map(|to| format!("{} imports {to}", file.display())));
                checked += 1;
            }
        }
        assert!(checked > 50, "only {checked} files were found in {folder}");
        assert!(violations.is_empty(), "{}", violations.join("\n"));
    }
}

#[test]
fn upward_import_is_found_in_every_spelling() {
    let upward = |source| upward_imports(CORE_LAYERS, &["model", "scope"], source);
    for source in [
        "use crate::wire::Status;",
        "use crate::{types::time, wire::{self, Status}};",
        "use super::super::wire;",
        "mod inner { fn f() -> super::super::super::wire::Status {} }",
        "fn f() { assert!(crate::wire::is_valid()); }",
        "#[cfg(test)] mod tests; use crate::wire;",
    ] {
        assert_eq!(upward(source), ["wire"], "{source}");
    }
    assert_eq!(upward("use crate::*;"), ["*"]);
    for source in ["use crate::types::wire;", "use super::wire;", "#[cfg(test)] use crate::wire;"] {
        assert!(upward(source).is_empty(), "{source}");
    }
}

/// Returns the top-level modules and other crate-root names that a module imports from outside its own layer and the
/// layers below it.
fn upward_imports(layers: &[&str], module: &[&str], source: &str) -> Vec<String> {
    let own = layers.iter().position(|layer| *layer == module[0]).expect("a listed layer");
    let mut names = root_names(source.parse().unwrap(), module.len());
    names.retain(|name| !layers[..=own].contains(&name.as_str()));
    names
}

/// Returns the first segment of each path that reaches the crate's root from `depth` modules below it.
fn root_names(source: TokenStream, depth: usize) -> Vec<String> {
    let tokens: Vec<TokenTree> = source.into_iter().collect();
    let is = |at: usize, text: &str| match tokens.get(at) {
        Some(TokenTree::Group(_)) | None => false,
        Some(token) => token.to_string() == text,
    };
    let starts_path = |at, word| is(at, word) && is(at + 1, ":") && is(at + 2, ":");
    let (mut names, mut is_test_item) = (Vec::new(), false);
    for (at, token) in tokens.iter().enumerate() {
        match token {
            TokenTree::Group(group) if is_test_item => {
                is_test_item = group.delimiter() != Delimiter::Brace;
            }
            _ if is_test_item => is_test_item = !is(at, ";") && !is(at, ","),
            TokenTree::Group(group)
                if group.delimiter() == Delimiter::Bracket
                    && group.to_string().replace(' ', "") == "[cfg(test)]" =>
            {
                is_test_item = true
            }
            TokenTree::Group(group) => {
                let is_module = at >= 2 && is(at - 2, "mod");
                names.extend(root_names(group.stream(), depth + usize::from(is_module)));
            }
            _ if starts_path(at, "crate") => names.extend(first_segments(&tokens[at + 3])),
            _ if (0..depth).all(|step| starts_path(at + 3 * step, "super")) => {
                names.extend(first_segments(&tokens[at + 3 * depth]));
            }
            _ => {}
        }
    }
    names
}

/// Returns the token itself if it is a name, or the first segment of each path if it is a `{...}` import list.
fn first_segments(token: &TokenTree) -> Vec<String> {
    let TokenTree::Group(list) = token else { return vec![token.to_string()] };
    let tokens: Vec<TokenTree> = list.stream().into_iter().collect();
    let paths = tokens.split(|token| token.to_string() == ",");
    paths.filter_map(<[_]>::first).flat_map(first_segments).collect()
}
