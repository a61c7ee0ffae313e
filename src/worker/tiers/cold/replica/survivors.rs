//! Keeps the published table versions that this worker's store lacks, as after a restore from an older backup.
//!
//! A table with such *survivors* is frozen: its Delta log is not written, scrubbed or cleaned, while the store and the
//! API go on. The table thaws when the store catches up with it. If the scope continues without the survivors instead,
//! they are saved as a fork, and the table stays frozen until users merge that fork or roll the table back.
//!
//! Invariants:
//! 1. No Delta log is changed before it has been searched for survivors.
//! 2. A survivor is unpublished only after a user's decision, and only once it is in the fork.

use super::log_scrub::continues_log;
use super::{ReplicaError, TableReplica};
use crate::storage::fenced_log::record::{BatchHeader, BatchKind, BatchRecord};
use crate::tiers::cold::folder::Folder;
use crate::tiers::cold::storage::MAX_CONCURRENT_REQUESTS;
use crate::tiers::cold::versions::{VersionEntry, VersionStore, decode_record_entries};
use crate::tiers::cold::{EXTERNAL, TABLES, TRADES};
use cryptorun_archive::delta::version::Version;
use cryptorun_core::model::newer_history::NewerHistory;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;
use cryptorun_platform::lock;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;

const VERSIONS_PER_FORK_RECORD: usize = 64;

/// The survivors of one table.
#[derive(Clone)]
pub(super) struct Survivors {
    /// The numbers of the log entries that follow the last one which the store has too.
    pub numbers: Range<u64>,
    newest: VersionEntry,
    trades: u64,
    forked_at: Option<WallTime>,
}

/// The part of a Delta log that the store lacks.
#[derive(Default)]
struct ForeignEntries {
    first: u64,
    /// The intact entries, newest first.
    entries: Vec<VersionEntry>,
}

impl TableReplica {
    /// Returns whether a table's Delta log must not be changed now.
    pub(super) fn is_frozen(&self, table: &str) -> bool {
        !matches!(lock(&self.survivors).get(table), Some(None))
    }

    pub(super) fn survivors_of(&self, table: &str) -> Option<Survivors> {
        lock(&self.survivors).get(table).cloned().flatten()
    }

    /// Returns the size of the survivors of all tables, if there are any.
    pub fn newer_history(&self) -> Option<NewerHistory> {
        let tables = lock(&self.survivors);
        let sizes = tables.values().flatten().map(|it| NewerHistory {
            versions: it.numbers.end - it.numbers.start,
            trades: it.trades,
            newest: it.newest.version.at,
            is_fork: it.forked_at.is_some(),
        });
        sizes.reduce(|a, b| NewerHistory {
            versions: a.versions + b.versions,
            trades: a.trades + b.trades,
            newest: a.newest.max(b.newest),
            is_fork: a.is_fork && b.is_fork,
        })
    }

