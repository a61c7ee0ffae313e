//! The fault table. To add a fault, add a row. Scenarios run their rows in this order.

use super::Indicator::{self, Breach, CheckFails, Command, ErrorCount, Slo};
use super::Requirement::{Compiler, Namespaces};
use super::{
    ExpectedAlerts, ExpectedDiagnosis, ExpectedIndicators, Fault, Trial, cold, effects, warm,
};
use cryptorun_core::model::checks::Check;
use cryptorun_core::model::scope::Tier::{Cold, Hot, Warm};
use cryptorun_core::model::slo::Objective;
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::REGIONS;
use cryptorun_lab::probe::{POLL_INTERVAL, Result, since};
use cryptorun_lab::protocol::Exchange::{self, Binance, Coinbase, Kraken, Okx};
use cryptorun_lab::protocol::{Direction, KillSignal, PairFault, VenueChannel, VenueFault};
use std::iter::once;
use std::time::Duration;
use tokio::time::sleep;

/// A wall clock offset above the threshold that quarantines a region.
const QUARANTINED_OFFSET_MS: i64 = 12_000;
const SYNC_DELAY_MS: u64 = 1500;
/// How long a flapping link stays cut, and how long it then stays up.
const FLAP_INTERVAL: Millis = Millis::secs(5);
/// A round-trip time that exceeds the 200 ms warning threshold, but is short enough for the test cluster to keep its
/// leases.
const SLOW_RTT_US: u64 = 260_000;
/// The length of a feed stall that exceeds the warm tier's 90 s warning threshold.
const LONG_STALL: Millis = Millis::secs(105);
/// The length of a feed stall that exceeds a worker's timeout for a silent feed.
const SHORT_STALL: Millis = Millis::secs(40);
/// A fault duration that allows for one poll of the venue's trade list, one Prometheus scrape, and an alert rule's
/// `for` period.
const LONG_FAULT_MS: u64 = 170_000;
const SHORT_FAULT_MS: u64 = 70_000;
const MAINTENANCE_MS: u64 = 100_000;
/// A fault duration that exceeds the age from which the proof of a pair's candles is overdue.
const UNPROVEN_PAIR_DURATION: Millis = Millis::secs(150);
const COVERAGE_COMMAND: Indicator = Command(&["data", "coverage"]);

pub fn table() -> Vec<Fault> {
    let sections = [
        random_target_faults(),
        diagnosis_faults(),
        hot_tier_faults(),
        cold_tier_faults(),
        warm_tier_faults(),
        venue_faults(),
    ];
    sections.into_iter().flatten().collect()
}

fn random_target_faults() -> Vec<Fault> {
    vec![
        Fault::measured("kill -9 a node", effects::kill_node),
        Fault::measured("kill -9 the leader", effects::kill_leader),
        Fault::measured("kill -9 a worker", effects::kill_worker),
        Fault::measured("kill -9 a region", effects::kill_region),
        Fault::measured("stop a node", effects::freeze_node),
        Fault::measured("stop a worker past its lease", effects::freeze_holder),
        Fault::measured("cut a link", async |it| effects::cut_link(it, Direction::Both).await),
        Fault::measured("cut a link one way", async |it| {
            effects::cut_link(it, Direction::AToB).await
        }),
        Fault::measured("isolate a region", effects::isolate_region),
        Fault::measured("flap a link", effects::flap_link),
        Fault::measured("slow a link", effects::slow_link),
        Fault::measured("lose packets of a link", effects::lose_packets).requiring(Namespaces),
        Fault::measured("cut a node from its peers only", effects::cut_raft_traffic)
            .requiring(Namespaces),
        Fault::measured("cut a worker from all nodes only", effects::cut_worker_from_nodes)
            .requiring(Namespaces),
        Fault::measured("pull a region's cable", effects::unplug_region).requiring(Namespaces),
        Fault::measured("transfer leadership", effects::transfer_leadership),
        Fault::measured("switch over", effects::switch_over),
        Fault::measured("restart all in order", effects::rolling_restart),
        Fault::measured("lose a region until it is replaced", effects::lose_region),
        Fault::measured("shift a wall clock", effects::shift_wall_clock).requiring(Compiler),
        Fault::measured("change a clock's rate", effects::drift_clock).requiring(Compiler),
        Fault::measured("slow a process's syncs", effects::slow_syncs).requiring(Compiler),
        Fault::measured("fill a node's disk", effects::fill_node_disk).requiring(Namespaces),
        Fault::measured("fill a worker's disk", effects::fill_worker_disk).requiring(Namespaces),
    ]
}

