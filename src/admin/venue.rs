//! `cryptorun venue check`: measures a venue, and prints each built-in assumption beside its measured value.

use crate::process::runtime;
use clap::{Args, Subcommand, ValueEnum};
use cryptorun_platform::clock::SystemClock;
use cryptorun_platform::dial::TcpDial;
use cryptorun_platform::text::{self, InvalidBytes};
use cryptorun_platform::tls::error_chain;
use cryptorun_platform::web::WebClient;
use cryptorun_view::exit::Exit;
use cryptorun_view::failure::Failure;
use cryptorun_view::render::table::{Cell, Table, Tone};
use cryptorun_view::terminal::TerminalInfo;
use cryptorun_worker::ingest::check::{Capture, CaptureOptions, Finding, Verdict, assess, funding};
use cryptorun_worker::ingest::funding::{FundingClient, FundingVenue};
use cryptorun_worker::ingest::model::{Symbol, VenueId};
use cryptorun_worker::ingest::recording::{Recording, RecordingError};
use cryptorun_worker::ingest::settings::VenueSettings;
use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Every venue takes this many books on one connection.
const SYMBOLS_MAX: usize = 10;
const RECORDING_BYTES_MAX: u64 = 512 << 20;

#[derive(Clone, Debug, Args)]
pub struct VenueArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Clone, Debug, Subcommand)]
enum Verb {
    /// Compare a venue's stream, trades, candles and books for a minute; exits 1 if an assumption does not hold
    Check(CheckArgs),
}

#[derive(Clone, Debug, Args)]
struct CheckArgs {
    /// Venue: kraken, coinbase, okx, binance.us or binance.com; for funding, kraken-futures, hyperliquid or okx-swap
    #[arg(long, default_value = "kraken", value_parser = parse_venue)]
    venue: CheckedVenue,
    /// Up to ten pairs to compare, by the venue's names [default: busy, quiet and very cheap ones]
    #[arg(long, alias = "symbol", value_name = "PAIR,…", value_delimiter = ',', value_parser = str::parse::<Symbol>)]
    symbols: Vec<Symbol>,
    /// How long to read the stream
    #[arg(long, default_value_t = 40, value_parser = clap::value_parser!(u64).range(5..=300))]
    seconds: u64,
    /// Save the exchange, without addresses' queries, cookies or credentials
    #[arg(long, value_name = "FILE")]
    record: Option<PathBuf>,
    /// Judge a saved exchange, or a worker's unreadable frames, instead of contacting the venue
    #[arg(long, value_name = "FILE", conflicts_with_all = ["venue", "symbols", "seconds", "record", "venue_ws", "venue_rest"])]
    replay: Option<PathBuf>,
    /// Address of the venue's stream, instead of its public one
    #[arg(long, value_name = "URL", requires = "venue_rest")]
    venue_ws: Option<String>,
    /// Address of the venue's REST API, instead of its public one
    #[arg(long, value_name = "URL")]
    venue_rest: Option<String>,
    /// Output format
    #[arg(long, short, value_enum, default_value_t)]
    output: Output,
}

#[derive(Clone, Copy, Debug)]
enum CheckedVenue {
    Spot(VenueId),
    Funding(FundingVenue),
}

/// A venue's name, and the findings about it.
type Assessment = (&'static str, Vec<Finding>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum Output {
    /// Human-readable text and tables
    #[default]
    Table,
    /// JSON
    Json,
}

pub fn run(VenueArgs { verb: Verb::Check(args) }: &VenueArgs) -> Exit {
    check(args).unwrap_or_else(|failure| {
        let _ = write!(std::io::stderr(), "{}", failure.text());
        failure.exit()
    })
}

/// Prepares a capture that uses the real network.
pub(crate) fn capture_of(settings: &VenueSettings) -> Result<Capture, Failure> {
    let failed = |error: std::io::Error| Failure::check(error_chain(&error));
    let (dial, web) = (TcpDial::new().map_err(failed)?, WebClient::new().map_err(failed)?);
    Capture::new(Arc::new(SystemClock), Arc::new(dial), Arc::new(web), settings)
        .map_err(Failure::usage)
}

fn parse_venue(name: &str) -> Result<CheckedVenue, String> {
    let funding = FundingVenue::ALL.map(|it| it.spec().name).join(", ");
    match FundingVenue::named(name) {
        Some(venue) => Ok(CheckedVenue::Funding(venue)),
        None => name.parse().map(CheckedVenue::Spot).map_err(|error| format!("{error}, {funding}")),
    }
}

fn check(args: &CheckArgs) -> Result<Exit, Failure> {
    let ((venue, findings), is_whole) = match (&args.replay, args.venue) {
        (Some(path), _) => (replay(path)?, true),
        (None, CheckedVenue::Spot(venue)) => check_spot(venue, args)?,
        (None, CheckedVenue::Funding(venue)) => (check_funding(venue, args)?, true),
    };
    match args.output {
        Output::Table => say!("{}", draw(venue, &findings)),
        Output::Json => say!("{:#}", serde_json::json!({ "venue": venue, "findings": findings })),
    }
    let has = |verdict| findings.iter().any(|it| it.verdict == verdict);
    let has_passed = is_whole && has(Verdict::Holds) && !has(Verdict::Differs);
    Ok(if has_passed { Exit::Done } else { Exit::CheckFailed })
}

