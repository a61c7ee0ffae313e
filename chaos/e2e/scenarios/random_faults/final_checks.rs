//! The checks at the end of a random-fault run.

use super::InjectionCounts;
use super::approvers::ControllerRequests;
use super::clients::ClientLog;
use crate::verdict::Verdicts;
use crate::world::{ScenarioError, World};
use cryptorun_core::types::position::{Hash, Position};
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::stages::warm_scope;
use cryptorun_linearizability::wgl::{self, Verdict};
use serde::Deserialize;

/// How long to wait for open promotions to be approved and to finish.
const PROMOTION_TIMEOUT: Millis = Millis::secs(120);
/// How long to poll for a moment when all sinks are at the same position. The primary keeps writing meanwhile.
const SAME_POSITION_TIMEOUT: Millis = Millis::secs(60);

pub fn check_faults_effective(counts: &InjectionCounts, verdicts: &mut Verdicts) {
    let ineffective: Vec<&str> = counts
        .iter()
        .filter(|(_, count)| count.effective == 0)
        .map(|(kind, _)| kind.name())
        .collect();
    let text = match ineffective.is_empty() {
        true => format!("{} kinds", counts.len()),
        false => format!("never: {}", ineffective.join(", ")),
    };
    verdicts.check(
        "every fault kind had an effect",
        ineffective.is_empty() && !counts.is_empty(),
        text,
    );
}

pub fn check_acknowledged_writes(client_log: &ClientLog, verdicts: &mut Verdicts) {
    let (lost, refused) = (client_log.lost(), client_log.refused());
    let text = match lost.first() {
        None => format!("{} acknowledged writes, each on three nodes", client_log.verified()),
        Some(first) => format!("{} of {} are missing: {first}", lost.len(), client_log.verified()),
    };
    let holds = lost.is_empty()
        && client_log.verified() > 0
        && client_log.verified() == client_log.writes.get();
    verdicts.check("no acknowledged write is lost", holds, text);
    let text = match refused.first() {
        None => format!(
            "{} writes, {} reads; {} retries, {} outcomes unknown",
            client_log.writes.get(),
            client_log.reads.get(),
            client_log.retries.get(),
            client_log.unknown_outcomes.get(),
        ),
        Some(first) => format!("{} requests were refused: {first}", refused.len()),
    };
    verdicts.check("no client was refused", refused.is_empty(), text);
}

/// Checks that the clients' history is linearizable.
pub fn check_linearizable(client_log: &ClientLog, verdicts: &mut Verdicts) {
    let history = client_log.history();
    let verdict = wgl::check(&history);
    let open = history.iter().filter(|operation| operation.returned.is_none()).count();
    let gave_up = u32::from(verdict == Verdict::GaveUp);
    let text = format!("{} operations, {open} of them open, gave up {gave_up}", history.len());
    let holds = verdict == Verdict::Linearizable && !history.is_empty();
    verdicts.check("histories are linearizable", holds, text);
}

pub async fn check_promotions(
    world: &World,
    requests: &ControllerRequests,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let requests = requests.all();
    let unjustified: Vec<&str> =
        requests.values().filter(|c| c.outage.is_none()).map(|c| c.description.as_str()).collect();
    for cause in requests.values() {
        let reason = cause.outage.as_deref().unwrap_or("THE HOLDER WAS AVAILABLE");
        verdicts.note(format!("the controller requested {}: {reason}", cause.description));
    }
    let text = match unjustified.is_empty() {
        true => format!("the controller made {} requests, all justified", requests.len()),
        false => format!("requested while the holder was available: {}", unjustified.join("; ")),
    };
    verdicts.check("no false promotion", unjustified.is_empty(), text);
    let ended = world
        .wait_for("the end of every promotion", PROMOTION_TIMEOUT, async |world| {
            let all = world.ana().promotions().await?;
            let open: Vec<String> = all
                .iter()
                .filter(|p| p.promotion.is_open())
                .map(|p| format!("{} at {:?}", p.promotion.id, p.promotion.current_step()))
                .collect();
            if open.is_empty() { Ok(Some(all.len())) } else { Err(open.join(", ")) }
        })
        .await;
    if let Some(count) = verdicts.ok_or_fail("every promotion ended", ended) {
        verdicts.check("every promotion ended", true, format!("{count} promotions"));
    }
    Ok(())
}

#[derive(Deserialize)]
struct Digest {
    position: Position,
    digest: Hash,
    rows: u64,
}

/// Checks that all sinks, at the same position, have the same chain hash and the same digest of visible rows.
pub async fn check_chains_match(
    world: &World,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let name = "all regions have the same chain";
    let found = world
        .wait_for("the sinks at one position", SAME_POSITION_TIMEOUT, async |world| {
            let mut found = Vec::new();
            for site in &world.lab.sites {
                let path = format!("/v1/warm/digest?scope={}", warm_scope());
                let worker = site.worker_api.to_string();
                found.push(world.ana().get_from_worker::<Digest>(&worker, &path).await?);
            }
            let seqs: Vec<u64> = found.iter().map(|digest| digest.position.seq).collect();
            let is_aligned = seqs.iter().all(|seq| *seq == seqs[0]);
            if is_aligned { Ok(Some(found)) } else { Err(format!("at {seqs:?}")) }
        })
        .await?;
    let same = found.iter().all(|d| {
        (d.position, d.digest, d.rows) == (found[0].position, found[0].digest, found[0].rows)
    });
    let all: Vec<String> = found
        .iter()
        .map(|d| format!("at record {}, {} rows, {:.8}", d.position, d.rows, d.digest.to_string()))
        .collect();
    let text = if same { all[0].clone() } else { all.join(" / ") };
    verdicts.check(name, same, text);
    Ok(())
}
