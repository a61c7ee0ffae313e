//! The simulator's command line: `run` simulates seeds, `replay` and `explain` print one run, `mutants` checks that
//! seeded bugs are caught, and `crash` enumerates the crashes and damage of one disk.

use clap::{Parser, Subcommand};
use cryptorun_chaos::boundaries::{self, Boundary};
use cryptorun_chaos::crash::power;
use cryptorun_chaos::diagnosis::{self, ConfusionMatrix, Label};
use cryptorun_chaos::stories::{self, Story};
use cryptorun_chaos::{
    Batch, BatchOptions, Mutant, Options, Outcome, RunSummary, Signing, Theme, corrupt_input,
    crash, explain, mutants, parallel_map, run, run_directed, run_seeds, tally,
};
use cryptorun_platform::settings::parse_duration;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// If at least this many seeds are run, the batch fails unless it has reached every kind of fault and every rare state.
/// The rarest state occurs about once in 130 seeds, so a batch of 200 seeds misses it one time in five, and a batch of
/// 1000 almost never does.
const MIN_SEEDS_FOR_COVERAGE: u64 = 1000;
/// The limit on the number of seeds that it typically takes to catch a mutant. The median is taken over the searches
/// for each mutant, and then over all mutants.
const MAX_MEDIAN_SEEDS: u64 = 100;
/// The number of seeds to try from each starting seed before a mutant counts as missed.
const MAX_SEEDS_PER_SEARCH: u64 = 250;
/// The exit code of a run in which nothing failed and something was skipped, as in Automake.
const EXIT_SKIPPED: u8 = 77;
/// The widely spaced seeds from which the searches for a mutant start.
const START_SEEDS: [u64; 5] = [1, 10_000, 20_000, 30_000, 40_000];

#[derive(Parser)]
#[command(about = "Deterministic simulation of the whole product in one thread a seed")]
struct Arguments {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Args, Clone, Copy)]
struct RunArgs {
    /// Simulated seconds of faults per seed, before healing
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Enable the mutant (deliberate bug) with this name
    #[arg(long, value_parser = parse_mutant)]
    mutant: Option<&'static Mutant>,
    /// Inject one fault of this class, as `detect` does
    #[arg(long)]
    label: Option<Label>,
    /// Kill the leader at this promotion boundary, as `boundaries` does
    #[arg(long)]
    boundary: Option<Boundary>,
    /// Run this scripted incident, as `stories` does
    #[arg(long)]
    story: Option<Story>,
    /// Use these random faults, such as SickNodes; by default, the seed chooses them
    #[arg(long, value_parser = |name: &str| Theme::random_named(name).ok_or("no such theme"))]
    theme: Option<Theme>,
    /// Whether approvals are signed; by default, they are in half of the seeds
    #[arg(long)]
    signing: Option<Signing>,
}

impl RunArgs {
    fn options(self, keep_trace: bool) -> Options {
        let Self { seconds: fault_seconds, mutant, label, boundary, story, theme, signing } = self;
        let label = label.map(Theme::Label);
        let theme = label.or(boundary.map(Theme::Boundary)).or(story.map(Theme::Story)).or(theme);
        Options { fault_seconds, mutant, theme, keep_trace, signing }
    }
}

/// Returns the command that replays a failed run.
fn explain_command(seed: u64, theme: Option<Theme>, mutant: Option<&Mutant>) -> String {
    let theme = match theme {
        Some(Theme::Label(label)) => format!(" --label {label}"),
        Some(Theme::Boundary(boundary)) => format!(" --boundary {boundary}"),
        Some(Theme::Story(story)) => format!(" --story {story}"),
        Some(theme) => format!(" --theme {theme}"),
        None => String::new(),
    };
    let mutant = mutant.map(|it| format!(" --mutant {}", it.name)).unwrap_or_default();
    format!("cargo run --release -p cryptorun-chaos -- explain {seed}{theme}{mutant}")
}

