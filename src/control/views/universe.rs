//! Builds the response to `GET /v1/universe`, and the lines that `status` shows about rules that fail.

use cryptorun_core::machine::Machine;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::model::universe::{Universe, UniverseSpan};
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::{UniverseRow, UniverseRuleStatus, UniverseStatus};

/// A holder reports a result or a problem well within this time after a rule's approval.
const EVALUATED_WITHIN: Millis = Millis::mins(2);

/// The spans that a request asks for.
#[derive(Clone, Copy, Debug)]
pub enum Membership {
    Current,
    At(WallTime),
    History,
}

/// Returns the universes of one scope, or of all.
pub fn universe_status(
    machine: &Machine,
    scope: Option<&ScopeId>,
    membership: Membership,
) -> UniverseStatus {
    let is_wanted = |span: &&UniverseSpan| match membership {
        Membership::Current => span.is_open(),
        Membership::At(time) => span.contains(time),
        Membership::History => true,
    };
    let mut status = UniverseStatus::default();
    for universe in machine.universes().filter(|it| scope.is_none_or(|id| it.scope == *id)) {
        let mut spans: Vec<_> = universe.spans.iter().filter(is_wanted).cloned().collect();
        spans.sort_by(|a, b| a.symbol.cmp(&b.symbol));
        let row = |span| UniverseRow { scope: universe.scope.clone(), span };
        status.rows.extend(spans.into_iter().map(row));
        status.rules.push(rule_status(machine, universe));
    }
    status
}

/// Returns a line for each rule that cannot be evaluated or selects nothing at a venue.
pub fn universe_problems(machine: &Machine) -> Vec<String> {
    let problem = |universe: &Universe| {
        let UniverseRuleStatus { scope, venue, rule, shares, pairs, evaluated, problem, .. } =
            rule_status(machine, universe);
        let rule = rule.filter(|_| shares.is_none())?;
        let is_overdue = machine.now().wall.since(universe.changed_at) > EVALUATED_WITHIN;
        let cause = match (problem, evaluated) {
            (Some(problem), _) => format!("cannot update its pairs at {venue}: {problem}"),
            (None, true) if pairs == 0 => {
                format!("selects no pair at {venue} with the rule {rule}")
            }
            (None, false) if is_overdue => format!("has not selected its pairs at {venue} yet"),
            _ => return None,
        };
        Some(format!("{scope} {cause}"))
    };
    machine.universes().filter_map(problem).collect()
}

fn rule_status(machine: &Machine, universe: &Universe) -> UniverseRuleStatus {
    let Universe { scope, venue, .. } = universe;
    let config = machine.cluster().map(|cluster| &cluster.config);
    let listing = config.and_then(|it| it.market.scopes.get(scope));
    let listing = listing.filter(|it| it.venues.contains(venue));
    UniverseRuleStatus {
        scope: scope.clone(),
        venue: venue.clone(),
        rule: listing.and_then(|it| it.rule.clone()),
        named: listing.iter().flat_map(|it| &it.symbols).map(ToString::to_string).collect(),
        shares: config.and_then(|it| it.universe_source(scope, venue)),
        pairs: universe.spans.iter().filter(|span| span.is_open()).count() as u64,
        evaluated: universe.is_evaluated,
        problem: universe.problem.clone(),
        recorded_since: universe.recorded_since,
    }
}
