//! Measures the real-time gap between consecutive lease holders of a scope. The inputs are the periods in which each
//! worker believed that it held the lease, and the times when worker processes ended.
//!
//! Workers are polled continuously, because a killed worker forgets its periods. After an expired lease the gap must be
//! at least the guard interval. After a released lease the next holder may start at once, but must not overlap.

use crate::verdict::{check, note};
use crate::world::{WorkerExit, World, warm_eu_scope};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::time::{Millis, Timing};
use cryptorun_core::types::token::Token;
use cryptorun_lab::demo::Site;
use cryptorun_lab::demo::stages::warm_scope;
use cryptorun_lab::probe::Result;
use futures_util::future::join_all;
use serde::Deserialize;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A period in which a worker believed that it held a lease, as returned by `GET /v1/beliefs`.
#[derive(Clone, Debug, Deserialize)]
struct LeaseSpan {
    scope: ScopeId,
    token: Token,
    from_boot_ns: u64,
    until_boot_ns: u64,
}

#[derive(Default)]
pub struct LeaseObserver {
    /// The reported spans, keyed by region, scope and start time.
    spans: RefCell<BTreeMap<(String, ScopeId, u64), LeaseSpan>>,
}

impl LeaseObserver {
    async fn watch_worker(&self, world: &World, site: &Site, finished: &Cell<bool>) {
        while !finished.get() {
            // Ignore errors: the worker may be frozen, isolated or dead, and the next poll retries.
            for span in world.get::<Vec<LeaseSpan>>(site, "/v1/beliefs").await.unwrap_or_default() {
                let key = (site.name.to_owned(), span.scope.clone(), span.from_boot_ns);
                self.spans.borrow_mut().insert(key, span);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Polls every worker for its lease spans until the run ends.
    pub async fn watch(&self, world: &World, finished: &Cell<bool>) {
        join_all(world.lab.sites.iter().map(|site| self.watch_worker(world, site, finished))).await;
    }

    /// Returns the start and end of each token's lease, as its holder saw it. The end is `None` if it is unknown.
    fn lease_periods_by_token(
        &self,
        scope: &ScopeId,
        exits: &[WorkerExit],
    ) -> BTreeMap<Token, (u64, Option<u64>)> {
        let mut epochs: BTreeMap<Token, (u64, Option<u64>)> = BTreeMap::new();
        for ((region, _, _), span) in self.spans.borrow().iter() {
            if span.scope != *scope {
                continue;
            }
            let ended = exits.iter().find(|end| {
                end.region == *region
                    && (span.from_boot_ns..span.until_boot_ns).contains(&end.at_ns)
            });
            let until = match ended {
                Some(end) if end.graceful => None,
                Some(end) => Some(end.at_ns),
                None => Some(span.until_boot_ns),
            };
            let epoch = epochs.entry(span.token).or_insert((span.from_boot_ns, Some(0)));
            epoch.0 = epoch.0.min(span.from_boot_ns);
            epoch.1 = epoch.1.zip(until).map(|(one, other)| one.max(other));
        }
        epochs
    }

    /// Checks the smallest gap between consecutive holders, separately for expired and for released leases.
    pub async fn check_gaps(&self, world: &World) -> Result {
        for ((region, ..), span) in self.spans.borrow_mut().iter_mut() {
            span.from_boot_ns = world.true_time(region, span.from_boot_ns);
            span.until_boot_ns = world.true_time(region, span.until_boot_ns);
        }
        let reported = self.spans.borrow().len();
        check("workers report their lease spans", reported > 0, format!("{reported} spans"));
        let guard = Timing::of(world.options.profile()).guard;
        let audited = world.audit_entries_after(0).await?;
        let (mut expired, mut released, mut unknown) = (Vec::new(), Vec::new(), 0);
        for scope in [warm_scope(), warm_eu_scope()] {
            let name = scope.to_string();
            let expired_tokens: BTreeSet<&str> = audited
                .iter()
                .filter(|entry| entry.action == "vacant" && entry.subject == name)
                .filter(|entry| entry.detail.starts_with("lease ran out"))
                .filter_map(|entry| entry.detail.rsplit_once("token=").map(|(_, token)| token))
                .collect();
            let epochs = self.lease_periods_by_token(&scope, &world.worker_exits.borrow());
            for ((token, (_, until)), (next, (from, _))) in epochs.iter().zip(epochs.iter().skip(1))
            {
                let Some(until) = until else {
                    unknown += 1;
                    continue;
                };
                let gap = i128::from(*from) - i128::from(*until);
                let line = format!("{scope} {token} -> {next}");
                match expired_tokens.contains(token.to_string().as_str()) {
                    true => expired.push((gap, line)),
                    false => released.push((gap, line)),
                }
            }
        }
        check_smallest_gap("an expired lease is followed by the guard interval", &expired, guard);
        check_smallest_gap("a released lease never overlaps the next", &released, Millis::ZERO);
        note(format!("{unknown} lease ends are unknown because the worker stopped gracefully"));
        Ok(())
    }
}

fn check_smallest_gap(name: &str, gaps: &[(i128, String)], minimum: Millis) {
    let Some((smallest, line)) = gaps.iter().min() else {
        note(format!("{name}: no such lease in this run"));
        return;
    };
    let text = format!(
        "smallest of {} gaps in true time {}.{:03} ms ({line}), at least {minimum} required",
        gaps.len(),
        smallest / 1_000_000,
        (smallest / 1000 % 1000).abs(),
    );
    check(name, *smallest >= i128::from(minimum.0) * 1_000_000, text);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::tally;

    fn add_span(holders: &LeaseObserver, region: &str, epoch: u64, from: u64, until: u64) {
        let token = Token { incarnation: 0, epoch };
        let span =
            LeaseSpan { scope: warm_scope(), token, from_boot_ns: from, until_boot_ns: until };
        holders.spans.borrow_mut().insert((region.to_owned(), warm_scope(), from), span);
    }

    #[test]
    fn epoch_end_is_kill_time_or_unknown_after_sigterm() {
        let holders = LeaseObserver::default();
        add_span(&holders, "a", 1, 10, 100);
        add_span(&holders, "b", 2, 120, 220);
        add_span(&holders, "c", 3, 300, 400);
        let exits = [("a", 50, false), ("c", 350, true), ("b", 500, false)]
            .map(|(region, at_ns, graceful)| WorkerExit { region: region.into(), at_ns, graceful });
        let epochs: Vec<_> =
            holders.lease_periods_by_token(&warm_scope(), &exits).into_values().collect();
        assert_eq!(epochs, [(10, Some(50)), (120, Some(220)), (300, None)]);
    }

    #[test]
    fn gap_below_the_minimum_fails() {
        let gap = |nanos: i128| [(nanos, "a -> b".to_owned()), (900_000_000, "b -> c".to_owned())];
        for (smallest, minimum, failures) in
            [(500_000_000, 500, 0), (499_999_999, 500, 1), (0, 0, 0), (-1, 0, 1)]
        {
            let before = tally().failed;
            check_smallest_gap("a gap", &gap(smallest), Millis(minimum));
            assert_eq!(tally().failed - before, failures, "{smallest} ns of {minimum} ms");
        }
    }
}
