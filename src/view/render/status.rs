//! Renders `status`: the incidents first, then the table of scopes, and the symptoms on request.

use super::incident;
use super::table::{Cell, Table, Tone, colourize};
use super::text::{NONE, format_time, list, one_line, or_none};
use crate::terminal::TerminalInfo;
use cryptorun_core::controller::incident::ActiveIncident;
use cryptorun_core::machine::diagnose::{Class, Diagnosis};
use cryptorun_core::model::application::{NOT_TRACKED, PROGRAM_CHECK};
use cryptorun_core::model::diagnosis::IncidentCause;
use cryptorun_core::model::scope::{Phase, SinkRole, Tier};
use cryptorun_core::model::severity::Severity;
use cryptorun_core::model::slo::{Level, Objective};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::{Consistency, ForkStatus, ReadAt, ScopeStatus, SinkStatus, Status};
use std::collections::BTreeSet;

/// The label of a value that misses its target but has not reached the warning level.
pub const OFF_TARGET: &str = "off target";

/// Renders all scopes, or the columns of one region.
pub fn status(status: &Status, only: Option<&RegionName>, terminal: &TerminalInfo) -> String {
    let mut text = format_read_header(&status.at);
    text.push_str(&match status.incidents.is_empty() {
        true => health_summary(status, terminal),
        false => incident::summary(status, terminal),
    });
    text.push('\n');
    if status.scopes.is_empty() {
        text.push_str("no scope matches\n");
        return text;
    }
    let table = match only {
        None => overview(&status.scopes),
        Some(region) => region_table(&status.scopes, region),
    };
    text.push_str(&table.draw(terminal));
    text.push_str(&notes(status));
    text
}

/// Renders the symptoms behind the incidents. If there are several symptoms, shows only their number, unless `all` is
/// set.
pub fn symptoms(status: &Status, all: bool, terminal: &TerminalInfo) -> String {
    match visible_diagnoses(status).count() {
        _ if status.incidents.is_empty() => String::new(),
        count if count > 1 && !all => format!("\n{count} symptoms: cryptorun status --symptoms\n"),
        0 if !all => String::new(),
        _ => format!("\n{}", health_summary(status, terminal)),
    }
}

/// Renders the header line: the cluster's Raft state, and the source, consistency and age of the read.
pub fn format_read_header(at: &ReadAt) -> String {
    let leader = match &at.leader {
        Some(region) => format!("leader {region}"),
        None => "no leader".to_owned(),
    };
    let how = match at.consistency {
        Consistency::Linearizable => "",
        Consistency::Lease => " by its lease",
        Consistency::Stale => " alone, unconfirmed",
    };
    format!(
        "{} · {leader} · term {} · index {} · {}/{} voters · read {}, {}.{} s old, via {}{how}\n",
        at.cluster,
        at.term,
        at.index,
        at.voters_up,
        at.voters,
        format_time(at.wall),
        at.age.0 / 1000,
        at.age.0 % 1000 / 100,
        at.via,
    )
}

/// Renders the current problems and the operator's next steps.
fn health_summary(status: &Status, terminal: &TerminalInfo) -> String {
    let mut issues: Vec<String> =
        visible_diagnoses(status).map(|found| diagnosis(found, status.at.wall, terminal)).collect();
    if let Some(targets) = join_phrases(missed_targets(status)) {
        issues.push(colourize(&targets, Tone::Warn, terminal));
    }
    if issues.is_empty() {
        issues.extend(status.incidents.iter().map(|it| it.headline.clone()));
    }
    let is_all_clear = issues.is_empty();
    let mut todo = status.todo.iter();
    // `status.todo` can be empty despite problems: it has no step for a missed service level target.
    let otherwise = match status.incidents.first() {
        Some(incident) => incident.action.split("; ").next().unwrap_or_default(),
        None if is_healthy(status) => "nothing to do",
        None => "for details: cryptorun slo",
    };
    let first = todo.next().map_or(otherwise, String::as_str);
    let mut lines = if is_all_clear { vec![summary_without_warnings(status)] } else { issues };
    lines[0].push_str(&format!(" · YOU: {first}"));
    lines.extend(todo.map(|line| format!("YOU: {line}")));
    lines.join("\n") + "\n"
}

/// Says whether all copies are within their targets, given that none has a warning.
pub fn summary_without_warnings(status: &Status) -> String {
    let misses_target =
        |scope: &&ScopeStatus| scope.regions.values().any(|it| !is_within_target(scope, it));
    let scopes: Vec<_> = status.scopes.iter().filter(misses_target).map(|it| &it.scope).collect();
    match scopes.is_empty() {
        true => "all within target".to_owned(),
        false => format!("no warning, but {OFF_TARGET}: {}", list(&scopes)),
    }
}

