//! Checks that the modules of the largest folders import each other in one direction only.

use crate::printed_commands::source_files;
use proc_macro2::{Delimiter, Punct, TokenStream, TokenTree};
use std::collections::BTreeSet;
use std::path::Path;

/// The modules of `core`, lowest layer first. Each module may import only the modules listed before it, so there can be
/// no cycle.
const CORE_LAYERS: &[&str] = &["types", "model", "machine", "migrate", "controller", "wire"];
const WORKER_LAYERS: &[&str] = &[
    "run_blocking",
    "ingest",
    "supervisor",
    "storage",
    "replication",
    "scope",
    "tiers",
    "query",
    "api",
    "app",
];
const TIER_LAYERS: &[&str] = &[
    "symbol_map",
    "source_map",
    "residents",
    "sources",
    "venues",
    "quality",
    "ledger",
    "prover",
    "hot",
    "fanout",
    "coverage",
    "context",
    "universe",
    "hot_scope",
    "warm",
    "cold",
    "store",
    "handle",
];
const COLD_LAYERS: &[&str] = &[
    "sharing",
    "storage",
    "bucket",
    "versions",
    "folder",
    "checkpoints",
    "incoming",
    "errors",
    "import",
    "funding_buffer",
    "scope",
    "submit",
    "transfer",
    "throttle",
    "progress",
    "fetch_claims",
    "copier",
    "candle_archive",
    "closed",
    "samples",
    "funding",
    "rollup",
    "compaction",
    "writer",
    "fetch",
    "replica",
    "lost_files",
    "validator",
    "assemble",
    "tests",
];
const WARM_LAYERS: &[&str] = &[
    "candle",
    "batch",
    "union",
    "cache",
    "damage",
    "store",
    "extent",
    "isolated_rows",
    "candles",
    "retention",
    "reconcile",
    "followed_symbols",
    "schedule",
    "feeder",
    "validator",
];
const ARCHIVE_LAYERS: &[&str] = &[
    "InvalidOption",
    "interval",
    "fetch",
    "break_decisions",
    "imports",
    "file",
    "tables",
    "delta",
    "series",
    "breaks",
    "responses",
    "factors",
    "agreement",
    "export",
    "import",
];
const CONTROL_LAYERS: &[&str] = &[
    "log",
    "raft_log",
    "grace",
    "peer_directory",
    "problem",
    "caller",
    "routes",
    "authz",
    "drivers",
    "settings",
    "history",
    "views",
    "peer_rpc",
    "validity",
    "watch",
    "service",
    "peer_server",
    "http",
    "controller",
    "detector",
    "notifier",
    "clock_sync",
    "revocations",
    "upkeep",
    "metrics",
    "decoders",
    "run",
];

/// Each crate's folder, the module in it whose children are layered, and those layers.
const PLACES: &[(&str, &[&str], &[&str])] = &[
    ("src/core", &[], CORE_LAYERS),
    ("src/worker", &[], WORKER_LAYERS),
    ("src/worker", &["tiers"], TIER_LAYERS),
    ("src/worker", &["tiers", "cold"], COLD_LAYERS),
    ("src/worker", &["tiers", "warm"], WARM_LAYERS),
    ("src/archive", &[], ARCHIVE_LAYERS),
    ("src/control", &[], CONTROL_LAYERS),
];

#[test]
fn layers_import_only_lower_layers() {
    for (folder, parent, layers) in PLACES {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
        let (mut checked, mut violations) = (0, Vec::new());
        for file in source_files(&root.join(parent.join("/"))) {
            let module = file.strip_prefix(&root).unwrap().with_extension("");
            let module: Vec<_> = module.iter().map(|it| it.to_str().unwrap()).collect();
            if module != ["lib"] && !module.contains(&"testkit") {
                let source = std::fs::read_to_string(&file).unwrap();
                let upward = upward_imports(parent, layers, &module, &source).into_iter();
                // A tier's own file holds the constants and helpers that all of its modules use.
                let is_module =
                    |name: &String| root.join(parent.join("/")).join(format!("{name}.rs")).exists();
                let upward = upward.filter(|name| parent.len() < 2 || is_module(name));
                violations.extend(upward.map(|to| format!("{} imports {to}", file.display())));
                checked += 1;
            }
        }
        assert!(checked > 20, "only {checked} files were found in {folder} {parent:?}");
        assert!(violations.is_empty(), "{}", violations.join("\n"));
    }
}

#[test]
fn only_the_platform_layer_knows_the_operating_system() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let is_specific = |file: &std::path::PathBuf| {
        let source = std::fs::read_to_string(file).unwrap();
        // A test may say that it needs Linux.
        let source = source.replace(r#"not(target_os = "linux"), ignore"#, "");
        source.contains("target_os") || source.contains("\"/proc")
    };
    let (inside, outside): (Vec<_>, Vec<_>) = source_files(&root)
        .into_iter()
        .filter(is_specific)
        .partition(|it| it.with_extension("").starts_with(root.join("platform/os")));
    assert!(!inside.is_empty() && outside.is_empty(), "move this into platform::os: {outside:?}");
}

