use super::*;
use crate::scope::roster::tests::saved_chain;
use crate::storage::fenced_log::record::{BatchHeader, BatchKind, BatchRecord, position_after};
use crate::storage::fenced_log::store::Store;
use crate::tiers::cold::tests::{data_file, empty_version};
use crate::tiers::cold::versions::{VersionEntry, VersionStore};
use crate::tiers::warm::batch::tests::{batch, row};
use crate::tiers::warm::store::CandleStore;
use cryptorun_archive::delta::version::{DataFile, Version};
use cryptorun_core::model::config::ClusterId;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;
use cryptorun_platform::identity::IdentityClass;
use cryptorun_platform::random::{Random, SeededRandom};
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use tempfile::TempDir;

const TOKEN: Token = Token { incarnation: 0, epoch: 1 };
const VAULT: &str = "vault/trial.us-east-1.w";
const STORE: &str = "warm-global/candles.sqlite";

struct Host {
    root: TempDir,
}

impl Host {
    fn new() -> Self {
        let host = Self { root: tempfile::tempdir().unwrap() };
        fs::create_dir(host.root.path().join("vault")).unwrap();
        host.wipe();
        host
    }

    /// Leaves the data folder of a worker that has just been installed.
    fn wipe(&self) {
        drop(fs::remove_dir_all(self.path("")));
        self.write("queue/00000000000000000000.seg", &[b"events".as_slice(), &[0; 5000]].concat());
        self.write("warm-global/log.start", b"start");
        self.write("cold-global/log.start", b"start");
        self.versions();
    }

    fn versions(&self) -> VersionStore {
        VersionStore::open(&self.path("cold-global/versions.sqlite")).unwrap()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join("data").join(name)
    }

    fn write(&self, name: &str, bytes: &[u8]) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), bytes).unwrap();
    }

    /// Commits a table file with trades of this second, and returns its path.
    fn add_table_file(&self, bytes: &[u8], second: u64) -> String {
        let file = DataFile {
            first_us: Micros(second * 1_000_000),
            last_us: Micros(second * 1_000_000),
            ..data_file(bytes)
        };
        let (name, mut store) = (format!("cold-global/trades/{}", file.path()), self.versions());
        self.write(&name, bytes);
        let (number, prev, at) =
            (store.version_count("trades").unwrap(), store.position(), WallTime(second * 1000));
        let version = Version { files: vec![file], ..empty_version(number, at, Hash::ZERO) };
        let header = BatchHeader {
            token: TOKEN,
            prev,
            kind: BatchKind::Data,
            opened_at: at,
            sealed_at: at,
            watermark: at,
            rows: 1,
        };
        let record = BatchRecord {
            header,
            proofs: Vec::new(),
            rows: VersionEntry::new("trades", version).encode(),
        }
        .encode();
        store.apply(&record, position_after(prev, &record).hash).unwrap();
        name
    }

    fn backups(&self, data: &str) -> Backups {
        self.backups_of(data, owner(Some(1), "ca"))
    }

    fn backups_of(&self, data: &str, owner: BackupOwner) -> Backups {
        let id = SpiffeId::new("test.example", "trial", IdentityClass::Worker, "us-east-1", "w")
            .unwrap();
        let vault = Destination::Folder(self.root.path().join("vault"));
        Backups::open(&self.root.path().join(data), &vault, &id, owner, BackupAccess::Create)
            .unwrap()
    }

    fn back_up(&self, second: u64, keep: usize) -> Created {
        let backups = self.backups("data");
        fs::write(backups.cluster_state_file().unwrap(), format!("state at {second}")).unwrap();
        let created = backups.create(request(second), &mut |_| {}).unwrap();
        backups.finish(&created, keep).unwrap();
        created
    }

    fn restore(&self, manifest: &Manifest, to: &str, replace: bool) -> io::Result<Restored> {
        self.backups(to).restore(manifest, replace, manifest.at, &mut |_| {})
    }

    fn catalog(&self) -> Catalog {
        self.backups("data").catalog().unwrap()
    }

    fn objects(&self) -> Vec<PathBuf> {
        let (mut files, mut folders) = (Vec::new(), vec![self.root.path().join(VAULT)]);
        while let Some(folder) = folders.pop() {
            for path in fs::read_dir(folder).unwrap().map(|it| it.unwrap().path()) {
                if path.is_dir() { &mut folders } else { &mut files }.push(path);
            }
        }
        files.sort();
        files
    }

    /// Returns the path of a file's first chunk.
    fn chunk(&self, manifest: &Manifest, file: &str) -> PathBuf {
        let hash = manifest.files.iter().find(|it| it.path == file).unwrap().chunks[0];
        self.root.path().join(VAULT).join(repository::chunk_name(&hash))
    }
}

