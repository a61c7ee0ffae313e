//! Tests one complete story and the story summary. `.ci/full stories` runs every story.

use super::*;
use crate::{Options, Outcome, Theme, mutants, run as run_seed};

fn run(seed: u64, story: Story) -> Outcome {
    run_seed(seed, Options { theme: Some(Theme::Story(story)), ..Options::default() })
}

#[test]
fn scheduled_switchover_story_passes_deterministically() {
    // Nothing blocks the switchover in this seed, which makes it the shortest story.
    let outcome = run(10, Story::Scheduled);
    assert!(outcome.violations.is_empty(), "{:?}", outcome.violations);
    assert!(outcome.story.as_ref().is_some_and(|told| told.incident_occurred), "{outcome:?}");
    assert_eq!(outcome, run(10, Story::Scheduled));
}

#[test]
fn story_that_never_occurred_is_reported_missing() {
    let result = |incident_occurred| StoryResult {
        story: Story::PartitionWithoutPromotion,
        incident_occurred,
        counters: BTreeMap::new(),
    };
    let mut table = StorySummary::default();
    table.add(&result(false));
    assert_eq!(
        table.missing(&[Story::PartitionWithoutPromotion]).collect::<Vec<_>>(),
        [Story::PartitionWithoutPromotion]
    );
    table.add(&result(true));
    assert_eq!(table.missing(&[Story::PartitionWithoutPromotion]).count(), 0);
    assert!(table.to_string().contains("| `cut_43s` | 2 | 1 |"), "{table}");
}

#[test]
fn every_story_parses_from_its_name() {
    for story in Story::ALL {
        assert_eq!(story.to_string().parse(), Ok(story));
    }
    let own = mutants::find_by_name("tail_before_seal").and_then(|mutant| mutant.story);
    assert_eq!(own, Some(Story::SealedWhileBehind));
}
