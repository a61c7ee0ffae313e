//! Injects each venue fault in turn during a soak. A fault must raise only its own alert, the alert must clear, no
//! lease may move, and other pairs must be unaffected.

use super::Soak;
use super::watch::{Sightings, format_sightings};
use crate::Arguments;
use crate::stored;
use crate::verdict::Verdicts;
use crate::world::ScenarioError;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::HotQuote;
use cryptorun_lab::protocol::Exchange::{self, Binance, Coinbase, Kraken, Okx};
use cryptorun_lab::protocol::{PairFault, VenueChannel, VenueFault};
use cryptorun_platform::clock::{Clock, SystemClock};
use std::collections::BTreeSet;

/// Long enough for one poll of the venue's trade list, one scrape, and an alert rule's `for` period.
const LONG_FAULT_MS: u64 = 170_000;
const SHORT_FAULT_MS: u64 = 70_000;
/// An excluded pair is retried within five minutes, and `CryptorunTradesLost` also fires for five minutes.
const ALERTS_CLEAR_TIMEOUT: Millis = Millis::mins(7);

struct Case {
    name: &'static str,
    faults: Vec<VenueFault>,
    /// An additional fault, and the delay after which it is injected.
    delayed_fault: Option<(Millis, VenueFault)>,
    duration: Millis,
    /// The expected alert, in the format of [`super::prometheus::Prometheus::firing`].
    alert: Option<&'static str>,
    /// Other alerts that fire legitimately in some runs.
    may_fire: &'static [&'static str],
    /// The venues and pairs whose quotes may become stale. `None` means all pairs of the venue.
    affected: Vec<(Exchange, Option<&'static str>)>,
}

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    Soak::run("soak-faults", arguments, verdicts, async |soak, verdicts| {
        for case in cases().iter().filter(|case| arguments.selects(case.name)) {
            verdicts.part(case.name);
            run_fault_case(soak, case, verdicts).await?;
        }
        verdicts.part("all faults");
        stored::check_tables(&soak.world, &(soak.begun..SystemClock.wall()), verdicts).await
    })
    .await
}

fn cases() -> Vec<Case> {
    let case = |name, ms, alert, faults, affected| Case {
        name,
        faults,
        delayed_fault: None,
        duration: Millis(ms),
        alert,
        may_fire: &[],
        affected,
    };
    let pair =
        |venue, symbol: &str, kind, ms| VenueFault::Pair { venue, symbol: symbol.into(), kind, ms };
    let of_pair = |name, venue, symbol, kind, alert| {
        case(
            name,
            LONG_FAULT_MS,
            Some(alert),
            vec![pair(venue, symbol, kind, LONG_FAULT_MS)],
            vec![(venue, Some(symbol))],
        )
    };
    let maintenance = |name, venue| {
        let (alert, fault) = (
            "CryptorunPageDiagnosis provider_outage",
            VenueFault::Maintenance { venue, ms: 100_000 },
        );
        case(name, 100_000, Some(alert), vec![fault], vec![(venue, None)])
    };
    let each = |client: &str| {
        ["us-east-1", "us-west-2", "eu-west-1"].map(|region| Some(format!("{region}/{client}")))
    };
    let limited = |name, ban| {
        // Every region loses the same trades, so each region needs the REST API immediately.
        let drop = |client| VenueFault::Drop { channel: VenueChannel::Trade, frames: 1, client };
        let mut faults = vec![VenueFault::RateLimit { venue: Binance, ms: LONG_FAULT_MS, ban }];
        faults.extend(each("binance").map(drop));
        // The gap stays open until the rate limit ends, and its relative size depends on the affected pair.
        let may_fire = &["CryptorunGaps", "CryptorunGapsCritical", "CryptorunRecoveryOverdue"];
        let alert = Some("CryptorunVenueRateLimit binance");
        Case { may_fire, ..case(name, LONG_FAULT_MS, alert, faults, vec![(Binance, None)]) }
    };
    let mut refused = vec![pair(Kraken, "ETH/USD", PairFault::Refuse, LONG_FAULT_MS)];
    refused.extend(each("kraken").map(|client| VenueFault::Disconnect { client }));
    let ticks =
        Exchange::ALL.map(|venue| pair(venue, "ETH/USD", PairFault::TickSize, SHORT_FAULT_MS / 2));
    let stall = VenueFault::Stall { ms: LONG_FAULT_MS, client: Some("us-west-2/kraken".into()) };
    let skip = |venue, ids| VenueFault::SkipIds { venue, symbol: "BTC/USD".into(), ids };
    let at_all = |symbol, kind, ms| Exchange::ALL.map(|venue| pair(venue, symbol, kind, ms)).into();
    let mut late = vec![VenueFault::LateAcks { venue: Kraken, ms: 20_000, delay_ms: 12_000 }];
    late.extend(each("kraken").map(|client| VenueFault::Disconnect { client }));
    let block = |venue, status, ms, region: Option<&str>, rest_only| VenueFault::Block {
        venue,
        status,
        ms,
        region: region.map(str::to_owned),
        rest_only,
    };
    let missed_trades = vec![
        block(Okx, 503, 15_000, None, true),
        pair(Okx, "ETH/USD", PairFault::SilentTrades, 15_000),
    ];
    vec![
        case(
            "silent trades",
            LONG_FAULT_MS,
            None,
            at_all("C002/USD", PairFault::SilentTrades, LONG_FAULT_MS),
            vec![],
        ),
        case(
            "skipped ids",
            LONG_FAULT_MS,
            None,
            vec![skip(Coinbase, 1), skip(Okx, 150), skip(Kraken, 1_500), skip(Binance, 1_500)],
            vec![],
        ),
        case(
            "restarted ids",
            LONG_FAULT_MS,
            None,
            at_all("C003/USD", PairFault::RestartIds, 0),
            vec![],
        ),
        case("late acknowledgements", LONG_FAULT_MS, None, late, vec![(Kraken, None)]),
        case(
            "refused region",
            LONG_FAULT_MS,
            Some("CryptorunTicketDiagnosis provider_degraded_local"),
            vec![block(Binance, 451, LONG_FAULT_MS, Some("eu-west-1"), false)],
            vec![(Binance, None)],
        ),
        Case {
            delayed_fault: Some((
                Millis::secs(6),
                pair(Okx, "ETH/USD", PairFault::ForgetHistory, 0),
            )),
            ..case(
                "forgotten history",
                SHORT_FAULT_MS,
                Some("CryptorunTradesLost okx"),
                missed_trades,
                vec![],
            )
        },
        case(
            "no trades at OKX",
            LONG_FAULT_MS,
            None,
            vec![VenueFault::Quiet { venue: Okx, ms: LONG_FAULT_MS }],
            vec![],
        ),
        case(
            "tick size",
            SHORT_FAULT_MS,
            None,
            ticks.into(),
            Exchange::ALL.map(|it| (it, Some("ETH/USD"))).into(),
        ),
        of_pair(
            "suspended pair",
            Binance,
            "ETH/USD",
            PairFault::Suspend,
            "CryptorunPairHalted binance suspended",
        ),
        of_pair(
            "delisted pair",
            Okx,
            "C002/USD",
            PairFault::Delist,
            "CryptorunPairHalted okx delisted",
        ),
        of_pair(
            "bad book",
            Kraken,
            "BTC/USD",
            PairFault::BadBook,
            "CryptorunPairSetAside kraken book",
        ),
        case(
            "refused pair",
            LONG_FAULT_MS,
            Some("CryptorunPairSetAside kraken refused"),
            refused,
            vec![(Kraken, None)],
        ),
        limited("429", false),
        limited("418", true),
        maintenance("maintenance at Kraken", Kraken),
        maintenance("maintenance at Coinbase", Coinbase),
        case(
            "silent connection in one region",
            LONG_FAULT_MS,
            Some("CryptorunTicketDiagnosis provider_degraded_local"),
            vec![stall],
            vec![(Kraken, None)],
        ),
        case(
            "unreadable row",
            SHORT_FAULT_MS,
            Some("CryptorunTradesLost binance"),
            vec![pair(Binance, "BTC/USD", PairFault::BadRow, 0)],
            vec![],
        ),
    ]
}

