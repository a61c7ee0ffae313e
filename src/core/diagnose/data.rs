//! Holders that cannot write, and copies that fail validation. Older clients cannot read these classes, so
//! they are reported from cluster version 4.

use super::{Class, Diagnosis, Severity};
use crate::checks::{CHECKS_SINCE, Check};
use crate::machine::Machine;
use crate::scope::Scope;
use crate::time::Millis;

/// Returns a diagnosis if the scope's holder reports that its writes fail.
///
/// It is confirmed at once: the worker has already retried before it reports this.
pub fn degraded_holder(machine: &Machine, scope: &Scope) -> Option<Diagnosis> {
    let session = machine.live_session(&machine.live_lease(&scope.id)?.holder)?;
    let cause = session.report.scopes.get(&scope.id)?.read_only()?;
    let since = session.stalled.get(&scope.id).map(|stall| stall.since);
    machine.has_cluster_version(CHECKS_SINCE).then(|| Diagnosis {
        class: Class::HolderDegraded { scope: scope.id.clone(), region: session.region.clone() },
        severity: Severity::Page,
        lasting: since.map_or(Millis::ZERO, |since| machine.now().log.since(since)),
        confirmed: true,
        doubt: None,
        evidence: vec![format!("{} cannot write: {cause}", session.key.worker)],
    })
}

pub(super) fn failed_checks(machine: &Machine) -> Vec<Diagnosis> {
    let mut found = Vec::new();
    for session in machine.live_workers().filter(|_| machine.has_cluster_version(CHECKS_SINCE)) {
        for (scope, report) in &session.report.scopes {
            // Without a holder nothing is written, and that has a diagnosis of its own.
            let is_explained =
                |check| check == Check::Coverage && machine.live_lease(scope).is_none();
            let failures = report.failures();
            let evidence: Vec<String> = failures
                .filter(|(check, _)| check.is_about_integrity() && !is_explained(*check))
                .map(|(check, cause)| format!("{check}: {cause}"))
                .collect();
            if !evidence.is_empty() {
                found.push(Diagnosis {
                    class: Class::CheckFailed {
                        scope: scope.clone(),
                        region: session.region.clone(),
                    },
                    severity: Severity::Ticket,
                    lasting: Millis::ZERO,
                    confirmed: true,
                    doubt: None,
                    evidence,
                });
            }
        }
    }
    found
}
