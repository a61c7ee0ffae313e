//! Limits how often scrubs (background scans of stored data for damage) run, and how much CPU they use.

use std::time::Duration;
use tokio::time::sleep;

/// A scrub sleeps this many times as long as it worked, which limits it to half a percent of a core.
const SCRUB_SLEEP_FACTOR: u32 = 200;

/// The longest interval between two scrubs of files on this host. It caps the `scrub_every` setting, which is longer
/// when the tables are in an S3 bucket.
pub const LOCAL_SCRUB_EVERY: Duration = Duration::from_secs(60 * 60);

/// Sleeps in proportion to the work that a scrub has just done.
pub async fn rest_after(work: Duration) {
    sleep(scrub_sleep_duration(work)).await;
}

/// Returns how long a scrub sleeps after `work`.
pub fn scrub_sleep_duration(work: Duration) -> Duration {
    (work * SCRUB_SLEEP_FACTOR).max(Duration::from_millis(10))
}
