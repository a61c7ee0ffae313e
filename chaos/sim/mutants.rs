//! Mutants: deliberate bugs that show that the checks work. A check is trusted only once it has caught its mutant.
//!
//! Where the product does its I/O through a trait, the bug is in a wrapper of that trait, such as a disk that skips
//! syncs or a log that returns wrong responses. The other mutants are source patches (`mutants/*.patch`), which
//! `mutants/build` applies to a copy of the tree.

use crate::stories::Story;
use crate::world::Theme;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::disk::{Disk, DiskFile, DiskLock, FileInfo, OpenMode, SimDisk};
use cryptorun_raft::state_store::{StateStoreError, WriteBatch};
use cryptorun_raft::{MemoryStore, StateStore};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

#[derive(Debug)]
pub struct Mutant {
    /// The name that `--mutant` accepts.
    pub name: &'static str,
    /// A description of the bug.
    pub bug: &'static str,
    /// Whether the bug is a source patch, as opposed to a trait wrapper.
    pub seeded: bool,
    /// The faults under which to search for the bug, if most runs do not trigger it.
    pub theme: Option<Theme>,
    /// Whether the bug takes tens of seeds or more to find (see `docs/testing.md`). `--sample` leaves such bugs out.
    pub is_slow_to_find: bool,
}

const fn wrapped(name: &'static str, bug: &'static str) -> Mutant {
    Mutant { name, bug, seeded: false, theme: None, is_slow_to_find: false }
}

const fn seeded(name: &'static str, bug: &'static str) -> Mutant {
    Mutant { name, bug, seeded: true, theme: None, is_slow_to_find: false }
}

const fn seeded_in(story: Story, name: &'static str, bug: &'static str) -> Mutant {
    Mutant { name, bug, seeded: true, theme: Some(Theme::Story(story)), is_slow_to_find: false }
}

const fn under(theme: Theme, mutant: Mutant) -> Mutant {
    Mutant { theme: Some(theme), ..mutant }
}

const fn slow(name: &'static str, bug: &'static str) -> Mutant {
    Mutant { name, bug, seeded: true, theme: None, is_slow_to_find: true }
}

/// Unlike the others, this mutant must pass: outages page even if their cause is unknown.
pub(crate) const NO_DIAGNOSIS: Mutant = seeded("no_diagnosis", "nothing is ever diagnosed");

