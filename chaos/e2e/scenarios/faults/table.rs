//! The fault table. To add a fault, add a row.

use super::ExpectedDiagnosis::{
    ClockBad, Flapping, HolderLost, LinkCut, Nothing, OneWayLink, Overloaded,
    ProviderDegradedLocal, ProviderOutage, RegionLost, SlowDisk,
};
use super::Indicator::{self, Breach, CheckFails, Command, ErrorCount, Slo};
use super::{Fault, Paging, Trial, cold, warm};
use crate::verdict::check_ok;
use cryptorun_core::model::checks::Check;
use cryptorun_core::model::scope::Tier::{Cold, Hot, Warm};
use cryptorun_core::model::slo::Objective;
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::REGIONS;
use cryptorun_lab::probe::{OrFail, POLL_INTERVAL, Result, since};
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

/// Rounds that run in order on one cluster. The faults of a round are injected at the same time.
pub struct Group {
    pub setup: Setup,
    pub rounds: Vec<Vec<Fault>>,
}

/// A kind of cluster. All but `Production` have short timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setup {
    /// The cluster of the soak test, with Prometheus.
    Production,
    /// Kraken's two busy pairs, in all tiers.
    WithTables,
    /// The same at all four venues.
    AllVenues,
    /// Twelve of Kraken's pairs, without the cold tier.
    WithoutTables,
}

/// Returns the groups, the slowest first.
pub fn table() -> Vec<Group> {
    let in_turn = |setup, faults: Vec<Fault>| Group {
        setup,
        rounds: faults.into_iter().map(|fault| vec![fault]).collect(),
    };
    vec![
        Group { setup: Setup::Production, rounds: venue_rounds() },
        in_turn(Setup::WithTables, vec![stopped_holder()]),
        in_turn(Setup::WithTables, warm_tier_faults()),
        in_turn(Setup::WithTables, cold_tier_faults()),
        in_turn(Setup::WithTables, hot_tier_faults()),
        in_turn(Setup::WithoutTables, host_faults()),
        in_turn(Setup::AllVenues, vec![wrong_prices()]),
        // A link's earlier failures count towards flapping, so these faults do not share a cluster with `link cut`.
        in_turn(
            Setup::WithoutTables,
            vec![
                Fault::new("one-way link", async |it| {
                    it.cut_replica_from(it.holder, Direction::AToB)
                })
                .diagnosed_as(OneWayLink),
                Fault::periodic("flapping link", flap_link).diagnosed_as(Flapping),
            ],
        ),
        in_turn(
            Setup::WithoutTables,
            vec![
                Fault::new("frozen region", async |it| it.world.freeze(it.replica.name))
                    .diagnosed_as(RegionLost)
                    .paging(Paging::Allowed),
            ],
        ),
    ]
}

pub fn rows() -> impl Iterator<Item = Fault> {
    table().into_iter().flat_map(|group| group.rounds).flatten()
}

pub fn names() -> impl Iterator<Item = &'static str> {
    rows().map(|fault| fault.name)
}

/// Returns a fault that lasts until the cold tier's lag exceeds its warning threshold of ten minutes.
fn stopped_holder() -> Fault {
    let indicators = [Slo(Objective::ColdLag), CheckFails(Check::Staleness)];
    // In a new cluster, one region holds both the warm and the cold scope.
    Fault::new("stopped holder", stop_holder)
        .stopping_holder()
        .diagnosed_as(HolderLost)
        .indicated_within(Millis::secs(150), Warm, &[Slo(Objective::WarmLag)])
        .indicated_within(Millis::mins(12), Cold, &indicators)
        .paging(Paging::Required)
}