async fn run_fault_case(
    soak: &Soak,
    case: &Case,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let (begun, mut watch) = (SystemClock.wall(), soak.watch().await?);
    let (halted, mut stale) = (stale_quotes(soak).await?, Sightings::new());
    for fault in &case.faults {
        soak.venue.inject_fault(fault).await?;
    }
    if let Some((after, fault)) = &case.delayed_fault {
        tokio::time::sleep(after.to_duration()).await;
        soak.venue.inject_fault(fault).await?;
    }
    while watch.elapsed() < case.duration {
        watch.sample().await;
        let is_affected = |(venue, symbol): &(String, String)| {
            let is = |(at, pair): &(Exchange, Option<&str>)| {
                at.name() == venue && pair.is_none_or(|pair| pair == symbol)
            };
            case.affected.iter().any(is)
        };
        for source in stale_quotes(soak).await?.difference(&halted).filter(|it| !is_affected(it)) {
            let first = format!("after {}", watch.elapsed());
            stale.entry(format!("{} {}", source.0, source.1)).or_insert(first);
        }
    }
    let has_ended = watch.wait_until_clear(ALERTS_CLEAR_TIMEOUT).await;
    if let (Some(alert), Some(_)) = (case.alert, &soak.prometheus) {
        let first = watch.alerts.get(alert);
        let evidence = format!("{alert} {}", first.map_or("never fired", String::as_str));
        verdicts.check("the expected alert fires", first.is_some(), evidence);
    }
    let samples = format!("{} samples", watch.samples);
    let others = format_sightings(&watch.alerts, |name| {
        Some(name) != case.alert && !case.may_fire.contains(&name)
    });
    verdicts.check_empty("no other alert fires", others, &samples);
    let after = Millis(watch.elapsed().0 - case.duration.0);
    let evidence = format!("{after} after the fault's end; firing: {:?}", watch.firing);
    verdicts.check("every alert and diagnosis clears", has_ended, evidence);
    let moved = format_sightings(&watch.moved, |scope| !scope.starts_with("hot/"));
    verdicts.check_empty("no warm or cold lease moves", moved, &samples);
    verdicts.check_empty(
        "other pairs keep their quotes",
        format_sightings(&stale, |_| true),
        &samples,
    );
    stored::check_event_logs(&soak.world, &(begun..SystemClock.wall()), verdicts).await
}

/// Returns the venues and symbols whose quote is stale in some region.
async fn stale_quotes(soak: &Soak) -> Result<BTreeSet<(String, String)>, ScenarioError> {
    let mut stale = BTreeSet::new();
    for site in &soak.world.lab.sites {
        let quotes = soak
            .world
            .ana()
            .get_from_worker::<Vec<HotQuote>>(&site.worker_api.to_string(), "/v1/hot/quotes")
            .await;
        let quotes = quotes.map_err(ScenarioError::new)?.into_iter();
        stale.extend(quotes.filter(|quote| quote.stale).map(|quote| (quote.venue, quote.symbol)));
    }
    Ok(stale)
}