pub const ALL: &[Mutant] = &[
    // Bugs that are injected by wrapping an I/O trait.
    wrapped("append_before_sync", "appended entries are acknowledged before their sync"),
    wrapped("vote_before_sync", "votes are granted before their sync"),
    wrapped("log_tail_lost", "a crash takes the end of the synced log with it"),
    wrapped("store_loses_a_record", "the materialised machine comes back without one record"),
    wrapped("stale_read", "linearizable reads are answered from whatever the node has"),
    wrapped("unknown_called_failed", "an unknown outcome is said to have done nothing"),
    wrapped("proposed_again_when_unknown", "an unknown outcome is proposed again, without its key"),
    wrapped("answer_of_another_index", "an answer names the index after its own"),
    wrapped("vacancy_not_reported", "the controller's requests and incidents never reach the log"),
    wrapped("warm_log_lies", "a worker's batch log is never synced"),
    wrapped("queue_before_sync", "a worker's queue acknowledges before its sync"),
    // Bugs in handling sick nodes.
    under(
        Theme::LateRestore,
        wrapped("diverged_node_serves", "a node that others contradict answers reads"),
    ),
    under(
        Theme::LateRestore,
        wrapped("divergence_not_reported", "the leader reports no diverged node"),
    ),
    under(
        Theme::SickNodes,
        seeded("stall_charged", "time in which nothing commits counts against the holders"),
    ),
    under(
        Theme::SlowNodes,
        seeded("slew_extends_lease", "a holder counts on a clock that is slewed"),
    ),
    // Bugs in lease handling.
    seeded("t_send_late", "a renewal's clock is read 900 ms after it was sent"),
    seeded("retry_restarts_clock", "a retried renewal counts from the retry"),
    seeded_in(
        Story::IdleHolder,
        "guard_forgotten",
        "the holder keeps no guard and gives no rate error away",
    ),
    seeded_in(
        Story::IdleHolder,
        "grant_without_expiry",
        "a grant does not wait for the old lease to end",
    ),
    seeded("expired_renewal_revives", "a renewal that came too late extends its leases"),
    seeded("withheld_listed", "a withheld lease is listed as extended all the same"),
    seeded("new_boot_frees_lease", "a new boot of a worker frees the older one's leases at once"),
    seeded("handover_keeps_token", "a holder goes on after it handed over"),
    // Bugs in fencing tokens and timekeeping.
    seeded("token_reused", "a regrant reserves the token of the last epoch again"),
    seeded("logtime_runs_ahead", "a leader's stamps run at twice the speed of its clock"),
    seeded("logtime_goes_back", "a new leader's stamps start from the cluster's beginning"),
    // Bugs in how sinks enforce fencing, are sealed and chain their records.
    seeded("fence_check_removed", "a sink takes writes under any token"),
    seeded("seal_skipped", "a sink answers a seal without refusing anything"),
    seeded_in(
        Story::SealedWhileBehind,
        "tail_before_seal",
        "a sink reads its end before it begins to refuse",
    ),
    seeded("fence_not_kept", "the highest token is not written to the medium"),
    seeded("late_write_published", "a write is not asked about its lease after the sync"),
    seeded("stale_directive_obeyed", "an older directive replaces a newer one"),
    seeded("fork_discarded", "what is cut from a chain is thrown away"),
    slow("beyond_end_followed", "records behind a token's committed end are followed"),
    seeded("one_seal_is_enough", "a promotion is granted with one sealed sink of three"),
    slow("start_is_lowest", "the new epoch starts at the lowest sealed end"),
    // Bugs in approvals and promotions.
    seeded_in(
        Story::RuleChange,
        "approval_unbound",
        "an approval still counts after the facts that it was given on have changed",
    ),
    seeded("one_person_too_few", "one person less than the policy demands is enough"),
    seeded("same_person_twice", "a person's second approval counts as another's"),
    seeded("expired_approval_taken", "approvals are taken after a request's time"),
    seeded_in(Story::ForgedGrant, "move_not_verified", "a worker accepts a move without its proof"),
    seeded("cancelled_goes_on", "a cancelled promotion stays open"),
    seeded("step_never_late", "no step ever runs out of time"),
    seeded("report_ends_nothing", "a promotion's last step leaves it open"),
    seeded("undo_leaves_token", "a promotion that is rolled back leaves its token reserved"),
    seeded("inherited_left_alone", "a new leader does not go on with a promotion that it finds"),
    seeded_in(
        Story::AbsentApprover,
        "nobody_else_is_notified",
        "later escalation levels are never notified",
    ),
    seeded_in(
        Story::OnSilence,
        "silence_before_notified",
        "silence counts before any approver was notified",
    ),
    seeded_in(Story::OnSilence, "silence_at_any_loss", "silence is an answer whatever may be lost"),
    seeded("pause_ignored", "the controller asks for promotions of paused scopes"),
    seeded("one_witness_is_enough", "one region's word makes another region lost"),
    seeded(
        "holder_back_unnoticed",
        "neither renewals nor a live lease keep the controller from asking",
    ),
    seeded("program_outlasts_hand_over", "an application hands over while its program still runs"),
    seeded("slow_sync_called_read_only", "a holder reports itself read-only when a sync is slow"),
    seeded_in(
        Story::IdleHolder,
        "short_pause_called_emergency",
        "the controller requests an emergency as soon as one batch is overdue",
    ),
    // Hot and cold data.
    seeded("gap_counted_as_received", "the coverage record takes the ids of a gap for received"),
    seeded(
        "pushed_trade_rounded",
        "a trade that is pushed to another region loses its microseconds",
    ),
    seeded("trade_written_twice", "a cold holder writes trades that the table already has"),
    seeded("file_judged_by_length", "a table file of the right length passes as intact"),
    seeded("table_file_not_synced", "a table file gets its name before it is synced"),
    // Bugs in paging.
    under(Theme::Signals, slow("hung_disk_unnoticed", "neither a hung disk nor old data pages")),
    under(Theme::Signals, slow("old_replicas_unnoticed", "only the holder's old data pages")),
    under(
        Theme::Signals,
        slow("resolved_without_evidence", "a page ends when no diagnosis explains it"),
    ),
    under(Theme::Signals, slow("stale_pairs_unnoticed", "one fresh pair makes a scope fresh")),
    under(
        Theme::Signals,
        slow("lone_node_pages", "a node without a leader pages although the others commit"),
    ),
    // Bugs in the audit log, the state machine and the API.
    seeded("audit_entry_skipped", "approvals leave no audit entry"),
    seeded("audit_entry_edited", "an audit entry is changed after it was hashed"),
    seeded("apply_remembers", "applying depends on what this process applied before"),
    seeded("request_table_ignored", "a command asked again under its key is carried out again"),
];

pub fn find_by_name(name: &str) -> Option<&'static Mutant> {
    ALL.iter().chain([&NO_DIAGNOSIS]).find(|mutant| mutant.name == name)
}

/// Returns whether this build contains the mutant.
pub fn is_built(mutant: &Mutant) -> bool {
    !mutant.seeded
}

thread_local! {
    static ASKED: Cell<&'static str> = const { Cell::new("") };
}

/// Sets the mutant that is active on this thread.
pub(crate) fn arm(mutant: Option<&'static Mutant>) {
    let name = mutant.map_or("", |mutant| mutant.name);
    ASKED.set(name);
}

/// Returns whether the mutant with this name is active on this thread.
pub(crate) fn is_active(name: &str) -> bool {
    ASKED.get() == name
}