fn diagnosis_faults() -> Vec<Fault> {
    let silence = ExpectedDiagnosis::ProviderOutage.duration();
    vec![
        Fault::new("nothing", async |_trial| Ok(())).diagnosed_as(ExpectedDiagnosis::Nothing),
        Fault::new("link_cut", async |it| it.cut_replica_from(it.third_region, Direction::Both))
            .diagnosed_as(ExpectedDiagnosis::LinkCut),
        Fault::new("holder_lost", stop_holder).diagnosed_as(ExpectedDiagnosis::HolderLost),
        Fault::new("slow_disk", async |it| {
            it.world.slow_syncs(&it.replica_worker(), SYNC_DELAY_MS)
        })
        .requiring(Compiler)
        .diagnosed_as(ExpectedDiagnosis::SlowDisk),
        Fault::new("clock_bad", async |it| {
            it.world.skew_region_clocks(it.replica, QUARANTINED_OFFSET_MS)
        })
        .requiring(Compiler)
        .diagnosed_as(ExpectedDiagnosis::ClockBad),
        Fault::new("provider_degraded_local", async move |it| it.stall_replica(silence).await)
            .diagnosed_as(ExpectedDiagnosis::ProviderDegradedLocal),
        Fault::new("provider_outage", async move |it| it.world.venue.stall(None, silence).await)
            .diagnosed_as(ExpectedDiagnosis::ProviderOutage),
        // This fault must run last in its test cluster, because the signs of overload persist for a minute.
        Fault::periodic("overloaded", starve_node_of_cpu)
            .diagnosed_as(ExpectedDiagnosis::Overloaded),
        Fault::new("one_way_link", async |it| it.cut_replica_from(it.holder, Direction::AToB))
            .diagnosed_as(ExpectedDiagnosis::OneWayLink),
        Fault::periodic("flapping", flap_link).diagnosed_as(ExpectedDiagnosis::Flapping),
        Fault::new("region_lost", async |it| it.world.freeze(it.replica.name))
            .diagnosed_as(ExpectedDiagnosis::RegionLost),
    ]
}

fn hot_tier_faults() -> Vec<Fault> {
    // All regions lose the same trades, and cannot fetch them until the rate limit ends.
    let rate_limit = VenueFault::RateLimit { venue: Kraken, ms: 25_000, ban: false };
    let lost = VenueFault::Drop { channel: VenueChannel::Trade, frames: 15, client: None };
    vec![
        Fault::new("slow link", async |it| {
            it.world.set_round_trip(REGIONS[1], REGIONS[2], SLOW_RTT_US)
        })
        .expecting_indicators(ExpectedIndicators::of(Hot, &[Slo(Objective::RoundTrip)])),
        // Only the worker's clock is changed, so the nodes' clocks still agree.
        Fault::new("worker clock ahead", async |it| {
            it.world.skew_clock(&it.replica_worker(), 0, 2_000)
        })
        .requiring(Compiler)
        .expecting_indicators(ExpectedIndicators::of(Hot, &[Slo(Objective::ClockSkew)])),
        Fault::new("no feed and no other worker", starve_replica_of_trades)
            .expecting_indicators(ExpectedIndicators::of(Hot, &[Slo(Objective::HotLag)])),
        Fault::at_venue("frames lost while the venue refuses repairs", [rate_limit, lost])
            .expecting_indicators(ExpectedIndicators::of(
                Hot,
                &[Slo(Objective::HotGaps), COVERAGE_COMMAND],
            )),
    ]
}

