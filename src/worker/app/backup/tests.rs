use super::*;
use crate::scope::roster::tests::saved_chain;
use crate::storage::fenced_log::record::{BatchKind, position_after};
use crate::storage::fenced_log::store::Store;
use crate::tiers::warm::batch::tests::{batch, row};
use crate::tiers::warm::store::CandleStore;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::token::Token;
use cryptorun_platform::identity::IdentityClass;
use tempfile::TempDir;

const STORE: &str = "warm-global/candles.sqlite";

struct Host {
    root: TempDir,
}

impl Host {
    fn new() -> Self {
        let host = Self { root: tempfile::tempdir().unwrap() };
        fs::create_dir(host.root.path().join("vault")).unwrap();
        host.write("queue/00000000000000000000.seg", &[b"events".as_slice(), &[0; 5000]].concat());
        host.write("warm-global/log.start", b"start");
        host
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join("data").join(name)
    }

    fn write(&self, name: &str, bytes: &[u8]) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), bytes).unwrap();
    }

    fn add_table_file(&self, bytes: &[u8]) -> String {
        let name = format!("cold-global/trades/date=2026-01-10/{}.parquet", Hash::of(bytes));
        self.write(&name, bytes);
        name
    }

    fn backups(&self, data: &str) -> Backups {
        let id = SpiffeId::new("test.example", "trial", IdentityClass::Worker, "us-east-1", "w")
            .unwrap();
        let vault = Destination::Folder(self.root.path().join("vault"));
        Backups::open(&self.root.path().join(data), &vault, &id).unwrap()
    }

    fn back_up(&self, second: u64, keep: usize) -> io::Result<(Manifest, u64)> {
        let mut backups = self.backups("data");
        let made = backups.create(WallTime(second * 1000), &mut |_| {})?;
        backups.mark_complete_and_prune(&made.0, keep).map(|()| made)
    }

    fn restore(&self, manifest: &Manifest, to: &str, replace: bool) -> io::Result<Option<PathBuf>> {
        self.backups(to).restore(manifest, replace, WallTime(1), &mut |_| {})
    }

    fn chunks(&self) -> Vec<PathBuf> {
        let folders =
            fs::read_dir(self.root.path().join("vault/trial.us-east-1.w/chunks")).unwrap();
        folders
            .flat_map(|it| fs::read_dir(it.unwrap().path()).unwrap())
            .map(|it| it.unwrap().path())
            .collect()
    }
}

fn add_minute(store: &mut CandleStore) {
    let (token, end) = (Token { incarnation: 0, epoch: 1 }, store.position());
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
        let (manifest, _) = host.backups("data").create(WallTime(0), &mut write).unwrap();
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
    let (manifest, _) = host.back_up(1, 1).unwrap();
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
    let old = host.add_table_file(b"old trades");
    host.write("cold-global/trades/_delta_log/00000000000000000000.json", b"{}");
    assert_eq!(host.back_up(1, 2).unwrap().1, 21);
    fs::remove_file(host.path(&old)).unwrap();
    let new = host.add_table_file(b"new");
    assert_eq!(host.back_up(2, 2).unwrap().1, 3);
    assert_eq!(host.chunks().len(), 4);
    let (manifest, _) = host.back_up(3, 2).unwrap();
    assert_eq!((host.chunks().len(), host.backups("data").backup_names().unwrap().len()), (3, 2));

    let refused = host.restore(&manifest, "data", false).unwrap_err();
    assert!(refused.to_string().contains("--replace"), "{refused}");
    let aside = host.restore(&manifest, "data", true).unwrap().unwrap();
    for name in [new.as_str(), "queue/00000000000000000000.seg", "warm-global/log.start"] {
        assert_eq!(fs::read(host.path(name)).unwrap(), fs::read(aside.join(name)).unwrap());
    }
}

#[test]
fn damage_is_neither_backed_up_nor_restored() {
    let host = Host::new();
    let name = host.add_table_file(b"trades");
    host.write(&name, b"tradez");
    assert!(host.back_up(1, 1).unwrap_err().to_string().contains("cold verify"));
    assert!(
        host.backups("data").backup_names().unwrap().is_empty() && !host.path(LAST_BACKUP).exists()
    );

    host.write(&name, b"trades");
    let (manifest, _) = host.back_up(2, 1).unwrap();
    fs::write(&host.chunks()[0], b"other").unwrap();
    assert!(host.restore(&manifest, "data", true).unwrap_err().to_string().ends_with("is damaged"));
    assert_eq!(fs::read(host.path(&name)).unwrap(), b"trades");
}

#[test]
fn a_week_of_backups_repairs_the_damaged_chunks_that_they_share() {
    let host = Host::new();
    let name = host.add_table_file(b"trades");
    let (first, _) = host.back_up(0, 8).unwrap();
    host.chunks().iter().for_each(|chunk| fs::write(chunk, b"other").unwrap());
    assert!(host.restore(&first, "data", true).is_err());
    for day in 1..=7 {
        host.back_up(day * 86_400, 8).unwrap();
    }
    host.restore(&first, "data", true).unwrap();
    assert_eq!(fs::read(host.path(&name)).unwrap(), b"trades");
}