/// The kind of process that owns a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskOwner {
    Node,
    Worker,
}

/// Returns the disk for a process, wrapped to skip syncs if the active mutant requires that.
pub(crate) fn wrap_disk(wrap_disk: Arc<SimDisk>, owner: DiskOwner) -> Arc<dyn Disk> {
    // A log frame is recognized by its first bytes: its kind and codec version.
    let skipped = match (owner, ASKED.get()) {
        (DiskOwner::Node, "append_before_sync") => SkippedSyncs::Frames([17, 1, 0]),
        (DiskOwner::Node, "vote_before_sync") => SkippedSyncs::Frames([16, 1, 0]),
        (DiskOwner::Worker, "warm_log_lies") => SkippedSyncs::Folder("warm-global/log"),
        (DiskOwner::Worker, "queue_before_sync") => SkippedSyncs::Folder("queue"),
        _ => return wrap_disk,
    };
    Arc::new(LyingDisk { wrap_disk, skipped })
}

/// Erases the end of a crashed node's log if the `log_tail_lost` mutant is active.
pub(crate) fn maybe_erase_log_tail(disk: &SimDisk) {
    if !is_active("log_tail_lost") {
        return;
    }
    let (disk, dir) = (disk.restarted(), Path::new("n/log"));
    let Ok(names) = disk.list(dir) else { return };
    for name in names.iter().rev() {
        let cut = disk.corrupt(&dir.join(name), |bytes| {
            let Some(last) = bytes.iter().rposition(|byte| *byte != 0) else { return };
            let from = last.saturating_sub(700);
            bytes[from..].fill(0);
        });
        if cut.is_ok() {
            return;
        }
    }
}

/// Returns the state store for a node, wrapped to lose a record if the active mutant requires that.
pub(crate) fn wrap_store(store: MemoryStore) -> Arc<dyn StateStore> {
    if is_active("store_loses_a_record") { Arc::new(LossyStore(store)) } else { Arc::new(store) }
}

/// A state store that omits its last record when it is read.
struct LossyStore(MemoryStore);

impl StateStore for LossyStore {
    fn read(&self) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, StateStoreError> {
        let mut content = self.0.read()?;
        if content.len() > 1 {
            content.pop_last();
        }
        Ok(content)
    }

    fn write(&self, changes: WriteBatch) -> Result<(), StateStoreError> {
        self.0.write(changes)
    }

    fn reset(&self, content: WriteBatch) -> Result<(), StateStoreError> {
        self.0.reset(content)
    }
}

/// Selects the writes whose syncs are skipped.
#[derive(Clone, Copy)]
enum SkippedSyncs {
    Frames([u8; 3]),
    Folder(&'static str),
}

/// A disk that reports success for selected syncs without performing them.
struct LyingDisk {
    wrap_disk: Arc<SimDisk>,
    skipped: SkippedSyncs,
}

struct LyingFile {
    file: Box<dyn DiskFile>,
    skipped: SkippedSyncs,
    skips_sync: bool,
}

impl DiskFile for LyingFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buf, offset)
    }
    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        if let SkippedSyncs::Frames(skipped) = self.skipped {
            self.skips_sync = bytes.windows(3).any(|window| window == skipped);
        }
        self.file.write_at(bytes, offset)
    }
    fn sync_data(&mut self) -> io::Result<()> {
        if self.skips_sync { Ok(()) } else { self.file.sync_data() }
    }
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }
}

impl Disk for LyingDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.wrap_disk.create_dir_all(dir)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.wrap_disk.list(dir)
    }
    fn list_dirs(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.wrap_disk.list_dirs(dir)
    }
    fn file_info(&self, path: &Path) -> io::Result<FileInfo> {
        self.wrap_disk.file_info(path)
    }
    fn set_modified(&self, path: &Path, at: WallTime) -> io::Result<()> {
        self.wrap_disk.set_modified(path, at)
    }
    fn sync_files(&self, paths: &[&Path]) -> io::Result<()> {
        self.wrap_disk.sync_files(paths)
    }
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.wrap_disk.read(path)
    }
    fn open(&self, path: &Path, open: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        let file = self.wrap_disk.open(path, open)?;
        let skips_sync = matches!(self.skipped, SkippedSyncs::Folder(dir) if path.starts_with(dir));
        // Newly created files are synced properly: a missing header would prevent startup altogether.
        let skips_sync = skips_sync && open != OpenMode::Create;
        Ok(Box::new(LyingFile { file, skipped: self.skipped, skips_sync }))
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.wrap_disk.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.wrap_disk.remove(path)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.wrap_disk.sync_dir(dir)
    }
    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.wrap_disk.exists(path)
    }
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.wrap_disk.lock(path)
    }
    fn space(&self, path: &Path) -> io::Result<cryptorun_core::model::disk_space::DiskSpace> {
        self.wrap_disk.space(path)
    }
    fn display_path(&self, path: &Path) -> PathBuf {
        self.wrap_disk.display_path(path)
    }
}
