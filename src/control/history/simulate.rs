//! Simulations: replays recorded history through the decision logic.
//!
//! The state machine is rebuilt line by line, and [`decide`] runs after every change. The result lists each time at
//! which the decision changed (its choice, its kind of promotion, or the verdict of one of its conditions), or at which
//! a promotion of the scope was opened.

mod requests;

use crate::history::replay::{self, ReplayEvent};
use crate::history::{OwnReport, ReportHistory};
use cryptorun_core::machine::Machine;
use cryptorun_core::machine::decide::{MoveRequest, Requester, applicable_kind, decide};
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::decision::{Choice, Decision, PredicateName, Verdict};
use cryptorun_core::model::promotion::{Kind, PromotionId};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::{LateReports, SimulatedMoment, Simulation};
use requests::RequestTracker;
use std::collections::BTreeMap;
use std::io;

/// The move and the time window to simulate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SimulationWindow {
    pub scope: ScopeId,
    /// The source region, which is only echoed in the result. Decisions use the recorded holder.
    pub from: RegionName,
    /// The region that would get the scope.
    pub to: RegionName,
    pub start: WallTime,
    pub end: WallTime,
    /// An alternative configuration to compare with the recorded one.
    pub policy: Option<Box<ClusterConfig>>,
}

/// Simulates the move over the window. Fails if the history cannot be read.
pub fn replay(history: &ReportHistory, window: &SimulationWindow) -> io::Result<Simulation> {
    let mut run = SimulationRun::new(window);
    replay::replay(history, (window.start, window.end), |seen| match seen {
        ReplayEvent::Report { at, own } => {
            run.count_report(at);
            if own.committed.is_none() {
                run.count_late_report(own);
            }
        }
        ReplayEvent::Late(report) => run.count_late_report(report),
        ReplayEvent::State { at, machine, reports } => {
            if reports > 0 {
                run.count_report(at);
            }
            run.requests.observe(at, machine);
            if let Some(asks) = &mut run.alternative_requests {
                asks.observe(at, machine);
            }
            run.evaluate(at, machine);
        }
    })?;
    Ok(run.finish())
}

struct SimulationRun<'w> {
    window: &'w SimulationWindow,
    reports: u64,
    covered_span: Option<(WallTime, WallTime)>,
    last_decision: Option<DecisionSummary>,
    opened: Option<PromotionId>,
    /// The state machine's next promotion id, as last seen.
    next_promotion: u64,
    moments: Vec<SimulatedMoment>,
    hasher: blake3::Hasher,
    count_late_report: BTreeMap<RegionName, LateReports>,
    requests: RequestTracker<'w>,
    alternative_requests: Option<RequestTracker<'w>>,
}

/// The parts of a decision that are compared to detect whether the decision changed. Measured values are left out,
/// because they always change.
type DecisionSummary = (Choice, Kind, Vec<(PredicateName, Verdict)>);

impl<'w> SimulationRun<'w> {
    fn new(window: &'w SimulationWindow) -> Self {
        let scope = &window.scope;
        Self {
            window,
            reports: 0,
            covered_span: None,
            last_decision: None,
            opened: None,
            next_promotion: 0,
            moments: Vec::new(),
            hasher: blake3::Hasher::new(),
            count_late_report: BTreeMap::new(),
            requests: RequestTracker::new(&window.scope, None),
            alternative_requests: window
                .policy
                .as_deref()
                .map(|it| RequestTracker::new(scope, Some(it))),
        }
    }

    fn count_report(&mut self, at: WallTime) {
        self.reports += 1;
        let first = self.covered_span.map_or(at, |(first, _)| first);
        self.covered_span = Some((first, at));
    }

    /// Counts a health report that another node could not commit, if the report was made within the simulated time
    /// window.
    fn count_late_report(&mut self, own: &OwnReport) {
        let at = own.report.wall;
        if at < self.window.start || at > self.window.end {
            return;
        }
        let late =
            self.count_late_report.entry(own.region.clone()).or_insert_with(|| LateReports {
                region: own.region.clone(),
                reports: 0,
                span: (at, at),
                unreached: BTreeMap::new(),
            });
        // Do not count a report twice. A node resends a report if the first acknowledgement was lost.
        if late.reports == 0 || at > late.span.1 {
            late.reports += 1;
        }
        late.span = (late.span.0.min(at), late.span.1.max(at));
        for (region, path) in &own.report.control {
            let span = path.down_for();
            if span > Millis::ZERO {
                let longest = late.unreached.entry(region.clone()).or_default();
                *longest = (*longest).max(span);
            }
        }
    }

    fn evaluate(&mut self, at: WallTime, machine: &Machine) {
        let opened = self.newly_opened(machine);
        let ask = match opened.and_then(|id| machine.promotions().get(&id)) {
            // Evaluate a promotion opened at this moment with its actual kind and target.
            Some(promotion) => MoveRequest {
                kind: promotion.kind,
                scope: promotion.scope.clone(),
                to: promotion.to.clone(),
                by: Requester::Controller,
                promotion: Some(promotion.id),
            },
            None => MoveRequest {
                kind: applicable_kind(machine, &self.window.scope, &self.window.to),
                scope: self.window.scope.clone(),
                to: self.window.to.clone(),
                by: Requester::Controller,
                promotion: None,
            },
        };
        let Ok(decision) = decide(machine, &ask) else { return };
        let summary = summary(&decision);
        let changed = self.last_decision.as_ref() != Some(&summary);
        if opened.is_none() {
            self.last_decision = Some(summary.clone());
        }
        if !changed && opened.is_none() {
            return;
        }
        self.hasher.update(format!("{summary:?}\n").as_bytes());
        self.moments.push(SimulatedMoment { at, decision, opened });
    }

    /// Returns a promotion of the scope that has appeared since the previous call.
    fn newly_opened(&mut self, machine: &Machine) -> Option<PromotionId> {
        let next = machine.clock().next_promotion;
        if std::mem::replace(&mut self.next_promotion, next) == next {
            return None;
        }
        let newest = machine
            .promotions()
            .values()
            .filter(|promotion| promotion.scope == self.window.scope)
            .filter(|promotion| promotion.opened.wall >= self.window.start)
            .map(|promotion| promotion.id)
            .next_back();
        let new = newest.filter(|id| self.opened.is_none_or(|known| *id > known));
        self.opened = newest.or(self.opened);
        new
    }

    fn finish(self) -> Simulation {
        Simulation {
            scope: self.window.scope.clone(),
            from: self.window.from.clone(),
            to: self.window.to.clone(),
            reports: self.reports,
            covered: self.covered_span,
            moments: self.moments,
            decisions: Hash(*self.hasher.finalize().as_bytes()),
            late: self.count_late_report.into_values().collect(),
            asks: self.requests.finish(),
            by_policy: self.alternative_requests.map(RequestTracker::finish),
        }
    }
}

fn summary(decision: &Decision) -> DecisionSummary {
    let verdicts = decision.predicates.iter().map(|p| (p.name, p.verdict)).collect();
    (decision.choice, decision.kind, verdicts)
}
