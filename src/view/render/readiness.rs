//! Says when recovery was last rehearsed: each scope's last backup and last drill.

use super::table::{Cell, Tone};
use super::text::{format_age, list, one_line};
use cryptorun_core::model::backup_state::BackupState;
use cryptorun_core::model::drill::{DrillResult, DrillStatus};
use cryptorun_core::model::scope::Tier;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::{ScopeStatus, Status};
use std::collections::BTreeMap;

/// Returns one line for each backup that is some scope's best.
pub fn backups(status: &Status) -> Vec<Cell> {
    let (now, mut backups) = (status.at.wall, BTreeMap::<_, Vec<_>>::new());
    if status.scopes.iter().any(|it| !it.backups.is_empty()) {
        for scope in
            status.scopes.iter().filter(|it| [Tier::Warm, Tier::Cold].contains(&it.scope.tier))
        {
            backups.entry(describe_backup(scope, now)).or_default().push(&scope.scope);
        }
    }
    let line = |((text, needs_attention), scopes)| {
        Cell::toned(format!("backup of {}: {text}", list(scopes)), tone(needs_attention))
    };
    backups.into_iter().map(line).collect()
}

pub fn drills(status: &Status) -> Vec<Cell> {
    let line = |it: &DrillStatus| {
        let has_failed = it.last.as_ref().is_some_and(|it| it.result == DrillResult::Failed);
        Cell::toned(describe_drill(it, status.at.wall), tone(has_failed))
    };
    status.scopes.iter().filter_map(|it| it.drill.as_ref()).map(line).collect()
}

pub fn readiness_lines(status: &Status) -> Vec<String> {
    backups(status).into_iter().chain(drills(status)).map(|it| it.text).collect()
}

fn tone(needs_attention: bool) -> Tone {
    if needs_attention { Tone::Warn } else { Tone::Plain }
}

/// Also returns whether the backup needs attention.
fn describe_backup(scope: &ScopeStatus, now: WallTime) -> (String, bool) {
    let best = scope.backups.iter().max_by_key(|(_, it)| (!it.needs_attention(now), it.at));
    let Some((
        region,
        state @ BackupState { at: Some(at), verified_at, damaged_files, tried_at, .. },
    )) = best
    else {
        return ("NONE".to_owned(), true);
    };
    let ago = |at: &WallTime| format_age(now.since(*at));
    let verified = match (verified_at, damaged_files) {
        (None, _) => "not verified".to_owned(),
        (Some(at), 0) => format!("verified {} ago, intact", ago(at)),
        (Some(at), count) => format!("verified {} ago, DAMAGED files: {count}", ago(at)),
    };
    let overdue = if state.needs_attention(now) && *damaged_files == 0 { ", OVERDUE" } else { "" };
    let tried =
        tried_at.map(|it| format!("; restored on trial {} ago", ago(&it))).unwrap_or_default();
    (
        format!("taken {} ago in {region}{overdue}; {verified}{tried}", ago(at)),
        state.needs_attention(now),
    )
}

fn describe_drill(drill: &DrillStatus, now: WallTime) -> String {
    let last = drill.last.as_ref().map_or("none has run yet".to_owned(), |it| {
        format!("{} ago {}", format_age(now.since(it.ended.wall)), one_line(&it.verdict()))
    });
    let next =
        if drill.running { "one is running".to_owned() } else { format!("next at {}", drill.due) };
    format!("drill of {} ({}): {last}; {next}", drill.plan.scope, drill.rule)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;
    use cryptorun_core::types::time::Millis;

    #[test]
    fn fresh_backup_of_one_scope_does_not_hide_another() {
        let mut status = fixtures::status();
        assert!(readiness_lines(&status).is_empty());
        let taken = |days| {
            let at = Some(status.at.wall - Millis::days(days));
            BackupState { at, verified_at: at, ..Default::default() }
        };
        let (fresh, old) = (taken(1), taken(90));
        let shared = status.scopes.iter_mut().filter(|it| it.residency.is_none());
        shared.for_each(|it| {
            it.backups =
                [("us-east-1".into(), fresh.clone()), ("eu-west-1".into(), old.clone())].into()
        });
        let lines = readiness_lines(&status);
        assert_eq!(lines[0], "backup of warm/eu: NONE");
        assert!(
            lines[1].ends_with("taken 24 h ago in us-east-1; verified 24 h ago, intact"),
            "{lines:?}"
        );
        let resident = status.scopes.iter_mut().find(|it| it.residency.is_some()).unwrap();
        resident.backups = [("eu-west-1".into(), old)].into();
        let lines = readiness_lines(&status).join("\n");
        assert!(lines.contains("warm/eu: taken 90 days ago in eu-west-1, OVERDUE"), "{lines}");
    }
}
