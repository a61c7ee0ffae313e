//! Approvals that must not count: forged, replayed, given twice, or given by a user who has left.

use super::{OPERATOR, RELAY, cancel, check_refused, is_refusal, wait_for_audit};
use crate::verdict::{check, check_ok};
use crate::world::{World, promotion_command};
use cryptorun_core::model::promotion::{PromotionId, State};
use cryptorun_core::model::roster::change::RosterChange;
use cryptorun_core::model::statement::{ProposalId, Statement};
use cryptorun_core::types::ssh::Signature;
use cryptorun_lab::demo::REGIONS;
use cryptorun_lab::demo::operator::Operator;
use cryptorun_lab::demo::signing::{change_roster, generate_key};
use cryptorun_lab::probe::{OrFail, Result, ensure};
use cryptorun_platform::identity::IdentityClass;

const HOME: &str = REGIONS[0];
const TARGET: &str = REGIONS[1];
const BAD_SIGNATURE: &str = "bad_signature";

pub async fn run(world: &World) -> Result {
    new_certificate(world).await?;
    replayed_signatures(world).await?;
    let relay = world.lab.issue_client(IdentityClass::Service, RELAY, RELAY)?;
    two_keys(world, &relay).await?;
    operator_request(world).await?;
    remove_voter(world).await?;
    removed_user(world, &relay).await
}

/// Requests a switchover as ana and runs `attempts`, after which it must still wait with only ana's approval.
///
/// Attempts that are refused in the same words need a request each, because the audit log omits repetitions.
async fn with_request<T>(
    world: &World,
    attempts: impl AsyncFnOnce(ProposalId) -> Result<T>,
) -> Result<T> {
    let id = world.request_switchover(TARGET).await?;
    let result = attempts(ProposalId::Promotion(id)).await?;
    check_waits_with(world, "only ana's approval counts", id, "ana").await?;
    cancel(world, ProposalId::Promotion(id)).await.map(|()| result)
}

async fn check_waits_with(world: &World, name: &str, id: PromotionId, approver: &str) -> Result {
    let promotion = world.promotion(id).await?;
    let by: Vec<String> = promotion.approvals.keys().map(ToString::to_string).collect();
    let evidence = format!("{id} is {:?} with the approval of {}", promotion.state, by.join(", "));
    check(name, promotion.state == State::Waiting && by == [approver], evidence);
    Ok(())
}

async fn new_certificate(world: &World) -> Result {
    let impostor = world.lab.impersonate_ben()?;
    with_request(world, async |request| {
        check_refused(
            world,
            "a new certificate in ben's name",
            "forbidden",
            impostor.approve_unsigned(request),
        )
        .await;
        Ok(())
    })
    .await?;
    let (forger, key) = (&world.users.ben, generate_key());
    let attempts = async |request: ProposalId| {
        let name = format!("ben's stolen certificate for {request}");
        let unsigned = forger.approve_unsigned(request);
        check_refused(world, &format!("{name}, unsigned,"), "signature_required", unsigned).await;
        let signed = forger.sign(request, &key);
        check_refused(world, &format!("{name}, with a new key,"), BAD_SIGNATURE, signed).await;
        let ana = world.lab.signing_key("ana")?;
        let signed = forger.sign(request, &ana);
        check_refused(world, &format!("{name}, with ana's key,"), BAD_SIGNATURE, signed).await;
        Ok(())
    };
    with_request(world, &attempts).await?;
    // Nor can ana and the thief enroll the new key as ben's.
    let change = RosterChange::AddKey { user: "ben".into(), key: key.public_key(), tls: None };
    let request = ProposalId::Rule(forger.request_roster_change(change).await?);
    world.ana().sign(request, &world.lab.signing_key("ana")?).await?;
    attempts(request).await?;
    let owner = world.roster().await?.owner(&key.public_key()).cloned();
    check("the new key is not enrolled", owner.is_none(), format!("owner: {owner:?}"));
    cancel(world, request).await
}

