//! Checks that every health indicator can fire. For each fault in the fault table, the scenario injects the fault,
//! waits for its indicators to fire, heals the fault, waits for them to clear, and compares the stored data with the
//! venue's own trade list.
//!
//! Faults share a test cluster until one of them fails a check. The shipped Prometheus alerts are tested separately, in
//! `config/prometheus/alerts.test.yaml`.

use crate::candle_check::{check_served_candles, unix_minute};
use crate::faults::{
    ExpectedIndicators, Fault, HANG_TIMEOUT, Indicator, IndicatorReading, READING_INTERVAL, Trial,
    error_counts,
};
use crate::verdict::{begin_case, check_empty, check_ok, has_case_failed, ok_or_fail};
use crate::world::{LabConfig, TimeShim, World, launch};
use crate::{Arguments, judge, stored};
use cryptorun_core::model::scope::Tier;
use cryptorun_lab::probe::{OrFail, Result, fail, now, since};
use cryptorun_platform::clock::{Clock, SystemClock};
use std::rc::Rc;
use tokio::time::sleep;

const NAME: &str = "indicators";

pub async fn run(arguments: &Arguments, faults: &[Fault]) -> Result {
    begin_case(NAME);
    let mut rows: Vec<_> =
        faults.iter().filter_map(|it| Some((it, it.indicators.as_ref()?))).collect();
    let required = Indicator::required();
    let without_row =
        required.iter().filter(|it| !rows.iter().any(|(_, row)| row.must_fire.contains(it)));
    check_empty("every indicator has a row", without_row, format!("{} indicators", required.len()));

    let shim = TimeShim::build_or_skip().or_fail("the clock fault needs a C compiler")?;
    rows.retain(|(fault, row)| arguments.selects(fault.name) && !(arguments.quick && row.is_slow));
    let mut rows = rows.into_iter().peekable();
    while let Some(&(first, &ExpectedIndicators { all_venues, .. })) = rows.peek() {
        let config = LabConfig {
            // Raise `regrant_max`, because lease holders are restarted more often than the default limit allows without
            // an approval.
            limits: &[("regrant_max", "1000")],
            cold_tables: true,
            // Use only the two busy pairs, which have a candle in every minute.
            adjust_options: Some(|options| options.pairs = 2),
            all_venues,
            shim: Some(Rc::clone(&shim)),
            ..LabConfig::default()
        };
        launch(&config, &format!("{NAME} {}", first.name), arguments, async |world| {
            while let Some((fault, row)) = rows.next_if(|(_, row)| row.all_venues == all_venues) {
                begin_case(fault.name);
                ok_or_fail("the row completes", run_fault(world, fault, row).await);
                if has_case_failed() {
                    break;
                }
            }
            judge::check_invariants(world).await
        })
        .await?;
    }
    Ok(())
}

async fn run_fault(world: &World, fault: &Fault, expected: &ExpectedIndicators) -> Result {
    let mut trial = Trial::begin(world, fault).await?;
    expect_not_red(&mut trial, expected, "is silent", true).await?;
    trial.audit_start = world.audit().await?.end.seq;
    fault.inject(&mut trial).await?;
    expect_red(&trial, expected).await;
    fault.heal(&mut trial).await?;
    world.approve_until_healthy(HANG_TIMEOUT).await?;
    expect_not_red(&mut trial, expected, "clears", false).await?;
    fault.verify(&mut trial).await?;
    compare_with_venue(&trial, expected.tier).await
}

/// Waits for each expected indicator to fire, in the listed order, so that a general indicator is read only after a
/// specific one has fired.
async fn expect_red(trial: &Trial<'_>, expected: &ExpectedIndicators) {
    for indicator in &expected.must_fire {
        let fired = loop {
            match indicator.has_fired(trial).await {
                Err(_) if since(trial.injected_at) <= expected.fire_timeout => {
                    sleep(READING_INTERVAL).await
                }
                fired => break fired.map(|it| format!("after {}: {it}", since(trial.injected_at))),
            }
        };
        check_ok(&format!("{indicator} fires"), fired);
    }
}

/// Waits until each expected indicator is healthy, in the listed order. An error counter counts as healthy once it
/// stops increasing.
async fn expect_not_red(
    trial: &mut Trial<'_>,
    expected: &ExpectedIndicators,
    expectation: &str,
    may_be_unknown: bool,
) -> Result {
    for indicator in &expected.must_fire {
        let begun = now();
        let green = loop {
            if let Indicator::ErrorCount(_) = indicator {
                trial.error_counts = error_counts(trial).await?;
                sleep(READING_INTERVAL * 4).await;
            }
            match indicator.read(trial).await {
                Ok(IndicatorReading::Green(evidence)) => break Ok(evidence),
                Ok(IndicatorReading::Unknown(evidence)) if may_be_unknown => break Ok(evidence),
                _ if since(begun) <= HANG_TIMEOUT => sleep(READING_INTERVAL).await,
                Ok(IndicatorReading::Red(seen) | IndicatorReading::Unknown(seen)) => {
                    break fail(seen);
                }
                Err(failure) => break Err(failure),
            }
        };
        check_ok(&format!("{indicator} {expectation}"), green);
    }
    Ok(())
}

/// Compares every region's trade table with the venue's trades since the test cluster started. For a fault of the warm
/// tier, also compares the candles.
async fn compare_with_venue(trial: &Trial<'_>, tier: Tier) -> Result {
    let (world, end) = (trial.world, SystemClock.wall());
    stored::check_tables(world, &(world.ready_at..end)).await?;
    // Skip the first minute, which is incomplete. If the last minute is still open, the comparison must wait for it to
    // close.
    let first = unix_minute(world.ready_at) + 1;
    let last = first.max(unix_minute(end) - u64::from(trial.edited_candle.is_some()));
    for symbol in world.options.symbols().into_iter().filter(|_| tier == Tier::Warm) {
        check_served_candles(world, symbol, first..=last).await?;
    }
    Ok(())
}