fn request(second: u64) -> BackupRequest {
    BackupRequest { at: WallTime(second * 1000), ..BackupRequest::default() }
}

fn add_minute(store: &mut CandleStore) {
    let (token, end) = (TOKEN, store.position());
    let bytes = batch(token, end, BatchKind::Data, vec![row("BTC/USD", end.seq + 1, 5)]).encode();
    store.apply(&bytes, position_after(end, &bytes).hash).unwrap();
}

#[test]
fn backup_is_consistent_despite_concurrent_writes_and_checkpoints() {
    for is_checkpointed in [false, true] {
        let host = Host::new();
        let mut store = CandleStore::open(&host.path(STORE)).unwrap();
        (0..50).for_each(|_| add_minute(&mut store));
        assert!(!is_checkpointed || store.try_sync().unwrap());
        let before = store.digest().unwrap();
        let mut write = |path: &str| {
            if path.starts_with("warm-global") {
                (0..200).for_each(|_| add_minute(&mut store));
                store.try_sync().unwrap();
            }
        };
        let manifest =
            host.backups("data").create(request(2_000_000_000), &mut write).unwrap().manifest;
        let extent = manifest.scopes[&"warm/global".parse().unwrap()];
        assert_eq!(
            (extent.position.seq, extent.to.unwrap().since(extent.from.unwrap()).0),
            (50, 49 * 60_000)
        );
        assert!(store.position().seq > 400);
        host.restore(&manifest, "new", false).unwrap();
        let restored = CandleStore::open(&host.root.path().join("new").join(STORE)).unwrap();
        assert_eq!(restored.digest().unwrap(), before);
    }
}

#[test]
fn restore_brings_the_pinned_roster_back_but_never_shortens_it() {
    let host = Host::new();
    host.write("roster.json", &saved_chain(2));
    let manifest = host.back_up(1, 1).manifest;
    for (present, entries) in [(saved_chain(1), 2), (b"damaged".to_vec(), 2), (saved_chain(3), 3)] {
        host.write("roster.json", &present);
        let second = WallTime(present.len() as u64);
        host.backups("data").restore(&manifest, true, second, &mut |_| {}).unwrap();
        assert_eq!(fs::read(host.path("roster.json")).unwrap(), saved_chain(entries));
    }
}

#[test]
fn backups_are_incremental_and_pruning_deletes_unused_chunks() {
    let host = Host::new();
    let name = host.add_table_file(b"trades", 1);
    host.write("cold-global/trades/_delta_log/00000000000000000000.json", b"{}");
    let first = host.back_up(1, 2).manifest;
    let state = host.chunk(&first, CLUSTER_STATE);
    assert_eq!(host.back_up(2, 2).totals.new_bytes, 2 * "state at 2".len() as u64);
    let (objects, last) = (host.objects().len(), host.back_up(3, 2).manifest);
    assert_eq!(
        (host.objects().len(), host.catalog().names().len(), state.exists()),
        (objects, 2, false)
    );

    let refused = host.restore(&last, "data", false).unwrap_err();
    assert!(refused.to_string().contains("--replace"), "{refused}");
    let newer = host.add_table_file(b"newer trades", 4);
    let aside = host.restore(&last, "data", true).unwrap().aside.unwrap();
    let entry = "cold-global/trades/_delta_log/00000000000000000000.json";
    for name in
        [name.as_str(), &newer, entry, "queue/00000000000000000000.seg", "warm-global/log.start"]
    {
        assert_eq!(fs::read(host.path(name)).unwrap(), fs::read(aside.join(name)).unwrap());
    }
}

#[test]
fn last_of_many_backups_within_a_second_is_the_default() {
    let host = Host::new();
    for _ in 0..5 {
        let last = host.back_up(1, 2).manifest;
        assert_eq!(host.catalog().default_backup(), DefaultBackup::Is(last.name()));
    }
}

#[test]
fn backup_is_withdrawn_if_another_host_prunes_its_chunks() {
    let host = Host::new();
    let name = host.add_table_file(b"trades", 1);
    let first = host.back_up(1, 2).manifest;
    let mut prune = |path: &str| {
        if path == "cold-global/versions.sqlite" {
            fs::remove_file(host.chunk(&first, &name)).unwrap();
            let manifest = repository::manifest_name(&first.name());
            fs::remove_file(host.root.path().join(VAULT).join(manifest)).unwrap();
        }
    };
    let error = host.backups("data").create(request(2), &mut prune).err().unwrap();
    assert!(error.to_string().contains("were deleted during the backup"), "{error}");
    assert!(host.catalog().names().is_empty());
}