    /// Returns the numbers of each table's survivors.
    pub async fn versions_ahead(&self) -> Result<BTreeMap<&'static str, Range<u64>>, ReplicaError> {
        let (_one, mut ahead) = (self.publish_lock.lock().await, BTreeMap::new());
        for table in TABLES {
            self.search_once(table).await?;
            ahead.extend(self.survivors_of(table).map(|it| (table, it.numbers)));
        }
        Ok(ahead)
    }

    /// Unpublishes the versions returned by [`Self::versions_ahead`]. They stay in the fork.
    pub async fn roll_back(&self) -> Result<(), ReplicaError> {
        let tables = self.versions_ahead().await?;
        let one = self.publish_lock.lock().await;
        for table in tables.into_keys() {
            self.unpublish_survivors(table).await?;
            lock(&self.inventories).remove(table);
        }
        drop(one);
        self.publish().await.map(drop)
    }

    /// Looks for survivors, unless the table has been searched before. The caller holds the publish lock.
    pub(super) async fn search_once(&self, table: &str) -> Result<(), ReplicaError> {
        if lock(&self.survivors).contains_key(table) {
            return Ok(());
        }
        // A worker with an empty store usually copies it from another region, so it does not read the whole log yet.
        let is_empty = self.cold.query_table(table, VersionStore::version_count).await? == 0;
        let ForeignEntries { first, entries } = self.read_foreign_entries(table, is_empty).await?;
        let survivors = entries.first().map(|newest| Survivors {
            numbers: first..newest.version.number + 1,
            newest: newest.clone(),
            trades: entries.iter().map(VersionEntry::new_trades).sum(),
            forked_at: None,
        });
        lock(&self.survivors).insert(table.to_owned(), survivors);
        Ok(())
    }

    /// Takes the next step for a table's survivors. Returns whether the table has thawed. The caller holds the publish
    /// lock.
    pub(super) async fn advance_survivors(&self, table: &str) -> Result<bool, ReplicaError> {
        let Some(Survivors { newest, mut forked_at, .. }) = self.survivors_of(table) else {
            return Ok(false);
        };
        let stored = self.version(table, newest.version.number).await?;
        if stored.is_some_and(|it| is_same_commit(&it.version, &newest.version)) {
            lock(&self.survivors).insert(table.to_owned(), None);
            return Ok(true);
        }
        if forked_at.is_none() && self.has_continued_without(&newest).await? {
            forked_at = self.fork_survivors(table).await?.1;
        }
        let merged_at = self.session.directive(self.sink.scope()).and_then(|it| it.merged_at);
        let is_merged = forked_at.is_some() && merged_at > forked_at;
        if is_merged {
            self.unpublish_survivors(table).await?;
        }
        Ok(is_merged)
    }

    /// Returns whether the scope's log can no longer bring this version.
    async fn has_continued_without(&self, newest: &VersionEntry) -> Result<bool, ReplicaError> {
        // All tables share one log, so the others cannot catch up once one has been left behind.
        let is_any_forked =
            lock(&self.survivors).values().flatten().any(|it| it.forked_at.is_some());
        if is_any_forked
            || self.sink.view().last_header.is_some_and(|last| last.token > newest.version.token)
        {
            return Ok(true);
        }
        let Some(last) = self.cold.query_table(&newest.table, VersionStore::last).await? else {
            return Ok(false);
        };
        if last.version.number >= newest.version.number {
            return Ok(true);
        }
        let differs = move |folder: &Folder| {
            let shown = read_version(folder, &last.table, last.version.number)?;
            Ok(shown.is_some_and(|it| !is_same_commit(&it.version, &last.version)))
        };
        Ok(self.cold.run_on_folder(differs).await?)
    }

    /// Adds a table's survivors to the fork. Returns the first of their numbers, and when the fork last grew.
    async fn fork_survivors(&self, table: &str) -> Result<(u64, Option<WallTime>), ReplicaError> {
        let ForeignEntries { first, mut entries } = self.read_foreign_entries(table, false).await?;
        let trades = entries.iter().map(VersionEntry::new_trades).sum();
        let (saved, mut forked_at) = self.forked_heads(|token| token == Token::NONE).await;
        entries.retain(|it| !saved.contains(&it.head()));
        entries.reverse();
        for page in entries.chunks(VERSIONS_PER_FORK_RECORD) {
            let page = page.to_vec();
            let page =
                self.cold.run_on_folder(move |folder| with_intact_files(folder, page)).await?;
            if page.is_empty() {
                continue;
            }
            let at = self.session.cluster_time();
            let record = move |prev| BatchRecord {
                header: BatchHeader {
                    token: Token::NONE,
                    prev,
                    // Any other kind would mean that the region is still writing without a lease.
                    kind: BatchKind::Barrier,
                    opened_at: at,
                    sealed_at: at,
                    watermark: WallTime::default(),
                    rows: page.len() as u32,
                },
                proofs: Vec::new(),
                rows: page.iter().flat_map(VersionEntry::encode).collect(),
            };
            self.sink.write_isolated(record).await.map_err(io::Error::other)?;
            forked_at = Some(at);
        }
        let forked_at = forked_at.or(Some(self.session.cluster_time()));
        if let Some(Some(it)) = lock(&self.survivors).get_mut(table) {
            (it.numbers.start, it.trades, it.forked_at) =
                (first.min(it.numbers.end), trades, forked_at);
        }
        Ok((first, forked_at))
    }

    async fn unpublish_survivors(&self, table: &str) -> Result<(), ReplicaError> {
        let (first, _) = self.fork_survivors(table).await?;
        let unpublish = move |folder: &Folder, table: &str| {
            let entries = folder.entry_lengths(table)?;
            entries
                .range(first..)
                .rev()
                .try_for_each(|(number, _)| folder.unpublish(table, *number))
        };
        self.cold.run_on_table_files(table, unpublish).await?;
        lock(&self.checkpoints).retain(|(of, _), _| of != table);
        lock(&self.survivors).insert(table.to_owned(), None);
        tracing::warn!(scope = %self.sink.scope(), table, first, "the table's newer versions were unpublished, and stay in the fork");
        Ok(())
    }

    /// Returns the head hashes of the versions in the forks of the chosen tokens, and the time of their last record.
    async fn forked_heads(
        &self,
        is_chosen: fn(Token) -> bool,
    ) -> (BTreeSet<Hash>, Option<WallTime>) {
        let (mut heads, mut last) = (BTreeSet::new(), None);
        for record in self.sink.fork_records().await {
            if let Ok((header, entries)) = decode_record_entries(&record)
                && is_chosen(header.token)
            {
                heads.extend(entries.iter().map(VersionEntry::head));
                last = last.max(Some(header.sealed_at));
            }
        }
        (heads, last)
    }

    /// Reads a Delta log backwards until an entry is the store's. An entry counts only if the hash chain links it to a
    /// neighbour; any other is damage, which the scrub repairs. Versions that a promotion has rolled back do not count.
    async fn read_foreign_entries(
        &self,
        table: &str,
        is_newest_enough: bool,
    ) -> Result<ForeignEntries, ReplicaError> {
        let listed = self.cold.run_on_table_files(table, Folder::entry_lengths).await?;
        let numbers: Vec<u64> = listed.into_keys().rev().collect();
        let (rolled_back, _) = self.forked_heads(|token| token != Token::NONE).await;
        let (mut found, mut expected_head) = (ForeignEntries::default(), None);
        // The first page has one entry, because that is nearly always the store's.
        let (newest, rest) = numbers.split_at(numbers.len().min(1));
        for page in std::iter::once(newest).chain(rest.chunks(MAX_CONCURRENT_REQUESTS)) {
            let numbers = page.to_vec();
            let read = move |folder: &Folder, table: &str| {
                folder.map_items(&numbers, |number| read_version(folder, table, *number))
            };
            for entry in self.cold.run_on_table_files(table, read).await?.into_iter().flatten() {
                let number = entry.version.number;
                let stored = self.version(table, number).await?;
                if stored.is_some_and(|it| is_same_commit(&it.version, &entry.version)) {
                    found.first = number + 1;
                    return Ok(found);
                }
                let is_linked = expected_head == Some(entry.head()) || {
                    let before = self.version(table, number.wrapping_sub(1)).await?;
                    let links = move |folder: &Folder, table: &str| {
                        continues_log(folder, table, number, before.as_ref())
                    };
                    self.cold.run_on_table_files(table, links).await?
                };
                expected_head = Some(entry.version.previous_hash);
                if is_linked && !rolled_back.contains(&entry.head()) {
                    found.entries.push(entry);
                }
            }
            if is_newest_enough && !found.entries.is_empty() {
                break;
            }
        }
        Ok(found)
    }
}

