//! Tests that the manual matches the program and that its links resolve.

use crate::program::run;
use std::path::{Path, PathBuf};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

#[test]
fn the_command_reference_is_current() {
    let stored = std::fs::read_to_string(Path::new(ROOT).join("docs/cli-reference.md")).unwrap();
    assert!(run(&["manual"]).stdout == stored, "run: cargo run -- manual > docs/cli-reference.md");
}

#[test]
fn help_lists_every_command_once_with_the_everyday_ones_first() {
    let (help, manual) = (run(&["--help"]).stdout, run(&["manual"]).stdout);
    let rows = help.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let mut listed: Vec<_> = rows.filter(|name| !name.starts_with('-')).collect();
    assert_eq!(listed[..2], ["start", "status"], "{help}");
    let mut all: Vec<_> =
        manual.lines().filter_map(|it| it.strip_prefix("## cryptorun ")).collect();
    listed.sort_unstable();
    all.sort_unstable();
    assert_eq!(listed, all, "add the command to a group in src/help.rs");
    assert_eq!(run(&["help"]).stdout, help);
}

fn pages() -> Vec<PathBuf> {
    let folders = ["", "docs", "docs/adr", "docs/runbooks"].map(|name| Path::new(ROOT).join(name));
    let files = folders
        .iter()
        .flat_map(|folder| folder.read_dir().unwrap())
        .map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|it| it == "md")).collect()
}

/// The limits keep the manual short enough to be read. Generated pages and decision records do not count.
#[test]
fn the_manual_stays_short() {
    let docs = Path::new(ROOT).join("docs");
    let read = |page: &Path| std::fs::read_to_string(page).unwrap();
    let contents = read(&docs.join("README.md"));
    let guide_list = contents.split("\n## ").nth(1).unwrap();
    let (mut guide, mut all) = (0, 0);
    for page in pages() {
        let Ok(name) = page.strip_prefix(&docs) else { continue };
        if !name.starts_with("adr") && name != "cli-reference.md" {
            // Markup, such as a table's bars, is not a word.
            let is_word = |it: &&str| it.contains(char::is_alphanumeric);
            let words = read(&page).split_whitespace().filter(is_word).count();
            all += words;
            guide += if guide_list.contains(&format!("({})", name.display())) { words } else { 0 };
        }
    }
    assert!(
        (1..=20_000).contains(&guide) && all <= 50_000,
        "{guide} words in the guide, {all} in all"
    );
}

fn has_heading(page: &Path, anchor: &str) -> bool {
    let text = std::fs::read_to_string(page).unwrap();
    text.lines().filter(|line| line.starts_with('#')).any(|line| {
        let title = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "") == anchor
    })
}

#[test]
fn every_link_resolves() {
    let mut broken = Vec::new();
    for page in pages() {
        let text = std::fs::read_to_string(&page).unwrap();
        let links = text.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
        for link in links.filter(|link| !link.contains("://")) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            if !target.exists() || !(anchor.is_empty() || has_heading(&target, anchor)) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}