fn host_faults() -> Vec<Fault> {
    let silence = ProviderOutage.deadline();
    vec![
        Fault::new("nothing", async |_trial| Ok(())).diagnosed_as(Nothing),
        Fault::new("link cut", async |it| it.cut_replica_from(it.third_region, Direction::Both))
            .diagnosed_as(LinkCut),
        Fault::new("slow disk", async |it| {
            it.world.slow_syncs(&it.replica_worker(), SYNC_DELAY_MS)
        })
        .diagnosed_as(SlowDisk),
        Fault::new("region's clocks ahead", async |it| {
            it.world.skew_region_clocks(it.replica, QUARANTINED_OFFSET_MS)
        })
        .diagnosed_as(ClockBad)
        .verified_by(check_quarantined),
        Fault::new("silent connections in all regions", async move |it| {
            it.world.venue.stall(None, silence).await
        })
        .diagnosed_as(ProviderOutage)
        .paging(Paging::Required),
        Fault::periodic("overloaded node", starve_node_of_cpu).diagnosed_as(Overloaded),
    ]
}

fn hot_tier_faults() -> Vec<Fault> {
    // All regions lose the same trades, and cannot fetch them until the rate limit ends.
    let rate_limit = VenueFault::RateLimit { venue: Kraken, ms: 25_000, ban: false };
    let lost = VenueFault::Drop { channel: VenueChannel::Trade, frames: 15, client: None };
    // The other pair keeps trading, so the scope's lag stays within its target.
    let ms = UNPROVEN_PAIR_DURATION.0;
    let unproven = [
        VenueFault::Block { venue: Kraken, status: 503, ms, region: None, rest_only: true },
        pair_fault(Kraken, "ETH/USD", PairFault::SilentTrades, ms),
    ];
    let isolated = [
        Breach(Objective::HotLag),
        Command(&["slo", "--check"]),
        Command(&["hot", "gaps"]),
        COVERAGE_COMMAND,
        Breach(Objective::WarmLag),
        CheckFails(Check::Staleness),
        ErrorCount("staleness"),
    ];
    vec![
        // This row is first, so that the replica holds no scope.
        Fault::new("region and its feeds cut off", isolate_replica)
            .diagnosed_as(RegionLost)
            .indicated_within(Millis::secs(150), Warm, &isolated)
            .paging(Paging::Required),
        Fault::new("slow link", async |it| {
            it.world.set_round_trip(REGIONS[1], REGIONS[2], SLOW_RTT_US)
        })
        .indicated_by(Hot, &[Slo(Objective::RoundTrip)]),
        // Only the worker's clock is changed, so the nodes' clocks still agree.
        Fault::new("worker clock ahead", async |it| {
            it.world.skew_clock(&it.replica_worker(), 0, 2_000)
        })
        .indicated_by(Hot, &[Slo(Objective::ClockSkew)]),
        Fault::at_venue("frames lost while the venue refuses repairs", [rate_limit, lost])
            .indicated_by(Hot, &[Slo(Objective::HotGaps), COVERAGE_COMMAND]),
        Fault::new("no feed and no other worker", starve_replica_of_trades)
            .stopping_holder()
            .indicated_by(Hot, &[Slo(Objective::HotLag)]),
        Fault::at_venue("one pair cannot be proven", unproven)
            .indicated_within(UNPROVEN_PAIR_DURATION, Warm, &[Slo(Objective::FreshPairs)])
            .paging(Paging::Allowed),
    ]
}

fn cold_tier_faults() -> Vec<Fault> {
    let unwritable = [CheckFails(Check::Writable), Command(&["replication", "status", "--check"])];
    let read_only =
        Fault::new("read-only holder", cold::block_writes).healed_by(cold::fail_over_and_unblock);
    vec![
        Fault::new("symbol left out of the holder's cold scope", cold::omit_symbol)
            .healed_by(cold::restore_symbol)
            .stopping_holder()
            .indicated_by(
                Cold,
                &[CheckFails(Check::Coverage), ErrorCount("coverage"), COVERAGE_COMMAND],
            ),
        Fault::new("import while the followers are down", cold::import_without_followers)
            .stopping_holder()
            .indicated_by(Cold, &[])
            .verified_by(cold::import_survives_failover),
        Fault {
            read_at_holder: true,
            ..read_only.stopping_holder().indicated_by(Cold, &unwritable)
        },
        Fault::new("flipped bit in a Parquet file", cold::flip_bit_in_data_files).indicated_by(
            Cold,
            &[CheckFails(Check::Files), ErrorCount("corrupt"), Slo(Objective::Integrity)],
        ),
        Fault::new("flipped bit in a table's log", cold::flip_bit_in_log)
            .indicated_by(Cold, &[CheckFails(Check::Storage)]),
        // This test cluster has no hot scope, so the event log check is reported under the worker's first scope, which
        // is a warm scope.
        Fault::new("flipped bit in the event log", cold::flip_bit_in_event_log)
            .indicated_by(Warm, &[CheckFails(Check::EventLog)]),
        Fault::new("file lost everywhere and marked lost", cold::delete_file_in_all_regions)
            .healed_by(cold::mark_file_lost)
            .indicated_by(
                Cold,
                &[CheckFails(Check::Files), Slo(Objective::Integrity), Command(&["cold", "ls"])],
            ),
    ]
}

