//! Counts the reads that this worker could not serve, which the cluster measures as an effect on users.

use cryptorun_core::model::report::FailedReads;
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::lock;
use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

const WINDOW: Duration = Duration::from_secs(30);
const BUCKET: Duration = Duration::from_secs(1);
/// Failures are reported from one in this many reads.
const FAILED_ONE_IN: u64 = 4;
/// Failures have ended once reads have succeeded for this long.
const RECOVERED_AFTER: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct ReadHealth(Mutex<Recent>);

#[derive(Default)]
struct Recent {
    buckets: VecDeque<Bucket>,
    last_cause: String,
}

struct Bucket {
    since: BootTime,
    failed: u64,
    all: u64,
}

impl ReadHealth {
    /// Counts a read. A request that is itself wrong is neither served nor failed, and must not be counted.
    pub fn record(&self, now: BootTime, outcome: Result<(), &str>) {
        let mut recent = lock(&self.0);
        if recent.buckets.back().is_none_or(|it| now - it.since >= BUCKET) {
            recent.buckets.retain(|it| now - it.since < WINDOW);
            recent.buckets.push_back(Bucket { since: now, failed: 0, all: 0 });
        }
        if let Some(bucket) = recent.buckets.back_mut() {
            bucket.all += 1;
            bucket.failed += u64::from(outcome.is_err());
        }
        if let Err(cause) = outcome {
            cause.clone_into(&mut recent.last_cause);
        }
    }

    pub fn failures(&self, now: BootTime) -> Option<FailedReads> {
        let recent = lock(&self.0);
        let buckets = recent.buckets.iter().filter(|it| now - it.since < WINDOW);
        let last_failure = buckets.clone().rfind(|it| it.failed > 0)?;
        let (failed, all) =
            buckets.fold((0, 0), |(failed, all), it| (failed + it.failed, all + it.all));
        let has_recovered = recent.buckets.back()?.since - last_failure.since >= RECOVERED_AFTER;
        (failed * FAILED_ONE_IN >= all && !has_recovered)
            .then(|| FailedReads::new(failed, all, &recent.last_cause))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_reported_while_they_are_a_quarter_of_the_recent_reads() {
        let (health, at) =
            (ReadHealth::default(), |secs| BootTime::default() + Duration::from_secs(secs));
        (0..4).for_each(|_| health.record(at(0), Ok(())));
        health.record(at(10), Err("bad sector"));
        assert_eq!(health.failures(at(10)), None);
        assert_eq!(health.failures(at(30)), Some(FailedReads::new(1, 1, "bad sector")));
        assert_eq!(health.failures(at(40)), None);
        health.record(at(50), Err("bad sector"));
        for (second, is_reported) in [(54, true), (55, false)] {
            health.record(at(second), Ok(()));
            assert_eq!(health.failures(at(second)).is_some(), is_reported);
        }
    }
}
