//! Renders audit entries, promotion reports and verification results as text.

use crate::commands::audit::file::DamagedLine;
use crate::commands::audit::{
    ActorHistory, ApprovalsVerdict, ExportProof, FileVerdict, PhaseDuration, PromotionAudit,
    RosterSpan, Unproven, WeakEntry,
};
use cryptorun_core::model::audit::sentence::parse_conditions;
use cryptorun_core::model::audit::{AuditEntry, Proof as ShortProof};
use cryptorun_core::model::statement::{AUDIT_SIGNED, split_audit_detail};
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::{AuditPage, PromotionStatus};
use cryptorun_platform::identity::SpiffeId;
use cryptorun_view::render::promotion::{actual_loss, state, step};
use cryptorun_view::render::table::{Cell, Table, Tone};
use cryptorun_view::render::text::{format_measured_ms, format_time, list, one_line};
use cryptorun_view::terminal::TerminalInfo;
use std::fmt::Display;

/// Renders a page of audit entries and the end of the audit log's hash chain.
pub fn page(page: &AuditPage, terminal: &TerminalInfo) -> String {
    if page.entries.is_empty() {
        return format!("no entries here; the chain holds {}\n", page.end.seq);
    }
    let mut text = entries(&page.entries, format_time, terminal);
    text.push_str(&format!("chain ends at {}, {}\n", page.end.seq, page.end.hash.short()));
    text
}

fn entries<'e>(
    entries: impl IntoIterator<Item = &'e AuditEntry>,
    format_at: fn(WallTime) -> String,
    terminal: &TerminalInfo,
) -> String {
    let mut table = Table::new(&["SEQ", "AT", "WHO", "ACTION", "SUBJECT"]).text_column("DETAIL");
    for entry in entries {
        let tone = if entry.action == "refused" { Tone::Warn } else { Tone::Plain };
        table.row(&[
            &entry.seq,
            &format_at(entry.at.wall),
            &entry.actor,
            &Cell::toned(&entry.action, tone),
            &entry.subject,
            &short_detail(entry),
        ]);
    }
    table.draw(terminal)
}

/// Returns an entry's detail, or a summary if it is too long for a table cell. JSON output has it in full.
fn short_detail(entry: &AuditEntry) -> String {
    let summary = match entry.action.as_str() {
        "evidence" => Some(format!("{} conditions", parse_conditions(&entry.detail).count())),
        AUDIT_SIGNED => split_audit_detail(&entry.detail).and_then(|(statement, signature)| {
            let key = signature.claimed_key().ok()?.fingerprint();
            Some(format!("\"{}\" with the key {key}", statement.action()))
        }),
        _ => None,
    };
    summary.unwrap_or_else(|| entry.detail.clone())
}

/// Renders the output of `audit who`.
pub fn actor_history(history: &ActorHistory, terminal: &TerminalInfo) -> String {
    let mut text = match history.entries.is_empty() {
        true => String::new(),
        false => entries(&history.entries, format_time, terminal),
    };
    let (who, count) = (&history.who, history.entries.len());
    let counts = match (count, history.refused) {
        (0, _) => "nothing".to_owned(),
        (1, 0) => "1 entry".to_owned(),
        (1, _) => "1 entry, refused".to_owned(),
        (n, 0) => format!("{n} entries"),
        (n, refused) => format!("{n} entries, {refused} of them refused"),
    };
    let since = history.since.map(|time| format!(" since {time}")).unwrap_or_default();
    let until = history.until.map(|time| format!(" until {time}")).unwrap_or_default();
    text.push_str(&format!(
        "{who}{since}{until}: {counts} · searched entries {} to {}, ending with {}\n",
        history.first,
        history.end.seq,
        history.end.hash.short()
    ));
    text
}

/// Renders the output of `audit report`.
pub fn report(report: &PromotionAudit, terminal: &TerminalInfo) -> String {
    let mut text = heading(report);
    text.push('\n');
    text.push_str(&entries(&report.entries, |at| at.to_string(), terminal));
    text.push('\n');
    append_evidence(&mut text, &report.entries);
    if !report.phases.is_empty() {
        let format_phase =
            |p: &PhaseDuration| format!("{} after {}", p.until, format_measured_ms(p.took.0));
        let phases: Vec<String> = report.phases.iter().map(format_phase).collect();
        append_field(&mut text, "phases", phases.join(" · "));
    }
    match &report.record {
        Some(status) => append_record_details(&mut text, status),
        None => text.push_str(
            "  its record is no longer kept, and the audit log lacks verdicts, individual steps and the \
             final loss\n",
        ),
    }
    text.push_str(&format!(
        "{}\nsearched entries {} to {}, ending with {}\n",
        format_outcome(report),
        report.first,
        report.end.seq,
        report.end.hash.short()
    ));
    text
}