#[test]
fn damage_on_the_disk_does_not_spread_to_the_backups() {
    let host = Host::new();
    let saved = host.add_table_file(b"trades", 1);
    host.back_up(1, 1);
    fs::remove_file(host.path(&saved)).unwrap();
    assert_eq!(host.back_up(2, 1).manifest.problems(), [""; 0]);
    let unsaved = host.add_table_file(b"more", 3);
    host.write(&unsaved, b"mor3");
    let manifest = host.back_up(3, 1).manifest;
    assert!(manifest.problems()[0].contains(&unsaved) && host.catalog().names().len() == 2);
    host.restore(&manifest, "new", false).unwrap();
    assert_eq!(fs::read(host.root.path().join("new").join(saved)).unwrap(), b"trades");
}

#[test]
fn damaged_chunk_is_named_skipped_and_replaced() {
    let host = Host::new();
    let (name, other) = (host.add_table_file(b"trades", 1), host.add_table_file(b"others", 2));
    let manifest = host.back_up(2, 8).manifest;
    for file in [name.as_str(), "cold-global/versions.sqlite", CLUSTER_STATE] {
        fs::write(host.chunk(&manifest, file), b"other").unwrap();
    }
    let verify = || host.backups("data").verify(&manifest, &mut |_| {}).unwrap();
    let found: Vec<_> = verify().into_iter().map(|it| (it.path, it.is_restorable)).collect();
    assert_eq!(
        found,
        [
            (CLUSTER_STATE.to_owned(), true),
            ("cold-global/versions.sqlite".to_owned(), true),
            (name.clone(), false)
        ]
    );
    let restored = host.restore(&manifest, "new", false).unwrap();
    let new = host.root.path().join("new");
    assert_eq!(Vec::from_iter(restored.damaged), [name.as_str()]);
    assert!(restored.has_cluster_state && new.join(other).exists() && !new.join(&name).exists());
    assert_eq!(host.back_up(3, 8).totals.replaced, 2);
    assert!(
        verify().iter().all(|it| it.path == CLUSTER_STATE),
        "the worker no longer has that state"
    );
}

#[test]
fn damaged_warm_store_and_missing_state_come_from_an_earlier_backup() {
    let host = Host::new();
    let mut store = CandleStore::open(&host.path(STORE)).unwrap();
    add_minute(&mut store);
    let (first, before) = (host.back_up(2_000_000_000, 8).manifest.name(), store.digest().unwrap());
    add_minute(&mut store);
    let backups = host.backups("data");
    backups.cluster_state_file().unwrap();
    let failed = BackupRequest { problems: vec!["no quorum".to_owned()], ..request(2_000_000_001) };
    let manifest = backups.create(failed, &mut |_| {}).unwrap().manifest;
    fs::remove_file(host.chunk(&manifest, &format!("{STORE}-wal"))).unwrap();
    let restored = host.restore(&manifest, "new", false).unwrap();
    assert_eq!(
        restored.substituted,
        [CLUSTER_STATE, "warm-global"].map(|it| (it.to_owned(), first.clone())).into()
    );
    assert!(restored.damaged.is_empty() && restored.has_cluster_state);
    assert_eq!(
        CandleStore::open(&host.root.path().join("new").join(STORE)).unwrap().digest().unwrap(),
        before
    );
}

#[test]
fn backups_of_another_disk_neither_replace_nor_hide_the_good_one() {
    let host = Host::new();
    host.add_table_file(b"trades", 10);
    let good = host.back_up(11, 1).manifest.name();
    host.wipe();
    for second in 12..15 {
        assert!(
            host.back_up(second, 1).manifest.problems()[0]
                .contains(&format!("behind backup {good}"))
        );
    }
    assert_eq!(host.catalog().default_backup(), DefaultBackup::Is(good.clone()));
    for second in 20..23 {
        host.add_table_file(&[second as u8], second);
        assert_eq!(host.back_up(second, 1).kept_apart(), [good.as_str()]);
    }
    assert_eq!(host.catalog().names().len(), 2);
    assert!(
        matches!(host.catalog().default_backup(), DefaultBackup::Unclear { other, .. } if other == good)
    );
}