fn cold_tier_faults() -> Vec<Fault> {
    let of = |red: &[Indicator]| ExpectedIndicators::of(Cold, red);
    let unwritable =
        of(&[CheckFails(Check::Writable), Command(&["replication", "status", "--check"])]);
    vec![
        Fault::new("symbol left out of the holder's cold scope", cold::omit_symbol)
            .healed_by(cold::restore_symbol)
            .expecting_indicators(of(&[
                CheckFails(Check::Coverage),
                ErrorCount("coverage"),
                COVERAGE_COMMAND,
            ])),
        Fault::new("import while the followers are down", cold::import_without_followers)
            .expecting_indicators(of(&[]))
            .verified_by(cold::import_survives_failover),
        Fault::new("read-only holder", cold::block_writes)
            .healed_by(cold::fail_over_and_unblock)
            .expecting_indicators(ExpectedIndicators { read_at_holder: true, ..unwritable }),
        Fault::new("flipped bit in a Parquet file", cold::flip_bit_in_data_files)
            .expecting_indicators(of(&[
                CheckFails(Check::Files),
                ErrorCount("corrupt"),
                Slo(Objective::Integrity),
            ])),
        Fault::new("flipped bit in a table's log", cold::flip_bit_in_log)
            .expecting_indicators(of(&[CheckFails(Check::Storage)])),
        // This test cluster has no hot scope, so the event log check is reported under the worker's first scope, which
        // is a warm scope.
        Fault::new("flipped bit in the event log", cold::flip_bit_in_event_log)
            .expecting_indicators(ExpectedIndicators::of(Warm, &[CheckFails(Check::EventLog)])),
        Fault::new("file lost everywhere and marked lost", cold::delete_file_in_all_regions)
            .healed_by(cold::mark_file_lost)
            .expecting_indicators(of(&[
                CheckFails(Check::Files),
                Slo(Objective::Integrity),
                Command(&["cold", "ls"]),
            ])),
    ]
}

/// Returns the faults that damage candles, or that stop or isolate workers.
fn warm_tier_faults() -> Vec<Fault> {
    let of = |red: &[Indicator]| ExpectedIndicators::of(Warm, red);
    let isolated = of(&[
        Breach(Objective::HotLag),
        Command(&["slo", "--check"]),
        Command(&["hot", "gaps"]),
        COVERAGE_COMMAND,
        Breach(Objective::WarmLag),
        CheckFails(Check::Staleness),
        ErrorCount("staleness"),
    ]);
    let cold_lag =
        ExpectedIndicators::of(Cold, &[Slo(Objective::ColdLag), CheckFails(Check::Staleness)]);
    let contradicted = [
        [Check::Recompute, Check::Cache, Check::Anomaly].map(CheckFails),
        ["recompute", "cache", "anomaly"].map(ErrorCount),
    ];
    // The other pair keeps trading, so the scope's lag stays within its target.
    let ms = UNPROVEN_PAIR_DURATION.0;
    let unproven = [
        VenueFault::Block { venue: Kraken, status: 503, ms, region: None, rest_only: true },
        pair_fault(Kraken, "ETH/USD", PairFault::SilentTrades, ms),
    ];
    vec![
        Fault::new("edited replica, then a switchover to it", warm::edit_and_switch_over)
            .expecting_indicators(of(&[CheckFails(Check::Structure), ErrorCount("corrupt")]))
            .verified_by(warm::check_restored),
        Fault::new("truncated row", warm::truncate_candle_row)
            .expecting_indicators(of(&[CheckFails(Check::Schema), ErrorCount("schema")]))
            .verified_by(warm::check_restored),
        Fault::new("plausible wrong row in one copy", warm::forge_in_replica)
            .expecting_indicators(of(&[CheckFails(Check::Digest), ErrorCount("digest")]))
            .verified_by(warm::check_restored),
        Fault::new("store rejects records", warm::reject_inserts)
            .healed_by(warm::accept_inserts)
            .expecting_indicators(of(&[
                CheckFails(Check::Chain),
                ErrorCount("chain"),
                Command(&["data", "checks"]),
            ])),
        Fault::new("readers miss the cache", warm::read_absent_symbol)
            .healed_by(warm::read_cached_candles)
            .expecting_indicators(of(&[Slo(Objective::CacheHits)])),
        Fault::new("data folder emptied", warm::empty_data_folder).expecting_indicators(of(&[])),
        Fault::new("primary restarted with an empty disk", warm::wipe_holder)
            .expecting_indicators(of(&[])),
        Fault::new("region and its feeds cut off", isolate_replica).expecting_indicators(
            ExpectedIndicators { fire_timeout: Millis::secs(150), ..isolated },
        ),
        Fault::new("warm holder stopped", stop_holder).expecting_indicators(ExpectedIndicators {
            fire_timeout: Millis::secs(150),
            ..of(&[Slo(Objective::WarmLag)])
        }),
        Fault::new("cold holder stopped for ten minutes", stop_holder).expecting_indicators(
            ExpectedIndicators { fire_timeout: Millis::mins(12), is_slow: true, ..cold_lag },
        ),
        Fault::at_venue("one pair cannot be proven", unproven).expecting_indicators(
            ExpectedIndicators {
                fire_timeout: UNPROVEN_PAIR_DURATION,
                is_slow: true,
                ..of(&[Slo(Objective::FreshPairs)])
            },
        ),
        Fault::new("same wrong prices in every copy", warm::forge_candle_everywhere)
            .healed_by(warm::restore_candle_everywhere)
            .expecting_indicators(ExpectedIndicators {
                all_venues: true,
                ..of(&contradicted.concat())
            })
            .verified_by(warm::check_restored),
    ]
}

