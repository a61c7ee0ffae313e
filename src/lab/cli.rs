//! The arguments and output of `cryptorun demo` and `cryptorun lab`.

use crate::demo::{self, BASE_PORT, DemoOptions, RegionLinks};
use crate::http::{self, LabHttpError};
use crate::protocol::{
    Direction, Exchange, KillSignal, LabRequest, LabResponse, LabStatus, LinkCommand, PairFault,
    ProcessStatus, RestFault, RestRoute, VenueChannel, VenueFault, VenueStatus,
};
use crate::venue::{MarketShape, PAIRS_MAX, Realism, Replay, VenueSimulatorSettings, run_venue};
use clap::{Args, Subcommand, ValueEnum};
use cryptorun_core::model::scope::Tier;
use cryptorun_platform::boxed;
use cryptorun_platform::clock::SystemClock;
use cryptorun_platform::shutdown::Shutdown;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const VENUE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum LabOutputFormat {
    /// Human-readable text.
    #[default]
    Table,
    /// Machine-readable JSON.
    Json,
}

/// The demo's options.
#[derive(Clone, Debug, Args)]
pub struct DemoArgs {
    /// Use short timers: the timing profile `local`, round trips of 5/9/10 ms, and failure detection after 5 s
    #[arg(long)]
    pub fast: bool,
    /// Keep everything running afterwards, until Ctrl-C
    #[arg(long)]
    pub hold: bool,
    /// Start the cluster without running the scenario; use with --hold
    #[arg(long)]
    pub setup_only: bool,
    /// Add the scope app/scanner, and credentials for `cryptorun lease` in each region
    #[arg(long, requires_all = ["hold", "setup_only"])]
    pub app: bool,
    /// With --hold: do not import nine days of simulated history
    #[arg(long)]
    pub no_history: bool,
    /// Approve with certificates alone, without signing keys and a roster
    #[arg(long)]
    pub unsigned_approvals: bool,
    /// Folder for data, logs and the report; an earlier demo's content is deleted
    #[arg(long, default_value = "demo-data", value_name = "DIR")]
    pub data: PathBuf,
    /// Round trips in ms: us-east-1–us-west-2 / us-east-1–eu-west-1 / us-west-2–eu-west-1
    #[arg(long, value_name = "A/B/C")]
    pub rtt: Option<RegionLinks>,
    /// Output format
    #[arg(long, short, value_enum, default_value_t)]
    pub output: LabOutputFormat,
    /// Use Kraken's public endpoint instead of the simulated venues
    #[arg(long, conflicts_with = "frames")]
    pub live: bool,
    /// Recorded book frames for the simulated venue, one JSON object per line
    #[arg(long, value_name = "FILE")]
    pub frames: Option<PathBuf>,
    /// Number of simulated pairs: two trade often, four moderately, and the rest rarely
    #[arg(long, default_value_t = 24, conflicts_with = "live", value_parser = clap::value_parser!(u16).range(2..=PAIRS_MAX as i64))]
    pub pairs: u16,
    /// Simulate the most traded pairs of a whole market, with plausible names, volatile prices and deep books
    #[arg(long, conflicts_with_all = ["live", "frames"])]
    pub whole_market: bool,
    /// First of a block of 64 ports on loopback
    #[arg(long, default_value_t = BASE_PORT, value_name = "PORT")]
    pub base_port: u16,
}

/// The options of `lab`.
#[derive(Clone, Debug, Args)]
pub struct LabArgs {
    /// Control address of the running demo, from its demo.env
    #[arg(long, env = "CRYPTORUN_LAB", global = true, value_name = "HOST:PORT")]
    pub lab: Option<SocketAddr>,
    /// Output format
    #[arg(long, short, value_enum, default_value_t, global = true)]
    pub output: LabOutputFormat,
    #[command(subcommand)]
    pub verb: LabVerb,
}

