//! Ordinary operator actions and mistakes, with real processes. None may stop writes permanently, and `status` must
//! name the next command to run.

use crate::Arguments;
use crate::verdict::Verdicts;
use crate::world::{Trouble, Wish, World};
use cryptorun_core::model::config::CLUSTER_VERSION;
use cryptorun_core::types::time::Millis;
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::{ClusterStatus, Status};
use cryptorun_lab::demo::stages::{scope_of, warm};
use cryptorun_lab::protocol::KillSignal;

const WORKER: &str = "worker-us-east-1";
const WITHIN: Millis = Millis::secs(60);
/// The default of `limits.regrant_max`.
const REGRANTS_MAX: u32 = 3;

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    verdicts.case("operators");
    // The controller must not request a failover while the worker is down.
    let wish = Wish { limits: &[("detection", "10m")], ..Wish::default() };
    let world = World::up(arguments, "operators", &wish).await?;
    let ran = async {
        let cluster: ClusterStatus =
            world.ana().get_at(0, "/v1/cluster").await.map_err(Trouble::new)?;
        let version = format!("cluster version {}", cluster.version);
        verdicts.check(
            "init works with running workers",
            cluster.version == CLUSTER_VERSION,
            version,
        );
        duplicate(&world, verdicts).await?;
        clean_restarts(&world, verdicts).await?;
        stopped_worker(&world, verdicts).await?;
        crashes(&world, verdicts).await
    };
    let ran = ran.await;
    verdicts.result("the case completes", ran);
    world.down(verdicts).await;
    Ok(())
}

/// Starts a second worker with the same certificate, another folder and other ports.
async fn duplicate(world: &World, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let (site, before) = (world.site("us-east-1")?, token(&world.status().await?));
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
    let said = world.ana().types(&["worker", "--config", &file.display().to_string()]).await?;
    let (first, error) = (site.worker_api.to_string(), said.err.lines().last().unwrap_or_default());
    let evidence = format!("exit {}: {error}", said.code);
    verdicts.check("the second process exits", said.code == 8 && error.contains(&first), evidence);
    let shown = status_text(world).await?;
    let line = shown.lines().find(|line| line.contains(&first) && line.contains(&second(60)));
    verdicts.check("status names both addresses", line.is_some(), line.unwrap_or(&shown));
    let after = token(&world.status().await?);
    verdicts.check(
        "the first worker keeps its lease",
        after.is_some() && after == before,
        format!("{after:?}"),
    );
    Ok(())
}

async fn clean_restarts(world: &World, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let restarts = 2 * REGRANTS_MAX;
    for _ in 0..restarts {
        restart(world, KillSignal::Term).await?;
    }
    let promotions = world.promotions().await?.len();
    let evidence = format!("{restarts} restarts, {promotions} promotions");
    verdicts.check("clean restarts need no operator", promotions == 0, evidence);
    Ok(())
}

async fn stopped_worker(world: &World, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    world.lab.supervisor.kill("worker-us-west-2", KillSignal::Kill, true)?;
    let shown = until_shown(world, "worker_down us-west-2").await?;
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
async fn crashes(world: &World, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    for _ in 0..REGRANTS_MAX {
        restart(world, KillSignal::Kill).await?;
    }
    let before = token(&world.status().await?);
    world.lab.supervisor.kill(WORKER, KillSignal::Kill, false)?;
    let shown =
        until_shown(world, "(limits.regrant_max); run: cryptorun replication failover").await?;
    let command = shown.lines().find_map(|line| line.split_once("run: cryptorun ")).map(|it| it.1);
    let command = command.unwrap_or_default();
    verdicts.check(
        "status names the cause and a command",
        !shown.contains("nothing to do"),
        command,
    );
    let words: Vec<&str> = command.split(' ').chain(["--reason", "repaired"]).collect();
    world.types(world.ana(), &words, &[6]).await?;
    let id = world.promotions().await?.last().map(|it| it.promotion.id);
    let id = id.ok_or(Trouble::new("no request was opened"))?;
    world.approve(&world.people.ben, id).await?;
    let done = world.ended(id, WITHIN).await?.promotion;
    let after = token(&world.status().await?);
    let is_granted = after > before && done.to.as_str() == "us-east-1";
    verdicts.check(
        "the scope is granted to the same region",
        is_granted,
        format!("{id} to {}: {:?}", done.to, done.state),
    );
    Ok(())
}

async fn restart(world: &World, signal: KillSignal) -> Result<(), Trouble> {
    let before = token(&world.status().await?);
    world.lab.supervisor.kill(WORKER, signal, false)?;
    let is_back = async |world: &World| {
        let status = world.ana().status().await?;
        if token(&status) > before { Ok(Some(())) } else { Err(status.todo.join("; ")) }
    };
    world.until("a new lease", WITHIN, is_back).await
}

/// Returns the warm scope's token while it has a holder.
fn token(status: &Status) -> Option<Token> {
    scope_of(status, &warm()).filter(|scope| scope.holder.is_some()).map(|scope| scope.token)
}

async fn status_text(world: &World) -> Result<String, Trouble> {
    Ok(world.types(world.ana(), &["replication", "status"], &[0]).await?.out)
}

async fn until_shown(world: &World, wanted: &str) -> Result<String, Trouble> {
    let look = async |world: &World| {
        let shown = status_text(world).await.map_err(|error| error.to_string())?;
        if shown.contains(wanted) { Ok(Some(shown)) } else { Err(shown) }
    };
    world.until(wanted, WITHIN, look).await
}
