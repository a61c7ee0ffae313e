//! Control plane metrics, computed from the state machine on every scrape.
//!
//! Work that only the leader does, such as promotion steps, is also counted from the replicated records, so a leader
//! change loses no counts.
//!
//! Counters that alerts use start at 0 for every possible label value, because Prometheus sees no increase in a series
//! that first appears at 1.

use crate::peer_server::RejectReason;
use crate::service::Service;
use crate::views;
use cryptorun_core::controller::effects::best_pairs;
use cryptorun_core::controller::incident::{LocalView, incidents};
use cryptorun_core::machine::Machine;
use cryptorun_core::machine::diagnose::{Diagnosis, health, worst_clock};
use cryptorun_core::machine::notify::due;
use cryptorun_core::machine::notify::firing::firing_notices;
use cryptorun_core::model::config::market::VENUES;
use cryptorun_core::model::plan::Step;
use cryptorun_core::model::promotion::{PromotionId, State, StepState};
use cryptorun_core::model::scope::{Scope, ScopeId, Tier};
use cryptorun_core::model::session::SessionKey;
use cryptorun_core::model::severity::Severity;
use cryptorun_core::types::link_stats::Reach;
use cryptorun_core::types::time::{LogTime, Millis, WallTime};
use cryptorun_platform::lock;
use cryptorun_platform::metrics::Metrics;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

/// Registers the control plane metrics. Counters include only events after this call.
pub fn export(service: &Service, metrics: &Metrics) {
    for reason in RejectReason::ALL {
        metrics.forwards_refused_total.add([reason.as_str()], 0);
    }
    let counted = Mutex::new(
        service.read_machine(|machine, _| CounterBaseline::since(machine.now().log, machine)),
    );
    let service = service.clone();
    metrics.on_render(move |metrics| {
        let wall = service.cluster_time();
        let partition = service.partition();
        let in_partition = f64::from(u8::from(partition.partition_mode));
        metrics.partition_mode.set([partition.region.as_str()], in_partition);
        let lost = service.log().quorum_lost_for();
        let local = service.local_view();
        service.read_machine(|machine, _| {
            export_open_alerts(machine, lost.is_none().then_some(&local), metrics);
            export_fresh_pairs(machine, metrics);
            export_jobs(machine, metrics);
            scopes(machine, wall, metrics);
            regions(machine, metrics);
            sinks(machine, metrics);
            promotions(machine, metrics);
            export_notifications(machine, metrics);
            export_review_ages(machine, metrics);
            export_roster(machine, metrics);
            let mut counted = lock(&counted);
            counted.update_counters(machine, metrics);
            // An alert pages on the first sample of a diagnosis, and every start or election briefly lacks a quorum.
            let lost =
                lost.filter(|it| views::is_quorum_loss_pageable(machine, &partition.region, *it));
            diagnoses(&views::diagnoses(machine, lost), metrics);
        });
    });
}

fn seconds(span: Millis) -> f64 {
    std::time::Duration::from_millis(span.0).as_secs_f64()
}

/// Exports one series for each page and ticket. A node without a quorum has no `local` view, and exports none.
fn export_open_alerts(machine: &Machine, local: Option<&LocalView>, metrics: &Metrics) {
    metrics.open_alerts.clear();
    let Some(local) = local else { return };
    for notice in firing_notices(machine).iter().filter(|it| it.urgent) {
        metrics.open_alerts.set([notice.alert.as_str(), Severity::Page.as_str()], 1.0);
    }
    for it in incidents(machine, &views::diagnoses(machine, None), local) {
        if it.confirmed && it.severity == Severity::Ticket {
            metrics.open_alerts.set([it.subject.as_str(), it.severity.as_str()], 1.0);
        }
    }
}

fn export_fresh_pairs(machine: &Machine, metrics: &Metrics) {
    metrics.fresh_pairs_ratio.clear();
    for scope in machine.scopes().values() {
        for pairs in VENUES.iter().filter_map(|venue| best_pairs(machine, scope, venue)) {
            let labels = [scope.id.group.as_str(), pairs.venue.as_str()];
            metrics.fresh_pairs_ratio.set(labels, pairs.share() as f64 / 1e6);
        }
    }
}

fn export_jobs(machine: &Machine, metrics: &Metrics) {
    let gauges = [&metrics.job_last_start, &metrics.job_last_success, &metrics.job_last_exit_code];
    gauges.iter().for_each(|gauge| gauge.clear());
    let unix = |at: Option<WallTime>| at.map_or(0.0, |at| seconds(Millis(at.0)));
    for run in machine.scopes().values().filter_map(|scope| machine.last_job_run(scope)) {
        let values =
            [unix(run.started_at), unix(run.succeeded_at), run.exit_code.map_or(-1.0, f64::from)];
        for (gauge, value) in gauges.iter().zip(values) {
            gauge.set([run.scope.group.as_str()], value);
        }
    }
}

