//! Ordinary operator actions and mistakes, with real processes. None may stop writes permanently, and `status` must
//! name the next command to run.

use crate::Arguments;
use crate::verdict::Verdicts;
use crate::world::{LabConfig, ScenarioError, World};
use cryptorun_core::model::config::CLUSTER_VERSION;
use cryptorun_core::types::time::Millis;
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::{ClusterStatus, Status};
use cryptorun_lab::demo::stages::{scope_of, warm_scope};
use cryptorun_lab::protocol::KillSignal;

const WORKER: &str = "worker-us-east-1";
const WAIT_TIMEOUT: Millis = Millis::secs(60);
/// The default of `limits.regrant_max`.
const REGRANTS_MAX: u32 = 3;

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    verdicts.case("operators");
    // The controller must not request a failover while the worker is down.
    let config = LabConfig { limits: &[("detection", "10m")], ..LabConfig::default() };
    let world = World::start(arguments, "operators", &config).await?;
    let result = async {
        let cluster: ClusterStatus =
            world.ana().get_from_node(0, "/v1/cluster").await.map_err(ScenarioError::new)?;
        let version = format!("cluster version {}", cluster.version);
        verdicts.check(
            "init works with running workers",
            cluster.version == CLUSTER_VERSION,
            version,
        );
        check_duplicate_worker(&world, verdicts).await?;
        check_clean_restarts(&world, verdicts).await?;
        check_stopped_worker(&world, verdicts).await?;
        check_crash_loop(&world, verdicts).await
    };
    let result = result.await;
    verdicts.ok_or_fail("the case completes", result);
    world.stop(verdicts).await;
    Ok(())
}

/// Starts a second worker with the same certificate, another folder and other ports.
async fn check_duplicate_worker(
    world: &World,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let (site, before) = (world.site("us-east-1")?, held_token(&world.status().await?));
    let mut text = std::fs::read_to_string(world.lab.folder.join(format!("{WORKER}.yaml")))?;
    let data = format!("data: {}", world.lab.folder.join(WORKER).display());
    text = text.replacen(&data, &format!("{data}-copy"), 1);
    let second = |offset| format!("127.0.0.1:{}", world.options.base_port + offset);
    for (first, offset) in [(site.worker_api, 60), (site.worker_data, 61), (site.worker_health, 62)]
    {
        text = text.replace(&first.to_string(), &second(offset));
    }
    let file = world.lab.folder.join("copy.yaml");
    std::fs::write(&file, text.replace("client=us-east-1", "client=copy"))?;
    let output = world.ana().run_cli(&["worker", "--config", &file.display().to_string()]).await?;
    let (first, error) =
        (site.worker_api.to_string(), output.stderr.lines().last().unwrap_or_default());
    let evidence = format!("exit {}: {error}", output.code);
    verdicts.check(
        "the second process exits",
        output.code == 8 && error.contains(&first),
        evidence,
    );
    let shown = status_text(world).await?;
    let line = shown.lines().find(|line| line.contains(&first) && line.contains(&second(60)));
    verdicts.check("status names both addresses", line.is_some(), line.unwrap_or(&shown));
    let after = held_token(&world.status().await?);
    verdicts.check(
        "the first worker keeps its lease",
        after.is_some() && after == before,
        format!("{after:?}"),
    );
    Ok(())
}

async fn check_clean_restarts(world: &World, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    let restarts = 2 * REGRANTS_MAX;
    for _ in 0..restarts {
        restart(world, KillSignal::Term).await?;
    }
    let promotions = world.promotions().await?.len();
    let evidence = format!("{restarts} restarts, {promotions} promotions");
    verdicts.check("clean restarts need no operator", promotions == 0, evidence);
    Ok(())
}

async fn check_stopped_worker(world: &World, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    world.lab.supervisor.kill("worker-us-west-2", KillSignal::Kill, true)?;
    let shown = wait_for_status_text(world, "worker_down us-west-2").await?;
    let is_right = !shown.contains("link") && shown.contains("systemctl start cryptorun-worker");
    verdicts.check(
        "status reports a stopped worker as worker_down",
        is_right,
        shown.lines().nth(1).unwrap_or_default(),
    );
    world.lab.supervisor.start_again("worker-us-west-2")?;
    Ok(())
}

/// Crashes the worker past the regrant limit, and runs the command that `status` names.
async fn check_crash_loop(world: &World, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    for _ in 0..REGRANTS_MAX {
        restart(world, KillSignal::Kill).await?;
    }
    let before = held_token(&world.status().await?);
    world.lab.supervisor.kill(WORKER, KillSignal::Kill, false)?;
    let shown =
        wait_for_status_text(world, "(limits.regrant_max); run: cryptorun replication failover")
            .await?;
    let command = shown.lines().find_map(|line| line.split_once("run: cryptorun ")).map(|it| it.1);
    let command = command.unwrap_or_default();
    verdicts.check(
        "status names the cause and a command",
        !shown.contains("nothing to do"),
        command,
    );
    let args: Vec<&str> = command.split(' ').chain(["--reason", "repaired"]).collect();
    world.run_cli(world.ana(), &args, &[6]).await?;
    let id = world.promotions().await?.last().map(|it| it.promotion.id);
    let id = id.ok_or(ScenarioError::new("no request was opened"))?;
    world.approve(&world.users.ben, id).await?;
    let done = world.wait_for_promotion_end(id, WAIT_TIMEOUT).await?.promotion;
    let after = held_token(&world.status().await?);
    let is_granted = after > before && done.to.as_str() == "us-east-1";
    verdicts.check(
        "the scope is granted to the same region",
        is_granted,
        format!("{id} to {}: {:?}", done.to, done.state),
    );
    Ok(())
}

async fn restart(world: &World, signal: KillSignal) -> Result<(), ScenarioError> {
    let before = held_token(&world.status().await?);
    world.lab.supervisor.kill(WORKER, signal, false)?;
    let is_back = async |world: &World| {
        let status = world.ana().status().await?;
        if held_token(&status) > before { Ok(Some(())) } else { Err(status.todo.join("; ")) }
    };
    world.wait_for("a new lease", WAIT_TIMEOUT, is_back).await
}

/// Returns the warm scope's token while it has a holder.
fn held_token(status: &Status) -> Option<Token> {
    scope_of(status, &warm_scope()).filter(|scope| scope.holder.is_some()).map(|scope| scope.token)
}

async fn status_text(world: &World) -> Result<String, ScenarioError> {
    Ok(world.run_cli(world.ana(), &["replication", "status"], &[0]).await?.stdout)
}

async fn wait_for_status_text(world: &World, wanted: &str) -> Result<String, ScenarioError> {
    let poll = async |world: &World| {
        let shown = status_text(world).await.map_err(|error| error.to_string())?;
        if shown.contains(wanted) { Ok(Some(shown)) } else { Err(shown) }
    };
    world.wait_for(wanted, WAIT_TIMEOUT, poll).await
}
