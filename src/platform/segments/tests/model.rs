//! Property test that compares the log with an in-memory model under random appends, crashes and restarts.

use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
enum Step {
    Append {
        len: usize,
        durable: bool,
    },
    Burst {
        count: u8,
        len: usize,
    },
    Remove,
    Close {
        padded: bool,
    },
    Crash {
        crash_survival_strategy: CrashSurvival,
        padded: bool,
    },
    /// Crashes after a batch is written but before it is synced.
    CrashInFlight {
        len: usize,
        crash_survival_strategy: CrashSurvival,
        padded: bool,
    },
}

fn crash_survival_strategy() -> impl Strategy<Value = CrashSurvival> {
    prop_oneof![
        Just(CrashSurvival::Nothing),
        Just(CrashSurvival::Everything),
        (0..3000_usize).prop_map(|bytes| CrashSurvival::Torn { bytes }),
        any::<u64>().prop_map(|seed| CrashSurvival::Sectors { seed }),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (0..900_usize, any::<bool>()).prop_map(|(len, durable)| Step::Append { len, durable }),
        2 => (1..8_u8, 0..2000_usize).prop_map(|(count, len)| Step::Burst { count, len }),
        1 => Just(Step::Remove),
        1 => any::<bool>().prop_map(|padded| Step::Close { padded }),
        1 => (crash_survival_strategy(), any::<bool>()).prop_map(|(keep, padded)| Step::Crash { crash_survival_strategy: keep, padded }),
        2 => (0..6000_usize, crash_survival_strategy(), any::<bool>())
            .prop_map(|(len, keep, padded)| Step::CrashInFlight { len, crash_survival_strategy: keep, padded }),
    ]
}

struct Model {
    disk: SimDisk,
    log: SegmentedLog,
    sent: u32,
    acked: u32,
    /// Records with ids below this may have been deleted with their segments.
    first_kept_id: u32,
}

impl Model {
    async fn apply(&mut self, step: Step, segment_bytes: u64) {
        match step {
            Step::Append { len, durable: false } => self.send(len),
            Step::Append { len, durable: true } => self.send_durably(1, len).await,
            Step::Burst { count, len } => self.send_durably(count, len).await,
            Step::Remove => {
                let at = LogOffset { segment: self.log.current_segment(), offset: 0 };
                let current = self.log.read(at, usize::MAX).unwrap();
                if at.segment > 0 {
                    assert_eq!(current[0].kind, STATE_KIND, "a segment opens with the state");
                }
                self.first_kept_id = ids(&current).first().copied().unwrap_or(self.acked);
                self.log.remove_segments_below(at.segment).unwrap();
            }
            Step::Close { padded } => {
                self.log.close().await.unwrap();
                self.acked = self.sent;
                self.reopen(padded, segment_bytes);
            }
            Step::Crash { crash_survival_strategy, padded } => {
                self.crash(crash_survival_strategy, padded, segment_bytes)
            }
            Step::CrashInFlight { len, crash_survival_strategy, padded } => {
                append_unsynced(&self.log, &self.disk, body(self.sent, len)).await;
                self.sent += 1;
                self.crash(crash_survival_strategy, padded, segment_bytes);
            }
        }
        let read = ids(&self.log.read(LogOffset::default(), usize::MAX).unwrap());
        assert!(read.iter().copied().eq(read.first().copied().unwrap_or(0)
            ..self.acked.max(read.last().map_or(0, |last| last + 1))));
    }

    fn send(&mut self, len: usize) {
        let id = self.sent;
        self.sent += 1;
        self.log.append(1, |buf| buf.extend(body(id, len)), None);
    }

    async fn send_durably(&mut self, count: u8, len: usize) {
        (0..count).for_each(|_| self.send(len));
        self.log.flush().await.unwrap();
        self.acked = self.sent;
    }

    fn crash(&mut self, keep: CrashSurvival, padded: bool, segment_bytes: u64) {
        self.disk.crash(keep);
        self.disk = self.disk.restarted();
        self.reopen(padded, segment_bytes);
    }

    fn reopen(&mut self, padded: bool, segment_bytes: u64) {
        let settings = settings(LAYOUTS[usize::from(padded)], segment_bytes);
        let (log, records) = open(&self.disk, &settings).unwrap();
        let found = ids(&records);
        let from = found.first().copied().unwrap_or(self.first_kept_id);
        let to = found.last().map_or(from, |last| last + 1);
        assert_eq!(found, Vec::from_iter(from..to));
        assert!(from <= self.first_kept_id, "{from} to {} were not removed", self.first_kept_id);
        assert!(to >= self.acked && to <= self.sent, "{} <= {to} <= {}", self.acked, self.sent);
        // Lost records were never acknowledged, so their ids can be reused.
        (self.sent, self.acked) = (to, to);
        self.log = log;
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 400,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_log_behaves_like_a_list(
        steps in prop::collection::vec(step(), 1..40),
        blocks in 1..6_u64,
    ) {
        block_on(async {
            let disk = SimDisk::new();
            let segment_bytes = blocks * 4096;
            let settings = settings(BatchLayout::Dense, segment_bytes);
            let log = open(&disk, &settings).unwrap().0;
            let mut model = Model { disk, log, sent: 0, acked: 0, first_kept_id: 0 };
            for step in steps {
                model.apply(step, segment_bytes).await;
            }
        });
    }
}