/// Returns a published entry, unless it is absent or unreadable.
fn read_version(folder: &Folder, table: &str, number: u64) -> io::Result<Option<VersionEntry>> {
    Ok(folder.read_entry(table, number)?.and_then(|bytes| {
        let version = Version::parse(number, &bytes).ok()?;
        Some(VersionEntry { table: table.to_owned(), version, bytes })
    }))
}

/// Returns whether two entries with the same number are one commit, although one of them may have a damaged field.
/// Different commits share at most the history before them and either the writer or the files.
fn is_same_commit(a: &Version, b: &Version) -> bool {
    let first_file = |it: &Version| it.files.first().map(|file| file.hash);
    let equal = [
        a.at == b.at,
        a.token == b.token,
        a.previous_hash == b.previous_hash,
        first_file(a) == first_file(b),
    ];
    equal.into_iter().filter(|it| *it).count() >= 3
}

/// Leaves out the versions that would make a merge fail, because it cannot read their files.
fn with_intact_files(folder: &Folder, entries: Vec<VersionEntry>) -> io::Result<Vec<VersionEntry>> {
    let mut intact = Vec::new();
    for entry in entries {
        let (table, version) = (entry.table.as_str(), &entry.version);
        let is_merged = [TRADES, EXTERNAL].contains(&table) && !version.ids.is_empty();
        match is_merged && !folder.find_damaged_files(table, version.files.clone())?.is_empty() {
            true => tracing::error!(
                table,
                number = version.number,
                "a newer version has lost a file and cannot be merged"
            ),
            false => intact.push(entry),
        }
    }
    Ok(intact)
}
