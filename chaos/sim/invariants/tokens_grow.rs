//! Invariant: fencing tokens and LogTime never decrease along the log, across all leaders.

use super::{Event, Invariant};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::time::LogTime;
use cryptorun_core::types::token::Token;
use std::collections::BTreeMap;
use std::time::Duration;

pub struct TokensGrow {
    /// Whether clock rates stay within the protocol's tolerance.
    drift_bounded: bool,
    last_index: u64,
    now: LogTime,
    highest: BTreeMap<ScopeId, Token>,
}

impl TokensGrow {
    pub fn new(drift_bounded: bool) -> Self {
        Self { drift_bounded, last_index: 0, now: LogTime::default(), highest: BTreeMap::new() }
    }
}

impl Invariant for TokensGrow {
    fn name(&self) -> &'static str {
        "tokens_grow"
    }

    fn observe(&mut self, now: Duration, event: &Event<'_>) -> Result<(), String> {
        let Event::Applied { seen, .. } = event else { return Ok(()) };
        // Check only the first node to apply an index. `hashes_agree` ensures that the others match it.
        if seen.log_id.index <= self.last_index && self.last_index > 0 {
            return Ok(());
        }
        self.last_index = seen.log_id.index;
        let log = seen.machine.now().log;
        if log < self.now {
            return Err(format!("LogTime went from {} back to {log}", self.now));
        }
        self.now = log;
        // LogTime may lead true time only by the clock rate error (1% is allowed), plus 10 ms for the start of the run.
        let true_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        if self.drift_bounded && log.0 > true_ms + true_ms / 100 + 10 {
            return Err(format!("LogTime {log} runs ahead of true time {true_ms} ms"));
        }
        for scope in seen.machine.scopes().values() {
            let before = self.highest.insert(scope.id.clone(), scope.highest);
            if before.is_some_and(|before| before > scope.highest) {
                return Err(format!("{}: {before:?} then {:?}", scope.id, scope.highest));
            }
            let epochs = scope.history.windows(2).all(|pair| pair[0].token < pair[1].token);
            let lease = scope.lease.as_ref().is_none_or(|lease| lease.token <= scope.highest);
            if !epochs || !lease {
                return Err(format!("{}: tokens out of order", scope.id));
            }
        }
        Ok(())
    }
}
