//! Tests of `cryptorun venue check`, and of the checks of `cryptorun start`, at the simulated venues.

use crate::program::{ProgramOutput, run, write_file};
use cryptorun_lab::venue::{MarketShape, Realism, Replay, VenueSimulator, VenueSimulatorSettings};
use cryptorun_platform::clock::SystemClock;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

const SHAPE: MarketShape =
    MarketShape::Whole { pairs: 30, realism: Realism { quotes: true, books: true } };
const FAULT_MS: u64 = 600_000;

/// A simulated market or a replay, which ends with this value.
struct Served {
    websocket: SocketAddr,
    rest: SocketAddr,
    _runtime: Runtime,
}

fn any_port() -> SocketAddr {
    ([127, 0, 0, 1], 0).into()
}

impl Served {
    fn market(fault: Option<Value>) -> Self {
        let settings = VenueSimulatorSettings {
            name: "test".to_owned(),
            websocket: any_port(),
            rest: any_port(),
            control: any_port(),
            seed: 1,
            shape: SHAPE,
            frames: None,
            clock: Arc::new(SystemClock),
        };
        let runtime = Runtime::new().unwrap();
        let simulator = runtime.block_on(VenueSimulator::bind(settings)).unwrap();
        if let Some(mut fault) = fault {
            fault["ms"] = FAULT_MS.into();
            simulator.inject(serde_json::from_value(fault).unwrap()).unwrap();
        }
        let [websocket, rest, _] = simulator.addresses().unwrap();
        runtime.spawn(simulator.run(CancellationToken::new()));
        Self { websocket, rest, _runtime: runtime }
    }

    fn replay(file: &str) -> Self {
        let runtime = Runtime::new().unwrap();
        let replay = runtime.block_on(Replay::bind(file.as_ref(), any_port(), any_port())).unwrap();
        let [websocket, rest] = replay.addresses().unwrap();
        runtime.spawn(replay.run(CancellationToken::new()));
        Self { websocket, rest, _runtime: runtime }
    }

    fn run(&self, venue: &str, command: &[&str]) -> ProgramOutput {
        let path = match venue {
            "kraken" => "v2",
            "binance" => "stream",
            other => other,
        };
        let (websocket, rest) =
            (format!("ws://{}/{path}", self.websocket), format!("http://{}?key=secret", self.rest));
        run(&[command, &["--venue", venue, "--venue-ws", &websocket, "--venue-rest", &rest]]
            .concat())
    }
}

fn with_verdict(output: &ProgramOutput, verdict: &str) -> Vec<String> {
    let report: Value = serde_json::from_str(&output.stdout).expect(&output.stderr);
    let findings =
        report["findings"].as_array().unwrap().iter().filter(|it| it["verdict"] == verdict);
    findings.map(|it| it["name"].as_str().unwrap().to_owned()).collect()
}

/// Checks a venue, and asserts that its recording gives the same verdict, both when it is read and when it is served.
fn check(venue: &str, fault: Option<Value>) -> ProgramOutput {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("exchange.jsonl").display().to_string();
    let mut command = vec!["venue", "check", "--seconds", "5", "-o", "json"];
    let symbol = fault.as_ref().and_then(|it| Some(it["symbol"].as_str()?.to_owned()));
    command.extend(symbol.iter().flat_map(|it| ["--symbols", it]));
    let live = Served::market(fault).run(venue, &[&command[..], &["--record", &file]].concat());
    assert!(!std::fs::read_to_string(&file).unwrap().contains("secret"));
    let read = run(&["venue", "check", "-o", "json", "--replay", &file]);
    assert_eq!((read.code, &read.stdout), (live.code, &live.stdout));
    let served = Served::replay(&file).run(venue, &command);
    assert_eq!(
        with_verdict(&served, "differs"),
        with_verdict(&live, "differs"),
        "{}",
        served.stdout
    );
    live
}

#[test]
fn every_simulated_venue_passes() {
    std::thread::scope(|scope| {
        for venue in ["kraken", "binance", "coinbase", "okx"] {
            scope.spawn(move || {
                let output = check(venue, None);
                assert_eq!(output.code, 0, "{}", output.stdout);
                assert!(with_verdict(&output, "holds").len() >= 12, "{}", output.stdout);
            });
        }
    });
}

#[test]
fn each_deviation_is_named() {
    let rest =
        |kind, route| json!({ "fault": "rest", "kind": kind, "route": route, "lag_ms": 300_000 });
    let cases = [
        ("kraken", json!({ "fault": "address_limit" }), "rate limit"),
        (
            "kraken",
            json!({ "fault": "pair", "kind": "far_bid", "symbol": SHAPE.symbol(10) }),
            "book levels",
        ),
        ("coinbase", rest("late", "candles"), "lag of candles"),
        ("binance", rest("odd", "candles"), "rows of candles"),
        ("okx", rest("cached", "trades"), "age in caches"),
    ];
    std::thread::scope(|scope| {
        for (venue, mut fault, finding) in cases {
            fault["venue"] = venue.into();
            scope.spawn(move || {
                let output = check(venue, Some(fault));
                let is_named = with_verdict(&output, "differs").contains(&finding.to_owned());
                assert!(output.code == 1 && is_named, "{finding}: {}", output.stdout);
            });
        }
    });
}

#[test]
fn a_redenomination_and_a_reused_name_are_named() {
    let (folder, at_ms) = (tempfile::tempdir().unwrap(), 1_783_641_600_000_u64);
    let trade = |id: u64, price: u64, second: u64| {
        let data = json!([{ "symbol": "LUNA/USD", "side": "buy", "price": price, "qty": 1, "trade_id": id,
            "timestamp": format!("2026-07-10T00:00:{second:02}Z") }]);
        let text = json!({ "channel": "trade", "type": "update", "data": data }).to_string();
        json!({ "at_ms": at_ms, "event": "received", "stream": "", "text": text })
    };
    for (id, price, is_named) in [(501, 3, false), (501, 1_000, true), (1, 2, true)] {
        let lines = [
            json!({ "recording": 1, "venue": "kraken" }),
            json!({ "at_ms": at_ms, "event": "pair", "symbol": "LUNA/USD", "price_scale": 0, "qty_scale": 0 }),
            trade(500, 1, 0),
            trade(id, price, 10),
        ];
        let file = write_file(folder.path(), "r.jsonl", &lines.map(|it| it.to_string()).join("\n"));
        let output = run(&["venue", "check", "-o", "json", "--replay", &file]);
        let verdict = if is_named { "differs" } else { "holds" };
        assert!(
            with_verdict(&output, verdict).contains(&"identity of pairs".to_owned()),
            "{}",
            output.stdout
        );
    }
}

#[test]
fn start_names_a_rule_that_selects_nothing_and_a_refused_stream() {
    let (market, folder) = (Served::market(None), tempfile::tempdir().unwrap());
    let data = folder.path().display().to_string();
    let output = market.run("okx", &["start", "--data", &data, "--symbols", "*/CHF"]);
    assert!(output.code == 8 && output.stderr.contains("quoted in USDC"), "{}", output.stderr);
    // The REST port answers a handshake with an error.
    let market = Served { websocket: market.rest, ..market };
    let output = market.run("kraken", &["start", "--data", &data]);
    assert!(
        output.code == 8 && output.stderr.contains("cannot reach kraken at ws://"),
        "{}",
        output.stderr
    );
    assert!(!folder.path().join("deploy.yaml").exists());
}
