//! The checks at the end of a random-fault run.

use super::Counts;
use super::approvers::Asked;
use super::clients::Told;
use crate::verdict::Verdicts;
use crate::world::{Trouble, World};
use cryptorun_core::types::position::{Hash, Position};
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::stages::warm;
use cryptorun_linearizability::wgl::{self, Verdict};
use serde::Deserialize;

/// How long to wait for open promotions to be approved and to finish.
const ENDS_WITHIN: Millis = Millis::secs(120);
/// How long to poll for a moment when all sinks are at the same position. The primary keeps writing meanwhile.
const CAUGHT_WITHIN: Millis = Millis::secs(60);

pub fn effective(counts: &Counts, verdicts: &mut Verdicts) {
    let never: Vec<&str> = counts
        .iter()
        .filter(|(_, count)| count.effective == 0)
        .map(|(kind, _)| kind.name())
        .collect();
    let text = match never.is_empty() {
        true => format!("{} kinds", counts.len()),
        false => format!("never: {}", never.join(", ")),
    };
    verdicts.check("every fault kind had an effect", never.is_empty() && !counts.is_empty(), text);
}

pub fn answers(told: &Told, verdicts: &mut Verdicts) {
    let (lost, refused) = (told.lost(), told.refused());
    let text = match lost.first() {
        None => format!("{} acknowledged writes, each on three nodes", told.looked_up()),
        Some(first) => format!("{} of {} are missing: {first}", lost.len(), told.looked_up()),
    };
    let holds = lost.is_empty() && told.looked_up() > 0 && told.looked_up() == told.writes.get();
    verdicts.check("no acknowledged write is lost", holds, text);
    let text = match refused.first() {
        None => format!(
            "{} writes, {} reads; {} retries, {} outcomes unknown",
            told.writes.get(),
            told.reads.get(),
            told.asked_again.get(),
            told.unknown.get(),
        ),
        Some(first) => format!("{} requests were refused: {first}", refused.len()),
    };
    verdicts.check("no client was refused", refused.is_empty(), text);
}

/// Checks that the clients' history is linearizable.
pub fn linearizable(told: &Told, verdicts: &mut Verdicts) {
    let history = told.history();
    let verdict = wgl::check(&history);
    let open = history.iter().filter(|operation| operation.returned.is_none()).count();
    let gave_up = u32::from(verdict == Verdict::GaveUp);
    let text = format!("{} operations, {open} of them open, gave up {gave_up}", history.len());
    let holds = verdict == Verdict::Linearizable && !history.is_empty();
    verdicts.check("histories are linearizable", holds, text);
}

pub async fn promotions(
    world: &World,
    asked: &Asked,
    verdicts: &mut Verdicts,
) -> Result<(), Trouble> {
    let asked = asked.all();
    let wrong: Vec<&str> =
        asked.values().filter(|c| c.away.is_none()).map(|c| c.line.as_str()).collect();
    for cause in asked.values() {
        let why = cause.away.as_deref().unwrap_or("THE HOLDER WAS AVAILABLE");
        verdicts.note(format!("the controller requested {}: {why}", cause.line));
    }
    let text = match wrong.is_empty() {
        true => format!("the controller made {} requests, all justified", asked.len()),
        false => format!("requested while the holder was available: {}", wrong.join("; ")),
    };
    verdicts.check("no false promotion", wrong.is_empty(), text);
    let ended = world
        .until("the end of every promotion", ENDS_WITHIN, async |world| {
            let all = world.ana().promotions().await?;
            let open: Vec<String> = all
                .iter()
                .filter(|p| p.promotion.is_open())
                .map(|p| format!("{} at {:?}", p.promotion.id, p.promotion.current()))
                .collect();
            if open.is_empty() { Ok(Some(all.len())) } else { Err(open.join(", ")) }
        })
        .await;
    if let Some(count) = verdicts.result("every promotion ended", ended) {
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
pub async fn one_chain(world: &World, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let name = "all regions have the same chain";
    let found = world
        .until("the sinks at one position", CAUGHT_WITHIN, async |world| {
            let mut found = Vec::new();
            for site in &world.lab.sites {
                let path = format!("/v1/warm/digest?scope={}", warm());
                let worker = site.worker_api.to_string();
                found.push(world.ana().of_worker::<Digest>(&worker, &path).await?);
            }
            let seqs: Vec<u64> = found.iter().map(|digest| digest.position.seq).collect();
            let level = seqs.iter().all(|seq| *seq == seqs[0]);
            if level { Ok(Some(found)) } else { Err(format!("at {seqs:?}")) }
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