async fn replayed_signatures(world: &World) -> Result {
    let (ben, key) = (&world.users.ben, world.lab.signing_key("ben")?);
    let sign = async |request| Ok(key.sign(&ben.statement(request).await?.0));
    let replay = async |name: &str, signature: Signature| {
        with_request(world, async |request| {
            check_refused(world, name, BAD_SIGNATURE, ben.send_signature(request, signature)).await;
            Ok(())
        })
        .await
    };
    replay("ben's signature of another request", with_request(world, &sign).await?).await?;

    let id = world.request_switchover(TARGET).await?;
    let used = sign(ProposalId::Promotion(id)).await?;
    ben.send_signature(ProposalId::Promotion(id), used.clone()).await?;
    world.check_moved("ben's signature moves the scope once", id).await?;
    world.check_switchover("the scope moves back", HOME).await?;
    replay("ben's signature of the same move in an earlier epoch", used).await?;

    for line in ["request", "epoch", "cluster", "incarnation"] {
        with_request(world, async |request| {
            let signature = key.sign(&alter_line(&ben.statement(request).await?, line)?);
            let name = format!("ben's signature of a statement that differs only in its {line}");
            check_refused(world, &name, BAD_SIGNATURE, ben.send_signature(request, signature))
                .await;
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Returns a statement's text with another digit at the end of one line.
fn alter_line(statement: &Statement, key: &str) -> Result<String> {
    let value = statement.get(key).or_fail(format!("the statement has no {key}"))?;
    let mut altered = value.to_owned();
    let digit = if altered.pop() == Some('9') { '8' } else { '9' };
    Ok(statement.0.replace(&format!("\n{key}: {value}\n"), &format!("\n{key}: {altered}{digit}\n")))
}

async fn two_keys(world: &World, relay: &Operator) -> Result {
    let second = generate_key();
    let change = RosterChange::AddKey { user: "ana".into(), key: second.public_key(), tls: None };
    change_roster(&world.lab, &world.users, change).await?;
    with_request(world, async |request| {
        for (sender, name) in [(world.ana(), "ana's second key"), (relay, "that key, relayed,")] {
            check_refused(world, name, "same_person", sender.sign(request, &second)).await;
        }
        Ok(())
    })
    .await
}

async fn operator_request(world: &World) -> Result {
    let operator = world.lab.issue_client(IdentityClass::Person, OPERATOR, OPERATOR)?;
    let output = operator.run_cli(&promotion_command("switchover", "warm", TARGET)).await?;
    ensure(output.code == 6, output)?;
    let id = world.promotions().await?.iter().map(|it| it.id).max().or_fail("no request")?;
    world.approve(&world.users.ben, id).await?;
    check_waits_with(world, "an operator's request is no approval", id, "ben").await?;
    cancel(world, ProposalId::Promotion(id)).await
}

async fn remove_voter(world: &World) -> Result {
    let leader = world.leader().await?.name;
    let node = world.lab.other_sites(leader).next().or_fail("no follower")?.node.to_string();
    let before = world.audit().await?.end.seq;
    // Repeating the command must not count as a second approval.
    for _ in 0..2 {
        world.run_cli(&["cluster", "remove", "--node", &node], &[6]).await?;
    }
    let audited = wait_for_audit(world, before, |it| is_refusal(it, "approval_required"));
    check_ok("one admin removing a voter is refused and audited", audited.await);
    let voters = world.status().await?.at.voters;
    check("the voters are unchanged", voters == 3, format!("{voters} voters"));
    Ok(())
}

async fn removed_user(world: &World, relay: &Operator) -> Result {
    let key = world.lab.signing_key("eve")?;
    world.remove_eve().await?;
    with_request(world, async |request| {
        let signature = key.sign(&world.ana().statement(request).await?.0);
        let own = world.users.eve.send_signature(request, signature.clone());
        check_refused(world, "a removed user's key", "not_allowed", own).await;
        let relayed = relay.send_signature(request, signature);
        check_refused(world, "a removed user's key, relayed,", BAD_SIGNATURE, relayed).await;
        Ok(())
    })
    .await?;
    let id = world.request_switchover(TARGET).await?;
    relay.sign(ProposalId::Promotion(id), &world.lab.signing_key("ben")?).await?;
    world.check_moved("the same service can relay ben's signature", id).await
}