/// Appends the conditions recorded when the promotion was requested and when it was fully approved.
fn append_evidence(text: &mut String, entries: &[AuditEntry]) {
    for pair in entries.windows(2) {
        let [before, entry] = pair else { continue };
        if entry.action == "evidence" {
            let did = if before.action == "approve" { "approved" } else { "asked" };
            text.push_str(&format!("evidence when {} {did}, {}\n", before.actor, entry.at.wall));
            parse_conditions(&entry.detail)
                .for_each(|line| text.push_str(&format!("  {}\n", one_line(line))));
            text.push('\n');
        }
    }
}

fn heading(report: &PromotionAudit) -> String {
    let id = report.promotion;
    let Some(asked) = &report.asked else {
        return format!("{id}: the entry of its request is not available\n");
    };
    let mut text = format!("{id} {} {} {} → {}\n", asked.kind, asked.scope, asked.from, asked.to);
    if let (Some(who), Some(at)) = (&report.requester, report.opened) {
        append_field(&mut text, "asked by", format!("{who}, {}: {}", at.wall, asked.reason));
    }
    append_field(&mut text, "plan", &asked.plan);
    append_field(&mut text, "loss", format!("{}, the approved maximum", asked.loss));
    append_field(&mut text, "evidence", &asked.evidence);
    if let Some(PromotionStatus { promotion: p, .. }) = &report.record {
        for (name, verdict) in &p.bound.verdicts {
            append_field(&mut text, "bound", format!("{name} {verdict}"));
        }
    }
    text
}

/// Appends the steps and measurements, which are in the promotion's record but not in the audit log.
fn append_record_details(text: &mut String, status: &PromotionStatus) {
    let p = &status.promotion;
    for record in &p.steps {
        let started = record.started.map(|at| at.wall.to_string()).unwrap_or_default();
        text.push_str(&format!("  {started:<26}{}\n", step(record)));
    }
    if !p.unsealed.is_empty() {
        append_field(text, "unsealed", list(&p.unsealed));
    }
    append_field(text, "loss", p.loss.describe(p.scope.tier));
    if let Some(lost) = actual_loss(p) {
        append_field(text, "lost", lost);
    }
    if let Some(ms) = p.measured.write_pause_ms {
        append_field(text, "pause", format!("{} without writes", format_measured_ms(ms)));
    }
    if let Some(ms) = p.measured.move_ms {
        append_field(text, "moved in", format_measured_ms(ms));
    }
}

fn format_outcome(report: &PromotionAudit) -> String {
    match (&report.record, &report.outcome, &report.why) {
        (Some(status), ..) => state(&status.promotion),
        (None, Some(outcome), Some(why)) => {
            format!("{} {outcome}: {}", report.promotion, one_line(why))
        }
        _ => format!("{} is still open at the end of these entries", report.promotion),
    }
}

fn append_field(text: &mut String, name: &str, value: impl Display) {
    text.push_str(&format!("  {name:<10}{}\n", one_line(&value.to_string())));
}

/// Renders the output of `audit verify FILE`.
pub fn format_file_verdict(verdict: &FileVerdict) -> String {
    let file = verdict.file.display();
    let approvals_text = verdict.approvals.as_ref().map(approvals).unwrap_or_default();
    let mut text = match (&verdict.damage, &verdict.of) {
        (Some(damage), _) => damage_report(&verdict.file.display(), damage),
        // A script or a reader may look no further than the word "ok".
        (None, Some(_)) if verdict.approvals.iter().any(|it| !it.failures.is_empty()) => {
            return format!("{file} has an intact hash chain, but:\n") + &approvals_text;
        }
        (None, Some(of)) => format!(
            "{file} ok: {} entries, {} to {}, of {} ({}), taken {} · ends with {}\n",
            verdict.checked,
            of.first(),
            of.last.seq,
            one_line(&of.cluster),
            of.id,
            of.taken,
            of.last.hash
        ),
        (None, None) => String::new(),
    };
    let last = verdict.of.as_ref().map_or(0, |of| of.last.seq);
    match (verdict.head, verdict.head_at) {
        (Some(head), Some(at)) if at == last => {
            text.push_str(&format!("its last entry is the head {}\n", head.short()));
        }
        (Some(head), Some(at)) => text.push_str(&format!(
            "entries up to {at} are covered by the head {}; later ones are not\n",
            head.short()
        )),
        (Some(head), None) => text.push_str(&format!("NO VALID ENTRY HAS THE HEAD {head}\n")),
        (None, _) if verdict.damage.is_none() => text.push_str(
            "the file is consistent; to prove that it is this cluster's, pass --head with the hash from \
             `cryptorun audit verify`\n",
        ),
        (None, _) => {}
    }
    text + &approvals_text
}

