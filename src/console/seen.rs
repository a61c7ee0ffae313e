//! Remembers the statements of recent requests, which the cluster forgets when it restates or ends one.

use cryptorun_core::model::statement::{ProposalId, Statement};
use cryptorun_core::types::region::RegionName;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

const LIFETIME: Duration = Duration::from_secs(3600);
const STATEMENTS_MAX: usize = 256;

#[derive(Clone)]
pub struct SeenStatement {
    pub request: ProposalId,
    pub statement: Statement,
    /// The region from which the request takes a scope without the holder's help.
    pub lost_region: Option<RegionName>,
}

/// The statements with the time at which each was last seen, oldest first.
#[derive(Default)]
pub struct SeenStatements(VecDeque<(Instant, SeenStatement)>);

impl SeenStatements {
    pub fn record(&mut self, seen: SeenStatement) {
        self.0.retain(|(_, it)| it.statement != seen.statement);
        if self.0.len() >= STATEMENTS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((Instant::now(), seen));
    }

    pub fn find(&self, is_wanted: impl Fn(&SeenStatement) -> bool) -> Option<SeenStatement> {
        let mut recent = self.0.iter().filter(|(at, _)| at.elapsed() < LIFETIME).map(|it| &it.1);
        recent.rfind(|it| is_wanted(it)).cloned()
    }
}
