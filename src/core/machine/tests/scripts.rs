//! Scripted tests that an operator can review: `tests/scripts/*.txt`, with the expected output below each command.
//! `CRYPTORUN_RECORD=1 cargo test -p cryptorun-core scripts` records the output again.

use super::world::{World, approve_command, promotion_request, warm};
use crate::controller::explain::{MoveExplanation, explain};
use crate::model::command::{Cancel, Command, Deny, PauseScope, Unpause};
use crate::model::promotion::PromotionId;
use crate::model::scope::Mode;
use crate::types::region::RegionName;
use crate::types::text::comma_list;
use crate::types::time::Millis;
use std::fmt::Write as _;

/// Runs a script's commands one block at a time; a block ends with `----`, its output follows.
fn run(script: &str) -> String {
    let mut world = World::running(Mode::Approve);
    let mut seen = world.machine.audit_head().end.seq;
    let mut out = String::new();
    for block in script.split("\n\n") {
        let (commands, _) = block.split_once("\n----").unwrap_or((block, ""));
        let mut answers = Vec::new();
        for line in commands.lines().filter(|line| !line.starts_with('#') && !line.is_empty()) {
            answers.extend(run_line(&mut world, line));
        }
        let _ = writeln!(out, "{commands}\n----");
        for entry in world.machine.audit().range(seen + 1..).map(|(_, entry)| entry) {
            // Omit evidence entries, which would dominate the output.
            let is_shown = entry.action != "evidence";
            if is_shown && !(entry.action == "grant" && entry.subject == "warm/eu") {
                let at = entry.at.log.0 / 1000;
                let _ = writeln!(
                    out,
                    "+{at}s {} {} by {}: {}",
                    entry.subject, entry.action, entry.actor, entry.detail
                );
            }
        }
        seen = world.machine.audit_head().end.seq;
        answers.iter().for_each(|answer| {
            let _ = writeln!(out, "{answer}");
        });
        let _ = writeln!(out);
    }
    out.trim_end().to_owned() + "\n"
}

/// Runs a command that changes only the time or the faults. Returns `false` for any other command.
fn run_environment_command(world: &mut World, words: &[&str]) -> bool {
    let region = |i: usize| RegionName::from(words[i]);
    match words[0] {
        "advance" => world.advance(Millis::secs(words[1].trim_end_matches('s').parse().unwrap())),
        "lose" => drop(world.lost_regions.insert(region(1), world.now)),
        "find" => drop(world.lost_regions.remove(&region(1))),
        "cut" => drop(world.cut_links.insert((region(1), region(2)), world.now)),
        "heal" => world.cut_links.clear(),
        "stop-worker" => world.workers.get_mut(&region(1)).unwrap().up = false,
        "start-worker" => world.workers.get_mut(&region(1)).unwrap().restart(),
        "clock" => drop(world.clock_offsets_ms.insert(region(1), words[2].parse().unwrap())),
        _ => return false,
    }
    true
}

fn describe_explanation(explained: MoveExplanation) -> String {
    let MoveExplanation { decision, command, time_until_allowed, .. } = explained;
    let advice = command.unwrap_or_else(|| match time_until_allowed {
        Some(span) => format!("nothing yet, {span} to wait"),
        None => format!("needs {}", comma_list(&decision.changes)),
    });
    format!("{:?} {}: {advice}", decision.choice, decision.kind)
}

fn run_line(world: &mut World, line: &str) -> Option<String> {
    let words: Vec<&str> = line.split_whitespace().collect();
    if run_environment_command(world, &words) {
        return None;
    }
    let promotion = || words[1].parse::<PromotionId>().unwrap();
    let reason = words.get(3..).unwrap_or_default().join(" ");
    let optional_reason = Some(reason.as_str()).filter(|text| !text.is_empty());
    let (user, command) = match words[0] {
        "status" => {
            let scope = world.scope();
            let token = scope.epoch().map(|epoch| epoch.token).unwrap_or_default();
            let holder = world.holder().map_or("nobody".to_owned(), |h| h.to_string());
            return Some(format!("{} {}, {holder} token={token}", scope.id, scope.phase));
        }
        "explain" => {
            let explained = explain(&world.machine, &warm(), &words[1].into(), None);
            return Some(
                explained.map_or_else(|refusal| refusal.to_string(), describe_explanation),
            );
        }
        kind @ ("switchover" | "failover" | "emergency") => {
            (words[2], promotion_request(kind.parse().unwrap(), words[1], optional_reason))
        }
        "approve" => (words[2], approve_command(promotion(), optional_reason)),
        "deny" => (words[2], Command::Deny(Deny { promotion: promotion(), reason })),
        "cancel" => (words[2], Command::Cancel(Cancel { promotion: promotion(), reason: None })),
        "pause" => {
            let span = Millis::mins(words[1].trim_end_matches('m').parse().unwrap());
            (words[2], Command::Pause(PauseScope { scope: warm(), reason, span }))
        }
        "resume" => (words[1], Command::Unpause(Unpause { scope: warm() })),
        other => panic!("no script command '{other}'"),
    };
    let answer = world.run_as_user(user, command);
    answer.err().map(|refusal| format!("refused {}: {refusal}", refusal.kind()))
}

fn check(name: &str) {
    let path = format!("{}/../../tests/scripts/{name}.txt", env!("CARGO_MANIFEST_DIR"));
    let script = std::fs::read_to_string(&path).unwrap();
    let got = run(&script);
    if std::env::var_os("CRYPTORUN_RECORD").is_some() {
        std::fs::write(&path, &got).unwrap();
    }
    let want = std::fs::read_to_string(&path).unwrap();
    assert!(got == want, "{name}: the recorded output differs; it is now:\n{got}");
}

#[test]
fn scripts_produce_their_recorded_output() {
    ["lease", "promotion", "approval", "partition"].into_iter().for_each(check);
}