fn export_review_ages(machine: &Machine, metrics: &Metrics) {
    for id in machine.scopes().keys() {
        let open = machine.open_reviews().filter(|it| it.scope == *id);
        let oldest = open.map(|review| machine.now().log.since(review.at.log)).max();
        let labels = [id.tier.as_str(), id.group.as_str()];
        metrics.review_age_seconds.set(labels, seconds(oldest.unwrap_or_default()));
    }
}

fn export_roster(machine: &Machine, metrics: &Metrics) {
    let roster = machine.roster();
    metrics.signed_approvals.set([], f64::from(u8::from(roster.is_some())));
    let missing = roster.map_or(0, |it| it.approvers_missing());
    metrics.roster_approvers_missing.set([], f64::from(missing));
    metrics.roster_recoveries_pending.set([], machine.pending_recoveries().count() as f64);
    let is_due = machine.due_approver_certificates(machine.now().wall).next().is_some();
    metrics.credential_renewal_due.set(["approver_certificate"], f64::from(u8::from(is_due)));
}

fn export_notifications(machine: &Machine, metrics: &Metrics) {
    let drivers = machine.cluster().into_iter().flat_map(|c| c.config.notify.drivers.keys());
    let mut failing: BTreeMap<&str, u32> = drivers.map(|name| (name.as_str(), 0)).collect();
    let due = due::due_deliveries(machine);
    for call in due.iter().filter(|call| call.failed.is_some()) {
        if let Some(count) = failing.get_mut(call.driver.as_str()) {
            *count += 1;
        }
    }
    for (driver, count) in failing {
        metrics.calls_failing.set([driver], f64::from(count));
    }
}

fn scopes(machine: &Machine, wall: WallTime, metrics: &Metrics) {
    metrics.lease_remaining_seconds.clear();
    metrics.no_progress_seconds.clear();
    metrics.behind_seconds.clear();
    metrics.replication_lag_seconds.clear();
    // Scopes of one tier share a series, which shows their worst lag.
    let mut lags: BTreeMap<[&str; 3], Millis> = BTreeMap::new();
    for scope in machine.scopes().values() {
        let (tier, group) = (scope.id.tier.as_str(), scope.id.group.as_str());
        let epoch = scope.epoch().map_or(0, |epoch| epoch.token.epoch);
        // The conversion to `f64` is exact below 2^53.
        metrics.authority_epoch.set([tier, group], epoch as f64);
        match views::lease_left(machine, scope) {
            // A scope that is still assigned to a drained region is expected to have no holder, so no remaining lease
            // time is exported.
            None if machine.silencing_drain(&scope.assigned).is_some() => {}
            // An application scope is configured before its program is deployed, so no remaining lease time is exported
            // until the scope has had a holder.
            None if scope.id.is_application() && scope.history.is_empty() => {}
            None if machine.is_job(scope) => {}
            left => {
                let left = seconds(left.unwrap_or_default());
                metrics.lease_remaining_seconds.set([tier, group], left);
            }
        }
        if let Some(holder) = views::live_holder(machine, scope) {
            let stalled = holder.stalled.get(&scope.id);
            let stalled_for =
                stalled.map_or(Millis::ZERO, |stall| machine.now().log.since(stall.since));
            metrics.no_progress_seconds.set([tier, group], seconds(stalled_for));
        }
        let sinks = views::sinks(machine, scope, wall);
        for region in &scope.policy.members {
            let Some(sink) = sinks.get(region) else { continue };
            // Skip hot scopes, whose log holds only heartbeats. The workers export the lag of a hot scope's trades.
            if let Some(age) = sink.age.filter(|_| scope.id.tier != Tier::Hot) {
                let labels = [tier, region.as_str(), scope.assigned.as_str()];
                let worst = lags.entry(labels).or_default();
                *worst = (*worst).max(age);
            }
            if let Some(behind) = &sink.behind {
                metrics.behind_seconds.set([tier, group, region.as_str()], seconds(behind.span));
            }
        }
    }
    for (labels, age) in lags {
        metrics.replication_lag_seconds.set(labels, seconds(age));
    }
}

fn regions(machine: &Machine, metrics: &Metrics) {
    metrics.cross_region_rtt_seconds.clear();
    metrics.clock_offset_seconds.clear();
    for (name, record) in machine.regions() {
        let (permille, _) = health(machine, name);
        metrics.region_health_score.set([name.as_str()], f64::from(permille) / 1000.0);
        let drained = machine.silencing_drain(name).is_some();
        metrics.region_drained.set([name.as_str()], f64::from(u8::from(drained)));
        if let Some((offset, _)) = worst_clock(machine, name) {
            let off = seconds(Millis(offset.lower_bound_ms()));
            metrics.clock_offset_seconds.set([name.as_str()], off);
        }
        for (to, path) in &record.report.control {
            if let Reach::Up { rtt_us } = path.reach {
                let rtt = std::time::Duration::from_micros(rtt_us).as_secs_f64();
                metrics.cross_region_rtt_seconds.set([name.as_str(), to.as_str()], rtt);
            }
        }
    }
}

