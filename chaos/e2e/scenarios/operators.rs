//! Ordinary operator actions and mistakes, with real processes. None may stop writes permanently, and `status` must
//! name the next command to run.

use crate::Arguments;
use crate::verdict::{begin_case, check};
use crate::world::{LabConfig, World, launch};
use cryptorun_core::model::config::CLUSTER_VERSION;
use cryptorun_core::types::time::Millis;
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::{ClusterStatus, Status};
use cryptorun_lab::demo::stages::{scope_of, warm_scope};
use cryptorun_lab::probe::{OrFail, Result, ensure, wait_for};
use cryptorun_lab::protocol::KillSignal;
use std::fs;

const WORKER: &str = "worker-us-east-1";
const WAIT_TIMEOUT: Millis = Millis::secs(60);
/// The default of `limits.regrant_max`.
const REGRANTS_MAX: u32 = 3;

pub async fn run(arguments: &Arguments) -> Result {
    begin_case("operators");
    // The controller must not request a failover while the worker is down.
    let config = LabConfig { limits: &[("detection", "10m")], ..LabConfig::default() };
    launch(&config, "operators", arguments, async |world| {
        let ClusterStatus { version, .. } = world.ana().get_from_node(0, "/v1/cluster").await?;
        let evidence = format!("cluster version {version}");
        check("init works with running workers", version == CLUSTER_VERSION, evidence);
        check_duplicate_worker(world).await?;
        check_clean_restarts(world).await?;
        check_stopped_worker(world).await?;
        check_crash_loop(world).await
    })
    .await
}

/// Starts a second worker with the same certificate, another folder and other ports.
async fn check_duplicate_worker(world: &World) -> Result {
    let (site, before) = (world.site("us-east-1")?, held_token(&world.status().await?));
    let mut text = fs::read_to_string(world.lab.config_file(WORKER))?;
    let data = format!("data: {}", world.lab.folder.join(WORKER).display());
    text = text.replacen(&data, &format!("{data}-copy"), 1);
    let second = |index| world.lab.spare_address(index).to_string();
    for (first, index) in [site.worker_api, site.worker_data, site.worker_health].iter().zip(0..) {
        text = text.replace(&first.to_string(), &second(index));
    }
    let file = world.lab.folder.join("copy.yaml");
    fs::write(&file, text.replace("client=us-east-1", "client=copy"))?;
    let output = world.ana().run_cli(&["worker", "--config", &file.display().to_string()]).await?;
    let (first, error) =
        (site.worker_api.to_string(), output.stderr.lines().last().unwrap_or_default());
    let evidence = format!("exit {}: {error}", output.code);
    check("the second process exits", output.code == 8 && error.contains(&first), evidence);
    let shown = status_text(world).await?;
    let line = shown.lines().find(|line| line.contains(&first) && line.contains(&second(0)));
    check("status names both addresses", line.is_some(), line.unwrap_or(&shown));
    let after = held_token(&world.status().await?);
    let is_kept = after.is_some() && after == before;
    check("the first worker keeps its lease", is_kept, format!("{after:?}"));
    Ok(())
}

async fn check_clean_restarts(world: &World) -> Result {
    let restarts = 2 * REGRANTS_MAX;
    for _ in 0..restarts {
        restart(world, KillSignal::Term).await?;
    }
    let promotions = world.promotions().await?.len();
    let evidence = format!("{restarts} restarts, {promotions} promotions");
    check("clean restarts need no operator", promotions == 0, evidence);
    Ok(())
}

async fn check_stopped_worker(world: &World) -> Result {
    world.kill_and_keep_down("worker-us-west-2", KillSignal::Kill)?;
    let shown = wait_for_status_text(world, "worker_down us-west-2").await?;
    let is_right = !shown.contains("link") && shown.contains("systemctl status cryptorun-worker");
    let summary = shown.lines().nth(1).unwrap_or_default();
    check("status reports a stopped worker as worker_down", is_right, summary);
    world.heal()
}

/// Crashes the worker more often than `limits.regrant_max` allows, and then runs the recovery command that `status`
/// suggests.
async fn check_crash_loop(world: &World) -> Result {
    for _ in 0..REGRANTS_MAX {
        restart(world, KillSignal::Kill).await?;
    }
    let before = held_token(&world.status().await?);
    world.kill(WORKER, KillSignal::Kill)?;
    let shown =
        wait_for_status_text(world, "(limits.regrant_max); run: cryptorun replication failover")
            .await?;
    let command = shown.lines().find_map(|line| line.split_once("run: cryptorun ")).map(|it| it.1);
    let command = command.unwrap_or_default();
    check("status names the cause and a command", !shown.contains("nothing to do"), command);
    let args: Vec<&str> = command.split(' ').chain(["--reason", "repaired"]).collect();
    world.run_cli(&args, &[6]).await?;
    let id = world.promotions().await?.last().map(|it| it.id);
    let id = id.or_fail("no request was opened")?;
    world.approve(&world.users.ben, id).await?;
    let done = world.wait_for_promotion_end(id, WAIT_TIMEOUT).await?;
    let after = held_token(&world.status().await?);
    let is_granted = after > before && done.to.as_str() == "us-east-1";
    let evidence = format!("{id} to {}: {:?}", done.to, done.state);
    check("the scope is granted to the same region", is_granted, evidence);
    Ok(())
}

async fn restart(world: &World, signal: KillSignal) -> Result {
    let before = held_token(&world.status().await?);
    world.kill(WORKER, signal)?;
    let is_back = async || {
        let status = world.ana().status().await?;
        ensure(held_token(&status) > before, status.todo.join("; "))
    };
    wait_for("a new lease", WAIT_TIMEOUT, is_back).await
}

/// Returns the warm scope's token while it has a holder.
fn held_token(status: &Status) -> Option<Token> {
    scope_of(status, &warm_scope()).filter(|scope| scope.holder.is_some()).map(|scope| scope.token)
}

async fn status_text(world: &World) -> Result<String> {
    Ok(world.run_cli(&["replication", "status"], &[0]).await?.stdout)
}

async fn wait_for_status_text(world: &World, wanted: &str) -> Result<String> {
    let poll = async || {
        let shown = status_text(world).await?;
        ensure(shown.contains(wanted), &shown).map(|()| shown)
    };
    wait_for(wanted, WAIT_TIMEOUT, poll).await
}
