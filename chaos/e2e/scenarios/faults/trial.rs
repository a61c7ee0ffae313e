//! The state of one test of a fault, including the regions that it targets, and helper operations that faults share.

use super::warm::EditedCandle;
use crate::verdict::check;
use crate::world::{World, is_done, promotion_command};
use cryptorun_core::model::promotion::State;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::Site;
use cryptorun_lab::demo::stages::holder_of;
use cryptorun_lab::probe::{OrFail, Result, fail, now, wait_for};
use cryptorun_lab::protocol::{Direction, KillSignal};
use cryptorun_platform::clock::BootTime;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::sleep;

/// A generous timeout whose only purpose is to detect a hang.
pub const HANG_TIMEOUT: Millis = Millis::secs(150);
/// Pause between indicator readings, because most readings start a process.
pub const READING_INTERVAL: Duration = Duration::from_millis(700);
const HOLDER_TIMEOUT: Millis = Millis::secs(20);

pub struct Trial<'a> {
    pub world: &'a World,
    /// The name of the fault under test.
    pub name: &'static str,
    /// The scope under test: `cold/global` if the fault damages the cold tier, and otherwise `warm/global`.
    pub scope: ScopeId,
    /// The region that held the scope's lease when the test of this fault began.
    pub holder: &'a Site,
    /// The first region other than the holder. This is never eu-west-1, which has the only copy of the scope `warm/eu`.
    pub replica: &'a Site,
    /// The region that is neither `holder` nor `replica`.
    pub third_region: &'a Site,
    /// The region whose indicators are read.
    pub monitored_site: &'a Site,
    pub injected_at: BootTime,
    /// The worker's earlier error counts, by label. An error count indicator fires when its count rises above this
    /// baseline.
    pub error_counts: BTreeMap<String, u64>,
    pub edited_candle: Option<EditedCandle>,
    /// The history file that was damaged, relative to its table.
    pub damaged_file: PathBuf,
    /// The sequence number of the last audit entry before the injection.
    pub audit_start: u64,
}

impl<'a> Trial<'a> {
    pub async fn begin(world: &'a World, name: &'static str, scope: ScopeId) -> Result<Self> {
        let holder = wait_for("a holder of the scope", HOLDER_TIMEOUT, async || {
            world.site(holder_of(&world.status().await?, &scope).or_fail("no holder")?)
        });
        let holder = holder.await?;
        let mut others = world.lab.other_sites(holder.name);
        let (replica, third_region) =
            others.next().zip(others.next()).or_fail("too few regions")?;
        Ok(Self {
            world,
            name,
            scope,
            holder,
            replica,
            third_region,
            monitored_site: replica,
            injected_at: now(),
            error_counts: BTreeMap::new(),
            edited_candle: None,
            damaged_file: PathBuf::new(),
            audit_start: 0,
        })
    }

    /// Moves the scope to the replica by `switchover` or `failover`. Reuses a promotion that is already open.
    pub async fn promote_replica(&self, verb: &str) -> Result {
        let world = self.world;
        let args = promotion_command(verb, self.scope.tier.as_str(), self.replica.name);
        let opened = wait_for(verb, HANG_TIMEOUT, async || {
            let all = world.try_promotions().await?;
            if let Some(open) = all.iter().find(|it| it.scope == self.scope && it.is_open()) {
                return Ok(open.id);
            }
            let output = world.ana().run_cli(&args).await?;
            sleep(READING_INTERVAL).await;
            fail(output)
        });
        let id = opened.await?;
        for user in [&world.users.ben, &world.users.eve] {
            if world.promotion(id).await?.state == State::Waiting {
                world.approve(user, id).await?;
            }
        }
        let ended = world.wait_for_promotion_end(id, HANG_TIMEOUT).await?;
        let evidence = format!("{id} to {}: {:?}", ended.to, ended.state);
        check(&format!("the {verb} is done"), is_done(&ended), evidence);
        Ok(())
    }

    /// Returns the scope's first audit entry since the injection that has `action` and whose detail contains `text`.
    pub async fn find_audit_entry(&self, action: &str, text: &str) -> Result<String> {
        let entries = self.world.audit_entries_after(self.audit_start).await?;
        let mut of_scope = entries.into_iter().filter(|it| it.subject == self.scope.to_string());
        let entry = of_scope.find(|it| it.action == action && it.detail.contains(text));
        let entry = entry.or_fail(format!("no `{action}` entry mentions {text}"))?;
        Ok(format!("{} {}: {}", entry.actor, entry.action, entry.detail))
    }

    /// Records that this fault makes a region's worker unavailable, so that a promotion request during the outage
    /// counts as justified.
    pub fn begin_outage(&self, site: &Site) {
        self.world.outages.begin(site.name, self.name);
    }

    pub fn replica_worker(&self) -> String {
        self.replica.worker_process_name()
    }

    pub async fn stop_worker(&self, site: &Site, signal: KillSignal) -> Result {
        self.world.stop_process(&site.worker_process_name(), signal).await
    }

    pub fn cut_replica_from(&self, other: &Site, direction: Direction) -> Result {
        self.world.cut(self.replica.name, Some(other.name), direction)
    }

    /// Silences the replica's venue connections for `span`.
    pub async fn stall_replica(&self, span: Millis) -> Result {
        self.world.venue.stall(Some(self.replica.name), span).await
    }

    /// Runs `change` while the site's worker is frozen, so that the worker cannot touch its files.
    pub fn while_frozen(&self, site: &Site, change: impl FnOnce() -> io::Result<()>) -> Result {
        self.world.freeze(&site.worker_process_name())?;
        let changed = change();
        self.world.heal()?;
        Ok(changed?)
    }

    /// Returns the folder of the scope under test, within a region's data folder.
    pub fn scope_folder(&self, site: &Site) -> PathBuf {
        let folder = format!("{}-{}", self.scope.tier.as_str(), self.scope.group.as_str());
        self.world.lab.folder.join(site.worker_process_name()).join(folder)
    }
}
