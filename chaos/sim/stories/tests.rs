//! Tests one complete story and the story summary. `.ci/full stories` runs every story.

use super::*;
use crate::{Options, Outcome, Theme, mutants, run as run_seed};

fn run(seed: u64, story: Story) -> Outcome {
    run_seed(seed, Options { theme: Some(Theme::Story(story)), ..Options::default() })
}

#[test]
fn a_switchover_by_night_goes_as_agreed_and_the_same_each_time() {
    // Nothing blocks the switchover in this seed, which makes it the shortest story.
    let outcome = run(10, Story::Scheduled);
    assert!(outcome.violations.is_empty(), "{:?}", outcome.violations);
    assert!(outcome.told.as_ref().is_some_and(|told| told.came_about), "{outcome:?}");
    assert_eq!(outcome, run(10, Story::Scheduled));
}

#[test]
fn a_story_that_never_came_about_is_missing() {
    let told = |came_about| Told { story: Story::Cut, came_about, figures: BTreeMap::new() };
    let mut table = Table::default();
    table.add(&told(false));
    assert_eq!(table.missing(&[Story::Cut]).collect::<Vec<_>>(), [Story::Cut]);
    table.add(&told(true));
    assert_eq!(table.missing(&[Story::Cut]).count(), 0);
    assert!(table.to_string().contains("| `cut_43s` | 2 | 1 |"), "{table}");
}

#[test]
fn every_story_is_found_by_its_name() {
    for story in Story::ALL {
        assert_eq!(story.to_string().parse(), Ok(story));
    }
    let own = mutants::named("tail_before_seal").and_then(|mutant| mutant.story);
    assert_eq!(own, Some(Story::SealedWhileBehind));
}
