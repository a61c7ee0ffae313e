//! Invariant: fencing tokens and LogTime never decrease along the log, across all leaders.

use super::{Context, Event, Invariant, Violation};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::time::LogTime;
use cryptorun_core::types::token::Token;
use std::collections::BTreeMap;

#[derive(Default)]
pub struct TokensNeverDecrease {
    last_index: u64,
    now: LogTime,
    highest_tokens: BTreeMap<ScopeId, Token>,
}

impl Invariant for TokensNeverDecrease {
    fn observe(&mut self, context: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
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
        // The log's clock (LogTime) may be ahead of true time only by the clock rate error (1% is allowed), plus 10 ms
        // for the start of the run.
        let true_ms = u64::try_from(context.now.as_millis()).unwrap_or(u64::MAX);
        if context.drift_bounded && log.0 > true_ms + true_ms / 100 + 10 {
            return Err(format!("LogTime {log} runs ahead of true time {true_ms} ms"));
        }
        for scope in seen.machine.scopes().values() {
            let before = self.highest_tokens.insert(scope.id.clone(), scope.highest);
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
