//! Moves the facts that earlier releases kept in texts, keys and special numbers into today's fields.

use crate::model::diagnosis::IncidentCause;
use crate::model::refusal::{Operation, Problem};
use serde::Deserialize;
use serde_json::{Map, Value, json};

/// The first cluster version with signed approvals.
pub(super) const SIGNING_FROM: u64 = 5;

/// Brings one struct up to date. A struct that is already up to date stays as it is.
pub(super) fn upgrade(layout: &str, fields: &mut Map<String, Value>) {
    let text = |field: &str| fields.get(field).and_then(Value::as_str).unwrap_or_default();
    let (field, value) = match layout {
        "ScopeReport" => return upgrade_report(fields),
        "Cluster" if !fields.contains_key("awaits_new_keys") => {
            let version = fields.get("version").and_then(Value::as_u64);
            fields.insert(
                "awaits_roster".to_owned(),
                json!(version.is_some_and(|it| it < SIGNING_FROM)),
            );
            ("awaits_new_keys", json!(true))
        }
        "Scope" => match fields.get("kept_until").and_then(Value::as_u64) {
            Some(u64::MAX) => ("kept_until", json!("next_run")),
            Some(time) => ("kept_until", json!({ "time": time })),
            None => return,
        },
        "Promotion" if text("requester") == "controller" => match drill_of(text("reason")) {
            Some((rule, _)) => ("drill", json!(rule)),
            None => return,
        },
        "Difference" if !fields.contains_key("change") => (
            "change",
            json!(format!("{} was {}, and is now {}", text("field"), text("bound"), text("now"))),
        ),
        "OpenIncident"
            if fields.get("cause").is_some_and(|it| IncidentCause::deserialize(it).is_err()) =>
        {
            ("cause", json!(IncidentCause::Unknown))
        }
        // A refusal changed nothing, so a repeated request needs only to learn that it was refused.
        "Answer" if fields.get("Err") == Some(&Value::Null) => {
            ("Err", json!(Operation::Repeat.refuse(Problem::RefusedBeforeUpgrade)))
        }
        _ => return,
    };
    fields.insert(field.to_owned(), value);
}

/// Returns the rule change and the time in the reason of a drill's promotion.
pub(super) fn drill_of(reason: &str) -> Option<(&str, &str)> {
    reason.strip_prefix("drill ")?.split_once(" of ")
}

/// Converts the map `checks`, whose keys are `NAME` or `NAME: CAUSE`, or a word with values.
fn upgrade_report(fields: &mut Map<String, Value>) {
    let Some(Value::Object(checks)) = fields.remove("checks") else { return };
    let (mut results, mut past, mut uncovered, mut pairs) =
        (Map::new(), Map::new(), Vec::new(), Vec::new());
    for (key, verdict) in &checks {
        let (name, cause) = key.split_once(": ").unwrap_or((key, ""));
        let words: Vec<&str> = name.split(' ').collect();
        let number =
            |at: usize| words.get(at).and_then(|it| it.parse::<u64>().ok()).unwrap_or_default();
        let time = |at: usize| Some(number(at)).filter(|it| *it > 0);
        let mut set = |field: &str, value: Value| drop(fields.insert(field.to_owned(), value));
        match words[..] {
            ["escalated"] => set("is_escalated", json!(true)),
            ["excluded"] => set("is_excluded", json!(true)),
            ["resumed"] => set("has_resumed", json!(true)),
            ["program"] => set("program_failure", json!(cause)),
            ["job"] => set("job", json!(if verdict == "yes" { "granted" } else { "due" })),
            ["job", "result", "skipped"] => set("job_result", json!("skipped")),
            ["job", "result", _] => set("job_result", json!({ "exited": number(2) })),
            ["validated", _] => {
                set(
                    "validation",
                    json!({ "validation_round_number": number(1), "is_current": verdict == "yes" }),
                );
            }
            ["cached", "under", token] => {
                set("cache_token", json!(token.parse::<crate::types::token::Token>().ok()))
            }
            ["backup", _, ..] => set(
                "backup",
                json!({ "at": time(1), "verified_at": time(2), "damaged_files": number(3) }),
            ),
            ["newer", _, ..] => set(
                "newer_history",
                json!({ "versions": number(1), "trades": number(2), "newest": number(3), "is_fork": number(4) > 0 }),
            ),
            ["pairs", venue, ..] => {
                pairs.push(json!({ "venue": venue, "fresh": number(2), "all": number(3), "stale_since": time(4) }));
            }
            ["covers", symbol] if verdict != "yes" => uncovered.push(symbol),
            ["past", check] if is_check(check) => drop(past.insert(check.to_owned(), json!(cause))),
            [check] if is_check(check) => {
                let result = match verdict.as_str() {
                    Some("yes") => json!("pass"),
                    Some("no") => json!({ "fail": cause }),
                    _ => json!({ "inconclusive": cause }),
                };
                results.insert(check.to_owned(), result);
            }
            _ => {}
        }
    }
    let converted = [
        ("results", json!(results)),
        ("past_failures", json!(past)),
        ("uncovered_symbols", json!(uncovered)),
        ("fresh_pairs", json!(pairs)),
    ];
    fields.extend(converted.map(|(field, value)| (field.to_owned(), value)));
}

fn is_check(name: &str) -> bool {
    crate::model::checks::Check::ALL.iter().any(|check| check.as_str() == name)
}
