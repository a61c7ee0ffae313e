//! Injects each venue fault in turn during a soak. A fault must raise only its own alert, the alert must clear, no
//! lease may move, and other pairs must be unaffected.

use super::prometheus::Prometheus;
use super::run_soak;
use super::watch::{FirstOccurrences, SoakMonitor, format_problems};
use crate::faults::{Fault, Trial};
use crate::verdict::{begin_part, check_empty, check_ok};
use crate::world::World;
use crate::{Arguments, stored};
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::HotQuote;
use cryptorun_lab::probe::{OrFail, Result};
use cryptorun_platform::clock::{Clock, SystemClock};
use std::collections::BTreeSet;

/// How long alerts may take to clear. A worker retries a pair that it has set aside within five minutes, and the alert
/// `CryptorunTradesLost` also keeps firing for five minutes.
const ALERTS_CLEAR_TIMEOUT: Millis = Millis::mins(7);

pub async fn run(arguments: &Arguments, faults: &[Fault]) -> Result {
    run_soak("soak-faults", arguments, async |world, prometheus| {
        for fault in faults.iter().filter(|fault| arguments.selects(fault.name)) {
            begin_part(fault.name);
            run_fault(world, prometheus, fault).await?;
        }
        begin_part("all faults");
        stored::check_tables(world, &(world.ready_at..SystemClock.wall())).await
    })
    .await
}

async fn run_fault(world: &World, prometheus: Option<&Prometheus>, fault: &Fault) -> Result {
    let expected = fault.alerts.as_ref().or_fail("the row lists no alerts")?;
    let mut trial = Trial::begin(world, fault).await?;
    let (begun, mut watch) = (SystemClock.wall(), SoakMonitor::begin(world, prometheus).await?);
    let (halted, mut stale) = (stale_quotes(world).await?, FirstOccurrences::new());
    fault.inject(&mut trial).await?;
    while watch.elapsed() < expected.duration {
        watch.sample().await;
        for (venue, symbol) in stale_quotes(world).await?.difference(&halted) {
            let mut allowed = expected.may_be_stale.iter();
            if !allowed.any(|(at, pair)| at.name() == venue && pair.is_none_or(|it| it == symbol)) {
                let first = format!("after {}", watch.elapsed());
                stale.entry(format!("{venue} {symbol}")).or_insert(first);
            }
        }
    }
    fault.heal(&mut trial).await?;
    watch.check_clears(expected.duration, ALERTS_CLEAR_TIMEOUT).await;
    if let (Some(alert), Some(_)) = (expected.must_fire, prometheus) {
        let first = watch.alerts.get(alert).map(|first| format!("{alert} {first}"));
        check_ok("the expected alert fires", first.or_fail(format!("{alert} never fired")));
    }
    let samples = format!("{} samples", watch.samples);
    let is_other =
        |name: &str| Some(name) != expected.must_fire && !expected.may_fire.contains(&name);
    check_empty("no other alert fires", format_problems(&watch.alerts, is_other), &samples);
    let moved = format_problems(&watch.moved_scopes, |scope| !scope.starts_with("hot/"));
    check_empty("no warm or cold lease moves", moved, &samples);
    check_empty("other pairs keep their quotes", format_problems(&stale, |_| true), &samples);
    fault.verify(&mut trial).await?;
    stored::check_event_logs(world, &(begun..SystemClock.wall())).await
}

/// Returns the venues and symbols whose quote is stale in some region.
async fn stale_quotes(world: &World) -> Result<BTreeSet<(String, String)>> {
    let mut stale = BTreeSet::new();
    for site in &world.lab.sites {
        let quotes = world.get::<Vec<HotQuote>>(site, "/v1/hot/quotes").await?.into_iter();
        stale.extend(quotes.filter(|quote| quote.stale).map(|quote| (quote.venue, quote.symbol)));
    }
    Ok(stale)
}
