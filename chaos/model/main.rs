//! Command line of the model checker: `cryptorun-model check`, `mutants` and `explain MUTANT`.

use clap::{Parser, Subcommand};
use cryptorun_model::cases;
use cryptorun_model::mutants::Mutant;
use std::process::ExitCode;
use std::time::Instant;

/// As in the program. Most of a search's time goes into copying the state machine, which makes many small allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Check the production state machine, held leases and step runner in every state within the printed bounds.
#[derive(Parser)]
#[command(name = "cryptorun-model", version)]
struct Args {
    #[command(subcommand)]
    command: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Check every model; exit with 1 if a property is violated, a required state is not reached, or the search times
    /// out.
    Check {
        /// Check only models whose name contains this text.
        only: Option<String>,
    },
    /// Inject each known bug; exit with 1 if any is not detected.
    Mutants {
        /// Inject only mutants whose name contains this text.
        only: Option<String>,
    },
    /// Print the steps by which a mutant violates a property.
    Explain {
        /// The mutant's name, as printed by `mutants`.
        mutant: String,
    },
}

fn main() -> ExitCode {
    let begun = Instant::now();
    let passed = match Args::parse().command {
        Verb::Check { only } => check(&only.unwrap_or_default()),
        Verb::Mutants { only } => mutants(&only.unwrap_or_default()),
        Verb::Explain { mutant } => return explain(&mutant),
    };
    let verdict = if passed { "all good" } else { "FAILED" };
    println!("{verdict} in {:.1} s", begun.elapsed().as_secs_f32());
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn check(only: &str) -> bool {
    let mut passed = true;
    for (_, case) in cases::checks().into_iter().filter(|(name, _)| name.contains(only)) {
        let run = case();
        println!("{run}");
        passed &= run.passed();
    }
    passed
}

fn mutants(only: &str) -> bool {
    let mut passed = true;
    for mutant in Mutant::ALL.iter().copied().filter(|m| m.id().contains(only)) {
        let run = cases::mutant(mutant);
        // A mutant that only blocks progress violates no property. Such a mutant is detected because the exploration
        // never reaches a required situation.
        let missed = mutant
            .unreachable_situation()
            .filter(|fact| run.missed_situations().contains(fact) && run.visited_all_states);
        let missed = missed.map_or("NOT FOUND", |fact| fact.name());
        let by = run.counterexamples.first().map_or(missed, |found| found.property);
        let steps = run.counterexamples.first().map_or(0, |found| found.trace.len());
        println!(
            "{:<28} {by:<40} {steps:>3} steps {:>9} states {:>6.1} s   {}",
            mutant.id(),
            run.unique_states,
            run.elapsed.as_secs_f32(),
            mutant.text(),
        );
        passed &= by != "NOT FOUND";
    }
    passed
}

fn explain(name: &str) -> ExitCode {
    let Some(mutant) = Mutant::from_id(name) else {
        let known: Vec<&str> = Mutant::ALL.iter().map(|mutant| mutant.id()).collect();
        eprintln!("error: no mutant '{name}'; known: {}", known.join(", "));
        return ExitCode::from(2);
    };
    println!("{}: {}\n{}", mutant.id(), mutant.text(), cases::mutant(mutant));
    ExitCode::SUCCESS
}