/// The actions on a running demo.
#[derive(Clone, Debug, Subcommand)]
pub enum LabVerb {
    /// Show the state of processes, links and venues
    Status,
    /// Cut all links of a region, or the link between two regions
    Cut {
        /// First region
        a: String,
        /// Second region [default: all others]
        b: Option<String>,
        /// Cut only one direction
        #[arg(long, value_enum, default_value_t)]
        direction: Direction,
    },
    /// Heal a link, a region's links, or all of them
    Heal {
        /// First region
        a: Option<String>,
        /// Second region
        b: Option<String>,
    },
    /// Change a link's round trip
    Delay {
        /// First region
        a: String,
        /// Second region
        b: String,
        /// Round trip in milliseconds
        rtt_ms: u64,
    },
    /// Kill a process, or every process of a region
    Kill {
        /// Process or region
        target: String,
        /// SIGTERM instead of SIGKILL
        #[arg(long)]
        term: bool,
        /// Do not restart the killed processes until `lab start` is run
        #[arg(long)]
        keep_down: bool,
    },
    /// Start processes that were killed with --keep-down
    Start {
        /// Process or region
        target: String,
    },
    /// Freeze a process, or every process of a region, with SIGSTOP
    Freeze {
        /// Process or region
        target: String,
    },
    /// Resume frozen processes with SIGCONT
    Thaw {
        /// Process or region
        target: String,
    },
    /// Inject a fault into the simulated venues, or run the venue simulator
    Venue(Box<VenueArgs>),
}

/// The options of `lab venue`.
#[derive(Clone, Debug, Args)]
pub struct VenueArgs {
    /// Run a venue on this WebSocket address
    #[arg(long, requires_all = ["rest", "served"], value_name = "ADDR")]
    pub websocket: Option<SocketAddr>,
    /// REST address
    #[arg(long, value_name = "ADDR")]
    pub rest: Option<SocketAddr>,
    /// Control address; without --websocket, of a running venue to act on or to show
    #[arg(long, value_name = "ADDR", group = "served")]
    pub control: Option<SocketAddr>,
    /// Serve a recording of `venue check --record` instead of a generated market
    #[arg(long, value_name = "FILE", requires = "websocket", group = "served", conflicts_with_all = ["whole_market", "frames"])]
    pub replay: Option<PathBuf>,
    /// Seed of the generated market
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Multiplier of the trade rate
    #[arg(long, default_value_t = 1, value_name = "TIMES")]
    pub busy: u32,
    /// Number of pairs: BTC/USD, ETH/USD, and then fictional, rarely traded pairs named C002/USD, C003/USD and so on
    #[arg(long, default_value_t = 2, default_value_if("whole_market", "true", "600"), value_parser = clap::value_parser!(u16).range(1..=PAIRS_MAX as i64))]
    pub pairs: u16,
    /// Simulate a whole market instead: 600 pairs unless --pairs is given, with plausible names, volatile prices and deep books
    #[arg(long, requires = "websocket", conflicts_with_all = ["busy", "frames"])]
    pub whole_market: bool,
    /// With --whole-market: OKX quotes its dollar pairs in USDC
    #[arg(long, requires = "whole_market")]
    pub real_quotes: bool,
    /// Change every book 14 times a second; without --whole-market, also trade every pair every 3 s at every venue
    #[arg(long, requires = "websocket", conflicts_with = "busy")]
    pub real_books: bool,
    /// Recorded book frames
    #[arg(long, value_name = "FILE")]
    pub frames: Option<PathBuf>,
    /// Drop the next N book frames of every client
    #[arg(long, value_name = "N")]
    pub drop_book: Option<u32>,
    /// Drop the next N trade frames of every client
    #[arg(long, value_name = "N")]
    pub drop_trades: Option<u32>,
    /// Break the checksum of the next N book frames
    #[arg(long, value_name = "N")]
    pub corrupt: Option<u32>,
    /// Send nothing for this many milliseconds
    #[arg(long, value_name = "MS")]
    pub stall: Option<u64>,
    /// Close every connection
    #[arg(long)]
    pub disconnect: bool,
    /// Stop trading at a venue for maintenance
    #[arg(long, value_enum, value_name = "VENUE")]
    pub maintenance: Option<Exchange>,
    /// Stop all trades at a venue while its books keep moving
    #[arg(long, value_enum, value_name = "VENUE")]
    pub quiet: Option<Exchange>,
    /// Multiply the trade rate of every pair, as in a crash
    #[arg(long, value_name = "TIMES")]
    pub surge: Option<u8>,
    /// Answer a venue's REST requests with 429
    #[arg(long, value_enum, value_name = "VENUE")]
    pub rate_limit: Option<Exchange>,
    /// Count all of a venue's REST requests together: a burst of 30, then one a second
    #[arg(long, value_enum, value_name = "VENUE")]
    pub address_limit: Option<Exchange>,
    /// Make a venue's REST responses differ from its market
    #[arg(long, value_enum, value_name = "FAULT", requires = "at", group = "of_pair")]
    pub rest_fault: Option<RestFault>,
    /// Responses for --rest-fault [default: all]
    #[arg(long, value_enum, requires = "rest_fault")]
    pub route: Option<RestRoute>,
    /// Lag of late and cached responses
    #[arg(long, default_value_t = 300, value_name = "SECONDS", requires = "rest_fault")]
    pub lag: u32,
    /// Let Kraken report the status limit_only while it keeps trading
    #[arg(long)]
    pub limit_only: bool,
    /// Break one pair at one venue
    #[arg(long, value_enum, value_name = "FAULT", requires_all = ["symbol", "at"], group = "of_pair")]
    pub pair_fault: Option<PairFault>,
    /// Skip N trade ids of one pair at one venue
    #[arg(long, value_name = "N", requires_all = ["symbol", "at"], group = "of_pair")]
    pub skip_ids: Option<u32>,
    /// Begin trading in new or delisted pairs, separated by commas
    #[arg(long, value_name = "BASE/QUOTE", value_delimiter = ',', group = "of_pair")]
    pub list: Vec<String>,
    /// Delist pairs, separated by commas
    #[arg(long, value_name = "BASE/QUOTE", value_delimiter = ',', group = "of_pair")]
    pub delist: Vec<String>,
    /// Pair for --pair-fault or --skip-ids
    #[arg(long, value_name = "BASE/QUOTE", requires = "of_pair", conflicts_with_all = ["list", "delist"])]
    pub symbol: Option<String>,
    /// Venue for --rest-fault, --pair-fault or --skip-ids, or for --list or --delist instead of all venues
    #[arg(long, value_enum, value_name = "VENUE", requires = "of_pair")]
    pub at: Option<Exchange>,
    /// Acknowledge a venue's subscriptions 15 s late
    #[arg(long, value_enum, value_name = "VENUE")]
    pub late_acks: Option<Exchange>,
    /// Refuse a venue's clients while it keeps trading
    #[arg(long, value_enum, value_name = "VENUE")]
    pub block: Option<Exchange>,
    /// HTTP status for --block, such as 403 or 451
    #[arg(long, default_value_t = 503, requires = "block")]
    pub status: u16,
    /// Region for --block [default: all]
    #[arg(long, value_name = "REGION", requires = "block")]
    pub from: Option<String>,
    /// With --block: refuse only REST requests
    #[arg(long, requires = "block")]
    pub rest_only: bool,
    /// Duration of a fault that lasts
    #[arg(long, default_value_t = 120, value_name = "SECONDS")]
    pub seconds: u32,
}