/// Also returns false if Ctrl-C has cut the exchange short.
fn check_spot(venue: VenueId, args: &CheckArgs) -> Result<(Assessment, bool), Failure> {
    if args.symbols.len() > SYMBOLS_MAX {
        return Err(Failure::usage(format!("--symbols takes at most {SYMBOLS_MAX} pairs")));
    }
    let mut settings = VenueSettings::of(venue);
    if let Some(rest) = args.venue_rest.clone() {
        let ws = args
            .venue_ws
            .clone()
            .ok_or_else(|| Failure::usage("--venue-rest also needs --venue-ws"))?;
        (settings.ws_url, settings.rest_url) = (ws, rest);
    }
    let capture = capture_of(&settings)?;
    let save = recorder(args)?;
    let options = CaptureOptions {
        symbols: args.symbols.clone(),
        duration: Duration::from_secs(args.seconds),
    };
    let _ = writeln!(std::io::stderr(), "checking {venue} for about {} s", args.seconds + 15);
    let ended = runtime().map_err(Failure::check)?.block_on(async {
        tokio::select! {
            ended = capture.run(&options) => Some(ended),
            _ = tokio::signal::ctrl_c() => None,
        }
    });
    let recording = capture.recording();
    save(recording.to_text())?;
    match ended {
        Some(Err(unlisted)) => Err(Failure::usage_hint(
            format!("{venue} does not trade {unlisted}"),
            "name the pair as the venue does, with its quote currency",
        )),
        ended => Ok(((venue.as_str(), assess(&recording)), ended.is_some())),
    }
}

fn check_funding(venue: FundingVenue, args: &CheckArgs) -> Result<Assessment, Failure> {
    let web = WebClient::new().map_err(|error| Failure::check(error_chain(&error)))?;
    let url = args.venue_rest.as_deref().unwrap_or(venue.spec().rest_url);
    let client = FundingClient::new(venue, Arc::new(SystemClock), Arc::new(web), url, 1)
        .map_err(Failure::usage)?;
    let save = recorder(args)?;
    let recording = runtime().map_err(Failure::check)?.block_on(funding::capture(&client));
    save(recording.to_text())?;
    Ok((venue.spec().name, funding::assess(&recording)))
}

/// Creates the file of `--record` before the exchange, and returns the function that fills it.
fn recorder(args: &CheckArgs) -> Result<impl FnOnce(String) -> Result<(), Failure>, Failure> {
    let cannot_write =
        |path: &Path, error| Failure::usage(format!("cannot write {}: {error}", path.display()));
    let create =
        |path| File::create(path).map(|file| (path, file)).map_err(|it| cannot_write(path, it));
    let file = args.record.as_deref().map(create).transpose()?;
    Ok(move |text: String| match file {
        Some((path, mut file)) => {
            file.write_all(text.as_bytes()).map_err(|error| cannot_write(path, error))
        }
        None => Ok(()),
    })
}

fn replay(path: &Path) -> Result<Assessment, Failure> {
    let failed =
        |cause: String| Failure::usage(format!("cannot replay {}: {cause}", path.display()));
    let mut bytes = Vec::new();
    let read =
        File::open(path).and_then(|it| it.take(RECORDING_BYTES_MAX + 1).read_to_end(&mut bytes));
    if read.map_err(|error| failed(error.to_string()))? as u64 > RECORDING_BYTES_MAX {
        return Err(failed(format!("it exceeds {} MiB", RECORDING_BYTES_MAX >> 20)));
    }
    let text = text::decode(&bytes, InvalidBytes::Reject)
        .map_err(|_| failed("it is not text in UTF-8; unpack or convert it".to_owned()))?;
    let assessment = match Recording::<FundingVenue>::parse(&text) {
        Err(RecordingError::NoHeader) => {
            Recording::<VenueId>::parse(&text).map(|it| (it.venue.as_str(), assess(&it)))
        }
        recording => recording.map(|it| (it.venue.spec().name, funding::assess(&it))),
    };
    assessment.map_err(|error| failed(error.to_string()))
}

fn draw(venue: &str, findings: &[Finding]) -> String {
    let mut table = Table::new(&["CHECK", "RESULT", "ASSUMED"]).text_column("MEASURED");
    let mut effects = String::new();
    for Finding { name, assumed, measured, verdict, effect } in findings {
        let result = match verdict {
            Verdict::Holds => Cell::toned("holds", Tone::Plain),
            Verdict::Differs => Cell::toned("DIFFERS", Tone::Bad),
            Verdict::Unknown => Cell::toned("unknown", Tone::Warn),
        };
        table.row(&[name, &result, assumed, measured]);
        effects.extend(effect.map(|effect| format!("{name}: {effect}\n")));
    }
    let [holding, differing, unknown] = [Verdict::Holds, Verdict::Differs, Verdict::Unknown]
        .map(|verdict| findings.iter().filter(|it| it.verdict == verdict).count());
    let table = table.draw(&TerminalInfo::of_process());
    format!(
        "{table}\n{effects}assumptions about {venue}: {holding} hold, {differing} differ, {unknown} not observed"
    )
}