fn venue_faults() -> Vec<Fault> {
    use PairFault::{BadBook, BadRow, Delist, Refuse, RestartIds, SilentTrades, Suspend, TickSize};
    let at_all = |symbol, kind, ms| Exchange::ALL.map(|venue| pair_fault(venue, symbol, kind, ms));
    let skips = [(Coinbase, 1), (Okx, 150), (Kraken, 1_500), (Binance, 1_500)]
        .map(|(venue, ids)| VenueFault::SkipIds { venue, symbol: "BTC/USD".into(), ids });
    let then_reconnect = |fault| {
        once(fault).chain(clients_of(Kraken).map(|client| VenueFault::Disconnect { client }))
    };
    let late = VenueFault::LateAcks { venue: Kraken, ms: 20_000, delay_ms: 12_000 };
    let region = Some("eu-west-1".into());
    let blocked = VenueFault::Block {
        venue: Binance,
        status: 451,
        ms: LONG_FAULT_MS,
        region,
        rest_only: false,
    };
    let stall = VenueFault::Stall { ms: LONG_FAULT_MS, client: Some("us-west-2/kraken".into()) };
    let degraded = |venue| {
        ExpectedAlerts::only("CryptorunTicketDiagnosis provider_degraded_local", LONG_FAULT_MS)
            .allowing_stale(venue, None)
    };
    let refused = ExpectedAlerts::only("CryptorunPairSetAside kraken refused", LONG_FAULT_MS);
    let stale_eth = Exchange::ALL.map(|venue| (venue, Some("ETH/USD"))).into();
    vec![
        Fault::at_venue("silent trades", at_all("C002/USD", SilentTrades, LONG_FAULT_MS))
            .alerts(ExpectedAlerts::none(LONG_FAULT_MS)),
        Fault::at_venue("skipped ids", skips).alerts(ExpectedAlerts::none(LONG_FAULT_MS)),
        Fault::at_venue("restarted ids", at_all("C003/USD", RestartIds, 0))
            .alerts(ExpectedAlerts::none(LONG_FAULT_MS)),
        Fault::at_venue("late acknowledgements", then_reconnect(late))
            .alerts(ExpectedAlerts::none(LONG_FAULT_MS).allowing_stale(Kraken, None)),
        Fault::at_venue("refused region", [blocked]).alerts(degraded(Binance)),
        Fault::new("forgotten history", forget_missed_trades)
            .alerts(ExpectedAlerts::only("CryptorunTradesLost okx", SHORT_FAULT_MS)),
        Fault::at_venue("no trades at OKX", [VenueFault::Quiet { venue: Okx, ms: LONG_FAULT_MS }])
            .alerts(ExpectedAlerts::none(LONG_FAULT_MS)),
        Fault::at_venue("tick size", at_all("ETH/USD", TickSize, SHORT_FAULT_MS / 2)).alerts(
            ExpectedAlerts { may_be_stale: stale_eth, ..ExpectedAlerts::none(SHORT_FAULT_MS) },
        ),
        pair_fault_with_alert(
            "suspended pair",
            Binance,
            "ETH/USD",
            Suspend,
            "CryptorunPairHalted binance suspended",
        ),
        pair_fault_with_alert(
            "delisted pair",
            Okx,
            "C002/USD",
            Delist,
            "CryptorunPairHalted okx delisted",
        ),
        pair_fault_with_alert(
            "bad book",
            Kraken,
            "BTC/USD",
            BadBook,
            "CryptorunPairSetAside kraken book",
        ),
        Fault::at_venue(
            "refused pair",
            then_reconnect(pair_fault(Kraken, "ETH/USD", Refuse, LONG_FAULT_MS)),
        )
        .alerts(refused.allowing_stale(Kraken, None)),
        rate_limit_fault("429", false),
        rate_limit_fault("418", true),
        maintenance_fault("maintenance at Kraken", Kraken),
        maintenance_fault("maintenance at Coinbase", Coinbase),
        Fault::at_venue("silent connection in one region", [stall]).alerts(degraded(Kraken)),
        Fault::at_venue("unreadable row", [pair_fault(Binance, "BTC/USD", BadRow, 0)])
            .alerts(ExpectedAlerts::only("CryptorunTradesLost binance", SHORT_FAULT_MS)),
    ]
}

