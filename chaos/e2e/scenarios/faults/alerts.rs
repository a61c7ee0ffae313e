//! Checks a cluster with production timers as its monitoring sees it. Faults must raise only their own Prometheus
//! alerts, the alerts must clear, no lease may move, and other pairs must keep their quotes.

use super::Fault;
use crate::soak::Prometheus;
use crate::soak::watch::{FirstOccurrences, SoakMonitor, format_problems};
use crate::verdict::{check_empty, check_ok, note};
use crate::world::World;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::HotQuote;
use cryptorun_lab::probe::{OrFail, Result};
use cryptorun_lab::protocol::Exchange;
use std::cell::Cell;
use std::collections::BTreeSet;

/// How long alerts may take to clear. A worker retries a pair that it has set aside within five minutes, and the alert
/// `CryptorunTradesLost` also keeps firing for five minutes.
const ALERTS_CLEAR_TIMEOUT: Millis = Millis::mins(7);

#[derive(Default)]
pub struct ExpectedAlerts {
    /// The alert that must fire: its name, followed by its subject, venue and cause where it has them.
    pub must_fire: Option<String>,
    /// Other alerts that are allowed to fire, because the fault causes them in some runs.
    pub may_fire: &'static [&'static str],
    /// The venues and pairs whose quotes may become stale. `None` means all pairs of the venue.
    pub may_be_stale: Vec<(Exchange, Option<&'static str>)>,
}

/// Monitors the cluster until `is_over` is set and all alerts have cleared, and checks the alerts of `faults`.
pub async fn check_alerts(
    world: &World,
    prometheus: Option<&Prometheus>,
    faults: &[Fault],
    halted: &BTreeSet<(String, String)>,
    is_over: &Cell<bool>,
) -> Result {
    let expected = || faults.iter().map(|fault| &fault.alerts);
    let (mut watch, mut stale) =
        (SoakMonitor::begin(world, prometheus).await?, FirstOccurrences::new());
    while !is_over.get() {
        watch.sample().await;
        for (venue, symbol) in stale_quotes(world).await?.difference(halted) {
            let mut allowed = expected().flat_map(|it| &it.may_be_stale);
            if !allowed.any(|(at, pair)| at.name() == venue && pair.is_none_or(|it| it == symbol)) {
                let first = format!("after {}", watch.elapsed());
                stale.entry(format!("{venue} {symbol}")).or_insert(first);
            }
        }
    }
    watch.check_clears(watch.elapsed(), ALERTS_CLEAR_TIMEOUT).await;
    let samples = format!("{} samples", watch.samples);
    if prometheus.is_some() {
        for alert in expected().filter_map(|it| it.must_fire.as_deref()) {
            check_ok(&format!("{alert} fires"), watch.alerts.get(alert).or_fail("never"));
        }
        let is_other = |name: &str| {
            !expected()
                .any(|it| it.must_fire.as_deref() == Some(name) || it.may_fire.contains(&name))
        };
        check_empty("no other alert fires", format_problems(&watch.alerts, is_other), &samples);
    } else {
        note("alerts are not checked: no Prometheus");
    }
    let moved = format_problems(&watch.moved_scopes, |scope| !scope.starts_with("hot/"));
    check_empty("no warm or cold lease moves", moved, &samples);
    check_empty("other pairs keep their quotes", format_problems(&stale, |_| true), &samples);
    Ok(())
}

/// Returns the venues and symbols whose quote is stale in some region.
pub async fn stale_quotes(world: &World) -> Result<BTreeSet<(String, String)>> {
    let mut stale = BTreeSet::new();
    for site in &world.lab.sites {
        let quotes = world.get::<Vec<HotQuote>>(site, "/v1/hot/quotes").await?.into_iter();
        stale.extend(quotes.filter(|quote| quote.stale).map(|quote| (quote.venue, quote.symbol)));
    }
    Ok(stale)
}
