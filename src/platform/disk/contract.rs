//! Contract tests that run on both the real and the simulated disk, so that simulation results apply to the real one.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read, Write};
use std::path::Path;

use super::*;

fn check_contract(disk: &dyn Disk) -> io::Result<()> {
    let (dir, a, b) = (Path::new("x/y"), Path::new("x/y/a"), Path::new("x/y/b"));
    let kind = |r: io::Result<Box<dyn DiskFile>>| r.err().map(|error| error.kind());

    assert_eq!(disk.list(dir).unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(kind(disk.open(a, OpenMode::Create)), Some(ErrorKind::NotFound));
    disk.create_dir_all(dir)?;
    disk.create_dir_all(dir)?;
    assert!(disk.list(dir)?.is_empty() && !disk.exists(a)?);
    assert_eq!(kind(disk.open(a, OpenMode::Read)), Some(ErrorKind::NotFound));
    assert_eq!(kind(disk.open(a, OpenMode::Write)), Some(ErrorKind::NotFound));
    assert_eq!(disk.read(a).unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(disk.remove(a).unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(disk.rename(a, b).unwrap_err().kind(), ErrorKind::NotFound);

    let mut file = disk.open(a, OpenMode::Create)?;
    assert!(file.is_empty()?);
    file.write_at(b"hello", 3)?;
    file.write_at(b"J", 3)?;
    file.sync_data()?;
    assert_eq!(file.len()?, 8);
    assert_eq!(disk.read(a)?, b"\0\0\0Jello");
    assert_eq!(kind(disk.open(a, OpenMode::Create)), Some(ErrorKind::AlreadyExists));
    let mut buf = [9; 4];
    assert_eq!(disk.open(a, OpenMode::Read)?.read_at(&mut buf, 6)?, 2);
    assert_eq!(buf, [b'l', b'o', 9, 9]);
    assert_eq!(disk.open(a, OpenMode::Read)?.read_at(&mut buf, 60)?, 0);
    assert!(disk.open(a, OpenMode::Read)?.write_at(b"no", 0).is_err());
    disk.sync_dir(dir)?;

    replace(disk, b, b"old")?;
    disk.rename(a, b)?;
    assert_eq!(disk.list(dir)?, ["b"]);
    replace(disk, b, b"new")?;
    assert_eq!(disk.read(b)?, b"new");
    assert!(disk.exists(b)? && disk.exists(dir)? && !disk.exists(a)?);

    let lock = disk.lock(Path::new("x/y/LOCK"))?;
    assert_eq!(disk.lock(Path::new("x/y/LOCK")).err().unwrap().kind(), ErrorKind::WouldBlock);
    drop(lock);
    disk.lock(Path::new("x/y/LOCK"))?;

    disk.remove(b)?;
    assert!(!disk.exists(b)?);
    Ok(())
}

fn lists_folders_and_keeps_file_times(disk: &dyn Disk) -> io::Result<()> {
    let (dir, a, b) = (Path::new("t"), Path::new("t/a"), Path::new("t/one/b"));
    assert_eq!(disk.list_dirs(dir).unwrap_err().kind(), ErrorKind::NotFound);
    for folder in ["t/two/below", "t/one", "t-other"] {
        disk.create_dir_all(Path::new(folder))?;
    }
    assert_eq!(disk.file_info(a).unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(disk.set_modified(a, WallTime(1)).unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(disk.sync_files(&[a]).unwrap_err().kind(), ErrorKind::NotFound);

    overwrite(disk, a)?.write_at(b"longer than what follows", 0)?;
    let mut stream = FileStream::new(overwrite(disk, a)?);
    stream.write_all(b"one ")?;
    stream.write_all(b"two")?;
    assert_eq!(disk.list_dirs(dir)?, ["one", "two"]);
    assert_eq!(disk.list(dir)?, ["a"]);

    let modified = WallTime(1_700_000_000_123);
    disk.set_modified(a, modified)?;
    disk.sync_files(&[a])?;
    disk.rename(a, b)?;
    assert_eq!(disk.file_info(b)?, FileInfo { bytes: 7, modified });
    assert!(disk.list(dir)?.is_empty());
    let mut text = String::new();
    FileStream::new(disk.open(b, OpenMode::Read)?).read_to_string(&mut text)?;
    assert_eq!(text, "one two");
    disk.open(b, OpenMode::Write)?.write_at(b"!", 7)?;
    assert_ne!(disk.file_info(b)?.modified, modified);
    Ok(())
}

#[test]
fn both_disks_list_folders_and_keep_file_times() {
    let root = tempfile::tempdir().unwrap();
    lists_folders_and_keeps_file_times(&RealDisk::new(root.path())).unwrap();
    lists_folders_and_keeps_file_times(&SimDisk::new()).unwrap();
}

#[test]
fn synced_rename_does_not_restore_the_old_name_after_crash() {
    let disk = SimDisk::new();
    let (staged, placed) = (Path::new("stage/f"), Path::new("table/f"));
    disk.create_dir_all(Path::new("stage")).unwrap();
    disk.create_dir_all(Path::new("table")).unwrap();
    disk.open(staged, OpenMode::Create).unwrap();
    disk.rename(staged, placed).unwrap();
    disk.sync_dir(Path::new("table")).unwrap();
    disk.crash(CrashSurvival::Everything);
    assert_eq!(disk.files(), [placed]);
}

#[test]
fn both_disks_keep_the_contract() {
    let root = tempfile::tempdir().unwrap();
    check_contract(&RealDisk::new(root.path())).unwrap();
    check_contract(&SimDisk::new()).unwrap();
}

fn create_synced_file(disk: &SimDisk) -> Box<dyn DiskFile> {
    disk.create_dir_all(Path::new("d")).unwrap();
    let mut file = disk.open(Path::new("d/f"), OpenMode::Create).unwrap();
    file.write_at(&[1; 1024], 0).unwrap();
    file.sync_data().unwrap();
    disk.sync_dir(Path::new("d")).unwrap();
    file
}

#[test]
fn crash_loses_unsynced_changes_and_invalidates_old_handles() {
    let disk = SimDisk::new();
    let mut file = create_synced_file(&disk);
    file.write_at(&[2; 1024], 0).unwrap();
    disk.rename(Path::new("d/f"), Path::new("d/g")).unwrap();
    assert_eq!(disk.unsynced_change_count(), 2);
    disk.crash(CrashSurvival::Nothing);
    assert!(file.write_at(&[3], 0).is_err());
    assert!(disk.read(Path::new("d/f")).is_err());
    assert_eq!(disk.restarted().read(Path::new("d/f")).unwrap(), [1; 1024]);
}

#[test]
fn a_crash_tears_the_last_write() {
    let disk = SimDisk::new();
    let mut file = create_synced_file(&disk);
    file.write_at(&[2; 1024], 0).unwrap();
    file.write_at(&[3; 8], 100).unwrap();
    disk.crash(CrashSurvival::Torn { bytes: 3 });
    let read = disk.restarted().read(Path::new("d/f")).unwrap();
    assert_eq!(&read[98..106], [2, 2, 3, 3, 3, 2, 2, 2]);
}

#[test]
fn a_crash_may_keep_a_later_sector_and_lose_an_earlier_one() {
    let outcome = |seed| {
        let disk = SimDisk::new();
        create_synced_file(&disk).write_at(&[2; 1024], 0).unwrap();
        disk.crash(CrashSurvival::Sectors { seed });
        let read = disk.restarted().read(Path::new("d/f")).unwrap();
        (read[0], read[511], read[512], read[1023])
    };
    let seen: BTreeSet<_> = (0..64).map(outcome).collect();
    assert_eq!(seen, BTreeSet::from([(1, 1, 1, 1), (1, 1, 2, 2), (2, 2, 1, 1), (2, 2, 2, 2)]));
}

#[test]
fn injected_faults_fire_as_scheduled() {
    let disk = SimDisk::new();
    let mut file = create_synced_file(&disk);
    disk.fail_after(1, DiskFault::Full);
    file.write_at(&[2], 0).unwrap();
    assert_eq!(file.sync_data().unwrap_err().kind(), ErrorKind::StorageFull);
    disk.fail_after(0, DiskFault::Io);
    assert_eq!(file.write_at(&[2], 0).unwrap_err().raw_os_error(), Some(5));
    disk.clear_fault();
    disk.set_capacity(Some(1030));
    file.write_at(&[2; 6], 1024).unwrap();
    assert_eq!(file.write_at(&[2], 1030).unwrap_err().kind(), ErrorKind::StorageFull);
}

#[test]
fn failed_sync_discards_pending_writes() {
    let disk = SimDisk::new();
    let mut file = create_synced_file(&disk);
    file.write_at(&[2; 1024], 0).unwrap();
    disk.fail_after(0, DiskFault::LossySync);
    assert!(file.sync_data().is_err());
    disk.clear_fault();
    file.write_at(&[3; 512], 512).unwrap();
    file.sync_data().unwrap();
    assert_eq!(disk.read(Path::new("d/f")).unwrap()[..512], [2; 512]);
    disk.crash(CrashSurvival::Everything);
    let read = disk.restarted().read(Path::new("d/f")).unwrap();
    assert_eq!((read[0], read[511], read[512], read[1023]), (1, 1, 3, 3));
}