fn pair_fault_with_alert(
    name: &'static str,
    venue: Exchange,
    symbol: &'static str,
    kind: PairFault,
    alert: &'static str,
) -> Fault {
    let alerts = ExpectedAlerts::only(alert, LONG_FAULT_MS).allowing_stale(venue, Some(symbol));
    Fault::at_venue(name, [pair_fault(venue, symbol, kind, LONG_FAULT_MS)]).alerts(alerts)
}

fn rate_limit_fault(name: &'static str, ban: bool) -> Fault {
    let limit = VenueFault::RateLimit { venue: Binance, ms: LONG_FAULT_MS, ban };
    // Every region loses the same trades, so each region needs the REST API immediately.
    let lose = |client| VenueFault::Drop { channel: VenueChannel::Trade, frames: 1, client };
    // The gap stays open until the rate limit ends, and its relative size depends on the affected pair.
    let may_fire = &["CryptorunGaps", "CryptorunRecoveryOverdue"];
    let alerts = ExpectedAlerts {
        may_fire,
        ..ExpectedAlerts::only("CryptorunVenueRateLimit binance", LONG_FAULT_MS)
    };
    Fault::at_venue(name, once(limit).chain(clients_of(Binance).map(lose)))
        .alerts(alerts.allowing_stale(Binance, None))
}

fn maintenance_fault(name: &'static str, venue: Exchange) -> Fault {
    let alerts = ExpectedAlerts::only("CryptorunPageDiagnosis provider_outage", MAINTENANCE_MS);
    Fault::at_venue(name, [VenueFault::Maintenance { venue, ms: MAINTENANCE_MS }])
        .alerts(alerts.allowing_stale(venue, None))
}

fn pair_fault(venue: Exchange, symbol: &str, kind: PairFault, ms: u64) -> VenueFault {
    VenueFault::Pair { venue, symbol: symbol.into(), kind, ms }
}

/// Returns the name of each region's connection to `venue`.
fn clients_of(venue: Exchange) -> [Option<String>; 3] {
    REGIONS.map(|region| Some(format!("{region}/{}", venue.name())))
}

/// Kills the holder's worker. No failover is approved while the fault lasts.
async fn stop_holder(trial: &mut Trial<'_>) -> Result {
    trial.stop_worker(trial.holder, KillSignal::Kill).await
}

/// Freezes the replica's node for two thirds of one cycle.
async fn starve_node_of_cpu(trial: &mut Trial<'_>) -> Result {
    trial.world.freeze(&trial.replica.node_process_name())?;
    sleep(Duration::from_millis(400)).await;
    trial.world.heal()?;
    sleep(Duration::from_millis(200)).await;
    Ok(())
}

async fn flap_link(trial: &mut Trial<'_>) -> Result {
    match (since(trial.injected_at).0 / FLAP_INTERVAL.0).is_multiple_of(2) {
        true => trial.cut_replica_from(trial.third_region, Direction::Both)?,
        false => trial.world.heal()?,
    }
    sleep(POLL_INTERVAL * 2).await;
    Ok(())
}

/// Stalls the replica's feed and stops the other workers. The replica gets no trades, but operators can still reach it.
async fn starve_replica_of_trades(trial: &mut Trial<'_>) -> Result {
    for site in trial.world.lab.other_sites(trial.replica.name) {
        trial.stop_worker(site, KillSignal::Term).await?;
    }
    trial.stall_replica(SHORT_STALL).await
}

async fn isolate_replica(trial: &mut Trial<'_>) -> Result {
    trial.stall_replica(LONG_STALL).await?;
    trial.world.cut(trial.replica.name, None, Direction::Both)
}

/// Withholds trades from OKX's streams and REST API, and then removes them from its history.
async fn forget_missed_trades(trial: &mut Trial<'_>) -> Result {
    let (venue, ms) = (&trial.world.venue, 15_000);
    let block = VenueFault::Block { venue: Okx, status: 503, ms, region: None, rest_only: true };
    venue.inject_fault(&block).await?;
    venue.inject_fault(&pair_fault(Okx, "ETH/USD", PairFault::SilentTrades, ms)).await?;
    sleep(Duration::from_secs(6)).await;
    venue.inject_fault(&pair_fault(Okx, "ETH/USD", PairFault::ForgetHistory, 0)).await
}
