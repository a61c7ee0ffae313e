//! The output of the `backup` commands, as JSON and as text.

use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::time::WallTime;
use cryptorun_view::args::shell_quote;
use cryptorun_view::render::text::one_line;
use cryptorun_worker::app::backup::{
    CatalogEntry, Created, DamagedFile, Manifest, Restored, ScopeExtent,
};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

#[derive(Serialize)]
pub(super) struct Summary {
    name: String,
    at: WallTime,
    files: usize,
    bytes: u64,
    has_cluster_state: bool,
    complete: bool,
    problems: Vec<String>,
    host: Option<String>,
    cluster: Option<String>,
    verified_at: Option<WallTime>,
    scopes: BTreeMap<ScopeId, ScopeExtent>,
}

impl Summary {
    pub fn of(entry: &CatalogEntry) -> Self {
        let manifest = &entry.manifest;
        Self {
            name: manifest.name(),
            at: manifest.at,
            files: entry.files,
            bytes: entry.bytes,
            has_cluster_state: entry.has_cluster_state,
            complete: entry.is_complete(),
            problems: entry.problems.clone(),
            host: manifest.host.clone(),
            cluster: manifest.cluster().map(|it| it.to_string()),
            verified_at: manifest.verified_at(),
            scopes: manifest.scopes.clone(),
        }
    }

    fn of_manifest(manifest: &Manifest) -> Self {
        Self::of(&CatalogEntry::of(manifest.clone()))
    }

    pub fn to_line(&self) -> String {
        let with = if self.has_cluster_state { "with" } else { "without" };
        let (name, files, size) = (&self.name, self.files, megabytes(self.bytes));
        format!("backup {name}: {files} files {with} the cluster's state, {size}")
    }

    /// Describes the backup's origin, problems and scopes in indented lines.
    pub fn contents(&self) -> String {
        let state = match self.complete {
            true => "complete".to_owned(),
            false => format!("NOT COMPLETE: {}", self.problems.join("; ")),
        };
        let host = self.host.as_ref().map(|it| format!("from {it}, ")).unwrap_or_default();
        let cluster = self.cluster.as_ref().map(|it| format!("cluster {it}, ")).unwrap_or_default();
        let mut text = format!("  {}\n", one_line(&(host + &cluster + &state)));
        for (scope, ScopeExtent { position, from, to }) in &self.scopes {
            let second = |at: WallTime| WallTime(at.0 - at.0 % 1000);
            let range =
                from.zip(*to).map(|(from, to)| format!("{} to {}", second(from), second(to)));
            let range = range.unwrap_or_else(|| "empty".to_owned());
            text += &format!("  {scope} at record {}: {range}\n", position.seq);
        }
        text
    }
}

#[derive(Serialize)]
pub(super) struct CreatedSummary {
    #[serde(flatten)]
    backup: Summary,
    new_bytes: u64,
    verified_bytes: u64,
    replaced_chunks: u64,
    kept_apart: Vec<String>,
}

impl CreatedSummary {
    pub fn of(created: &Created) -> Self {
        Self {
            backup: Summary::of_manifest(&created.manifest),
            new_bytes: created.totals.new_bytes,
            verified_bytes: created.totals.verified_bytes,
            replaced_chunks: created.totals.replaced,
            kept_apart: created.kept_apart().into_iter().map(str::to_owned).collect(),
        }
    }

    pub fn to_text(&self, address: &str) -> String {
        let (line, new) = (self.backup.to_line(), megabytes(self.new_bytes));
        let mut text = format!("{line}, {new} new\nin {address}\n{}", self.backup.contents());
        if self.replaced_chunks > 0 {
            text += &format!("damaged chunks that were written again: {}\n", self.replaced_chunks);
        }
        if !self.kept_apart.is_empty() {
            text += &format!(
                "never pruned, because this backup does not continue them: {}\n",
                self.kept_apart.join(", ")
            );
        }
        text
    }
}

#[derive(Serialize)]
pub(super) struct VerifiedSummary {
    #[serde(flatten)]
    backup: Summary,
    damaged: Vec<DamagedFile>,
}

impl VerifiedSummary {
    pub fn of(manifest: &Manifest, damaged: Vec<DamagedFile>, now: WallTime) -> Self {
        Self {
            backup: Summary { verified_at: Some(now), ..Summary::of_manifest(manifest) },
            damaged,
        }
    }

    pub fn to_text(&self) -> String {
        let mut text = format!("{}\n{}", self.backup.to_line(), self.backup.contents());
        for DamagedFile { path, is_restorable, .. } in &self.damaged {
            let note = if *is_restorable { ", but its second copy is intact" } else { "" };
            text += &format!("damaged: {path}{note}\n");
        }
        if self.damaged.is_empty() {
            text += "every file is intact\n";
        }
        text
    }
}

#[derive(Serialize)]
pub(super) struct RestoredSummary {
    #[serde(flatten)]
    backup: Summary,
    damaged: BTreeSet<String>,
    from_earlier_backups: BTreeMap<String, String>,
    kept_files: u64,
    earlier_contents: Option<PathBuf>,
}

impl RestoredSummary {
    pub fn of(manifest: &Manifest, restored: Restored) -> Self {
        let Restored { aside, damaged, substituted, kept_files, has_cluster_state } = restored;
        Self {
            backup: Summary { has_cluster_state, ..Summary::of_manifest(manifest) },
            damaged,
            from_earlier_backups: substituted,
            kept_files,
            earlier_contents: aside,
        }
    }

    /// Describes the restore. `state` is the path of the cluster's state in the data folder.
    pub fn to_text(&self, state: &Path) -> String {
        let mut text = format!("restored {}\n{}", self.backup.to_line(), self.backup.contents());
        for (part, backup) in &self.from_earlier_backups {
            text += &format!(
                "{part} is damaged or absent in this backup, and comes from backup {backup}\n"
            );
        }
        text.extend(
            self.damaged
                .iter()
                .map(|path| format!("NOT RESTORED, because it is damaged: {path}\n")),
        );
        if !self.damaged.is_empty() {
            text += "the worker repairs these from other regions and the venues; then see what is lost: cryptorun cold verify; cryptorun data coverage\n";
        }
        if let Some(folder) = &self.earlier_contents {
            text += &format!("the earlier contents are in {}\n", folder.display());
        }
        if self.kept_files > 0 {
            text += "their tables and forks are also still in use; versions that are newer than the backup become a fork\n";
        }
        if self.backup.has_cluster_state {
            text += &format!("the cluster's state is in {}\n", shell_quote(state.display()));
        }
        text
    }
}

fn megabytes(bytes: u64) -> String {
    format!("{} MB", bytes.div_ceil(1_000_000))
}
