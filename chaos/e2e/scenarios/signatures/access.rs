//! A suspension and a revocation lock a user out of every node and worker, and one admin can undo neither.

use super::{check_refused, is_refusal, wait_for_audit};
use crate::verdict::{check, check_empty, check_ok};
use crate::world::World;
use cryptorun_core::model::roster::change::RosterChange;
use cryptorun_core::model::statement::ProposalId;
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::Consistency;
use cryptorun_lab::demo::operator::Operator;
use cryptorun_lab::demo::stages::warm_scope;
use cryptorun_lab::probe::{Result, ensure, now, since, wait_for};
use cryptorun_lab::protocol::KillSignal;
use std::fs;

/// A suspension is pushed to the workers, so it needs no more than a few round trips.
const SUSPENSION_TIMEOUT: Millis = Millis::secs(3);
const WAIT_TIMEOUT: Millis = Millis::secs(30);

pub async fn run(world: &World) -> Result {
    suspend(world).await?;
    install_older_revocation_list(world).await
}

async fn suspend(world: &World) -> Result {
    let (ana, eve) = (world.ana(), &world.users.eve);
    wait_until_served_by_all(world, "eve").await?;
    world.run_cli(&["user", "suspend", "eve", "--reason", "stolen laptop"], &[0]).await?;
    let locked_out = wait_until_locked_out(world, SUSPENSION_TIMEOUT);
    check_ok("one admin suspends a user on all nodes and workers at once", locked_out.await);

    let change = RosterChange::Reinstate { user: "eve".into() };
    let request = ProposalId::Rule(ana.request_roster_change(change).await?);
    ana.sign(request, &world.lab.signing_key("ana")?).await?;
    let signature = world.lab.signing_key("eve")?.sign(&ana.statement(request).await?.0);
    let own = eve.send_signature(request, signature);
    check_refused(world, "a suspended user's signature", "not_allowed", own).await;
    let is_suspended = world.roster().await?.is_suspended(&"eve".into());
    let holds = is_suspended && processes_serving(world, "eve").await?.is_empty();
    check("one admin cannot end a suspension", holds, format!("{request} waits for ben"));
    world.users.ben.sign(request, &world.lab.signing_key("ben")?).await?;
    check_ok("two users end a suspension", wait_until_served_by_all(world, "eve").await);
    Ok(())
}

async fn install_older_revocation_list(world: &World) -> Result {
    let (authority, before) =
        (world.lab.identity_folder("authority"), world.audit().await?.end.seq);
    let older = fs::read(authority.join("crl.pem"))?;
    let certificate = world.lab.identity_folder("eve").join("cert.pem");
    let revoke = ["pki", "revoke", &authority.to_string_lossy(), &certificate.to_string_lossy()];
    world.run_cli(&revoke, &[0]).await?;
    install_list(world, &fs::read(authority.join("crl.pem"))?)?;
    let audited = wait_for_audit(world, before, |it| it.action == "revoke");
    check_ok("a revocation is replicated", audited.await);

    install_list(world, &older)?;
    for site in &world.lab.sites {
        let audited = wait_for_audit(world, before, |it| {
            it.actor == Actor::Node(site.node) && is_refusal(it, "an older revocation list")
        });
        check_ok("an older revocation list is refused and audited", audited.await);
    }
    let locked_out = wait_until_locked_out(world, WAIT_TIMEOUT);
    check_ok("the certificate is refused despite an older list", locked_out.await);
    let audited = wait_for_audit(world, before, |it| is_refusal(it, "revoked"));
    check_ok("the refusal is audited", audited.await);

    // A restarted process has only ever read the older list.
    let mut admitted = Vec::new();
    for process in processes(world) {
        let baseline = world.baseline().await?;
        world.stop_process(&process, KillSignal::Term).await?;
        world.start_process(&process).await?;
        wait_for(&format!("the start of {process}"), WAIT_TIMEOUT, async || {
            let has_started = processes_serving(world, "ana").await?.contains(&process);
            admitted.extend(processes_serving(world, "eve").await?);
            ensure(has_started, "it does not serve ana")
        })
        .await?;
        world.wait_for_recovery(baseline).await?;
    }
    let name = "the certificate is refused during and after restarts";
    check_empty(name, admitted, "three nodes and three workers restarted");
    Ok(())
}

/// Gives every node and worker a revocation list, and makes them read it.
fn install_list(world: &World, list: &[u8]) -> Result {
    processes(world).try_for_each(|process| {
        let file = world.lab.identity_folder(&process).join("crl.pem");
        fs::write(file.with_extension("next"), list)?;
        fs::rename(file.with_extension("next"), file)?;
        world.reload(&process)
    })
}

fn processes(world: &World) -> impl Iterator<Item = String> {
    world.lab.sites.iter().flat_map(|it| [it.node_process_name(), it.worker_process_name()])
}

/// Returns the nodes and workers that answer a user's read on a new connection.
async fn processes_serving(world: &World, user: &'static str) -> Result<Vec<String>> {
    let (user, mut serving) = (Operator::new(&world.lab, user)?, Vec::new());
    for site in &world.lab.sites {
        let node = user.cluster_at(&site.node_api.to_string(), Consistency::Stale).await;
        serving.extend(node.ok().map(|_| site.node_process_name()));
        let worker = user.journal(&site.worker_api.to_string(), &warm_scope()).await;
        serving.extend(worker.ok().map(|_| site.worker_process_name()));
    }
    Ok(serving)
}

async fn wait_until_served_by_all(world: &World, user: &'static str) -> Result<String> {
    wait_for(&format!("access for {user}"), WAIT_TIMEOUT, async || {
        let serving = processes_serving(world, user).await?;
        let evidence = format!("{} processes serve {user}", serving.len());
        ensure(serving.len() == processes(world).count(), &evidence).map(|()| evidence)
    })
    .await
}

/// Waits until no process serves eve, and checks that this is not because of an outage.
async fn wait_until_locked_out(world: &World, within: Millis) -> Result<String> {
    let begun = now();
    wait_for("the refusal of eve", within, async || {
        let serving = processes_serving(world, "eve").await?;
        ensure(serving.is_empty(), format!("served by {}", serving.join(", ")))
    })
    .await?;
    let took = since(begun);
    Ok(format!("none serves eve after {took}; {}", wait_until_served_by_all(world, "ana").await?))
}