fn is_within_target(scope: &ScopeStatus, sink: &SinkStatus) -> bool {
    let age = sink.age.zip(Objective::of_data_age(scope.scope.tier));
    age.is_none_or(|(age, objective)| objective.thresholds().is_within_target(age.0))
        && sink.pairs.iter().all(|it| it.is_within_target())
}

fn level_label(scope: &ScopeStatus, sink: &SinkStatus) -> String {
    match sink.level {
        Level::Ok if !is_within_target(scope, sink) => OFF_TARGET.to_owned(),
        level => level.to_string(),
    }
}

/// Returns the diagnoses to display. Most are shown only once confirmed, but the loss of a region or holder is shown as
/// soon as it is suspected.
pub fn visible_diagnoses(status: &Status) -> impl Iterator<Item = &Diagnosis> {
    status.diagnoses.iter().filter(|found| found.is_shown())
}

/// Renders a diagnosis in one line.
pub fn diagnosis(found: &Diagnosis, now: WallTime, terminal: &TerminalInfo) -> String {
    let Cell { text, tone } = title(found);
    format!("{} {}", colourize(&text, tone, terminal), describe_diagnosis_evidence(found, now))
}

/// Names a diagnosis, such as `LOST us-east-1`.
pub fn title(found: &Diagnosis) -> Cell {
    let label = match &found.class {
        Class::RegionLost { region } if found.severity == Severity::Info => {
            format!("down {region}")
        }
        Class::RegionLost { region } if found.confirmed => format!("LOST {region}"),
        Class::RegionLost { region } => format!("silent {region}"),
        Class::HolderLost { scope, region } => format!("HOLDER LOST {scope} in {region}"),
        Class::IsolatedSelf => "isolated_self: this node has no quorum".to_owned(),
        Class::LinkCut { a, b, .. } => format!("link_cut {a} ⇹ {b}"),
        other => other.to_string(),
    };
    let tone = match found.severity {
        Severity::Page if found.confirmed => Tone::Bad,
        Severity::Page | Severity::Ticket => Tone::Warn,
        Severity::Info => Tone::Plain,
    };
    Cell::toned(label, tone)
}

/// Describes when a diagnosed problem began and the observations that support the diagnosis.
pub fn describe_diagnosis_evidence(found: &Diagnosis, now: WallTime) -> String {
    let mut why = vec![found.lasting.to_string()];
    why.extend(found.evidence.iter().map(ToString::to_string));
    why.extend(found.doubt.iter().map(|why| format!("needs an operator: {why}")));
    let relay = match &found.class {
        Class::LinkCut { relayed_via: Some(region), .. } => format!(", relayed via {region}"),
        _ => String::new(),
    };
    let when = match found.class {
        // A start time is not meaningful for flapping.
        Class::Flapping { .. } => String::new(),
        _ => format!("since {} ", format_time(now - found.lasting)),
    };
    format!("{when}({}){relay}", one_line(&why.join("; ")))
}

/// Returns a phrase for each scope, copy or credential that misses its service level target.
pub fn missed_targets(status: &Status) -> Vec<String> {
    missed_targets_except(status, &[])
}

/// Returns the phrases of [`missed_targets`] that these incidents do not explain.
pub fn missed_targets_except(status: &Status, incidents: &[ActiveIncident]) -> Vec<String> {
    let is_faulty =
        |region: &RegionName| incidents.iter().any(|it| it.region.as_ref() == Some(region));
    let mut missed = Vec::new();
    let is_explained = |scope| incidents.iter().any(|it| it.scopes.contains(scope));
    for scope in status.scopes.iter().filter(|it| !is_explained(&it.scope)) {
        match &scope.phase {
            Phase::Vacant if scope.job => {}
            Phase::Vacant => missed.push(format!("{} is vacant", scope.scope)),
            Phase::Degraded { why } => missed.push(format!("{} is degraded: {why}", scope.scope)),
            Phase::Active | Phase::Draining | Phase::Sealing => {}
        }
        for (region, sink) in
            scope.regions.iter().filter(|(region, s)| s.level != Level::Ok && !is_faulty(region))
        {
            let (name, level) = (&scope.scope, sink.level);
            missed.push(match sink.reported {
                _ if name.is_application() => {
                    format!("{name} in {region}: {}", describe_candidate(sink))
                }
                None => format!("{name} in {region} {}", copy_status_cell(scope, sink).text),
                Some(_) => {
                    let (age, note) = (or_none(sink.age), missing_feeds_note(sink));
                    format!("{name} in {region} {age} {level}{note}")
                }
            });
        }
    }
    let is_of_nodes =
        |it: &ActiveIncident| it.region.is_some() || it.symptoms.contains(&Class::IsolatedSelf);
    if status.at.voters_up < status.at.voters && !incidents.iter().any(is_of_nodes) {
        missed.push(format!("{} of {} voters respond", status.at.voters_up, status.at.voters));
    }
    if !status.expiring.is_empty() {
        missed.push("certificate renewal is due".to_owned());
    }
    missed.extend(status.universe_problems.iter().map(|line| one_line(line)));
    missed
}