/// Options shared by the commands for directed (scripted) runs.
#[derive(clap::Args)]
struct DirectedArgs {
    /// The first seed
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Run only the cases whose names contain this text
    #[arg(long)]
    only: Option<String>,
    /// Enable the mutant (deliberate bug) with this name
    #[arg(long, value_parser = parse_mutant)]
    mutant: Option<&'static Mutant>,
    /// Number of parallel runs
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Print a table of the results
    #[arg(long)]
    table: bool,
}

impl DirectedArgs {
    fn select<T: ToString>(&self, all: impl IntoIterator<Item = T>) -> Vec<T> {
        let named = |it: &T| self.only.as_ref().is_none_or(|only| it.to_string().contains(only));
        all.into_iter().filter(named).collect()
    }

    /// Plans `each` runs of every theme (choice of faults), in round-robin order. Every run has its own seed, because a
    /// shared seed would generate the same cluster for all runs.
    fn plan_runs(&self, wanted: impl IntoIterator<Item = Theme>, each: u64) -> Vec<(u64, Theme)> {
        let wanted: Vec<Theme> = wanted.into_iter().collect();
        let count = wanted.len() as u64 * each;
        (self.from..self.from + count).zip(wanted.into_iter().cycle()).collect()
    }

    /// Executes the runs, printing progress and violations. Returns the summary and the number of failed runs.
    fn run<T: RunSummary + std::fmt::Display>(
        &self,
        list: &[(u64, Theme)],
        each: impl Fn(&Outcome) + Sync,
    ) -> (T, u64) {
        let progress = Progress::new(list.len() as u64);
        let (table, bad) = run_directed(list, self.jobs, self.mutant, |outcome, theme| {
            progress.increment();
            each(outcome);
            if !outcome.violations.is_empty() {
                let (seed, violations) = (outcome.seed, outcome.violations.join("\n    "));
                println!("seed {seed} {theme}: {violations}");
                println!("    {}", explain_command(seed, Some(theme), self.mutant));
            }
        });
        if self.table {
            println!("{table}");
        }
        (table, bad)
    }
}

