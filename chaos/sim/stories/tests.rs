//! Tests one complete story and the story summary. `.ci/full scripted` runs every story.

use super::forged_grant::Forgery;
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

/// Runs the story of the dishonest leader once with each forgery.
fn run_forgeries(signing: Signing) -> impl Iterator<Item = (Forgery, Outcome)> {
    let (theme, signing) = (Some(Theme::Story(Story::ForgedGrant)), Some(signing));
    let options = Options { theme, signing, ..Options::default() };
    (0..Forgery::ALL.len() as u64).map(move |seed| (Forgery::of(seed), run_seed(seed, options)))
}

#[test]
fn forged_grant_gets_no_write_accepted_and_a_signed_failover_follows() {
    for (forgery, outcome) in run_forgeries(Signing::On) {
        assert!(outcome.violations.is_empty(), "{forgery:?}: {:?}", outcome.violations);
        assert!(outcome.story.is_some_and(|result| result.incident_occurred), "{forgery:?}");
    }
}

#[test]
fn forged_grant_is_written_and_replicated_without_a_roster() {
    for (forgery, Outcome { violations, .. }) in run_forgeries(Signing::Off) {
        for fate in ["as Visible", "as Replicated"] {
            let is_found = |it: &String| it.starts_with("forged_grant: ") && it.ends_with(fate);
            assert!(violations.iter().any(is_found), "{forgery:?}, {fate}: {violations:?}");
        }
    }
}

#[test]
fn workers_return_the_roster_entries_that_a_backup_lacks() {
    let outcome = run(1, Story::OlderBackup);
    assert!(outcome.violations.is_empty(), "{:?}", outcome.violations);
    assert!(outcome.story.is_some_and(|result| result.incident_occurred));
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
    let own = mutants::find_by_name("tail_before_seal").and_then(|mutant| mutant.theme);
    assert_eq!(own, Some(crate::Theme::Story(Story::SealedWhileBehind)));
}