impl DemoArgs {
    /// Runs the demo and returns the exit code.
    #[boxed(?Send)]
    pub async fn run(self) -> u8 {
        let program = match std::env::current_exe() {
            Ok(program) => program,
            Err(error) => {
                eprintln!("error: cannot find this program to run it again: {error}");
                return 8;
            }
        };
        let options = DemoOptions {
            fast: self.fast,
            hold: self.hold,
            setup_only: self.setup_only,
            rtt: self.rtt,
            json: self.output == LabOutputFormat::Json,
            use_live_venue: self.live,
            frames: self.frames,
            cold_tables: true,
            all_venues: !self.live,
            feed_failover: true,
            application: self.app,
            signed_approvals: !self.unsigned_approvals,
            history: !self.no_history && !self.live,
            // Only the first two pairs exist at the real venue.
            pairs: if self.live { 2 } else { self.pairs },
            whole_market: self.whole_market,
            auto_tiers: vec![Tier::Cold],
            ..DemoOptions::lab(program, self.data, self.base_port)
        };
        let Some(shutdown) = listen_for_signals() else { return 8 };
        match demo::run(options, shutdown).await {
            Ok(_) => 0,
            Err(error) => {
                eprintln!("error: {error}");
                let mut source = std::error::Error::source(&error);
                while let Some(cause) = source {
                    eprintln!("  {cause}");
                    source = cause.source();
                }
                error.exit_code()
            }
        }
    }
}

impl LabArgs {
    /// Sends the command to a running demo, or runs the venue simulator. Returns the exit code.
    #[boxed(?Send)]
    pub async fn run(self) -> u8 {
        if let LabVerb::Venue(venue) = &self.verb
            && let Some((websocket, rest)) = venue.websocket.zip(venue.rest)
        {
            return run_venue_command(venue, websocket, rest).await;
        }
        if let LabVerb::Venue(venue) = &self.verb
            && let Some(control) = &venue.control
        {
            return exit_code(
                control_venue(*control, venue.fault(), self.output).await,
                "venue",
                *control,
            );
        }
        let Some(lab) = self.lab else {
            eprintln!("error: no demo is named; source its demo.env, or pass --lab");
            return 2;
        };
        let Some(request) = self.verb.request() else {
            eprintln!("error: no fault given; `cryptorun lab venue --help` lists them");
            return 2;
        };
        let response = crate::control::send_request(lab, &request).await;
        exit_code(response.map(|response| print_response(&response, self.output)), "demo", lab)
    }
}

