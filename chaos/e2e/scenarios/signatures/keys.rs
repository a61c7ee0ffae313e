//! Signing with a user's own SSH keys, and the recovery from a lost key.

use super::check_refused;
use crate::verdict::{check, skip};
use crate::world::World;
use cryptorun_core::model::roster::RosterSettings;
use cryptorun_core::model::roster::change::{RECOVERY_DELAY_MIN, RosterChange};
use cryptorun_core::model::statement::ProposalId;
use cryptorun_core::types::ssh::{PrivateKey, PublicKey};
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::REGIONS;
use cryptorun_lab::demo::signing::{change_roster, generate_key};
use cryptorun_lab::probe::{Result, ensure, now, since, wait_for};
use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Stdio;
use tokio::process::Command;

const WAIT_TIMEOUT: Millis = Millis::secs(40);

pub async fn run(world: &World) -> Result {
    sign_with_ssh_keys(world).await?;
    recover_lost_key(world).await
}

async fn sign_with_ssh_keys(world: &World) -> Result {
    let socket = world.lab.folder.join("agent");
    let mut agent = Command::new("ssh-agent");
    agent.arg("-D").arg("-a").arg(&socket).stdout(Stdio::null()).kill_on_drop(true);
    let mut agent = match agent.spawn() {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            skip("signing with SSH keys: install OpenSSH's client");
            return Ok(());
        }
        started => started?,
    };
    let rsa = world.lab.folder.join("id_rsa");
    enroll_ssh_key(world, "rsa", &rsa).await?;
    approve_with(world, "an RSA key signs", REGIONS[1], &rsa, None).await?;

    let held = world.lab.folder.join("id_ed25519");
    enroll_ssh_key(world, "ed25519", &held).await?;
    wait_for("the agent's socket", WAIT_TIMEOUT, async || ensure(socket.exists(), "absent"))
        .await?;
    succeed(Command::new("ssh-add").arg(&held).env("SSH_AUTH_SOCK", &socket)).await?;
    fs::remove_file(&held)?;
    let public = held.with_extension("pub");
    approve_with(world, "a key in ssh-agent signs", REGIONS[0], &public, Some(&socket)).await?;
    Ok(agent.kill().await?)
}

/// Creates a key of the type `kind` with `ssh-keygen`, and enrolls it as ben's.
async fn enroll_ssh_key(world: &World, kind: &str, file: &Path) -> Result {
    succeed(Command::new("ssh-keygen").args(["-q", "-N", "", "-t", kind, "-f"]).arg(file)).await?;
    let key = read_public_key(file)?;
    change_roster(
        &world.lab,
        &world.users,
        RosterChange::AddKey { user: "ben".into(), key, tls: None },
    )
    .await
}

fn read_public_key(file: &Path) -> Result<PublicKey> {
    Ok(fs::read_to_string(file.with_extension("pub"))?.parse()?)
}

/// Checks that ben completes a switchover with the key in `file`, and not with his usual one.
async fn approve_with(
    world: &World,
    name: &str,
    to: &str,
    file: &Path,
    agent: Option<&Path>,
) -> Result {
    let id = world.request_switchover(to).await?;
    let mut command =
        world.users.ben.command(&["replication", "approve", &id.to_string(), "--yes"]);
    command.env("CRYPTORUN_SIGNING_KEY", file).env_remove("SSH_AUTH_SOCK");
    command.envs(agent.map(|socket| ("SSH_AUTH_SOCK", socket)));
    let output = command.output().await?;
    ensure(matches!(output.status.code(), Some(0 | 6)), String::from_utf8_lossy(&output.stderr))?;
    let (used, key) =
        (world.signing_keys_of(ProposalId::Promotion(id)).await?, read_public_key(file)?);
    check(name, used.contains(&key), format!("{id} is signed with {}", key.fingerprint()));
    world.check_moved("the workers accept that signature", id).await
}

async fn succeed(command: &mut Command) -> Result {
    let output = command.stdin(Stdio::null()).output().await?;
    ensure(output.status.success(), String::from_utf8_lossy(&output.stderr))
}

async fn recover_lost_key(world: &World) -> Result {
    let was = world.roster().await?.settings;
    let becomes = RosterSettings { recovery_delay: RECOVERY_DELAY_MIN, ..was.clone() };
    change_roster(&world.lab, &world.users, RosterChange::Settings { was, becomes }).await?;
    let (lost, denied, new) = (world.lab.signing_key("eve")?, generate_key(), generate_key());

    let id = request_recovery(world, &denied).await?.to_string();
    let output =
        world.users.eve.run_cli(&["replication", "deny", &id, "--reason", "not me"]).await?;
    ensure(output.code == 0, output)?;

    let requested = now();
    let id = request_recovery(world, &new).await?;
    let roster = wait_for("the recovery", WAIT_TIMEOUT, async || {
        let roster = world.roster().await?;
        ensure(roster.owner(&new.public_key()).is_some(), "it waits").map(|()| roster)
    })
    .await?;
    let took = since(requested);
    let evidence = format!("{id} took effect after {took}");
    check("a recovery waits for its delay", took >= RECOVERY_DELAY_MIN, evidence);
    // The denied recovery was requested first, so its delay is over too.
    let statements = world.ana().roster().await?.entries;
    let denied = denied.public_key().fingerprint();
    let is_absent = !statements.iter().any(|it| it.statement.0.contains(&denied));
    check("a denied recovery has no effect", is_absent, format!("{} entries", roster.number));
    let pages = fs::read_to_string(world.lab.pager_log()).unwrap_or_default();
    let fingerprint = new.public_key().fingerprint();
    let notices = pages.lines().filter(|line| line.contains(&fingerprint)).count();
    check("the users are notified of a recovery", notices > 0, format!("{notices} notices"));

    let id = world.request_switchover(REGIONS[2]).await?;
    let old = world.users.eve.sign(ProposalId::Promotion(id), &lost);
    check_refused(world, "the lost key", "bad_signature", old).await;
    world.lab.write_signing_key("eve", &new)?;
    world.approve(&world.users.eve, id).await?;
    world.check_moved("the workers accept the recovered key", id).await
}

/// Requests, with only ben's signature, that `key` replace eve's keys.
async fn request_recovery(world: &World, key: &PrivateKey) -> Result<ProposalId> {
    let (lost, user, key) = ("eve".into(), "eve".into(), key.public_key());
    let change = RosterChange::Recover { lost, user, key, unsigned: false, tls: None };
    let request = ProposalId::Rule(world.users.ben.request_roster_change(change).await?);
    world.users.ben.sign(request, &world.lab.signing_key("ben")?).await?;
    Ok(request)
}