fn join_phrases(phrases: Vec<String>) -> Option<String> {
    (!phrases.is_empty()).then(|| phrases.join("; "))
}

/// Returns whether nothing needs attention; `--check` exits 1 otherwise.
pub fn is_healthy(status: &Status) -> bool {
    problems(status).is_empty()
}

/// Returns a line for each thing that needs attention.
pub fn problems(status: &Status) -> Vec<String> {
    [outages(status), risks(status)].concat()
}

/// Returns a line for each problem that affects the cluster's work now.
pub fn outages(status: &Status) -> Vec<String> {
    let serious = visible_diagnoses(status).filter(|found| found.severity != Severity::Info);
    let lines = serious.map(|found| diagnosis(found, status.at.wall, &TerminalInfo::default()));
    let pages =
        undiagnosed(status, |it| !is_risk(it) && it.severity == Severity::Page && it.confirmed);
    lines.chain(pages).chain(join_phrases(missed_targets(status))).collect()
}

/// Returns a line for each problem that does no harm yet, and that waiting does not end.
pub fn risks(status: &Status) -> Vec<String> {
    undiagnosed(status, |it| is_risk(it) && it.severity != Severity::Info).collect()
}

fn is_risk(incident: &ActiveIncident) -> bool {
    use IncidentCause::{BackupAtRisk, DiskFilling, NoPager};
    matches!(incident.cause, DiskFilling | BackupAtRisk | NoPager)
}

fn undiagnosed(
    status: &Status,
    is_wanted: fn(&ActiveIncident) -> bool,
) -> impl Iterator<Item = String> {
    let wanted = status.incidents.iter().filter(move |it| it.symptoms.is_empty() && is_wanted(it));
    wanted.map(|it| format!("{}: {}", it.headline, it.effect))
}

fn overview(scopes: &[ScopeStatus]) -> Table {
    let regions: BTreeSet<&RegionName> = scopes.iter().flat_map(|s| s.regions.keys()).collect();
    let mut table = Table::new(&["SCOPE", "MODE", "PHASE", "HOLDER", "EPOCH", "LEASE"]);
    for region in &regions {
        table = table.column(region);
    }
    table = table.text_column("NEXT");
    for scope in scopes {
        let mut row = vec![
            scope.scope.to_string().into(),
            mode(scope).into(),
            phase(scope),
            or_none(scope.holder.as_ref()).into(),
            scope.token.epoch.to_string().into(),
            or_none(scope.lease).into(),
        ];
        let cell = |it: &SinkStatus| copy_status_cell(scope, it);
        row.extend(
            regions.iter().map(|region| scope.regions.get(*region).map_or(NONE.into(), cell)),
        );
        row.push(next_holder_text(scope).into());
        table.push(row);
    }
    table
}

fn region_table(scopes: &[ScopeStatus], region: &RegionName) -> Table {
    let mut table = Table::new(&[
        "SCOPE", "REGION", "ROLE", "STATE", "AGE", "BEHIND", "POSITION", "REPORTED", "FENCED",
        "MODE", "PHASE", "HOLDER", "EPOCH", "LEASE",
    ]);
    for scope in scopes {
        let Some(sink) = scope.regions.get(region) else { continue };
        let is_application = scope.scope.is_application();
        let tracked =
            |value: String| Cell::from(if is_application { NOT_TRACKED.to_owned() } else { value });
        table.row(&[
            &scope.scope,
            &region,
            &if is_application { describe_candidate(sink) } else { sink.role.to_string() },
            &Cell::toned(level_label(scope, sink), tone(sink.level)),
            &tracked(or_none(sink.age)),
            &tracked(or_none(sink.behind.as_ref())),
            &tracked(sink.end.to_string()),
            &sink.reported.map_or(NONE.to_owned(), |age| format!("{age} ago")),
            &sink.fenced,
            &mode(scope),
            &phase(scope),
            &or_none(scope.holder.as_ref()),
            &scope.token.epoch,
            &or_none(scope.lease),
        ]);
    }
    table
}

pub fn tone(level: Level) -> Tone {
    match level {
        Level::Ok => Tone::Plain,
        Level::Warn => Tone::Warn,
        Level::Crit => Tone::Bad,
    }
}

