//! The checks at the end of a random-fault run.

use super::InjectionCounts;
use super::approvers::ControllerRequest;
use super::clients::ClientResults;
use crate::verdict::{check, check_empty, check_ok, note};
use crate::world::World;
use cryptorun_core::types::position::{Hash, Position};
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::stages::warm_scope;
use cryptorun_lab::probe::{Result, ensure, fail, wait_for};
use cryptorun_linearizability::wgl::{self, Verdict};
use serde::Deserialize;

/// How long to wait for open promotions to be approved and to finish.
const PROMOTION_TIMEOUT: Millis = Millis::secs(120);
/// How long to poll for a moment when all sinks are at the same position. The primary keeps writing meanwhile.
const SAME_POSITION_TIMEOUT: Millis = Millis::secs(60);

pub fn check_faults_effective(counts: &InjectionCounts) {
    let ineffective =
        counts.iter().filter(|(_, count)| count.effective == 0).map(|(kind, _)| *kind);
    let problems = ineffective.chain(counts.is_empty().then_some("no fault was injected"));
    check_empty("every fault kind had an effect", problems, format!("{} kinds", counts.len()));
}

/// Checks that no write was lost or refused, and that the clients' history is linearizable.
pub fn check_clients(results: &ClientResults) {
    let ClientResults { history, writes, reads, retries, unknown_outcomes, lost, verified, .. } =
        results;
    let text = match lost.first() {
        None => format!("{verified} acknowledged writes, each on three nodes"),
        Some(first) => format!("{} of {verified} are missing: {first}", lost.len()),
    };
    check(
        "no acknowledged write is lost",
        lost.is_empty() && *verified > 0 && verified == writes,
        text,
    );
    let text = format!(
        "{writes} writes, {reads} reads; {retries} retries, {unknown_outcomes} outcomes unknown"
    );
    check_empty("no client was refused", &results.refused, text);

    let verdict = wgl::check(history);
    let open = history.iter().filter(|operation| operation.returned.is_none()).count();
    let gave_up = u32::from(verdict == Verdict::GaveUp);
    let text = format!("{} operations, {open} of them open, gave up {gave_up}", history.len());
    check(
        "histories are linearizable",
        verdict == Verdict::Linearizable && !history.is_empty(),
        text,
    );
}

pub async fn check_promotions(world: &World, requests: &[ControllerRequest]) {
    for request in requests {
        let reason = request.outage.as_deref().unwrap_or("THE HOLDER WAS AVAILABLE");
        note(format!("the controller requested {}: {reason}", request.description));
    }
    let unjustified = requests.iter().filter(|it| it.outage.is_none()).map(|it| &it.description);
    let text = format!("the controller made {} requests, all justified", requests.len());
    check_empty("no false promotion", unjustified, text);
    let ended = wait_for("the end of every promotion", PROMOTION_TIMEOUT, async || {
        let all = world.try_promotions().await?;
        match all.iter().find(|p| p.is_open()) {
            Some(open) => fail(format!("{} at {:?}", open.id, open.current_step())),
            None => Ok(format!("{} promotions", all.len())),
        }
    });
    check_ok("every promotion ended", ended.await);
}

#[derive(Debug, PartialEq, Deserialize)]
struct Digest {
    position: Position,
    digest: Hash,
    rows: u64,
}

/// Succeeds if all sinks, at the same position, have the same chain hash and the same digest of visible rows.
pub async fn compare_chains(world: &World) -> Result<String> {
    let path = format!("/v1/warm/digest?scope={}", warm_scope());
    let found = wait_for("the sinks at one position", SAME_POSITION_TIMEOUT, async || {
        let mut found = Vec::new();
        for site in &world.lab.sites {
            found.push(world.get::<Digest>(site, &path).await?);
        }
        let seqs: Vec<u64> = found.iter().map(|digest| digest.position.seq).collect();
        ensure(seqs.iter().all(|seq| *seq == seqs[0]), format!("at {seqs:?}")).map(|()| found)
    });
    let found = found.await?;
    ensure(found.iter().all(|digest| *digest == found[0]), format!("{found:?}"))?;
    let Digest { position, digest, rows } = &found[0];
    Ok(format!("at record {position}, {rows} rows, {}", digest.short()))
}
