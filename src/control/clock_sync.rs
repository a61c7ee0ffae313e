//! Corrects this host's wall clock when the other regions report it as wrong.
//!
//! The method depends on the host, so `set_clock` in `node.yaml` names the program to run. It may step the clock,
//! because leases use monotonic time.

use crate::drivers::command;
use crate::service::Service;
use cryptorun_core::machine::diagnose::{Class, Diagnosis, diagnose};
use cryptorun_core::model::severity::Severity;
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::clock::BootTime;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The minimum time between two corrections. Time daemons that slew the clock need minutes to take effect.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);
/// The timeout of the `set_clock` program, which may have to wait for its time servers.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `program` whenever this region's clock is wrong, at most every ten minutes. Does nothing without a program.
pub async fn run(service: Service, program: Vec<String>) {
    let mut last: Option<BootTime> = None;
    while !program.is_empty() {
        tokio::time::sleep(POLL_INTERVAL).await;
        let now = service.boot_time();
        if last.is_some_and(|last| now - last < RETRY_INTERVAL) {
            continue;
        }
        let Some(why) = service
            .read_machine(|machine, _| own_clock_fault(&diagnose(machine), service.region()))
        else {
            continue;
        };
        last = Some(now);
        let variables = [("CRYPTORUN_EVENT", "clock_bad".to_owned())];
        let set = command::run(&program, &variables, why.clone());
        match tokio::time::timeout(PROGRAM_TIMEOUT, set).await {
            Ok(Ok(())) => tracing::warn!(%why, "set_clock was run"),
            Ok(Err(error)) => tracing::error!(%why, %error, "set_clock failed"),
            Err(_) => {
                tracing::error!(%why, "set_clock timed out after {PROGRAM_TIMEOUT:?}")
            }
        }
    }
}

/// Returns the description of a confirmed clock fault in the region `own`, if the fault is severe enough to page an
/// operator.
fn own_clock_fault(found: &[Diagnosis], own: &RegionName) -> Option<String> {
    let is_ours = |class: &Class| matches!(class, Class::ClockBad { region } if region == own);
    let bad = found
        .iter()
        .find(|bad| bad.confirmed && bad.severity == Severity::Page && is_ours(&bad.class));
    bad.map(Diagnosis::to_summary_line)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::types::time::Millis;

    #[test]
    fn only_a_confirmed_severe_local_clock_fault_triggers_correction() {
        let bad = |region: &str, severity, confirmed| Diagnosis {
            class: Class::ClockBad { region: region.into() },
            severity,
            lasting: Millis::secs(9),
            confirmed,
            doubt: None,
            evidence: vec!["3000 ms off".into()],
        };
        let own = RegionName::from("here");
        let mut found = vec![
            bad("there", Severity::Page, true),
            bad("here", Severity::Ticket, true),
            bad("here", Severity::Page, false),
        ];
        assert_eq!(own_clock_fault(&found, &own), None);
        found.push(bad("here", Severity::Page, true));
        assert!(own_clock_fault(&found, &own).unwrap().ends_with("3000 ms off"));
    }
}
