//! Defines the model checking runs: the exploration bounds for each model, and for each mutant (deliberate bug) bounds
//! that are wide enough to detect it.

use crate::approvals::{self, ApprovalModel};
use crate::clock::Rate;
use crate::lease::{self, Host, LeaseModel};
use crate::mutants::Mutant;
use crate::report::Order::{BreadthFirst, DepthFirst};
use crate::report::{CheckedModel, Run, explore};
use crate::sinks::{self, SinkModel};
use cryptorun_core::model::scope::Mode;

/// The name of a run and the function that executes it.
pub type Check = (&'static str, Box<dyn Fn() -> Run>);

const NO_REQUESTS: approvals::Bounds = approvals::Bounds {
    switchovers: 0,
    failovers: 0,
    approvals: 0,
    denials: 0,
    time_jumps: 0,
    worker_departures: 0,
    replacements: 0,
    read_only_holders: 0,
    is_mode_auto: false,
};

/// Returns the runs that check the models without mutants.
pub fn checks() -> Vec<Check> {
    let lease = |name, bounds: fn(u8) -> lease::Bounds, ticks| {
        check(name, move || LeaseModel::new(bounds(ticks), None))
    };
    let sinks =
        |name, bounds: fn() -> sinks::Bounds| check(name, move || SinkModel::new(bounds(), None));
    let approvals = |name, bounds: fn() -> approvals::Bounds| {
        check(name, move || ApprovalModel::new(bounds(), None))
    };
    vec![
        lease("lease, clocks and leaders", lease_expiry_bounds, 5),
        lease("lease, longer, fast leaders", fast_leader_clock_bounds, 6),
        lease("lease, given back", lease_release_bounds, 4),
        lease("lease, repeated requests", duplicate_request_bounds, 4),
        lease("lease, a second start", duplicate_process_bounds, 4),
        lease("lease, a second host", second_host_bounds, 4),
        lease("lease, restored", snapshot_restore_bounds, 4),
        sinks("sinks, failover", failover_bounds),
        sinks("sinks, switchover", switchover_bounds),
        sinks("sinks, switchover cut short", interrupted_switchover),
        sinks("sinks, released", release_bounds),
        sinks("sinks, hung holder", hung_holder_bounds),
        sinks("sinks, hung replica in a failover", hung_replica_in_failover),
        sinks("sinks, hung disk in a switchover", hung_disk_in_switchover),
        approvals("people, requests side by side", concurrent_requests),
        approvals("people, noes and time", denials_and_expiry),
        approvals("users, after a release", requests_after_release),
        approvals("users, daily budget", daily_budget_bounds),
    ]
}

fn check<M: CheckedModel>(name: &'static str, model: impl Fn() -> M + 'static) -> Check {
    (name, Box::new(move || explore(name, model(), DepthFirst)))
}

/// Runs the model that is expected to detect `mutant`.
pub fn mutant(mutant: Mutant) -> Run {
    if let Some(bounds) = sink_bounds_for(mutant) {
        return explore(mutant.id(), SinkModel::new(bounds, Some(mutant)), BreadthFirst);
    }
    if let Some(bounds) = approval_bounds_for(mutant) {
        return explore(mutant.id(), ApprovalModel::new(bounds, Some(mutant)), BreadthFirst);
    }
    let fast = fast_leader_clock_bounds(5);
    let alone = lease::Bounds { leader_changes: 0, ..fast.clone() };
    let bounds = match mutant {
        Mutant::ActWithoutDeadline => lease::Bounds { renewals: [0, 0, 3], ..alone },
        Mutant::LateResponseRevivesLease | Mutant::NonHolderReleases => {
            lease::Bounds { releases: 1, ticks: 2, ..alone }
        }
        Mutant::SecondSessionFreesLease | Mutant::SecondSessionInheritsLease => lease::Bounds {
            duplicate_process: Some(Host::Same),
            renewals: [1, 2, 0],
            ticks: 1,
            ..alone
        },
        Mutant::RefusedDuplicateFreesLease => {
            lease::Bounds { renewals: [0, 0, 3], ..second_host_bounds(1) }
        }
        Mutant::RestoreGrantsAtOnce => {
            lease::Bounds { restores: 1, renewals: [0, 0, 3], ticks: 1, ..alone }
        }
        Mutant::RetryResetsTime => lease::Bounds { repeated_requests: 1, ..alone },
        Mutant::ResponseMatchedBySeq => lease::Bounds {
            duplicate_process: Some(Host::Same),
            renewals: [0, 3, 1],
            ticks: 4,
            ..alone
        },
        Mutant::ClockBeforeBase => lease::Bounds { ticks: 4, ..fast },
        Mutant::OldAnchorKept => {
            lease::Bounds { leader_changes: 2, max_uncommitted: 1, ticks: 4, ..fast }
        }
        _ => alone,
    };
    explore(mutant.id(), LeaseModel::new(bounds, Some(mutant)), BreadthFirst)
}

fn approval_bounds_for(mutant: Mutant) -> Option<approvals::Bounds> {
    Some(match mutant {
        Mutant::ApprovalNotBound | Mutant::ApprovalNotUsedUp => {
            approvals::Bounds { worker_departures: 0, ..concurrent_requests() }
        }
        Mutant::OneUserCountsTwice | Mutant::ApprovalOutlivesLog | Mutant::ApprovalOutlivesWall => {
            approvals::Bounds { denials: 0, ..denials_and_expiry() }
        }
        Mutant::DenialIgnored => approvals::Bounds { time_jumps: 0, ..denials_and_expiry() },
        Mutant::InPlaceUnapproved | Mutant::ReleaseWaivesApproval => requests_after_release(),
        Mutant::BudgetIgnored => daily_budget_bounds(),
        _ => return None,
    })
}

/// Returns bounds for two concurrent or consecutive requests, their approvals, and a worker that leaves.
pub fn concurrent_requests() -> approvals::Bounds {
    approvals::Bounds { switchovers: 2, approvals: 2, worker_departures: 1, ..NO_REQUESTS }
}

/// Returns bounds for one request that is approved, denied or cancelled, or that expires.
pub fn denials_and_expiry() -> approvals::Bounds {
    approvals::Bounds { switchovers: 1, approvals: 1, denials: 1, time_jumps: 2, ..NO_REQUESTS }
}

/// Returns bounds in which a worker leaves and is replaced, and a user requests a failover to any region.
pub fn requests_after_release() -> approvals::Bounds {
    approvals::Bounds {
        failovers: 1,
        approvals: 1,
        denials: 1,
        worker_departures: 1,
        replacements: 1,
        ..NO_REQUESTS
    }
}

/// Returns bounds in which two holders become read-only, but the controller may replace only one without approval.
pub fn daily_budget_bounds() -> approvals::Bounds {
    approvals::Bounds {
        read_only_holders: 2,
        approvals: 2,
        denials: 1,
        is_mode_auto: true,
        ..NO_REQUESTS
    }
}

fn sink_bounds_for(mutant: Mutant) -> Option<sinks::Bounds> {
    Some(match mutant {
        Mutant::TailBeforeSeal
        | Mutant::EverySinkRequired
        | Mutant::SealDuringWrite
        | Mutant::SealNotKept => failover_bounds(),
        Mutant::ForkNotCut => sinks::Bounds { reconnects: 1, ..failover_bounds() },
        Mutant::HighestTokenInMemory => sinks::Bounds { crashes: 1, ..failover_bounds() },
        Mutant::TokenReadAtWrite => {
            sinks::Bounds { crashes: 0, reconnects: 1, ..failover_bounds() }
        }
        Mutant::SwitchoverUnsealed => interrupted_switchover(),
        Mutant::BarrierIsAFlag | Mutant::AbortAfterHandover | Mutant::ControllerHandsOver => {
            sinks::Bounds { reacts_immediately: true, ..switchover_bounds() }
        }
        Mutant::InPlaceSkipsTail | Mutant::ReleaseSkipsTail | Mutant::ReleaseEndForgotten => {
            release_bounds()
        }
        Mutant::ExcludedCopyCounts => hung_replica_in_failover(),
        _ => return None,
    })
}

/// Returns bounds in which the holder goes silent and the controller fails the scope over.
pub fn failover_bounds() -> sinks::Bounds {
    sinks::Bounds {
        writes: 1,
        turns: 4,
        silences: 1,
        may_be_silent: vec![0],
        reconnects: 0,
        crashes: 0,
        may_crash: vec![2],
        stops: 0,
        lost_records: 0,
        hangs: 0,
        may_hang: vec![0, 1, 2],
        failovers: 0,
        switchovers: 0,
        resumes: 0,
        delayed_responses: 0,
        mode: Mode::Auto,
        reacts_immediately: true,
    }
}

/// Returns exploration bounds for a switchover in which the holder, having stopped writing for the handover, may time
/// out and resume writing.
pub fn switchover_bounds() -> sinks::Bounds {
    sinks::Bounds {
        writes: 1,
        turns: 0,
        silences: 0,
        switchovers: 1,
        resumes: 1,
        mode: Mode::Approve,
        reacts_immediately: false,
        ..failover_bounds()
    }
}

/// Returns bounds in which the holder stops cleanly and may return, also without its last record, while a user requests
/// a failover or a promotion in place. No time passes, so only the release can allow a move.
pub fn release_bounds() -> sinks::Bounds {
    sinks::Bounds {
        writes: 0, // The barrier is the record that a copy can lack.
        turns: 0,
        silences: 0,
        stops: 1,
        lost_records: 1,
        failovers: 1,
        mode: Mode::Approve,
        ..failover_bounds()
    }
}

/// Returns bounds in which the holder's disk hangs, possibly during a write, and the controller fails the scope over.
pub fn hung_holder_bounds() -> sinks::Bounds {
    sinks::Bounds { hangs: 1, may_hang: vec![0], silences: 0, turns: 2, ..failover_bounds() }
}

/// Returns bounds in which the holder goes silent, and a replica's disk hangs before or during the failover.
pub fn hung_replica_in_failover() -> sinks::Bounds {
    sinks::Bounds { hangs: 1, may_hang: vec![2], writes: 0, ..failover_bounds() }
}

/// Returns bounds in which any disk hangs before or during a switchover.
pub fn hung_disk_in_switchover() -> sinks::Bounds {
    sinks::Bounds { hangs: 1, resumes: 0, reacts_immediately: true, ..switchover_bounds() }
}

/// Returns exploration bounds that vary only clocks and leader changes, and that cover enough time for a lease to
/// expire.
pub fn lease_expiry_bounds(ticks: u8) -> lease::Bounds {
    lease::Bounds {
        ticks,
        renewals: [1, 0, 2],
        duplicate_process: None,
        leader_changes: 1,
        max_uncommitted: 2,
        repeated_requests: 0,
        releases: 0,
        restores: 0,
        leader_rates: vec![Rate::Slow, Rate::Fast],
    }
}

/// Like [`lease_expiry_bounds`], but only with fast leader clocks, which expire a lease earliest.
pub fn fast_leader_clock_bounds(ticks: u8) -> lease::Bounds {
    lease::Bounds { leader_rates: vec![Rate::Fast], ..lease_expiry_bounds(ticks) }
}

/// Returns bounds with a lease release or session end, combined with a leader change.
pub fn lease_release_bounds(ticks: u8) -> lease::Bounds {
    lease::Bounds { releases: 1, max_uncommitted: 1, ..fast_leader_clock_bounds(ticks) }
}

/// Returns bounds with duplicated requests and retried renewals.
pub fn duplicate_request_bounds(ticks: u8) -> lease::Bounds {
    lease::Bounds { repeated_requests: 1, leader_changes: 0, ..fast_leader_clock_bounds(ticks) }
}

/// Returns bounds in which a second process starts with the holder's identity while the first is still running.
pub fn duplicate_process_bounds(ticks: u8) -> lease::Bounds {
    lease::Bounds {
        renewals: [1, 2, 1],
        duplicate_process: Some(Host::Same),
        leader_changes: 0,
        ..fast_leader_clock_bounds(ticks)
    }
}

/// Like [`duplicate_process_bounds`], but the second process runs on another host.
pub fn second_host_bounds(ticks: u8) -> lease::Bounds {
    let renewals = [1, 2, 0];
    lease::Bounds {
        renewals,
        duplicate_process: Some(Host::Other),
        ..duplicate_process_bounds(ticks)
    }
}

/// Returns bounds in which a snapshot older than the grant can be restored at any moment.
pub fn snapshot_restore_bounds(ticks: u8) -> lease::Bounds {
    lease::Bounds { restores: 1, leader_changes: 0, ..fast_leader_clock_bounds(ticks) }
}

/// Returns bounds for a switchover whose holder goes silent midway, with enough time for its lease to expire.
pub fn interrupted_switchover() -> sinks::Bounds {
    sinks::Bounds {
        writes: 0,
        silences: 1,
        turns: 3,
        reacts_immediately: true,
        ..switchover_bounds()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_properties_hold_within_small_bounds() {
        for bounds in [
            lease::Bounds {
                leader_rates: vec![Rate::Fast],
                leader_changes: 0,
                ..lease_expiry_bounds(5)
            },
            lease::Bounds { renewals: [0, 0, 2], ..snapshot_restore_bounds(4) },
        ] {
            let run = explore("small", LeaseModel::new(bounds, None), DepthFirst);
            assert!(run.passed(), "{run}");
        }
    }

    #[test]
    fn fencing_properties_hold_within_small_bounds() {
        let moved = sinks::Bounds { reacts_immediately: true, resumes: 0, ..switchover_bounds() };
        for bounds in [failover_bounds(), moved] {
            let run = explore("small", SinkModel::new(bounds, None), DepthFirst);
            assert!(run.passed(), "{run}");
        }
    }

    #[test]
    fn approval_rules_hold_within_a_small_bound() {
        let bounds = approvals::Bounds { denials: 0, time_jumps: 2, ..denials_and_expiry() };
        let run = explore("small", ApprovalModel::new(bounds, None), DepthFirst);
        assert!(run.passed(), "{run}");
    }

    #[test]
    fn mutants_violate_the_expected_properties() {
        for (mutant_, property) in [
            (Mutant::DeadlineFromResponse, "holder_stops_g_before_the_next_grant"),
            (Mutant::SecondSessionInheritsLease, "one_holder"),
            (Mutant::RestoreGrantsAtOnce, "holder_stops_g_before_the_next_grant"),
            (Mutant::SealDuringWrite, "no_sink_takes_a_lower_token"),
            (Mutant::ControllerHandsOver, "handed_over_is_over"),
            (Mutant::DenialIgnored, "a_no_is_final"),
            (Mutant::InPlaceUnapproved, "no_grant_without_enough_people"),
            (Mutant::ExcludedCopyCounts, "a_promotion_fences_two_sinks"),
        ] {
            let run = mutant(mutant_);
            assert!(run.counterexamples.iter().any(|found| found.property == property), "{run}");
        }
    }
}
