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

/// Runs the first few of the seeds that `.ci/full simulation` runs by the thousand.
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

/// Runs seeds that once exposed a bug. Each comment describes that bug.
#[test]
fn invariants_hold_in_regression_seeds() {
    // These bugs were found without signed approvals, with which a seed takes another course.
    let options = Options { signing: Some(Signing::Off), ..Options::default() };
    // Guards against this bug: after a fork failed to be stored, the sink stayed degraded even when a retry succeeded.
    assert_seeds_pass(200_062..200_063, options);
    // Guards against this bug: a leader that restarted quickly also stood for election. Two nodes won, and a lease
    // expired meanwhile.
    assert_seeds_pass(200_363..200_364, options);
    // Guards against this bug: the failover of a holder with a full disk was flagged as a false failover.
    assert_seeds_pass(1770..1771, options);
    // Guards against this bug: the failover of a holder with a full disk was flagged as a false failover when a
    // graceful stop kept the disk full for longer than planned.
    assert_seeds_pass(2372..2373, options);
    // Guards against this bug: a table file whose directory sync had failed was treated as durable, and was lost in a
    // crash.
    assert_seeds_pass(2428..2429, options);
    // Guards against this bug: trades that arrived after a scope's first record, but were older than it, were
    // considered complete merely because of that record's time.
    assert_seeds_pass(298..299, options);
    // Guards against this bug: below cluster version 5, a feed's watermark was enough to mark factors as complete, and
    // after the upgrade that watermark was taken as proof that no trade was missing.
    assert_seeds_pass(517..518, options);
    assert_seeds_pass(581..582, options);
    // Guards against this bug: a feed was reported as silent when it started, and the time until its next status report
    // was counted as silence too.
    assert_seeds_pass(871..872, options);
    // Guards against this bug: a region with a wiped disk had received only later trades live, but took a feed's
    // watermark as proof that older candles were complete.
    assert_seeds_pass(3061..3062, options);
    // Guards against this bug: a heartbeat was changed to refer to a log entry that a follower no longer had after its
    // disk was restored.
    assert_seeds_pass(49..50, options);
    // Guards against this bug: a table version stayed published after its rollback, because its number was reused.
    assert_seeds_pass(96..97, options);
}

/// Runs seeds that once exposed a bug in handling sick nodes.
#[test]
fn invariants_hold_in_regression_seeds_with_sick_nodes() {
    let with = |theme| Options { theme: Some(theme), ..Options::default() };
    // A returning witness served a read, because its longer history had passed the new leader's read index.
    assert_seeds_pass(3154..3155, with(Theme::LateRestore));
    // The same, where the restored node had won the witness's last term a second time.
    assert_seeds_pass(3645..3646, with(Theme::LateRestore));
    assert_seeds_pass(3933..3934, with(Theme::LateRestore));
    // A snapshot replaced a shorter log that ended with uncommitted entries of a later term.
    assert_seeds_pass(3692..3693, with(Theme::LateRestore));
    // A restored node waited for a leader, which the other two could not confirm because they differed.
    assert_seeds_pass(3577..3578, with(Theme::LateRestore));
    // After several elections, a scope left a holder that had had no time to return.
    assert_seeds_pass(1192..1193, with(Theme::SickNodes));
}

#[test]
fn injected_grants_do_not_count_as_the_controllers_repeats() {
    let outcome = run(2600, Options::default());
    assert_eq!(outcome.violations, [""; 0]);
    assert!(outcome.tally.get("hasty_grant") > 30, "this seed no longer injects enough grants");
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
