//! Requests, approves and awaits promotions, as the lab's users.

use super::{READ_TIMEOUT, World, run_cli_as};
use crate::verdict::check;
use cryptorun_core::model::promotion::{Promotion, PromotionId, PromotionOutcome, State};
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::operator::{CommandOutput, Operator};
use cryptorun_lab::demo::stages::holder_of;
use cryptorun_lab::probe::{OrFail, Result, ensure, wait_for};

const SWITCHOVER_TIMEOUT: Millis = Millis::secs(60);

impl World {
    /// Reads all promotions once.
    pub async fn try_promotions(&self) -> Result<Vec<Promotion>> {
        Ok(self.ana().promotions().await?.into_iter().map(|status| status.promotion).collect())
    }

    /// Reads all promotions, and retries while no node responds.
    pub async fn promotions(&self) -> Result<Vec<Promotion>> {
        wait_for("the promotions", READ_TIMEOUT, async || self.try_promotions().await).await
    }

    pub async fn promotion(&self, id: PromotionId) -> Result<Promotion> {
        let found = self.promotions().await?.into_iter().find(|p| p.id == id);
        found.or_fail(format!("promotion {id} does not exist"))
    }

    /// Requests a switchover of the warm scope as ana, and returns its id without waiting for a second approval.
    /// Retries while the cluster has no leader.
    pub async fn request_switchover(&self, to: &str) -> Result<PromotionId> {
        let known: Vec<_> = self.promotions().await?.iter().map(|p| p.id).collect();
        let output = self.run_cli(&promotion_command("switchover", "warm", to), &[6]).await?;
        let newest = self.promotions().await?.into_iter().map(|p| p.id).max();
        newest.filter(|id| !known.contains(id)).or_fail(format!("no new promotion: {output}"))
    }

    /// Runs a switchover of the warm scope, requested by the user ana and approved by the user ben. Returns the ended
    /// promotion, whether or not it succeeded.
    pub async fn switch_over(&self, to: &str) -> Result<Promotion> {
        let id = self.request_switchover(to).await?;
        self.approve(&self.users.ben, id).await?;
        self.wait_for_promotion_end(id, SWITCHOVER_TIMEOUT).await
    }

    /// Checks that a switchover which ana requests and ben approves succeeds, as in [`Self::check_moved`].
    pub async fn check_switchover(&self, name: &str, to: &str) -> Result {
        let id = self.request_switchover(to).await?;
        self.approve(&self.users.ben, id).await?;
        self.check_moved(name, id).await
    }

    /// Checks that an approved promotion succeeds, and that every region then stores records of the new epoch.
    pub async fn check_moved(&self, name: &str, id: PromotionId) -> Result {
        let Promotion { scope, to, state, .. } =
            self.wait_for_promotion_end(id, SWITCHOVER_TIMEOUT).await?;
        ensure(state == State::Ended(PromotionOutcome::Done), format!("{name}: {id} {state:?}"))?;
        let moved = self.baseline().await?;
        self.wait_until_healthy(&moved).await?;
        let (token, journals) = (moved.token(&scope), self.journals(&scope).await?);
        let following = journals.values().filter(|it| it.ranges.iter().any(|it| it.token == token));
        let following = following.count();
        let is_held = holder_of(&self.status().await?, &scope) == Some(to.as_str());
        let evidence = format!("{id} to {to}; {following} regions have records of {token}");
        check(name, is_held && following == journals.len(), evidence);
        Ok(())
    }

    /// Approves a promotion as `user`. A refused, pending or rolled-back promotion is not an error.
    pub async fn approve(&self, user: &Operator, id: PromotionId) -> Result<CommandOutput> {
        let args = ["replication", "approve", &id.to_string(), "--yes", "--reason", "scenario"];
        run_cli_as(user, &args, &[0, 3, 6, 7]).await
    }

    /// Approves all waiting promotions as ben and eve, until every scope has a writer and the cluster is healthy.
    pub async fn approve_until_healthy(&self, within: Millis) -> Result {
        let before = self.baseline().await?;
        wait_for("all scopes in sync", within, async || {
            for p in self.try_promotions().await?.iter().filter(|p| p.state == State::Waiting) {
                self.approve(&self.users.ben, p.id).await?;
                self.approve(&self.users.eve, p.id).await?;
            }
            self.ensure_healthy(&before).await
        })
        .await
    }

    /// Waits until a promotion that satisfies `is_wanted` awaits approval.
    pub async fn wait_for_request(
        &self,
        within: Millis,
        is_wanted: impl Fn(&Promotion) -> bool,
    ) -> Result<Promotion> {
        wait_for("the controller's failover request", within, async || {
            let mut all = self.try_promotions().await?.into_iter();
            all.find(|p| p.state == State::Waiting && is_wanted(p)).or_fail("none is waiting")
        })
        .await
    }

    pub async fn wait_for_promotion_end(
        &self,
        id: PromotionId,
        within: Millis,
    ) -> Result<Promotion> {
        wait_for(&format!("the end of {id}"), within, async || {
            let found = self.try_promotions().await?.into_iter().find(|p| p.id == id);
            let p = found.or_fail("the promotion does not exist")?;
            let progress = format!("{:?} at {:?}", p.state, p.current_step());
            ensure(!p.is_open(), progress).map(|()| p)
        })
        .await
    }
}

/// Returns the CLI arguments that request a `switchover` or `failover` of a tier's global scope.
pub fn promotion_command<'a>(verb: &'a str, tier: &'a str, to: &'a str) -> [&'a str; 9] {
    ["replication", verb, "--tier", tier, "--to", to, "--execute", "--reason", "scenario"]
}

/// Returns whether a promotion has ended successfully.
pub fn is_done(promotion: &Promotion) -> bool {
    promotion.state == State::Ended(PromotionOutcome::Done)
}
