//! Diagnoses lost regions and lost holders, which can lead to a failover.

use super::{Class, Diagnosis, clocks, fresh_regions, other_regions, region_report_age};
use crate::machine::Machine;
use crate::model::decision::Evidence;
use crate::model::report::RegionRecord;
use crate::model::scope::{Mode, Scope};
use crate::model::severity::Severity;
use crate::types::region::RegionName;
use crate::types::time::Millis;

/// A region whose node was suspended for longer than this has missed events, so its observations of other regions are
/// unreliable.
const MAX_OBSERVER_SUSPENSION: Millis = Millis::secs(2);

/// Returns the time since any worker of the region last renewed, through any node.
fn last_renewal_age(machine: &Machine, region: &RegionName) -> Option<Millis> {
    let own = machine.sessions().values().filter(|session| session.region == *region);
    own.map(|session| machine.now().log.since(session.renewed_at)).min()
}

/// Diagnoses a lost region: all other regions (at least two) reach none of its services, none of its data arrives, and
/// neither its reports nor its workers' renewals commit. Any single sign of life means that the region is not lost.
pub fn region_lost(machine: &Machine, region: &RegionName) -> Option<Diagnosis> {
    // A brief silence is not a loss: two report periods must have been missed.
    let shortest = machine.limits().report_fresh.min(machine.limits().detection);
    region_silent(machine, region).filter(|silence| silence.lasting >= shortest)
}

/// Returns the time until the next loss of a holder in mode `auto` is confirmed, unless a sign of life comes first.
pub fn next_confirmation(machine: &Machine) -> Option<Millis> {
    let remaining = |scope: &Scope| {
        let (vacant, limit) = machine.vacancy(scope)?;
        let silent = region_silent(machine, &scope.assigned).map_or(Millis::ZERO, |it| it.lasting);
        let of_region = machine.detection_time(&scope.id).0.checked_sub(silent.0)?;
        Some(Millis(limit.0.checked_sub(vacant.0)?.min(of_region) + 1))
    };
    machine.scopes().values().filter(|scope| scope.mode == Mode::Auto).filter_map(remaining).min()
}

fn region_silent(machine: &Machine, region: &RegionName) -> Option<Diagnosis> {
    let record = machine.regions().get(region)?;
    let others = machine.regions().len().checked_sub(1)?;
    let witnesses: Vec<&RegionRecord> = other_regions(machine, region).collect();
    let enough = others >= 2 && witnesses.len() >= others;
    if !enough {
        return None;
    }
    let report_age = region_report_age(machine, record)?;
    let renewed = last_renewal_age(machine, region);
    let mut lasting = report_age.min(renewed.unwrap_or(report_age));
    let mut evidence = vec![Evidence::NoReport { region: region.clone(), age: report_age }];
    let doubt = witnesses.iter().find_map(|witness| unreliable_observer_reason(machine, witness));
    for witness in witnesses {
        let seen = &witness.report;
        // A report describes the moment when it was written, so add the report's age to the duration of the outage that
        // it states.
        let since = region_report_age(machine, witness).unwrap_or_default();
        let control = seen.control.get(region)?.down_for();
        let data = seen.data.get(region).map_or(Millis(u64::MAX), |reach| reach.down_for());
        let arrived = seen.arrived_ago.get(region).copied().unwrap_or(Millis(u64::MAX));
        if control == Millis::ZERO || data == Millis::ZERO {
            return None;
        }
        let shortest = control.min(data).min(arrived);
        lasting = lasting.min(Millis(shortest.0.saturating_add(since.0)));
        evidence
            .push(Evidence::Unreachable { from: witness.name.clone(), lasting: control.min(data) });
        if arrived.0 != u64::MAX {
            evidence.push(Evidence::LastData { received_in: witness.name.clone(), ago: arrived });
        }
    }
    let confirmed = lasting > machine.limits().detection;
    let class = Class::RegionLost { region: region.clone() };
    Some(Diagnosis { class, severity: Severity::Page, lasting, confirmed, doubt, evidence })
}

/// Returns why a region's observations are unreliable: its clock offset is critical, or its node was suspended and
/// missed events. Users may still act on its reports, but the controller does not.
fn unreliable_observer_reason(machine: &Machine, witness: &RegionRecord) -> Option<Evidence> {
    let name = &witness.name;
    let off = clocks::node_clock_offset(machine, name)
        .filter(|o| o.lower_bound_ms() > clocks::CLOCK_CRITICAL_MS);
    if let Some(off) = off {
        return Some(Evidence::WrongClock { region: name.clone(), offset_ms: off.ms });
    }
    let suspended = witness.report.stood_still;
    (suspended > MAX_OBSERVER_SUSPENSION)
        .then(|| Evidence::Suspended { region: name.clone(), lasting: suspended })
}

/// Diagnoses a scope whose region or holder is lost. If both are lost, returns the diagnosis that has lasted longer, or
/// the only confirmed one. The two can differ because the log records how long a scope has had no holder, whereas a
/// restarted node must observe the lost region for the whole detection time again.
pub fn region_or_holder_lost(machine: &Machine, scope: &Scope) -> Option<Diagnosis> {
    let region = region_lost(machine, &scope.assigned)
        .map(|it| Diagnosis { confirmed: it.lasting > machine.detection_time(&scope.id), ..it });
    match (region, holder_lost(machine, scope)) {
        (Some(region), Some(holder))
            if holder.lasting > region.lasting || (holder.confirmed && !region.confirmed) =>
        {
            Some(holder)
        }
        (region, holder) => region.or(holder),
    }
}

/// Diagnoses a scope whose lease has ended and was not granted again. Such a scope needs a failover even if its region
/// does not count as lost, which happens if the region's node reports, another region reaches it, or too few regions
/// observe it. A holder that keeps failing counts as lost between its lapses too.
pub(super) fn holder_lost(machine: &Machine, scope: &Scope) -> Option<Diagnosis> {
    let class = || Class::HolderLost { scope: scope.id.clone(), region: scope.assigned.clone() };
    let vacancy = machine.vacancy(scope);
    if let Some((lapses, total)) = machine.repeated_lapses(scope)
        && vacancy.is_none_or(|(lasting, detection)| lasting <= detection)
    {
        let evidence = Evidence::KeepsFailing { scope: scope.id.clone(), lapses, total };
        return Some(Diagnosis::new(class(), Severity::Page, total, vec![evidence]));
    }
    let (lasting, detection) = vacancy?;
    let reports = fresh_regions(machine).any(|record| record.name == scope.assigned);
    let region = scope.assigned.clone();
    let node =
        if reports { Evidence::NodeReports { region } } else { Evidence::NodeSilent { region } };
    let is_planned = lasting <= detection && fails_over_immediately(machine, scope);
    Some(Diagnosis {
        class: class(),
        severity: if is_planned { Severity::Info } else { Severity::Page },
        lasting,
        confirmed: is_planned || lasting > detection,
        doubt: None,
        evidence: vec![Evidence::NoHolder { scope: scope.id.clone(), lasting }, node],
    })
}

/// Returns whether a program in mode `auto` has released its lease, and only other regions have a standby.
fn fails_over_immediately(machine: &Machine, scope: &Scope) -> bool {
    let has_standby = |region: &RegionName| machine.sink_of(region, &scope.id).is_some();
    scope.id.is_application()
        && scope.mode == Mode::Auto
        && scope.kept_until.is_some()
        && !scope.is_idle()
        && !has_standby(&scope.assigned)
        && scope.policy.members.iter().any(has_standby)
}