#[test]
fn backup_of_the_last_release_is_pruned_only_by_its_own_data_folder() {
    for is_own in [true, false] {
        let host = Host::new();
        host.add_table_file(b"trades", 10);
        let manifest = host.back_up(11, 1).manifest;
        let json = serde_json::json!({ "format": 1, "at": manifest.at, "files": manifest.files })
            .to_string();
        let text = format!("{json}\n\"{}\"\n", Hash::of(json.as_bytes()));
        fs::write(
            host.root.path().join(VAULT).join(repository::manifest_name(&manifest.name())),
            text,
        )
        .unwrap();
        if !is_own {
            host.wipe();
            host.back_up(12, 1);
            assert_eq!(host.catalog().default_backup(), DefaultBackup::Is(manifest.name()));
        }
        for second in 20..23 {
            host.add_table_file(&[second as u8], second);
            host.back_up(second, 1);
        }
        assert_eq!(host.catalog().names().contains(manifest.name().as_str()), !is_own);
    }
}

/// Mixes new data, backups, interrupted backups, damage, wipes and restores. A restore must bring back each file of the
/// last complete backup whose chunk the test has not damaged since, and name the others.
#[test]
fn seeded_faults_lose_only_what_was_damaged() {
    for seed in 0..8 {
        let (host, random) = (Host::new(), SeededRandom::new(seed));
        let mut live = BTreeSet::from([host.add_table_file(b"first", 1)]);
        let (mut last, mut saved) = (host.back_up(1, 2).manifest, live.clone());
        let mut damaged = BTreeSet::new();
        for second in 2..30_u64 {
            match random.below(6) {
                0 | 1 => drop(live.insert(host.add_table_file(&second.to_le_bytes(), second))),
                2 => {
                    let manifest = host.back_up(second, 2).manifest;
                    if manifest.problems().is_empty() {
                        damaged.clear();
                        (last, saved) = (manifest, live.clone());
                    }
                }
                3 => {
                    let mut left = random.below(8);
                    let mut crash = |_: &str| {
                        left = left.checked_sub(1).unwrap_or_else(|| resume_unwind(Box::new(())))
                    };
                    let failed = BackupRequest {
                        problems: vec!["interrupted".to_owned()],
                        ..request(second)
                    };
                    drop(catch_unwind(AssertUnwindSafe(|| {
                        host.backups("data").create(failed, &mut crash)
                    })));
                }
                4 => {
                    let objects = host.objects();
                    let object = &objects[random.below(objects.len() as u64) as usize];
                    // Damaging both copies of the same thing is another test.
                    if damaged.insert(object.file_name().unwrap().to_owned())
                        && !object.starts_with(host.root.path().join(VAULT).join("spares"))
                    {
                        fs::write(object, b"other").unwrap();
                    }
                }
                _ => {
                    host.wipe();
                    (0..random.below(4)).for_each(|_| drop(host.back_up(second, 2)));
                    let default = host.catalog().default_backup();
                    let (DefaultBackup::Is(name) | DefaultBackup::Unclear { newest: name, .. }) =
                        default
                    else {
                        panic!()
                    };
                    assert_eq!(name, last.name(), "seed {seed}");
                    let restored = host
                        .backups("data")
                        .restore(&last, true, WallTime(second), &mut |_| {})
                        .unwrap();
                    for path in &saved {
                        let is_damaged =
                            damaged.contains(host.chunk(&last, path).file_name().unwrap());
                        let is_named = restored.damaged.contains(path);
                        assert!(
                            host.path(path).exists() != is_named && (is_damaged || !is_named),
                            "seed {seed}: {path}"
                        );
                    }
                    assert!(
                        restored.has_cluster_state && restored.damaged.is_subset(&saved),
                        "seed {seed}"
                    );
                    assert_eq!(host.versions().live_files("trades").unwrap().len(), saved.len());
                    live = saved.clone();
                }
            }
        }
    }
}

fn owner(cluster: Option<u128>, authority: &str) -> BackupOwner {
    BackupOwner { cluster: cluster.map(ClusterId), authorities: [authority.to_owned()].into() }
}

#[test]
fn backups_of_another_cluster_are_neither_joined_nor_chosen() {
    let host = Host::new();
    let name = host.back_up(1, 7).manifest.name();
    let default_of = |owner| host.backups_of("empty", owner).catalog().unwrap().default_backup();
    // A wiped disk has no id, and a restore changes it. The CA changes in a rotation.
    for own in [owner(None, "ca"), owner(Some(2), "ca"), owner(Some(1), "next")] {
        assert_eq!(default_of(own), DefaultBackup::Is(name.clone()));
    }
    for other in [owner(None, "other"), owner(Some(2), "other")] {
        assert_eq!(default_of(other.clone()), DefaultBackup::None);
        let refused = host.backups_of("empty", other).create(request(2), &mut |_| {});
        assert!(refused.is_err_and(|it| it.to_string().contains("of another cluster")));
    }
    // The data folder remembers its last backup through both changes.
    let continued = host.backups_of("data", owner(Some(2), "next")).catalog().unwrap();
    assert!(continued.foreign.is_empty());
}

