//! Tests that the invariants hold, that runs are deterministic, and that mutants are caught.

use super::*;

/// Simulated seconds of faults per seed. Shorter than the default, so that the tests can run more seeds.
const FAULT_SECONDS: u64 = 20;

fn options() -> Options {
    Options { fault_seconds: FAULT_SECONDS, ..Options::default() }
}

fn assert_seeds_pass(seeds: std::ops::Range<u64>, options: Options) {
    let batch = run_seeds(
        seeds,
        BatchOptions { jobs: 1, run_twice: false, time_limit: None },
        options,
        |_| {},
    );
    let wrong: Vec<String> = batch
        .failed
        .iter()
        .map(|(seed, why)| format!("seed {seed}: {}", why.join("\n  ")))
        .collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn invariants_hold_in_the_first_seeds() {
    assert_seeds_pass(1..6, options());
}

#[test]
fn invariants_hold_while_the_roster_changes() {
    for (seeds, signing) in [(1..3, Signing::On), (20..23, Signing::Later)] {
        // Faults can keep the users of one seed from changing anything.
        let mut changes = 0;
        for seed in seeds {
            let outcome = run(seed, Options { signing: Some(signing), ..Options::default() });
            assert!(outcome.violations.is_empty(), "seed {seed}: {:?}", outcome.violations);
            changes += outcome.tally.get("roster_changed");
        }
        assert!(changes > 0, "{signing:?}");
    }
}

/// Runs a seed that takes the path of an earlier bug. A seed's course changes with the code, so the run must show that
/// it still reaches the fault or rare state called `case`.
fn assert_reaches(case: &str, seed: u64) {
    let outcome = run(seed, Options::default());
    assert_eq!(outcome.violations, [""; 0], "seed {seed}");
    assert!(
        outcome.tally.get(case) > 0,
        "seed {seed} does not reach its case; find another: cryptorun-chaos run --reaching {case}"
    );
}

#[test]
fn failover_of_a_holder_with_a_full_disk_is_no_false_failover() {
    assert_reaches("failed_disk_failover", 113_154);
}

#[test]
fn follower_with_a_restored_disk_accepts_heartbeats() {
    assert_reaches("node_disk_restored", 49);
}

#[test]
fn injected_grants_do_not_count_as_the_controllers_repeats() {
    let outcome = run(2600, Options::default());
    assert_eq!(outcome.violations, [""; 0]);
    assert!(outcome.tally.get("hasty_grant") > 30, "this seed injects too few grants");
}

#[test]
fn a_seed_repeats_bit_for_bit() {
    for signing in [Signing::Off, Signing::On] {
        let options = Options { signing: Some(signing), ..options() };
        assert_eq!(run(1000, options), run(1000, options));
    }
}

fn assert_mutant_caught(name: &str, by: &str) {
    let mutant = mutants::find_by_name(name).expect("is listed");
    let options = Options { mutant: Some(mutant), theme: mutant.theme, ..options() };
    let wrong: Vec<String> =
        (1..=12).flat_map(|seed| run(seed, options).violations).take(3).collect();
    let wrong = wrong.join("\n");
    assert!(wrong.contains(by), "{name} was not found by {by}: {wrong}");
}

#[test]
fn an_entry_acknowledged_before_its_sync_is_found() {
    assert_mutant_caught("append_before_sync", "durable_at_send");
}

#[test]
fn a_vote_granted_before_its_sync_is_found() {
    assert_mutant_caught("vote_before_sync", "durable_at_send");
}

#[test]
fn a_stale_read_is_found() {
    assert_mutant_caught("stale_read", "reads_fresh");
}

#[test]
fn a_diverged_node_that_serves_or_is_not_reported_is_found() {
    assert_mutant_caught("diverged_node_serves", "histories_apart");
    assert_mutant_caught("divergence_not_reported", "losses_reported");
}