#[derive(Subcommand)]
enum Verb {
    /// Run a range of seeds and report those that violate an invariant
    Run {
        /// Number of seeds
        #[arg(long, default_value_t = 200)]
        seeds: u64,
        /// The first seed
        #[arg(long, default_value_t = 1)]
        from: u64,
        #[command(flatten)]
        run_args: RunArgs,
        /// Run each seed twice and compare the trace hashes
        #[arg(long)]
        twice: bool,
        /// Number of parallel runs
        #[arg(long, default_value_t = 2)]
        jobs: usize,
        /// Start no further seed after this time, such as `12m`, and report the rest as skipped
        #[arg(long, value_parser = parse_duration)]
        within: Option<Duration>,
        /// Print how often each fault and each rare state was reached
        #[arg(long)]
        table: bool,
        /// Print the seeds that reach this fault or rare state
        #[arg(long, value_name = "NAME")]
        reaching: Vec<String>,
    },
    /// Inject one fault of a known class per run, and check how it is diagnosed
    Detect {
        /// Runs per fault class; by default, the fixed list of evaluation runs is used
        #[arg(long)]
        seeds: Option<u64>,
        #[command(flatten)]
        directed: DirectedArgs,
    },
    /// Kill the leader at every step boundary of every kind of promotion
    ///
    /// Exits with 1 if a promotion does not end, is audited incorrectly or leaves partial state, or if a boundary was
    /// never reached. Boundaries have names such as `switchover/seal.start/applied`.
    Boundaries {
        /// Runs per boundary
        #[arg(long, default_value_t = 2)]
        seeds: u64,
        #[command(flatten)]
        directed: DirectedArgs,
    },
    /// Run scripted incidents, such as `cut_43s`
    ///
    /// Exits with 1 if a story's checks fail, or if its incident occurred in no run.
    Stories {
        /// Runs per story
        #[arg(long, default_value_t = 10)]
        seeds: u64,
        #[command(flatten)]
        directed: DirectedArgs,
    },
    /// Print a seed's full trace
    Replay {
        seed: u64,
        #[command(flatten)]
        run_args: RunArgs,
    },
    /// Print a seed's faults, leaders, grants, promotions and violations
    Explain {
        seed: u64,
        /// Also print the simulated processes' logs to stderr, in order
        #[arg(long)]
        logs: bool,
        #[command(flatten)]
        run_args: RunArgs,
    },
    /// Crash each storage component at every disk operation and every byte of the last write, then damage its files
    ///
    /// Exits with 1 on data loss, an unjustified refusal to start, or a panic.
    Crash {
        /// Number of threads
        #[arg(long, default_value_t = 2)]
        jobs: usize,
        /// Tear the last write at every nth byte
        #[arg(long, default_value_t = 1)]
        step: usize,
        /// Try only every nth crash point and damage case
        #[arg(long, default_value_t = 1)]
        every: u64,
        /// Test only the components whose names contain this text: node, machine, queue, sink
        #[arg(long)]
        only: Option<String>,
    },
    /// Fuzz every decoder with mutations of the checked-in corpus, and exit with 1 on a panic
    CorruptInput {
        /// Mutated inputs per decoder
        #[arg(long, default_value_t = 20_000)]
        runs: u64,
        /// Seed for the mutations
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Cut the power of a real file system while a log is written, and check that acknowledged data survives
    PowerCut {
        /// Number of power cuts
        #[arg(long, default_value_t = 20)]
        cuts: u64,
        /// Seed for the timing of the cuts
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Write to a directory until its disk fails; used by `power-cut`
    #[command(hide = true)]
    PowerChild { dir: PathBuf },
    /// Run each mutant until it is caught, and report the check that caught it and the number of seeds needed
    Mutants {
        /// Run only this many mutants, evenly spread over the list
        #[arg(long)]
        sample: Option<usize>,
        /// Run only the mutants whose names contain this text
        #[arg(long)]
        only: Option<String>,
        /// Simulated seconds of faults per seed
        #[arg(long, default_value_t = 60)]
        seconds: u64,
        /// Number of starting seeds per mutant, over which the median is taken
        #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..=5))]
        starts: u8,
        /// Number of mutants to run in parallel
        #[arg(long, default_value_t = 2)]
        jobs: usize,
    },
}

#[derive(Debug, thiserror::Error)]
enum MutantError {
    #[error("no mutant '{0}'; known: {1}")]
    Unknown(String, String),
    #[error("'{0}' is a patch of the product: chaos/sim/mutants/build makes a program that has it")]
    NotBuilt(String),
}

fn parse_mutant(name: &str) -> Result<&'static Mutant, MutantError> {
    let known = || mutants::ALL.iter().map(|it| it.name).collect::<Vec<_>>().join(", ");
    match mutants::find_by_name(name) {
        Some(mutant) if mutants::is_built(mutant) => Ok(mutant),
        Some(_) => Err(MutantError::NotBuilt(name.to_owned())),
        None => Err(MutantError::Unknown(name.to_owned(), known())),
    }
}

fn main() -> ExitCode {
    match Arguments::parse().verb {
        Verb::Run {
            seeds,
            from,
            run_args,
            twice: run_twice,
            jobs,
            within: time_limit,
            table,
            reaching,
        } => run_random_seeds(
            from..from + seeds,
            run_args,
            BatchOptions { jobs, run_twice, time_limit },
            table,
            &reaching,
        ),
        Verb::Detect { seeds, directed } => exit_code(run_diagnosis_tests(seeds, &directed)),
        Verb::Boundaries { seeds, directed } => exit_code(run_boundaries(seeds, &directed)),
        Verb::Stories { seeds, directed } => exit_code(run_stories(seeds, &directed)),
        Verb::Replay { seed, run_args } => {
            let outcome = run(seed, run_args.options(true));
            print!("{}", outcome.trace);
            let (hash, violations) = (outcome.trace_hash, &outcome.violations);
            println!("seed {seed} hash {hash:016x} violations {violations:?}");
            exit_code(violations.is_empty())
        }
        Verb::Explain { seed, logs, run_args } => {
            if logs {
                let level = tracing::Level::DEBUG;
                let lines = tracing_subscriber::fmt().with_max_level(level).without_time();
                lines.with_writer(std::io::stderr).with_ansi(false).init();
            }
            let outcome = run(seed, run_args.options(true));
            print!("{}", explain::render_run(&outcome));
            exit_code(outcome.violations.is_empty())
        }
        Verb::Crash { jobs, step: tear_step, every: stride, only } => exit_code(run_crash_tests(
            crash::CrashOptions { jobs, tear_step, stride },
            only.as_deref(),
        )),
        Verb::CorruptInput { runs, seed } => exit_code(run_fuzzer(runs, seed)),
        Verb::PowerCut { cuts, seed } => run_power_cuts(cuts, seed),
        // The child process is expected to end with an I/O error when the power is cut.
        Verb::PowerChild { dir } => exit_code(power::run_child_writer(&dir).is_ok()),
        Verb::Mutants { sample, only, seconds, starts, jobs } => {
            let select_mutants = select_mutants(sample, only.as_deref());
            if select_mutants.is_empty() {
                eprintln!("error: this program has no mutant of that name");
                return ExitCode::FAILURE;
            }
            exit_code(run_mutants(&select_mutants, seconds, usize::from(starts), jobs))
        }
    }
}

fn exit_code(passed: bool) -> ExitCode {
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// The minimum share of runs that must be diagnosed correctly.
const MIN_CORRECT_PERMILLE: u64 = 980;

/// Runs the diagnosis tests. Returns whether enough diagnoses were correct and no run had a violation.
fn run_diagnosis_tests(seeds: Option<u64>, directed: &DirectedArgs) -> bool {
    let begun = Instant::now();
    let wanted = directed.select(Label::ALL);
    let list = match seeds {
        Some(each) => directed.plan_runs(wanted.into_iter().map(Theme::Label), each),
        None => {
            let held_out = diagnosis::held_out_runs().into_iter();
            let held_out = held_out.filter(|(_, label)| wanted.contains(label));
            held_out.map(|(seed, label)| (seed, Theme::Label(label))).collect()
        }
    };
    let (confusion, bad): (ConfusionMatrix, u64) = directed.run(&list, |outcome| {
        let Some(called) = outcome.diagnosis.as_ref().filter(|called| !called.is_correct) else {
            return;
        };
        println!(
            "seed {} was {} and was diagnosed as {}: explain {0} --label {1}",
            outcome.seed, called.label, called.class
        );
    });
    let permille = confusion.correct_permille();
    println!(
        "{} of {} runs diagnosed correctly, {}.{} %; {bad} bad; {:.1} s",
        confusion.correct,
        confusion.runs,
        permille / 10,
        permille % 10,
        begun.elapsed().as_secs_f64()
    );
    permille >= MIN_CORRECT_PERMILLE && bad == 0 && confusion.runs == list.len() as u64
}

/// Runs the boundary tests. Returns whether no run had a violation and every boundary was reached.
fn run_boundaries(each: u64, directed: &DirectedArgs) -> bool {
    let begun = Instant::now();
    let wanted = directed.select(boundaries::all());
    let list = directed.plan_runs(wanted.iter().copied().map(Theme::Boundary), each);
    let (ends, bad): (boundaries::BoundarySummary, u64) = directed.run(&list, |_| {});
    println!(
        "{} runs at {} boundaries in {:.1} s: {bad} bad, {} that did not reach their boundary",
        list.len(),
        wanted.len(),
        begun.elapsed().as_secs_f64(),
        ends.missed_runs
    );
    bad == 0 && all_reached("reached", &wanted, ends.missing(&wanted))
}

/// Runs the stories. Returns whether no run had a violation and every story's incident occurred.
fn run_stories(each: u64, directed: &DirectedArgs) -> bool {
    let begun = Instant::now();
    let wanted = directed.select(Story::ALL);
    let list = directed.plan_runs(wanted.iter().copied().map(Theme::Story), each);
    let (summary, bad): (stories::StorySummary, u64) = directed.run(&list, |_| {});
    let took = begun.elapsed().as_secs_f64();
    println!("{} runs of {} stories in {took:.1} s: {bad} bad", list.len(), wanted.len());
    bad == 0 && all_reached("occurred", &wanted, summary.missing(&wanted))
}

/// Prints the cases that no run reached. Returns `true` if at least one case was selected and every selected case was
/// reached.
fn all_reached<T: ToString>(verb: &str, wanted: &[T], missing: impl Iterator<Item = T>) -> bool {
    let missing: Vec<String> = missing.map(|it| it.to_string()).collect();
    if !missing.is_empty() {
        println!("never {verb}: {}", missing.join(", "));
    }
    missing.is_empty() && !wanted.is_empty()
}

/// Periodically prints the progress of a long batch to stderr.
struct Progress {
    total: u64,
    begun: Instant,
    /// The number of finished runs, and the number of progress lines printed.
    finished_and_printed: Mutex<(u64, u32)>,
}

impl Progress {
    const INTERVAL: Duration = Duration::from_secs(30);

    fn new(total: u64) -> Self {
        Self { total, begun: Instant::now(), finished_and_printed: Mutex::default() }
    }

    fn increment(&self) {
        let mut done = self.finished_and_printed.lock().unwrap_or_else(PoisonError::into_inner);
        let (done, printed) = &mut *done;
        *done += 1;
        let took = self.begun.elapsed();
        if took >= Self::INTERVAL * (*printed + 1) {
            *printed += 1;
            let left = took.as_secs_f64() / *done as f64 * (self.total - *done) as f64;
            eprintln!("{done} of {} seeds, some {left:.0} s to go", self.total);
        }
    }
}

fn run_random_seeds(
    seeds: std::ops::Range<u64>,
    run_args: RunArgs,
    batch_options: BatchOptions,
    table: bool,
    reaching: &[String],
) -> ExitCode {
    let begun = Instant::now();
    let (options, RunArgs { seconds, mutant, .. }) = (run_args.options(false), run_args);
    let requested = seeds.end - seeds.start;
    let progress = Progress::new(requested);
    let batch = run_seeds(seeds, batch_options, options, |outcome: &Outcome| {
        progress.increment();
        for name in reaching.iter().filter(|name| outcome.tally.get(name) > 0) {
            println!("seed {} reaches {name}", outcome.seed);
        }
        if outcome.violations.is_empty() {
            return;
        }
        println!("seed {}: {}", outcome.seed, outcome.violations.join("\n    "));
        let command = explain_command(outcome.seed, options.theme, mutant);
        let signing = options.signing.map(|it| format!(" --signing {it:?}").to_lowercase());
        println!("    {command} --seconds {seconds}{}", signing.unwrap_or_default());
    });
    let took = begun.elapsed().as_secs_f64();
    let Batch { seeds, failed, coverage: tally, events } = batch;
    if table {
        print_table(&tally);
    }
    let gave_up = tally.get("checker_gave_up");
    let figures: Vec<String> =
        tally::SUMMARY_COUNTERS.iter().map(|what| format!("{} {what}", tally.get(what))).collect();
    let gap = tally.1.get("gap_ms").map_or("none".to_owned(), |ms| format!("{ms} ms"));
    println!(
        "{seeds} seeds of {seconds} s in {took:.1} s ({:.0} a minute, {:.0} simulated s a s): {} bad; \
         {events} events, {}; smallest gap between two holders in true time: {gap}",
        60.0 * seeds as f64 / took,
        (seeds * seconds) as f64 / took,
        failed.len(),
        figures.join(", ")
    );
    if options.theme.is_some_and(Theme::has_shipped_timers) {
        let [pages, moves, routine] =
            ["incident_paged", "advice_followed", "routine_switchover"].map(|it| tally.get(it));
        println!(
            "{pages} incidents paged, {moves} advised moves were run, {routine} routine switchovers"
        );
    }
    let reached = tally::FAULTS.iter().filter(|(what, _)| tally.get(what) > 0).count();
    let rare = tally::RARE_STATES.iter().filter(|(what, _)| tally.get(what) > 0).count();
    println!(
        "{reached} of {} kinds of faults had an effect, {rare} of {} rare states were reached",
        tally::FAULTS.len(),
        tally::RARE_STATES.len()
    );
    if seeds < requested {
        println!(
            "SKIPPED: {} of {requested} seeds, for which this machine was too slow",
            requested - seeds
        );
    }
    let missing = tally.unreached();
    if !missing.is_empty() {
        println!("never reached: {}", missing.join(", "));
    }
    let enough = seeds < MIN_SEEDS_FOR_COVERAGE
        || mutant.is_some()
        || options.theme.is_some()
        || missing.is_empty();
    match failed.is_empty() && enough && gave_up == 0 {
        true if seeds < requested => ExitCode::from(EXIT_SKIPPED),
        passed => exit_code(passed),
    }
}

fn print_table(tally: &tally::Tally) {
    for (title, rows) in [("fault", tally::FAULTS), ("rare state", tally::RARE_STATES)] {
        println!("| {title} | times | counts when |\n| --- | --- | --- |");
        for (what, when) in rows {
            println!("| `{what}` | {} | {when} |", tally.get(what));
        }
        println!();
    }
}

/// The minimum number of cases that a full crash test must try in order to pass.
const MIN_CRASH_CASES: u64 = 5_000;

/// Runs the crash tests. Returns whether no case failed and enough cases were tried.
fn run_crash_tests(crash_options: crash::CrashOptions, only: Option<&str>) -> bool {
    let begun = Instant::now();
    let report = crash::run(crash_options, only);
    println!("| part | kind | points |\n| --- | --- | --- |");
    for ((part, kind), count) in &report.case_counts {
        println!("| {part} | {kind} | {count} |");
    }
    for what in &report.failure_messages {
        println!("WRONG {what}");
    }
    let total = report.total();
    println!(
        "{total} points in {:.1} s: {} wrong, {} damages refused with a reason",
        begun.elapsed().as_secs_f64(),
        report.failed,
        report.refused_cases
    );
    let enough = total >= MIN_CRASH_CASES
        || only.is_some()
        || crash_options.tear_step > 1
        || crash_options.stride > 1;
    if !enough {
        println!("fewer than {MIN_CRASH_CASES} points: too few to say anything");
    }
    report.failed == 0 && enough
}

/// Fuzzes the decoders. Returns whether none of them panicked.
fn run_fuzzer(runs: u64, seed: u64) -> bool {
    let begun = Instant::now();
    let all = match corrupt_input::fuzz_decoders(&corrupt_input::corpus(), runs, seed) {
        Ok(all) => all,
        Err(error) => {
            println!("WRONG the corpus cannot be read: {error}");
            return false;
        }
    };
    for result in &all {
        if let Some((input, reason)) = &result.failure {
            let hex: String = input.iter().map(|byte| format!("{byte:02x}")).collect();
            println!("WRONG {}: {reason}\n    {hex}", result.name);
        }
    }
    let wrong = all.iter().filter(|result| result.failure.is_some()).count();
    let runs: u64 = all.iter().map(|result| result.runs).sum();
    let took = begun.elapsed().as_secs_f64();
    println!("{} decoders, {runs} inputs in {took:.1} s: {wrong} wrong", all.len());
    wrong == 0
}

/// Runs the power-cut test, which succeeds if no acknowledged write was lost.
fn run_power_cuts(cuts: u64, seed: u64) -> ExitCode {
    let begun = Instant::now();
    let scratch = std::env::temp_dir().join(format!("cryptorun-power-{}", std::process::id()));
    let ran = std::env::current_exe().and_then(|this| power::run(cuts, seed, &this, &scratch));
    drop(std::fs::remove_dir_all(&scratch));
    match ran {
        Ok(power::Outcome::Skipped(reason)) => {
            println!("SKIPPED: no file system can be cut here: {reason}");
            ExitCode::from(EXIT_SKIPPED)
        }
        Ok(power::Outcome::Done { cuts, acked, failures }) => {
            failures.iter().for_each(|what| println!("WRONG {what}"));
            println!(
                "{cuts} power cuts of ext4 in {:.1} s: {acked} records acknowledged, {} wrong",
                begun.elapsed().as_secs_f64(),
                failures.len()
            );
            exit_code(failures.is_empty())
        }
        Err(error) => {
            println!("WRONG the test itself: {error}");
            ExitCode::FAILURE
        }
    }
}

fn select_mutants(sample: Option<usize>, only: Option<&str>) -> Vec<&'static Mutant> {
    let built = mutants::ALL.iter().filter(|mutant| mutants::is_built(mutant));
    let all: Vec<&Mutant> =
        built.filter(|mutant| only.is_none_or(|text| mutant.name.contains(text))).collect();
    match sample {
        Some(size) if size > 0 && size < all.len() => {
            let quick: Vec<_> = all.into_iter().filter(|mutant| !mutant.is_slow_to_find).collect();
            (0..size.min(quick.len())).map(|n| quick[n * quick.len() / size]).collect()
        }
        _ => all,
    }
}

/// The number of seeds that it took to catch a mutant, and the check that caught it.
struct MutantDetection {
    seeds_needed: u64,
    caught_by: String,
}

fn find_mutant(mutant: &'static Mutant, start: u64, fault_seconds: u64) -> Option<MutantDetection> {
    let theme = mutant.theme;
    let options = Options { fault_seconds, mutant: Some(mutant), theme, ..Options::default() };
    (start..start + MAX_SEEDS_PER_SEARCH).find_map(|seed| {
        let outcome = run(seed, options);
        let first = outcome.violations.first()?;
        let caught_by = first.split(':').next().unwrap_or("?").to_owned();
        Some(MutantDetection { seeds_needed: seed - start + 1, caught_by })
    })
}

/// Searches for each mutant from each starting seed, and prints a table. Returns whether every mutant was caught from
/// most starting seeds, and the overall median is within [`MAX_MEDIAN_SEEDS`].
fn run_mutants(mutants: &[&'static Mutant], seconds: u64, starts: usize, jobs: usize) -> bool {
    let rows = parallel_map(mutants.iter(), jobs, |mutant| {
        let begun = Instant::now();
        let caught: Vec<Option<MutantDetection>> =
            START_SEEDS[..starts].iter().map(|s| find_mutant(mutant, *s, seconds)).collect();
        let seeds = caught.iter().map(|caught| caught.as_ref().map(|c| c.seeds_needed));
        let (seeds, took): (Vec<_>, _) = (seeds.collect(), begun.elapsed());
        eprintln!("{}: {seeds:?} seeds in {:.0} s", mutant.name, took.as_secs_f64());
        caught
    });
    println!("| mutant | what is wrong | caught by | seeds, median | most |");
    println!("| --- | --- | --- | --- | --- |");
    let (mut all, mut medians) = (true, Vec::new());
    for (mutant, caught) in mutants.iter().zip(rows) {
        let mut by: Vec<&str> = caught.iter().flatten().map(|c| c.caught_by.as_str()).collect();
        by.sort_unstable();
        by.dedup();
        let mut seeds: Vec<u64> = caught.iter().flatten().map(|c| c.seeds_needed).collect();
        seeds.sort_unstable();
        let escaped = caught.len() - seeds.len();
        // A search that missed the mutant counts as longer than all successful ones.
        let median = seeds.get(caught.len() / 2).copied();
        let shown = median.map_or("-".to_owned(), |n| n.to_string());
        let most = match escaped {
            0 => seeds.last().map_or("-".to_owned(), u64::to_string),
            n => format!("{n} of {} not within {MAX_SEEDS_PER_SEARCH}", caught.len()),
        };
        println!("| `{}` | {} | {} | {shown} | {most} |", mutant.name, mutant.bug, by.join(", "));
        all &= median.is_some();
        medians.extend(median);
    }
    medians.sort_unstable();
    let middle = medians.get(medians.len() / 2).copied().unwrap_or(0);
    println!("\n{} mutants, median of medians {middle} seeds", mutants.len());
    all && middle <= MAX_MEDIAN_SEEDS
}