/// Renders the part of `audit verify` that concerns signed approvals.
pub fn approvals(verdict: &ApprovalsVerdict) -> String {
    let ApprovalsVerdict { signatures, rule_changes, moves, .. } = verdict;
    let RosterSpan { entries, before, last } = verdict.roster;
    let mut lines = Vec::new();
    for Unproven { entry, why } in &verdict.failures {
        let place = entry.map(|seq| format!(" at entry {seq}")).unwrap_or_default();
        lines.push(format!("APPROVALS NOT PROVEN{place}: {why}"));
    }
    if lines.is_empty() {
        let since = verdict.began_at.map(|seq| format!(" since entry {seq}")).unwrap_or_default();
        lines.push(match last {
            0 => "no approval is signed: the roster began after these entries".to_owned(),
            _ => format!(
                "approvals ok{since} · signatures: {signatures}, rule changes: {rule_changes}, moves: {moves} · under \
                 roster entries {} to {last} of {entries}",
                before.max(1)
            ),
        });
    }
    match (verdict.first_hash, verdict.trusted) {
        (Some(first), None) => lines.push(format!(
            "the roster begins with {first}, which was not compared; pass --roster with a hash from its users"
        )),
        (Some(_), Some(trusted)) if verdict.failures.is_empty() => {
            lines.push(format!("the roster contains the trusted entry {}", trusted.short()));
        }
        _ => {}
    }
    for WeakEntry { number, basis, change, signed_by } in &verdict.without_quorum {
        let signers = if signed_by.is_empty() { "no user".to_owned() } else { list(signed_by) };
        lines.push(format!(
            "note: roster entry {number} has no quorum ({basis}): {change}; signed by {signers}"
        ));
    }
    lines.extend(verdict.by_one_user.iter().map(|act| format!("note: {act}")));
    if !verdict.unchecked.is_empty() {
        let seqs = list(&verdict.unchecked);
        lines.push(format!(
            "NOT CHECKED, because signatures may precede this range: entries {seqs}"
        ));
    }
    lines.iter().map(|line| one_line(line) + "\n").collect()
}

fn damage_report(file: &impl Display, damage: &DamagedLine) -> String {
    let DamagedLine { entry, line, expected, found } = damage;
    let at = entry.map_or(format!("line {line}"), |seq| format!("entry {seq} (line {line})"));
    let mut text = format!("{file} IS DAMAGED at {at}\n");
    append_field(&mut text, "expected", expected);
    append_field(&mut text, "found", found);
    text
}

/// Renders the result of `audit prove` for a proof signed by a node.
pub fn short_proof(
    proof: &ShortProof,
    signer: Option<&SpiffeId>,
    problem: Option<&str>,
    terminal: &TerminalInfo,
) -> String {
    let mut text = entries([&proof.entry], |at| at.to_string(), terminal);
    let (seq, under) = (proof.entry.seq, &proof.under.checkpoint);
    text.push_str(&match (problem, signer) {
        (None, Some(by)) => format!(
            "proven: entry {seq} is among the {} that {} of {} signed on {}\n",
            under.end.seq, by.id, by.region, under.at
        ),
        (why, _) => format!("NOT PROVEN: {}\n", why.unwrap_or("it has no signature")),
    });
    text
}

/// Renders the result of `audit prove` for an export.
pub fn proof(proof: &ExportProof, terminal: &TerminalInfo) -> String {
    let (seq, file, head) = (proof.seq, proof.file.display(), proof.head);
    let mut text = match (&proof.entry, &proof.damage) {
        (_, Some(damage)) => damage_report(&file, damage),
        (Some(entry), None) => entries([entry], |at| at.to_string(), terminal),
        (None, None) => String::new(),
    };
    text.push_str(&match (&proof.entry, proof.head_at) {
        (Some(_), Some(at)) => match at.seq - seq {
            0 => format!("proven: entry {seq} is the head {}\n", head.short()),
            1 => format!("proven: entry {seq} and the one after it lead to the head {head}\n"),
            n => format!("proven: entry {seq} and the {n} after it lead to the head {head}\n"),
        },
        (None, Some(at)) => {
            format!("NOT PROVEN: the head is entry {}, and entry {seq} comes after it\n", at.seq)
        }
        (Some(_), None) => {
            format!("NOT PROVEN: no chain leads from entry {seq} to the head {head}\n")
        }
        (None, None) => format!("NOT PROVEN: {file} holds no entry {seq} up to its end\n"),
    });
    text
}