/// Prints the error of a request to a demo or a venue, and returns the exit code.
fn exit_code(result: Result<(), LabHttpError>, server: &str, address: SocketAddr) -> u8 {
    match result {
        Ok(()) => 0,
        Err(LabHttpError::Refused { reason, .. }) => {
            eprintln!("refused: {reason}");
            3
        }
        Err(error) => {
            eprintln!("error: the {server} at {address} does not answer: {error}");
            4
        }
    }
}

/// Injects a fault into a venue simulator that runs without a demo, or prints its counters.
async fn control_venue(
    control: SocketAddr,
    fault: Option<VenueFault>,
    output: LabOutputFormat,
) -> Result<(), LabHttpError> {
    if let Some(fault) = fault {
        let response = http::post(control, "/fault", &fault, VENUE_TIMEOUT).await?;
        print_response(&LabResponse::Fault(response), output);
        return Ok(());
    }
    let status: VenueStatus = http::get(control, "/status", VENUE_TIMEOUT).await?;
    if output == LabOutputFormat::Json {
        print_json(&status);
        return Ok(());
    }
    println!("{} pairs, {} connections", status.pairs.len(), status.connections);
    for (route, count) in &status.requests {
        println!("{count:>8} requests: {route}");
    }
    for (limit, count) in &status.limits_exceeded {
        println!("{count:>8} over the limit: {limit}");
    }
    if status.limits_exceeded.is_empty() {
        println!("no limit was exceeded");
    }
    Ok(())
}

/// Installs the signal handlers. Prints the error if that fails.
pub fn listen_for_signals() -> Option<Shutdown> {
    let report = |error: &_| eprintln!("error: cannot listen for signals: {error}");
    Shutdown::on_signals().inspect_err(report).ok()
}

async fn run_venue_command(args: &VenueArgs, websocket: SocketAddr, rest: SocketAddr) -> u8 {
    let Some(shutdown) = listen_for_signals() else { return 8 };
    let realism = Realism { quotes: args.real_quotes, books: args.real_books };
    let settings = |control| VenueSimulatorSettings {
        name: "kraken".to_owned(),
        websocket,
        rest,
        control,
        seed: args.seed,
        shape: match args.whole_market {
            true => MarketShape::Whole { pairs: args.pairs.into(), realism },
            false if args.real_books => MarketShape::uniformly_busy(args.pairs.into()),
            false => MarketShape::Realistic { pairs: args.pairs.into(), busy: args.busy },
        },
        frames: args.frames.clone(),
        clock: Arc::new(SystemClock),
    };
    let ended = match (&args.replay, args.control) {
        (Some(file), _) => {
            async { Replay::bind(file, websocket, rest).await?.run(shutdown.token()).await }.await
        }
        (None, Some(control)) => run_venue(settings(control), args.fault(), shutdown.token()).await,
        (None, None) => return 2, // The parser requires one of the two options.
    };
    match ended {
        Ok(()) => 0,
        Err(error) => {
            eprintln!("error: {error}");
            8
        }
    }
}

impl LabVerb {
    fn request(&self) -> Option<LabRequest> {
        Some(match self.clone() {
            Self::Status => LabRequest::Status,
            Self::Cut { a, b, direction } => LabRequest::Link(LinkCommand::Cut { a, b, direction }),
            Self::Heal { a, b } => {
                LabRequest::Link(LinkCommand::Heal { a, b, direction: Direction::Both })
            }
            Self::Delay { a, b, rtt_ms } => {
                LabRequest::Link(LinkCommand::Delay { a, b: Some(b), rtt_us: rtt_ms * 1000 })
            }
            Self::Kill { target, term, keep_down } => {
                let signal = if term { KillSignal::Term } else { KillSignal::Kill };
                LabRequest::Kill { target, signal, keep_down }
            }
            Self::Start { target } => LabRequest::Start { target },
            Self::Freeze { target } => LabRequest::Freeze { target },
            Self::Thaw { target } => LabRequest::Thaw { target },
            Self::Venue(args) => {
                LabRequest::Fault { venue: "kraken".to_owned(), order: args.fault()? }
            }
        })
    }
}

