//! Evaluates a scope's rule at each venue while this worker holds the scope, and records the changes in the cluster.
//!
//! The cluster's record is the only memory that a selection needs, so another holder continues without a change.

mod selection;

pub use selection::apply_rule;

use super::context::TierContext;
use crate::ingest::history::TradeHistory;
use crate::ingest::model::{Symbol, VenueId};
use crate::supervisor::{Job, job};
use cryptorun_client::session::client::SessionClient;
use cryptorun_client::session::state::SessionState;
use cryptorun_core::model::command::truncate_text;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::model::universe::{PROBLEM_BYTES_MAX, UniverseChange, UniverseTask};
use cryptorun_core::types::token::Token;
use futures_util::future::join_all;
use selection::{Selection, Selector};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The interval between two evaluations, and so the usual delay of a listing or delisting.
const EVALUATE_EVERY: Duration = Duration::from_secs(30);
/// The delay after a failure, or before a second look at a pair that is missing. It exceeds the time for which a
/// venue's list is cached.
const RETRY_AFTER: Duration = Duration::from_secs(12);
/// How often the lease and the rule are checked for changes.
const POLL_EVERY: Duration = Duration::from_millis(500);
/// A rule that has been evaluated before shows a problem only after this many failures in a row.
const FAILURES_UNTIL_PROBLEM: u32 = 3;
/// The text of a lasting problem is updated after this many further failures. It may differ each time.
const FAILURES_PER_UPDATE: u32 = 50;

/// Returns the job that keeps the universe of a warm or cold scope up to date. It is idle without a rule.
pub(crate) fn jobs(context: &TierContext<'_>) -> Vec<(&'static str, Job)> {
    let evaluator = Evaluator {
        scope: context.id.clone(),
        session: Arc::clone(context.session),
        client: Arc::clone(context.client),
        history: Arc::clone(context.history),
    };
    vec![job("universe", |stop| async move {
        stop.run_until_cancelled(join_all(VenueId::ALL.map(|venue| evaluator.run(venue)))).await;
    })]
}

struct Evaluator {
    scope: ScopeId,
    session: Arc<SessionState>,
    client: Arc<SessionClient>,
    history: Arc<dyn TradeHistory>,
}

/// The state of the evaluations at one venue under one lease.
struct Progress {
    token: Token,
    selector: Selector,
    failures: u32,
    due: Instant,
    /// The revision that the last evaluation began with.
    revision: u64,
}

impl Evaluator {
    async fn run(&self, venue: VenueId) {
        let mut assignments = self.session.watch_assignment();
        let mut last: Option<Progress> = None;
        loop {
            assignments.mark_unchanged();
            let Some((revision, is_evaluated)) = self.task_state(venue) else {
                last = None;
                drop(assignments.changed().await); // Cannot fail, because `self.session` owns the sender.
                continue;
            };
            if let Some(lease) = self.session.holds(&self.scope) {
                let kept = last.take().filter(|it| it.token == lease.token);
                let progress = last.insert(kept.unwrap_or_else(|| Progress::new(lease.token)));
                let is_new_rule = !is_evaluated && revision != progress.revision;
                if is_new_rule || progress.due <= Instant::now() {
                    self.evaluate(venue, progress).await;
                }
            }
            sleep(POLL_EVERY).await;
        }
    }

    async fn evaluate(&self, venue: VenueId, progress: &mut Progress) {
        let Some((task, members)) = self.task_and_members(venue) else { return };
        let with_turnover = progress.selector.needs_turnover(&task);
        let selection = match self.history.market(venue, with_turnover).await {
            Ok(market) => progress.selector.select(&task, &members, &market),
            Err(error) => Selection::failed(format!("the list of pairs is unavailable: {error}")),
        };
        let Some(change) = progress.change(&task, selection) else { return };
        let (scope, entered, left) = (&self.scope, change.entered.len(), change.left.len());
        match (self.client.record_universe(&change).await, &change.problem) {
            (Ok(()), None) => tracing::info!(%scope, %venue, entered, left, "universe updated"),
            (Ok(()), Some(error)) => {
                tracing::warn!(%scope, %venue, error, "cannot evaluate the rule")
            }
            (Err(error), _) => {
                tracing::warn!(%scope, %venue, error, "cannot record the universe; retrying");
                progress.due = Instant::now() + RETRY_AFTER;
            }
        }
    }

