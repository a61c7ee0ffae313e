//! Replays frames recorded from real venues through real workers, with production timers and automatic failover.
//!
//! The expected counts come from the recordings' README. Two test clusters are needed, because a worker subscribes to
//! Kraken's order book at a single depth, and the Binance and OKX protocols each have two recordings.

mod recording;
mod replay;

use crate::Arguments;
use crate::soak::use_production_options;
use crate::soak::watch::SoakMonitor;
use crate::verdict::{begin_case, check, ok_or_fail};
use crate::world::{LabConfig, World, launch};
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{HotFeed, HotStream};
use cryptorun_lab::demo::Lab;
use cryptorun_lab::probe::{OrFail, Result, fail, wait_for};
use cryptorun_lab::protocol::Exchange::{Binance, BinanceCom, Coinbase, Kraken, Okx};
use recording::{Recording, RecordingFolder};
use replay::Replay;
use std::collections::BTreeSet;
use std::fs;

/// The number of checksums and of trades in a recording, according to its README.
type ExpectedCounts = (u64, u64);

pub async fn run(arguments: &Arguments) -> Result {
    let samples = RecordingFolder(&arguments.samples);
    let deep = vec![
        (samples.kraken_deep()?, (4_269, 0)),
        (samples.binance("BINANCE_US", "BINANCE_US.http.0.0")?, (0, 11)),
        (samples.coinbase()?, (0, 107)),
        (samples.okx("OKX.ws.1.0.gz", "OKX.instruments.trimmed")?, (290, 74)),
    ];
    let shallow = vec![
        (samples.kraken_shallow()?, (510 + 979 + 16, 0)),
        (samples.binance("BINANCE", "BINANCE.http.0.0.gz")?, (0, 2)),
        (samples.okx("OKCOIN.ws.1.0", "OKCOIN.instruments")?, (6, 4)),
    ];
    for (name, depth, recordings) in
        [("recorded deep", 1_000, deep), ("recorded shallow", 10, shallow)]
    {
        if arguments.selects(name) {
            begin_case(name);
            replay_in_lab(arguments, name, depth, recordings).await?;
        }
    }
    Ok(())
}

async fn replay_in_lab(
    arguments: &Arguments,
    name: &str,
    depth: u32,
    recordings: Vec<(Recording, ExpectedCounts)>,
) -> Result {
    let (recordings, expected): (Vec<Recording>, Vec<ExpectedCounts>) =
        recordings.into_iter().unzip();
    let (replay, _servers) = Replay::serve(recordings).await?;
    let setup = |lab: &Lab| configure_workers(lab, &replay, depth);
    let config = LabConfig {
        adjust_options: Some(use_production_options),
        setup: Some(&setup),
        ..LabConfig::default()
    };
    launch(&config, name, arguments, async |world| {
        let mut watch = SoakMonitor::begin(world, None).await?;
        watch.sample_for(Millis(replay.time_left().0 + 2_000)).await;
        watch.check_no_alarms();
        for (recording, counts) in replay.recordings.iter().zip(expected) {
            check_recording(world, &replay, recording, counts).await?;
        }
        Ok(())
    })
    .await
}

/// Configures every worker to connect to the replay server and to subscribe to the recorded pairs.
fn configure_workers(lab: &Lab, replay: &Replay, depth: u32) -> Result {
    let symbols = |it: &Recording| it.symbols.clone();
    let all: BTreeSet<String> = replay.recordings.iter().flat_map(symbols).collect();
    let venues: Vec<&str> = replay.recordings.iter().map(|it| it.exchange.name()).collect();
    let scope = format!(
        "{{ symbols: [{}], venues: [{}] }}",
        Vec::from_iter(all).join(", "),
        venues.join(", ")
    );
    let of_kraken = replay.recordings[0].symbols.first().or_fail("no pair")?;
    for site in &lab.sites {
        let mut text = String::from("venues:\n");
        for exchange in replay.recordings.iter().map(|it| it.exchange) {
            let (name, ws, rest) = (exchange.name(), replay.websocket, replay.rest);
            let depth =
                if exchange == Kraken { format!(", depth: {depth}") } else { String::new() };
            let ws = format!("ws://{ws}/{name}?client={}", site.name);
            text += &format!("  {name}: {{ ws: \"{ws}\", rest: \"http://{rest}\"{depth} }}\n");
        }
        text += &format!("scopes:\n  warm/global: {scope}\n  cold/global: {scope}\n");
        if site.name == "eu-west-1" {
            text += &format!("  warm/eu: {{ symbols: [{of_kraken}], residency: eu-west-1 }}\n");
        }
        lab.sites.iter().for_each(|it| text += &format!("  hot/{}: {{}}\n", it.name));
        let path = lab.config_file(&site.worker_process_name());
        let file = fs::read_to_string(&path)?;
        let (head, _) = file.split_once("venues:\n").or_fail("the file has no venues")?;
        fs::write(path, format!("{head}{text}"))?;
    }
    Ok(())
}

async fn check_recording(
    world: &World,
    replay: &Replay,
    recording: &Recording,
    (checksums, trades): ExpectedCounts,
) -> Result {
    let (exchange, venue) = (recording.exchange, recording.exchange.name());
    let regions = world.ana().regions().await?;
    for site in &world.lab.sites {
        let region = regions.iter().find(|it| it.region.as_str() == site.name);
        let reported =
            region.and_then(|it| it.report.as_ref()?.feeds.get(venue)).or_fail("no report")?;
        // A worker resubscribes to an order book that stays silent, and the replay server then sends that book's frames
        // again. Subtract the repeated frames from the checksum count.
        let counted = async || {
            let repeated = replay.repeated_checksums(site.name, exchange);
            let feeds: Vec<HotFeed> = world.get(site, "/v1/hot/feeds").await?;
            let feed = feeds.into_iter().find(|it| it.venue == venue).or_fail("no such feed")?;
            match feed.checksums_passed.checked_sub(repeated) {
                Some(passed) if passed == checksums => Ok((passed, feed.checksums_failed)),
                _ => fail(format!("{} passed, {repeated} repeated", feed.checksums_passed)),
            }
        };
        let counted = wait_for(&format!("{checksums} checksums"), Millis::secs(10), counted).await;
        let name = format!("{venue} in {}", site.name);
        let Some((passed, failed)) = ok_or_fail(&name, counted) else { continue };
        let streams: Vec<HotStream> = world.get(site, "/v1/hot/streams").await?;
        let streams = streams.into_iter().filter(|it| it.venue == venue);
        let (stored, missing) = streams
            .fold((0, 0), |(all, missing), it| (all + it.trades, missing + it.missing.len()));
        let faults = failed + reported.gaps + reported.quarantined + missing as u64;
        let proof = match exchange {
            Kraken | Okx => format!("{passed} of {checksums} checksums"),
            Binance | BinanceCom | Coinbase => format!("{} frames", reported.frames),
        };
        let evidence = format!(
            "{proof}, {stored} of {trades} trades; {failed} bad checksums, {} gaps, {} unreadable frames",
            reported.gaps, reported.quarantined
        );
        check(&name, stored == trades && faults == 0, evidence);
    }
    Ok(())
}