/// Exports the number of confirmed diagnoses by class and severity, for alerting.
fn diagnoses(found: &[Diagnosis], metrics: &Metrics) {
    metrics.diagnoses.clear();
    let mut counts: BTreeMap<[&str; 2], u32> = BTreeMap::new();
    for diagnosis in found.iter().filter(|found| found.confirmed) {
        let labels = [diagnosis.class.as_str(), diagnosis.severity.as_str()];
        *counts.entry(labels).or_default() += 1;
    }
    for (labels, count) in counts {
        metrics.diagnoses.set(labels, f64::from(count));
    }
}

/// The finished promotion steps and the counts of writes rejected by fencing, as of the last scrape. Each counter grows
/// by the difference from this baseline, so it stays correct when a record is pruned or a worker restarts its count.
struct CounterBaseline {
    at: LogTime,
    finished_steps: BTreeSet<StepEnd>,
    fenced_writes: BTreeMap<(SessionKey, ScopeId), u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct StepEnd {
    promotion: PromotionId,
    step: Step,
    failed: bool,
}

impl CounterBaseline {
    /// Collects the current values, skipping promotions that ended before `last` because they are already counted.
    fn since(last: LogTime, machine: &Machine) -> Self {
        let at = machine.now().log;
        let recent = machine.recent_promotions(at.since(last));
        let steps = recent.into_iter().flat_map(|promotion| {
            promotion.steps.iter().filter_map(|record| {
                let failed = match record.state {
                    StepState::Done { .. } | StepState::Skipped { .. } => false,
                    StepState::Failed { .. } => true,
                    StepState::Pending | StepState::Started => return None,
                };
                Some(StepEnd { promotion: promotion.id, step: record.step, failed })
            })
        });
        let sessions = machine.sessions().values().filter(|session| !session.barred);
        let fenced = sessions.flat_map(|session| {
            let of_scope = session.report.fenced.iter();
            of_scope.map(|(scope, count)| ((session.key.clone(), scope.clone()), *count))
        });
        Self { at, finished_steps: steps.collect(), fenced_writes: fenced.collect() }
    }

    fn update_counters(&mut self, machine: &Machine, metrics: &Metrics) {
        machine.scopes().values().for_each(|scope| init_scope_counters(scope, metrics));
        let now = Self::since(self.at, machine);
        for end in now.finished_steps.difference(&self.finished_steps) {
            let Some(promotion) = machine.promotions().get(&end.promotion) else { continue };
            let tier = promotion.scope.tier.as_str();
            let (from, to) = (promotion.from.as_str(), promotion.to.as_str());
            if end.failed {
                // The `reason` label is only the name of the failed step, which keeps the label's cardinality bounded.
                // The promotion's history has the full cause.
                metrics.replication_step_failures_total.inc([tier, from, to, end.step.as_str()]);
            } else {
                metrics.replication_plan_steps_total.inc([tier, from, to]);
            }
        }
        for (key, count) in &now.fenced_writes {
            let more = count.saturating_sub(self.fenced_writes.get(key).copied().unwrap_or(0));
            let (session, scope) = key;
            let Some(session) = machine.sessions().get(session) else { continue };
            metrics.fenced_writes_total.add([scope.tier.as_str(), session.region.as_str()], more);
        }
        *self = now;
    }
}

/// Initializes a scope's counters to 0 for each possible move from its assigned region.
fn init_scope_counters(scope: &Scope, metrics: &Metrics) {
    let (tier, from) = (scope.id.tier.as_str(), scope.assigned.as_str());
    for region in &scope.policy.members {
        metrics.fenced_writes_total.add([tier, region.as_str()], 0);
        metrics.replication_plan_steps_total.add([tier, from, region.as_str()], 0);
        for step in Step::ALL {
            let labels = [tier, from, region.as_str(), step.as_str()];
            metrics.replication_step_failures_total.add(labels, 0);
        }
    }
}

fn sinks(machine: &Machine, metrics: &Metrics) {
    let mut quarantined: BTreeMap<&str, u64> = BTreeMap::new();
    let mut corrupt = 0;
    for session in machine.sessions().values().filter(|session| !session.barred) {
        let region = session.region.as_str();
        for feed in session.report.feeds.values() {
            *quarantined.entry(region).or_default() += feed.quarantined;
            corrupt += feed.bad_checksums;
        }
    }
    for (region, total) in quarantined {
        metrics.quarantine_total.record(["hot", region, "undecodable"], total);
    }
    metrics.data_consistency_errors_total.record(["corrupt"], corrupt);
}

fn promotions(machine: &Machine, metrics: &Metrics) {
    let mut missing: BTreeMap<(&str, &str), u32> = machine
        .scopes()
        .keys()
        .map(|scope| ((scope.tier.as_str(), scope.group.as_str()), 0))
        .collect();
    for promotion in machine.open_promotions().filter(|p| p.state == State::Waiting) {
        let scope = (promotion.scope.tier.as_str(), promotion.scope.group.as_str());
        let most = missing.entry(scope).or_default();
        *most = (*most).max(promotion.approvals_missing());
    }
    for ((tier, group), people) in missing {
        metrics.people_missing.set([tier, group], f64::from(people));
    }
}
