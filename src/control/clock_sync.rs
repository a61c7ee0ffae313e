//! Has a wall clock of this region set right while the others find it off.
//!
//! Whose clock is off `core::diagnose` tells; what sets it right only its host knows, so `node.yaml` names a
//! program (`set_clock`). It may step the clock: leases count on clocks that nobody sets.

use crate::api::Api;
use crate::drivers::command;
use cryptorun_core::machine::Machine;
use cryptorun_core::machine::diagnose::{CLOCK_CRITICAL_MS, Class, Diagnosis, diagnose, offset};
use cryptorun_core::model::severity::Severity;
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::clock::BootTime;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Time daemons that slew take minutes.
const AGAIN_AFTER: Duration = Duration::from_secs(600);
/// Such a program may wait for an answer of its time servers.
const SET_WITHIN: Duration = Duration::from_secs(60);

/// Runs `program` when it is due, for ever; at most once every ten minutes. Where none is named it has
/// nothing to do.
pub async fn run(api: Api, program: Vec<String>) {
    let mut last: Option<BootTime> = None;
    while !program.is_empty() {
        tokio::time::sleep(POLL_INTERVAL).await;
        let now = api.parts().platform.clock.boot();
        if last.is_some_and(|last| now - last < AGAIN_AFTER) {
            continue;
        }
        let Some(why) = api.read_machine(|machine, _| off(&diagnose(machine), api.region())) else {
            continue;
        };
        last = Some(now);
        let variables = [("CRYPTORUN_EVENT", "clock_bad".to_owned())];
        let set = command::run(&program, &variables, why.clone());
        match tokio::time::timeout(SET_WITHIN, set).await {
            Ok(Ok(())) => tracing::warn!(%why, "set_clock was run"),
            Ok(Err(error)) => tracing::error!(%why, %error, "set_clock failed"),
            Err(_) => {
                tracing::error!(%why, "set_clock timed out after {SET_WITHIN:?}")
            }
        }
    }
}

/// Returns whether the other regions report the clock of a region's node as critically wrong.
pub(crate) fn is_clock_wrong(machine: &Machine, region: &RegionName) -> bool {
    offset(machine, region).is_some_and(|it| it.certain_ms() > CLOCK_CRITICAL_MS)
}

/// What is said of this region's clocks, where it is far enough off to wake somebody.
fn off(found: &[Diagnosis], own: &RegionName) -> Option<String> {
    let is_ours = |class: &Class| matches!(class, Class::ClockBad { region } if region == own);
    let bad = found
        .iter()
        .find(|bad| bad.confirmed && bad.severity == Severity::Page && is_ours(&bad.class));
    bad.map(Diagnosis::sentence)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::types::time::Millis;

    #[test]
    fn only_an_own_clock_that_is_far_off_is_set() {
        let bad = |region: &str, severity, confirmed| Diagnosis {
            class: Class::ClockBad { region: region.into() },
            severity,
            lasting: Millis::secs(9),
            confirmed,
            doubt: None,
            evidence: vec!["3000 ms off".to_owned()],
        };
        let own = RegionName::from("here");
        let mut found = vec![
            bad("there", Severity::Page, true),
            bad("here", Severity::Ticket, true),
            bad("here", Severity::Page, false),
        ];
        assert_eq!(off(&found, &own), None);
        found.push(bad("here", Severity::Page, true));
        assert!(off(&found, &own).unwrap().ends_with("3000 ms off"));
    }
}