fn warm_tier_faults() -> Vec<Fault> {
    vec![
        Fault::new("edited replica, then a switchover to it", warm::edit_and_switch_over)
            .indicated_by(Warm, &[CheckFails(Check::Structure), ErrorCount("corrupt")])
            .verified_by(warm::check_restored),
        Fault::new("truncated row", warm::truncate_candle_row)
            .indicated_by(Warm, &[CheckFails(Check::Schema), ErrorCount("schema")])
            .verified_by(warm::check_restored),
        Fault::new("plausible wrong row in one copy", warm::forge_in_replica)
            .indicated_by(Warm, &[CheckFails(Check::Digest), ErrorCount("digest")])
            .verified_by(warm::check_restored),
        Fault::new("store rejects records", warm::reject_inserts)
            .healed_by(warm::accept_inserts)
            .indicated_by(
                Warm,
                &[CheckFails(Check::Chain), ErrorCount("chain"), Command(&["data", "checks"])],
            ),
        Fault::new("readers miss the cache", warm::read_absent_symbol)
            .healed_by(warm::read_cached_candles)
            .indicated_by(Warm, &[Slo(Objective::CacheHits)]),
        // Since the switchover, the replica is the region that holds the cold scope.
        Fault::new("data folder emptied", warm::empty_data_folder).stopping_holder(),
        Fault::new("primary restarted with an empty disk", warm::wipe_holder).stopping_holder(),
    ]
}

fn wrong_prices() -> Fault {
    let contradicted = [
        [Check::Recompute, Check::Cache, Check::Anomaly].map(CheckFails),
        ["recompute", "cache", "anomaly"].map(ErrorCount),
    ];
    Fault::new("same wrong prices in every copy", warm::forge_candle_everywhere)
        .healed_by(warm::restore_candle_everywhere)
        .indicated_by(Warm, &contradicted.concat())
        .verified_by(warm::check_restored)
}

