//! Fetches past requests, and the results of promotion dry runs, for the console's pages.

use crate::cache::{Reading, ResponseCache};
use crate::monitor::NodeSnapshot;
use crate::page::PageAddress;
use cryptorun_core::model::promotion::{Kind, PromotionId};
use cryptorun_core::model::rules::RuleId;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::wire::{DryRun, PromotionRequest, PromotionStatus, RuleStatus};
use cryptorun_view::failure::Failure;
use std::time::Duration;

const RECENT_MAX: usize = 20;

pub struct PromotionSource {
    recent: ResponseCache<Vec<PromotionStatus>>,
    by_id: ResponseCache<PromotionStatus>,
    dry_runs: ResponseCache<DryRun>,
    rules: ResponseCache<RuleStatus>,
}

impl Default for PromotionSource {
    fn default() -> Self {
        let second = Duration::from_secs(1);
        Self {
            recent: ResponseCache::new(5 * second),
            by_id: ResponseCache::new(second),
            dry_runs: ResponseCache::new(second),
            rules: ResponseCache::new(second),
        }
    }
}

impl PromotionSource {
    /// Returns the latest promotions, newest first.
    pub async fn recent(&self, snapshot: &NodeSnapshot) -> Reading<Vec<PromotionStatus>> {
        let client = snapshot.client.clone();
        // The cache key contains the open promotions, so the list is reloaded as soon as a promotion begins or ends.
        let key = format!("{:?}", snapshot.status.open);
        let read = |_| async move {
            let mut all: Vec<PromotionStatus> =
                client.get("/v1/promotions?consistency=stale").await?;
            all.truncate(RECENT_MAX);
            all.shrink_to_fit();
            Ok(all)
        };
        self.recent.get(&key, read).await
    }

    /// Fetches a promotion that has ended, and is therefore not among the snapshot's open promotions.
    pub async fn ended(
        &self,
        id: PromotionId,
        snapshot: &NodeSnapshot,
    ) -> Reading<PromotionStatus> {
        let (client, path) =
            (snapshot.client.clone(), format!("/v1/promotions/{id}?consistency=stale"));
        self.by_id.get(&path.clone(), |_| async move { client.get(&path).await }).await
    }

    pub async fn rule(&self, id: RuleId, snapshot: &NodeSnapshot) -> Reading<RuleStatus> {
        let (client, path) = (snapshot.client.clone(), format!("/v1/rules/{id}"));
        self.rules.get(&path.clone(), |_| async move { client.get(&path).await }).await
    }

    pub async fn dry_run(&self, page: &PageAddress, snapshot: &NodeSnapshot) -> Reading<DryRun> {
        let (client, request) = (snapshot.client.clone(), move_request(page));
        self.dry_runs
            .get(&page.link(), |_| async move { client.ask("/v1/promotions", &request?).await })
            .await
    }
}

/// Builds the dry-run request that a page's query string describes.
pub fn move_request(page: &PageAddress) -> Result<PromotionRequest, Failure> {
    let (scope, to) = page
        .get("scope")
        .zip(page.get("to"))
        .ok_or_else(|| Failure::usage("choose a scope and a region"))?;
    let scope: ScopeId = scope.parse().map_err(Failure::usage)?;
    let kind = page.get("kind").map_or(Ok(Kind::Switchover), str::parse).map_err(Failure::usage)?;
    Ok(PromotionRequest {
        kind: Some(kind),
        tier: scope.tier,
        group: scope.group.to_string(),
        from: None,
        to: to.to_owned(),
        reason: None,
        plan: None,
        at: None,
        every: None,
        window: None,
        dry_run: true,
    })
}
