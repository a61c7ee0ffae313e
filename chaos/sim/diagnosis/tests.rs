//! Tests a few diagnosis runs, the held-out list and the confusion matrix.

use super::*;
use crate::{Options, Theme, run as run_seed};

/// Tests three fault classes. `.ci/full scripted` tests all of them, 50 times each.
#[test]
fn injected_faults_are_diagnosed_correctly() {
    let mut confusion = ConfusionMatrix::default();
    for seed in 2000..2003 {
        let label = Label::of(seed);
        let outcome =
            run_seed(seed, Options { theme: Some(Theme::Label(label)), ..Options::default() });
        assert!(outcome.violations.is_empty(), "{label} {seed}: {:?}", outcome.violations);
        confusion.add(&outcome.diagnosis.expect("a diagnosis run has a result"));
    }
    assert_eq!(confusion.correct, confusion.runs, "\n{confusion}");
}

#[test]
fn held_out_list_has_fifty_seeds_per_label() {
    let mut counts: BTreeMap<Label, u64> = BTreeMap::new();
    let mut seeds = std::collections::BTreeSet::new();
    for (seed, label) in held_out_runs() {
        *counts.entry(label).or_default() += 1;
        assert!(seeds.insert(seed), "{seed} is listed twice");
    }
    assert_eq!(counts.len(), Label::ALL.len());
    assert!(counts.values().all(|count| *count == 50), "{counts:?}");
}

#[test]
fn correct_class_in_wrong_region_counts_as_misdiagnosis() {
    let called = |class, is_correct| DiagnosisResult {
        label: Label::SlowDisk,
        class,
        is_correct,
        time_to_detect: None,
    };
    let mut confusion = ConfusionMatrix::default();
    confusion.add(&called("slow_disk", true));
    confusion.add(&called("slow_disk", false));
    confusion.add(&called("overloaded", false));
    assert_eq!((confusion.correct, confusion.runs, confusion.correct_permille()), (1, 3, 333));
    let row = confusion.to_string();
    assert!(row.contains("| `slow_disk` | 3 | 1 | overloaded 1, slow_disk* 1 |"), "{row}");
}