#[test]
fn user_must_choose_between_two_clusters_with_one_authority() {
    let host = Host::new();
    host.add_table_file(b"first", 5);
    host.back_up(10, 7);
    host.wipe();
    host.add_table_file(b"second", 4);
    host.add_table_file(b"later", 15);
    let twin = host.backups_of("data", owner(Some(2), "ca"));
    assert!(twin.create(request(20), &mut |_| {}).unwrap().manifest.problems().is_empty());
    let chosen = twin.catalog().unwrap().default_backup();
    assert!(
        matches!(&chosen, DefaultBackup::Unclear { why, .. } if why.contains("cluster")),
        "{chosen:?}"
    );
}

#[test]
fn unreadable_file_costs_only_itself() {
    let host = Host::new();
    let table_file = host.add_table_file(b"rows", 5);
    // Even root cannot open a link to itself.
    std::os::unix::fs::symlink("people.json", host.path("people.json")).unwrap();
    let Created { manifest, .. } = host.back_up(10, 7);
    assert!(matches!(&manifest.problems()[..], [only] if only.contains("cannot read people.json")));
    assert!(!host.restore(&manifest, "new", false).unwrap().is_whole(&manifest));
    assert_eq!(fs::read(host.root.path().join("new").join(table_file)).unwrap(), b"rows");
}

const DAY_SECS: u64 = 86_400;

#[test]
fn year_of_daily_backups_keeps_a_week_and_the_last_of_four_weeks_and_six_months() {
    let host = Host::new();
    for day in 1..=365 {
        host.back_up(day * DAY_SECS, 7);
    }
    let kept: Vec<u64> =
        host.catalog().backups.values().map(|it| it.manifest.at.0 / 1000 / DAY_SECS).collect();
    assert_eq!(kept, [209, 239, 269, 299, 329, 342, 349, 356, 359, 360, 361, 362, 363, 364, 365]);
}

#[test]
fn many_backups_in_one_day_leave_those_of_the_days_before() {
    let host = Host::new();
    for second in (1..=4).map(|day| day * DAY_SECS).chain((1..=5).map(|it| 4 * DAY_SECS + it)) {
        host.back_up(second, 3);
    }
    let kept: Vec<u64> =
        host.catalog().backups.values().map(|it| it.manifest.at.0 / 1000 / DAY_SECS).collect();
    assert_eq!(kept, [2, 3, 4, 4, 4]);
}

#[test]
fn empty_mount_point_is_no_place_for_a_later_backup() {
    let host = Host::new();
    host.back_up(1, 7);
    fs::remove_dir_all(host.root.path().join(VAULT)).unwrap();
    let create = |starts_afresh| {
        host.backups("data")
            .create(BackupRequest { starts_afresh, ..request(2) }, &mut |_| {})
            .map(drop)
    };
    assert!(create(false).unwrap_err().to_string().contains("mount their volume"));
    create(true).unwrap();
}

#[test]
fn trial_restore_is_weekly_and_finds_a_backup_that_cannot_be_restored() {
    let host = Host::new();
    let mut store = CandleStore::open(&host.path(STORE)).unwrap();
    (0..5).for_each(|_| add_minute(&mut store));
    host.add_table_file(b"trades", 1);
    let mut manifest = host.back_up(10, 7).manifest;
    let on_day = |manifest: &Manifest, day| {
        host.backups("data").try_restore(manifest, WallTime(day * DAY_SECS * 1000), &mut |_| {})
    };
    on_day(&manifest, 1).unwrap();
    manifest.files.retain(|it| it.path != format!("{STORE}-wal"));
    on_day(&manifest, 7).unwrap();
    assert!(on_day(&manifest, 8).unwrap_err().to_string().contains(STORE));
    assert!(!host.path(".backup/trial").exists());
}

#[test]
fn damage_that_only_an_older_backup_has_is_found() {
    let host = Host::new();
    let older = host.back_up(1, 7).manifest;
    host.write("queue/00000000000000000000.seg", b"later events");
    let newest = host.back_up(2, 7).manifest;
    host.backups("data").verify_older(&newest, &mut |_| {}).unwrap();
    fs::write(host.chunk(&older, "queue/00000000000000000000.seg"), b"damaged").unwrap();
    let error = host.backups("data").verify_older(&newest, &mut |_| {}).unwrap_err();
    assert!(error.to_string().contains(&older.name()), "{error}");
}