/// Returns the faults of venues. Most of their time is spent on the periods of alert rules, so they share rounds. The
/// faults of a round affect different venues or pairs, and raise different alerts.
fn venue_rounds() -> Vec<Vec<Fault>> {
    use PairFault::{BadBook, BadRow, Delist, Refuse, RestartIds, SilentTrades, Suspend, TickSize};
    let at_all =
        |symbol, kind, ms| Exchange::OF_DEMO.map(|venue| pair_fault(venue, symbol, kind, ms));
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
    let tick_size = Fault::at_venue("tick size", at_all("ETH/USD", TickSize, SHORT_FAULT_MS / 2));
    let tick_size = Exchange::OF_DEMO
        .into_iter()
        .fold(tick_size, |it, venue| it.allowing_stale(venue, Some("ETH/USD")));
    let refuse = then_reconnect(pair_fault(Kraken, "ETH/USD", Refuse, LONG_FAULT_MS));
    vec![
        vec![
            long_fault("silent trades", at_all("C002/USD", SilentTrades, LONG_FAULT_MS)),
            long_fault("skipped ids", skips),
            long_fault("restarted ids", at_all("C003/USD", RestartIds, 0)),
            tick_size.lasting(SHORT_FAULT_MS),
        ],
        vec![
            long_fault("refused region", [blocked])
                .alerting("CryptorunTicket provider_degraded_local binance in eu-west-1")
                .allowing_stale(Binance, None),
            set_aside("bad book", Kraken, "BTC/USD", BadBook)
                .alerting("CryptorunPairSetAside kraken book"),
            set_aside("delisted pair", Okx, "C002/USD", Delist)
                .alerting("CryptorunPairHalted okx delisted"),
            maintenance("maintenance at Coinbase", Coinbase),
        ],
        vec![
            rate_limit("429", false),
            long_fault("silent connection in one region", [stall])
                .diagnosed_as(ProviderDegradedLocal)
                .alerting("CryptorunTicket provider_degraded_local kraken in us-west-2")
                .allowing_stale(Kraken, None),
        ],
        vec![
            rate_limit("418", true),
            long_fault("refused pair", refuse)
                .alerting("CryptorunPairSetAside kraken refused")
                .allowing_stale(Kraken, None),
        ],
        vec![
            maintenance("maintenance at Kraken", Kraken),
            set_aside("suspended pair", Binance, "ETH/USD", Suspend)
                .alerting("CryptorunPairHalted binance suspended"),
            long_fault("no trades at OKX", [VenueFault::Quiet { venue: Okx, ms: LONG_FAULT_MS }]),
        ],
        // This round is last, so that the tables are committed in the five minutes for which its alerts keep firing.
        vec![
            long_fault("late acknowledgements", then_reconnect(late)).allowing_stale(Kraken, None),
            Fault::new("forgotten history", forget_missed_trades)
                .lasting(SHORT_FAULT_MS)
                .alerting("CryptorunTradesLost okx"),
            Fault::at_venue("unreadable row", [pair_fault(Binance, "BTC/USD", BadRow, 0)])
                .lasting(SHORT_FAULT_MS)
                .alerting("CryptorunTradesLost binance"),
        ],
    ]
}

fn long_fault(name: &'static str, faults: impl IntoIterator<Item = VenueFault>) -> Fault {
    Fault::at_venue(name, faults).lasting(LONG_FAULT_MS)
}

fn set_aside(name: &'static str, venue: Exchange, symbol: &'static str, kind: PairFault) -> Fault {
    long_fault(name, [pair_fault(venue, symbol, kind, LONG_FAULT_MS)])
        .allowing_stale(venue, Some(symbol))
}

fn rate_limit(name: &'static str, ban: bool) -> Fault {
    let limit = VenueFault::RateLimit { venue: Binance, ms: LONG_FAULT_MS, ban };
    // Every region loses the same trades, so each region needs the REST API immediately.
    let lose = |client| VenueFault::Drop { channel: VenueChannel::Trade, frames: 1, client };
    let mut fault = long_fault(name, once(limit).chain(clients_of(Binance).map(lose)));
    // The gap stays open until the rate limit ends, and its relative size depends on the affected pair.
    fault.alerts.may_fire = &["CryptorunGaps", "CryptorunRecoveryOverdue", "CryptorunPage binance"];
    // Without the REST API, the candles of quiet pairs cannot be proven.
    fault
        .paging(Paging::Allowed)
        .alerting("CryptorunVenueRateLimit binance")
        .allowing_stale(Binance, None)
}

fn maintenance(name: &'static str, venue: Exchange) -> Fault {
    Fault::at_venue(name, [VenueFault::Maintenance { venue, ms: MAINTENANCE_MS }])
        .lasting(MAINTENANCE_MS)
        .alerting(format!("CryptorunPage {}", venue.name()))
        .allowing_stale(venue, None)
        .paging(Paging::Required)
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

async fn check_quarantined(trial: &mut Trial<'_>) -> Result {
    let audited = trial.world.audit_entries_after(trial.audit_start).await?;
    let entry =
        audited.iter().find(|it| it.action == "quarantine" && it.subject == trial.replica.name);
    let detail = entry.map(|it| &it.detail).or_fail("no quarantine entry in the audit log");
    check_ok("the skewed region is quarantined", detail);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_selects_one_fault_by_its_name() {
        for name in names() {
            assert_eq!(names().filter(|it| it.contains(name)).count(), 1, "{name}");
        }
    }
}
