//! Story: all nodes are lost, and the cluster is restored from a backup that is older than the roster and than the
//! scope's last move.
//!
//! The workers must return the newer roster entries, so that the backup brings back neither a removed key nor a
//! suspended user. After two users have signed the restore, the workers must accept the holder that it names.

use super::{Run, SETTLE_TIMEOUT};
use crate::cluster::NODES;
use crate::directed::other_regions;
use crate::signing::{self, ADMIN, public_key};
use cryptorun_core::machine::Machine;
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::roster::change::RosterChange;
use cryptorun_core::model::rules::RuleId;
use cryptorun_core::types::position::Hash;
use cryptorun_core::wire::{
    Backup, RestoreFinishRequest, RestorePartRequest, RestoreRequest, RuleAsked,
};
use std::time::Duration;

/// The region from which the users call.
const REGION_ID: u64 = 1;
/// The time for the workers to receive a roster entry and store it.
const PIN_DELAY: Duration = Duration::from_secs(5);

pub(super) async fn run(run: &mut Run<'_>) {
    let Some(backup) = take_backup(run).await else { return run.fail("no backup") };
    change_roster(run).await;
    if run.world.random_below(4) > 0 {
        run.switch_over(*run.world.pick(&other_regions(run.initial_holder))).await;
        run.count("moves that the backup lacked", 1);
    }
    tokio::time::sleep(PIN_DELAY).await;
    let newest = run.query_leader(|machine| machine.roster_chain().last_hash()).flatten();
    run.cluster.wipe_all_nodes();
    // Let the leases expire, so that all sinks end at the same record.
    tokio::time::sleep(run.world.random_ms(10_000, 20_000)).await;
    run.world.forget_log();
    for id in NODES {
        run.cluster.start_node(id).await;
    }
    let Some(rule) = restore(run, backup).await else { return };
    let is_returned = |machine: &Machine| machine.roster_chain().last_hash() == newest;
    if !run.wait_until("the workers have returned the roster", SETTLE_TIMEOUT, is_returned).await {
        return;
    }
    if signing::sign_rule(run.world, REGION_ID, rule, &["eve", "ana"]).await {
        return run.fail("the restore counts the signature of a suspended user");
    }
    if !signing::sign_rule(run.world, REGION_ID, rule, &["ben"]).await {
        return run.fail("two signatures do not approve the restore");
    }
    let is_held = super::is_held_and_idle;
    if run.wait_until("the scope is held again", SETTLE_TIMEOUT, is_held).await {
        run.check_epoch_followed().await;
        run.switch_over(*run.world.pick(&other_regions(run.initial_holder))).await;
        run.result.incident_occurred = true;
    }
}

async fn take_backup(run: &Run<'_>) -> Option<Backup> {
    run.cluster.leader()?.api.backup(false).await.ok()
}

/// Replaces ana's key and suspends eve.
async fn change_roster(run: &Run<'_>) {
    let changes = [
        RosterChange::AddKey { user: "ana".into(), key: public_key("ana", 1), tls: None },
        RosterChange::RemoveKey { user: "ana".into(), key: public_key("ana", 0) },
        RosterChange::Suspend { user: "eve".into() },
    ];
    for change in changes {
        match signing::propose_rule(run.world, REGION_ID, RuleAsked::Roster(change)).await {
            Some(id) if signing::sign_rule(run.world, REGION_ID, id, &[ADMIN, "ben"]).await => {}
            _ => return run.fail("the roster cannot be changed"),
        }
    }
}

/// Sends the backup to the empty nodes. Returns the rule change that approves the restore.
async fn restore(run: &Run<'_>, backup: Backup) -> Option<RuleId> {
    let Backup { begin, records, audit, .. } = backup;
    let backup = Hash::of(records.concat().as_bytes());
    let begin = RestoreRequest { backup, expect: 3, begin, seats: Vec::new() };
    let part = RestorePartRequest { backup, part: 0, audit, records };
    let finish = RestoreFinishRequest { backup, parts: 1, seats: Vec::new() };
    run.call_as(REGION_ID, ADMIN, async move |api, root, _| api.restore(&root, begin).await)
        .await?;
    run.call_as(REGION_ID, ADMIN, async move |api, root, _| api.restore_part(&root, part).await)
        .await?;
    let finished = run.call_as(REGION_ID, ADMIN, async move |api, root, _| {
        api.restore_finish(&root, finish).await
    });
    let Outcome::Rule { id, .. } = finished.await?.outcome else {
        run.fail("the restore needs no approval");
        return None;
    };
    Some(id)
}