/// Returns a suffix about the pairs for which a copy gets no trades or no proof. The copy's age alone would hide them.
fn missing_feeds_note(sink: &SinkStatus) -> String {
    let is_partly_fresh = sink.pairs.iter().any(|it| it.fresh > 0);
    let stale = sink.pairs.iter().filter(|it| !it.is_within_target() && is_partly_fresh);
    let stale =
        stale.map(|it| format!(", {} of {} {} pairs are stale", it.stale(), it.all, it.venue));
    let unfed =
        (!sink.uncovered.is_empty()).then(|| format!(", no feed of {}", sink.uncovered.join(", ")));
    stale.chain(unfed).collect()
}

/// Describes a region's copy of a scope.
pub fn copy_status_cell(scope: &ScopeStatus, sink: &SinkStatus) -> Cell {
    let text = match sink.role {
        _ if scope.scope.is_application() => describe_candidate(sink),
        _ if sink.reported.is_none() => format!("no report {}", sink.level),
        SinkRole::Primary if sink.level == Level::Ok => "primary".to_owned(),
        SinkRole::Primary => format!("primary {}", sink.level),
        // A hot scope's records are heartbeats, whose age is not the lag of its trades.
        SinkRole::Replica if scope.scope.tier == Tier::Hot && sink.level == Level::Ok => {
            "standby".to_owned()
        }
        SinkRole::Replica => format!("{} {}", or_none(sink.age), level_label(scope, sink)),
        SinkRole::CatchingUp | SinkRole::Fenced | SinkRole::Rejoining => {
            format!("{} {} {}", sink.role, or_none(sink.age), level_label(scope, sink))
        }
    };
    Cell::toned(text, tone(sink.level))
}

/// Describes the state of the program that holds or waits for an application scope in a region, such as "running" or
/// "standby".
fn describe_candidate(sink: &SinkStatus) -> String {
    let is_failing = sink.checks.iter().any(|it| it.check == PROGRAM_CHECK);
    let text = match (sink.reported, sink.role) {
        (None, _) => "absent",
        _ if is_failing => "restarting",
        _ if sink.level != Level::Ok => "silent",
        (_, SinkRole::Primary) => "running",
        _ => "standby",
    };
    text.to_owned()
}

pub fn mode(scope: &ScopeStatus) -> String {
    match &scope.pause {
        Some(_) => format!("{}, paused", scope.mode),
        None => scope.mode.to_string(),
    }
}

pub fn phase(scope: &ScopeStatus) -> Cell {
    let tone = match scope.phase {
        Phase::Vacant if scope.job => return "idle".into(),
        Phase::Vacant | Phase::Degraded { .. } => Tone::Bad,
        Phase::Active | Phase::Draining | Phase::Sealing => Tone::Plain,
    };
    Cell::toned(&scope.phase, tone)
}

pub fn next_holder_text(scope: &ScopeStatus) -> String {
    if let Some(id) = scope.moving {
        return format!("{id} is moving it");
    }
    if let (Some(home), true) = (&scope.residency, scope.next.iter().all(|c| !c.ready)) {
        return format!("cannot move: data stays in {home}");
    }
    let candidates: Vec<String> = scope
        .next
        .iter()
        .map(|c| match (&c.why, c.ready) {
            (_, true) => format!("{} ready", c.region),
            (Some(why), false) => format!("{}: {why}", c.region),
            (None, false) => format!("{} not ready", c.region),
        })
        .collect();
    match candidates.is_empty() {
        true => NONE.to_owned(),
        false => candidates.join(" · "),
    }
}

/// Renders the notes below the table: paused failovers, sinks that are not yet fenced off from the old holder, forks,
/// backups, drills and open requests.
fn notes(status: &Status) -> String {
    let mut text = String::new();
    for scope in &status.scopes {
        let name = &scope.scope;
        if let Some(pause) = &scope.pause {
            let (owner, until, reason) =
                (&pause.owner, format_time(pause.until_wall), &pause.reason);
            text.push_str(&format!("paused {name} by {owner} until {until}: {reason}\n"));
        }
        if let Some(run) = &scope.last_run {
            let [start, success] =
                [run.started_at, run.succeeded_at].map(|at| or_none(at.map(format_time)));
            let outcome = run.outcome();
            text.push_str(&format!(
                "job {name}: the last run {outcome}; last start {start}, last success {success}\n"
            ));
        }
        if !scope.unsealed.is_empty() {
            let sinks = list(&scope.unsealed);
            text.push_str(&format!("unsealed {name}: {sinks}, sealed on first contact\n"));
        }
        for ForkStatus { fork, region, .. } in &scope.forks {
            text.push_str(&format!("fork {} of {} rows kept in {region}\n", fork.name, fork.rows));
        }
    }
    text.extend(super::readiness::readiness_lines(status).into_iter().map(|line| line + "\n"));
    if !status.open.is_empty() {
        text.push_str(&format!("open: {}\n", list(&status.open)));
    }
    if !text.is_empty() {
        text.insert(0, '\n');
    }
    text
}
