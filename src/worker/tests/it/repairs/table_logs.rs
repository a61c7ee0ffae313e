//! Tests of damage to a table's `_delta_log`.

use super::*;
use std::collections::BTreeMap;

const LOG: &str = "cold-global/trades/_delta_log";

fn entry_path(number: u64) -> PathBuf {
    Path::new(LOG).join(format!("{number:020}.json"))
}

fn checkpoint_path(number: u64) -> PathBuf {
    Path::new(LOG).join(format!("{number:020}.checkpoint.parquet"))
}

fn read_log_files(disk: &SimDisk) -> BTreeMap<String, Vec<u8>> {
    let read = |name: String| (name.clone(), disk.read(&Path::new(LOG).join(name)).unwrap());
    disk.list(Path::new(LOG)).unwrap().into_iter().map(read).collect()
}

fn copy(disk: &SimDisk, from: PathBuf, to: PathBuf) {
    disk::replace(disk, &to, &disk.read(&from).unwrap()).unwrap();
}

#[tokio::test(start_paused = true)]
async fn table_log_damage_is_repaired_on_holder_and_replica() {
    use StoredPart::{Checkpoint, TableLog};
    let lab = TestWorkers::start_three([BTC; 3]);
    lab.run(340, &[BTC]).await;
    lab.run(20, &[]).await;
    let (right, next) =
        (read_log_files(&lab.site(EU).disk), lab.site(EU).tables().inventory()["trades"].versions);
    assert!(next > 65, "{next} versions have fewer than two checkpoints");
    let pointer = || Path::new(LOG).join("_last_checkpoint");
    type Corruption<'a> = &'a dyn Fn(&SimDisk);
    let harms: [(StoredPart, Corruption<'_>); 13] = [
        (TableLog, &|disk| flip_bit(disk, entry_path(next - 1), 300)),
        (TableLog, &|disk| flip_bit(disk, entry_path(3), 300)),
        (TableLog, &|disk| disk.corrupt(&entry_path(4), |it| it.truncate(9)).unwrap()),
        (TableLog, &|disk| disk.remove(&entry_path(next - 1)).unwrap()),
        (TableLog, &|disk| copy(disk, entry_path(next - 1), entry_path(next))),
        (TableLog, &|disk| copy(disk, pointer(), entry_path(next + 9))),
        (TableLog, &|disk| copy(disk, checkpoint_path(32), checkpoint_path(96))),
        (TableLog, &|disk| copy(disk, checkpoint_path(32), checkpoint_path(65))),
        (Checkpoint, &|disk| flip_bit(disk, checkpoint_path(64), 300)),
        (Checkpoint, &|disk| flip_bit(disk, checkpoint_path(32), 300)),
        (Checkpoint, &|disk| disk.remove(&checkpoint_path(64)).unwrap()),
        (Checkpoint, &|disk| flip_bit(disk, pointer(), 17)),
        (Checkpoint, &|disk| disk.remove(&pointer()).unwrap()),
    ];
    for (case, (part, harm)) in harms.into_iter().enumerate() {
        let before = [EAST, WEST].map(|region| repair_count(&lab, region, &cold(), part));
        [EAST, WEST].iter().for_each(|region| harm(&lab.site(region).disk));
        lab.run(12, &[]).await;
        for (region, before) in [EAST, WEST].into_iter().zip(before) {
            assert!(read_log_files(&lab.site(region).disk) == right, "case {case} in {region}");
            assert_eq!(
                repair_count(&lab, region, &cold(), part),
                before + 1,
                "case {case} in {region}"
            );
        }
    }
    assert_eq!(
        (
            lab.consistency_error_count(EU, "corrupt"),
            lab.consistency_error_count(WEST, "corrupt") > 0
        ),
        (0, true)
    );
}

#[tokio::test(start_paused = true)]
async fn a_stray_entry_does_not_keep_a_restarted_holder_from_writing() {
    let lab = start_file_backed_workers(&REGIONS, "2s");
    lab.run(22, &[BTC]).await;
    lab.run(10, &[]).await;
    let next = lab.site(EAST).tables().inventory()["trades"].versions;
    lab.restart(EAST, BTC, |disk| copy(disk, entry_path(next - 1), entry_path(next))).await;
    lab.run(20, &[BTC]).await;
    assert_recovered(&lab).await;
    assert!(read_log_files(&lab.site(EAST).disk) == read_log_files(&lab.site(EU).disk));
}

#[tokio::test(start_paused = true)]
async fn storage_check_fails_while_an_entry_cannot_be_rewritten() {
    let lab = TestWorkers::start_three([BTC; 3]);
    lab.run(22, &[BTC]).await;
    let west = lab.site(WEST).disk;
    flip_bit(&west, entry_path(1), 300);
    west.set_capacity(Some(0));
    lab.run(25, &[]).await;
    for _ in 0..2 {
        assert!(lab.check(WEST, &cold(), Check::Storage).cause().contains("00001.json is damaged"));
    }
    assert_eq!(lab.check(EU, &cold(), Check::Storage), CheckResult::Pass);
    west.set_capacity(None);
    assert_recovered(&lab).await;
    assert!(read_log_files(&west) == read_log_files(&lab.site(EU).disk));
}
