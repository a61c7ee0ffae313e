//! Returns a store's unused pages to the file system.

use rusqlite::Connection;

/// Fewer free pages than this are soon used again.
const FREE_PAGES_KEPT: i64 = 2_048;
/// Moving this many pages delays a write by a few milliseconds.
const PAGES_PER_STEP: i64 = 1_024;

/// Must run before a new store's first write. A store of an earlier release cannot shrink in steps until it has been
/// rewritten, which is worth its time once half of the file is unused.
pub(super) fn enable_shrinking(db: &Connection) -> rusqlite::Result<()> {
    if pragma(db, "auto_vacuum")? != 0 {
        return Ok(());
    }
    db.execute_batch("PRAGMA auto_vacuum = INCREMENTAL")?;
    if pragma(db, "freelist_count")? > FREE_PAGES_KEPT.max(pragma(db, "page_count")? / 2)
        && let Err(error) = db.execute_batch("VACUUM; PRAGMA wal_checkpoint(TRUNCATE)")
    {
        tracing::warn!(%error, "cannot shrink a store; it reuses its free space");
    }
    Ok(())
}

pub(super) fn shrink(db: &Connection) -> rusqlite::Result<()> {
    if pragma(db, "freelist_count")? > FREE_PAGES_KEPT && db.is_autocommit() {
        // Each step of this statement frees one page.
        db.pragma(None, "incremental_vacuum", PAGES_PER_STEP, |_| Ok(()))?;
    }
    Ok(())
}

fn pragma(db: &Connection, name: &str) -> rusqlite::Result<i64> {
    db.pragma_query_value(None, name, |row| row.get(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_rows_shrink_a_new_store_and_one_of_an_earlier_release() {
        for is_new in [true, false] {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("store.sqlite");
            let mut db = Connection::open(&path).unwrap();
            if is_new {
                enable_shrinking(&db).unwrap();
            }
            let fill = "PRAGMA journal_mode = WAL; CREATE TABLE t (a); INSERT INTO t VALUES (zeroblob(40000000)); DELETE FROM t";
            db.execute_batch(fill).unwrap();
            db = Connection::open(&path).unwrap();
            enable_shrinking(&db).unwrap();
            (0..10).for_each(|_| shrink(&db).unwrap());
            db.execute_batch("PRAGMA wal_checkpoint(PASSIVE)").unwrap();
            assert!(path.metadata().unwrap().len() < 9_000_000, "{is_new}");
            assert_eq!(pragma(&db, "auto_vacuum"), Ok(2));
        }
    }
}