impl VenueArgs {
    fn fault(&self) -> Option<VenueFault> {
        let client = None;
        if let Some(frames) = self.drop_book {
            return Some(VenueFault::Drop { channel: VenueChannel::Book, frames, client });
        }
        if let Some(frames) = self.drop_trades {
            return Some(VenueFault::Drop { channel: VenueChannel::Trade, frames, client });
        }
        if let Some(frames) = self.corrupt {
            return Some(VenueFault::CorruptChecksum { frames, client });
        }
        if let Some(ms) = self.stall {
            return Some(VenueFault::Stall { ms, client });
        }
        if !self.list.is_empty() {
            return Some(VenueFault::List { symbols: self.list.clone(), venue: self.at });
        }
        if !self.delist.is_empty() {
            return Some(VenueFault::Delist { symbols: self.delist.clone(), venue: self.at });
        }
        let ms = u64::from(self.seconds) * 1_000;
        if let (Some(kind), Some(symbol), Some(venue)) = (self.pair_fault, &self.symbol, self.at) {
            return Some(VenueFault::Pair { venue, symbol: symbol.to_uppercase(), kind, ms });
        }
        if let (Some(ids), Some(symbol), Some(venue)) = (self.skip_ids, &self.symbol, self.at) {
            return Some(VenueFault::SkipIds { venue, symbol: symbol.to_uppercase(), ids });
        }
        if let Some((kind, venue)) = self.rest_fault.zip(self.at) {
            let (route, lag_ms) = (self.route, u64::from(self.lag) * 1_000);
            return Some(VenueFault::Rest { venue, kind, route, ms, lag_ms });
        }
        if let Some(venue) = self.block {
            let (status, region, rest_only) = (self.status, self.from.clone(), self.rest_only);
            return Some(VenueFault::Block { venue, status, ms, region, rest_only });
        }
        None.or(self.maintenance.map(|venue| VenueFault::Maintenance { venue, ms }))
            .or(self.surge.map(|factor| VenueFault::Surge { factor, ms }))
            .or(self.quiet.map(|venue| VenueFault::Quiet { venue, ms }))
            .or(self.rate_limit.map(|venue| VenueFault::RateLimit { venue, ms, ban: false }))
            .or(self.address_limit.map(|venue| VenueFault::AddressLimit { venue, ms }))
            .or(self.limit_only.then_some(VenueFault::LimitOnly { ms }))
            .or(self.late_acks.map(|venue| VenueFault::LateAcks { venue, ms, delay_ms: 15_000 }))
            .or(self.disconnect.then_some(VenueFault::Disconnect { client }))
    }
}

fn print_json(response: &impl serde::Serialize) {
    match serde_json::to_string_pretty(response) {
        Ok(text) => println!("{text}"),
        Err(error) => eprintln!("error: the answer cannot be shown as JSON: {error}"),
    }
}

fn print_response(response: &LabResponse, output: LabOutputFormat) {
    if output == LabOutputFormat::Json {
        return print_json(response);
    }
    match response {
        LabResponse::Status(status) => print_status(status),
        LabResponse::Links(links) if links.changed.is_empty() => println!("nothing to change"),
        LabResponse::Links(links) => println!("changed: {}", links.changed.join(", ")),
        LabResponse::Processes { processes } => {
            for process in processes {
                println!("{} {}", process.name, state_label(process));
            }
        }
        LabResponse::Fault(fault) => {
            println!("fault injected; {} connections were open", fault.connections)
        }
    }
}

fn state_label(process: &ProcessStatus) -> String {
    format!("{:?}", process.state).to_lowercase()
}

fn print_status(status: &LabStatus) {
    println!(
        "{:<20} {:<8} {:<10} {:>8} {:>7}  ADDRESSES",
        "PROCESS", "ROLE", "STATE", "PID", "STARTS"
    );
    for process in &status.processes {
        let addresses: Vec<String> =
            process.addresses.iter().map(|(purpose, addr)| format!("{purpose} {addr}")).collect();
        println!(
            "{:<20} {:<8} {:<10} {:>8} {:>7}  {}",
            process.name,
            process.role,
            state_label(process),
            process.pid.map_or("–".to_owned(), |pid| pid.to_string()),
            process.starts,
            addresses.join("  ")
        );
    }
    println!("\n{:<22} {:>9} {:<5} {:>12} {:>12}", "LINK", "DELAY", "STATE", "BYTES", "HELD");
    for link in &status.links {
        println!(
            "{:<22} {:>6} ms {:<5} {:>12} {:>12}",
            link.id,
            link.delay_us / 1000,
            if link.cut { "CUT" } else { "ok" },
            link.bytes,
            link.held_bytes
        );
    }
}
