//! Seeds that must hold, seeds that must repeat, and bugs that must be found.

use super::*;

/// Simulated seconds in tests: shorter than `run`'s, so that more seeds fit.
const SECONDS: u64 = 20;

fn options() -> Options {
    Options { seconds: SECONDS, ..Options::default() }
}

fn hold(seeds: std::ops::Range<u64>, options: Options) {
    let batch = run_seeds(seeds, Pace { jobs: 1, twice: false, within: None }, options, |_| {});
    let wrong: Vec<String> =
        batch.bad.iter().map(|(seed, why)| format!("seed {seed}: {}", why.join("\n  "))).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// The first of those that `.ci/run simulation` runs by the thousand.
#[test]
fn invariants_hold_in_the_first_seeds() {
    hold(1..6, options());
}

/// Seeds beyond those of every run that broke something once.
#[test]
fn invariants_hold_in_seeds_that_broke_one() {
    // A fork that could not be kept left its sink degraded after it was.
    hold(200_062..200_063, Options::default());
    // A leader that was back at once stood for election too; two won, and a lease ran out meanwhile.
    hold(200_363..200_364, Options::default());
    // A failover of a holder with a full disk was taken for a false one.
    hold(1770..1771, Options::default());
    // The same, where an orderly stop kept the disk full for longer than planned.
    hold(2372..2373, Options::default());
    // A table file whose folder could not be synced was taken for stored, and lost in a crash.
    hold(2428..2429, Options::default());
    // The time of a scope's first record counted as proof for the older trades that followed it.
    hold(298..299, Options::default());
    // Below cluster version 5, a watermark made factors complete; after the upgrade it became a proof.
    hold(517..518, Options::default());
    hold(581..582, Options::default());
    // A feed was reported as silent at its start, and the time without a further report counted as silence.
    hold(871..872, Options::default());
    // A wiped region knew only later trades as live, and took a watermark for the proof of older candles.
    hold(3061..3062, Options::default());
    // A heartbeat was moved to an entry that a restored follower no longer had.
    hold(49..50, Options::default());
}

#[test]
fn a_seed_repeats_bit_for_bit() {
    assert_eq!(run(1000, options()), run(1000, options()));
}

fn found(name: &str, by: &str) {
    let mutant = mutants::named(name).expect("is listed");
    let options = Options { mutant: Some(mutant), ..options() };
    let wrong: Vec<String> =
        (1..=12).flat_map(|seed| run(seed, options).violations).take(3).collect();
    let wrong = wrong.join("\n");
    assert!(wrong.contains(by), "{name} was not found by {by}: {wrong}");
}

#[test]
fn an_entry_acknowledged_before_its_sync_is_found() {
    found("append_before_sync", "durable_at_send");
}

#[test]
fn a_vote_granted_before_its_sync_is_found() {
    found("vote_before_sync", "durable_at_send");
}

#[test]
fn a_stale_read_is_found() {
    found("stale_read", "reads_fresh");
}