/// The worker's test of residency covers the exits in these files. A new one needs a guard, and a place in that test.
#[test]
fn only_known_parts_of_the_worker_open_connections() {
    const CLIENTS: [&str; 8] = [
        "object_store",
        "cryptorun_fanout",
        "HttpsClient",
        "WebClient",
        "TcpDial",
        "TcpStream",
        "UdpSocket",
        "Peers",
    ];
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/worker");
    let connects = |file: &std::path::PathBuf| {
        let source = std::fs::read_to_string(file).unwrap();
        let code = source.lines().filter(|it| !it.trim_start().starts_with("//"));
        let source = code.collect::<Vec<_>>().join("\n");
        let words = source.split(|c: char| !c.is_alphanumeric() && c != '_');
        words.into_iter().any(|it| CLIENTS.contains(&it)) || source.contains("process::Command")
    };
    let files = source_files(&root).into_iter().filter(connects);
    let names = files.map(|it| it.strip_prefix(&root).unwrap().display().to_string());
    let names: BTreeSet<_> = names.filter(|it| !it.contains("test")).collect();
    let known = [
        "app/assembly.rs",
        "app/backup/schedule.rs",
        "app/run.rs",
        "app/settings.rs",
        "app/settings/services.rs",
        "replication/peers.rs",
        "tiers/cold/bucket/client.rs",
        "tiers/fanout.rs",
        "tiers/venues.rs",
        "tiers/venues/memory.rs",
    ];
    assert_eq!(names, known.map(str::to_owned).into());
}

/// The worker's `Platform::spawn` is its supervisor. The threads in these files report to the task that waits for them.
#[test]
fn worker_starts_tasks_only_through_its_supervisor() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/worker");
    let starts_tasks = |file: &std::path::PathBuf| {
        let source = std::fs::read_to_string(file).unwrap();
        let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let ways = [
            "tokio::spawn",
            "task::spawn(",
            "JoinSet",
            "TokioSpawn",
            "ThreadPool",
            "runtime.spawn",
            "thread::",
        ];
        ways.iter().any(|it| code.contains(it))
    };
    let files = source_files(&root).into_iter().filter(starts_tasks);
    let names = files.map(|it| it.strip_prefix(&root).unwrap().display().to_string());
    let names: BTreeSet<_> =
        names.filter(|it| !it.contains("test") && !it.starts_with("app/backup")).collect();
    let known = [
        "api/routes.rs",
        "app/run.rs",
        "storage/event_log/retention.rs",
        "tiers/cold/bucket/client.rs",
        "tiers/cold/incoming.rs",
        "tiers/cold/storage.rs",
        "tiers/venues.rs",
    ];
    assert_eq!(names, known.map(str::to_owned).into());
}

#[test]
fn layers_below_the_crate_root_are_checked() {
    let upward = |source| upward_imports(&["tiers"], TIER_LAYERS, &["tiers", "hot", "lag"], source);
    for source in [
        "use crate::tiers::cold;",
        "use crate::{scope, tiers::{sources, cold::Folder}};",
        "use super::super::cold;",
    ] {
        assert_eq!(upward(source), ["cold"], "{source}");
    }
    for source in ["use crate::api::cold;", "use super::cold;", "use crate::tiers::ledger;"] {
        assert!(upward(source).is_empty(), "{source}");
    }
}

#[test]
fn upward_import_is_found_in_every_spelling() {
    let upward = |source| upward_imports(&[], CORE_LAYERS, &["model", "scope"], source);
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

/// Returns the names directly below `parent` that a module imports from outside its own layer and the layers below it.
fn upward_imports(parent: &[&str], layers: &[&str], module: &[&str], source: &str) -> Vec<String> {
    let own = layers.iter().position(|layer| *layer == module[parent.len()]);
    let allowed = &layers[..=own.unwrap_or_else(|| panic!("{module:?} is in no listed layer"))];
    let module: Vec<String> = module.iter().map(ToString::to_string).collect();
    let paths = absolute_paths(source.parse().unwrap(), &module).into_iter();
    let within = paths.filter(|path| path.len() > parent.len() && path[..parent.len()] == *parent);
    let names = within.map(|mut path| path.swap_remove(parent.len()));
    let upward: BTreeSet<_> = names.filter(|name| !allowed.contains(&name.as_str())).collect();
    upward.into_iter().collect()
}

/// Returns each path that begins with `crate` or `super` in `module`, as seen from the crate's root.
fn absolute_paths(source: TokenStream, module: &[String]) -> Vec<Vec<String>> {
    let tokens: Vec<TokenTree> = source.into_iter().collect();
    let is = |at: usize, text: &str| match tokens.get(at) {
        Some(TokenTree::Group(_)) | None => false,
        Some(token) => token.to_string() == text,
    };
    let starts_path = |at, word| is(at, word) && is(at + 1, ":") && is(at + 2, ":");
    let (mut paths, mut is_test_item) = (Vec::new(), false);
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
                let inner = (at >= 2 && is(at - 2, "mod")).then(|| tokens[at - 1].to_string());
                paths.extend(absolute_paths(group.stream(), &[module, inner.as_slice()].concat()));
            }
            _ if starts_path(at, "crate") => paths.extend(expand(&[], &tokens[at + 3..])),
            _ if starts_path(at, "super") && !(at >= 3 && starts_path(at - 3, "super")) => {
                paths.extend(expand(module, &tokens[at..]));
            }
            _ => {}
        }
    }
    paths
}

/// Returns the path with which `tokens` begin, below `base`; or each of its paths if it ends in a `{...}` import list.
fn expand(base: &[String], tokens: &[TokenTree]) -> Vec<Vec<String>> {
    let mut path = base.to_vec();
    match tokens.first() {
        None => return Vec::new(),
        Some(TokenTree::Group(list)) => {
            let tokens: Vec<TokenTree> = list.stream().into_iter().collect();
            let items = tokens.split(|token| token.to_string() == ",");
            return items.flat_map(|item| expand(base, item)).collect();
        }
        Some(token) if token.to_string() == "super" => drop(path.pop()),
        Some(token) => path.push(token.to_string()),
    }
    match tokens {
        [_, TokenTree::Punct(a), TokenTree::Punct(b), rest @ ..]
            if [a, b].map(Punct::as_char) == [':'; 2] =>
        {
            expand(&path, rest)
        }
        _ => vec![path],
    }
}