    /// Returns the revision of a venue's task, and whether its rule has been evaluated.
    fn task_state(&self, venue: VenueId) -> Option<(u64, bool)> {
        let assignments = self.session.watch_assignment();
        let assignment = assignments.borrow();
        assignment
            .as_ref()?
            .task(&self.scope, venue.as_str())
            .map(|it| (it.revision, it.is_evaluated))
    }

    /// Returns a task and the pairs of the same revision.
    fn task_and_members(&self, venue: VenueId) -> Option<(UniverseTask, BTreeSet<Symbol>)> {
        let assignments = self.session.watch_assignment();
        let assignment = assignments.borrow();
        let assignment = assignment.as_ref()?;
        let task = assignment.task(&self.scope, venue.as_str())?.clone();
        let spans = assignment.universe.get(&self.scope).into_iter().flatten();
        let open = spans.filter(|span| span.is_open() && span.venue == task.venue);
        let members = open.map(|span| span.symbol.clone()).collect();
        Some((task, members))
    }
}

impl Progress {
    fn new(token: Token) -> Self {
        Self { token, selector: Selector::default(), failures: 0, due: Instant::now(), revision: 0 }
    }

    /// Schedules the next evaluation, and returns the change to record for this one, if there is any.
    fn change(&mut self, task: &UniverseTask, selection: Selection) -> Option<UniverseChange> {
        let Selection { entered, left, problem } = selection;
        self.failures = if problem.is_some() { self.failures.saturating_add(1) } else { 0 };
        let is_unsettled = problem.is_some() || self.selector.has_missing_pairs();
        self.due = Instant::now() + if is_unsettled { RETRY_AFTER } else { EVALUATE_EVERY };
        self.revision = task.revision;
        let problem = problem.and_then(|text| {
            let is_due = match task.problem {
                Some(_) => self.failures.is_multiple_of(FAILURES_PER_UPDATE),
                None => !task.is_evaluated || self.failures >= FAILURES_UNTIL_PROBLEM,
            };
            let line = truncate_text(&text.replace(char::is_control, " "), PROBLEM_BYTES_MAX);
            if is_due { Some(line) } else { task.problem.clone() }
        });
        let is_news = problem != task.problem || (problem.is_none() && !task.is_evaluated);
        (is_news || !entered.is_empty() || !left.is_empty()).then(|| UniverseChange {
            scope: task.scope.clone(),
            token: self.token,
            venue: task.venue.clone(),
            revision: task.revision,
            entered,
            left,
            problem,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task(is_evaluated: bool, problem: Option<&str>) -> UniverseTask {
        UniverseTask {
            scope: "warm/global".parse().unwrap(),
            venue: "kraken".to_owned(),
            revision: 3,
            is_evaluated,
            problem: problem.map(str::to_owned),
            filter: Default::default(),
        }
    }

    #[test]
    fn only_news_is_recorded() {
        let mut progress = Progress::new(Token::default());
        let mut recorded = |task: &UniverseTask, failure: Option<&str>| {
            let selection = failure.map(|it| Selection::failed(it.to_owned())).unwrap_or_default();
            progress.change(task, selection).map(|change| change.problem)
        };
        assert_eq!(
            recorded(&task(false, None), Some("no\nroute")),
            Some(Some("no route".to_owned()))
        );
        assert_eq!(recorded(&task(false, Some("no route")), Some("timeout")), None);
        assert_eq!(recorded(&task(false, Some("no route")), None), Some(None));
        let working = task(true, None);
        assert_eq!(recorded(&working, None), None);
        assert_eq!(recorded(&working, Some("timeout")), None, "one failure is no problem");
        assert_eq!(recorded(&working, Some("timeout")), None);
        assert_eq!(recorded(&working, Some("timeout")), Some(Some("timeout".to_owned())));
    }
}
