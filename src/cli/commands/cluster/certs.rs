//! `cluster certs`: shows the certificates that each process presents and the CAs that it trusts.
//!
//! Used between the steps of a CA rotation: a new CA may sign once all processes trust it, and an old CA may be removed
//! once none of its certificates is in use.

use crate::{CommandResult, Context, Exit, Failure};
use clap::Args;
use cryptorun_core::model::enrollment::GUEST_PREFIX;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::{CertificateSeen, Credentials, NodeCredentials, SessionStatus};
use cryptorun_view::render::table::Table;
use cryptorun_view::render::text::{NONE, format_time};
use cryptorun_view::terminal::TerminalInfo;
use serde::Serialize;
use std::collections::BTreeMap;

const OUTDATED_LIST_REMEDY: &str = "Install the CA's latest crl.pem there; if that lacks them too, first repeat: cryptorun pki revoke";

#[derive(Clone, Debug, Args)]
pub struct Certs {
    /// Exit 1 if a certificate expires within this time, is untrusted or has no revocation list, if new files
    /// failed to load, or if a process does not respond
    #[arg(long, value_name = "SPAN", value_parser = cryptorun_view::args::parse_span, num_args = 0..=1,
          default_missing_value = "7d")]
    check: Option<std::time::Duration>,
}

/// The TLS credentials of one node or worker, or the reason why they are unavailable.
#[derive(Clone, Debug, Serialize)]
struct ProcessCredentials {
    /// A description of the process, or its SPIFFE id.
    process: String,
    credentials: Option<Credentials>,
    cause: Option<String>,
}

/// Usage of one CA across the cluster.
#[derive(Clone, Debug, Default, Serialize)]
struct AuthorityUse {
    authority: String,
    name: String,
    until: Option<WallTime>,
    /// Number of processes that trust the CA.
    trusted_by: usize,
    /// Identities that any process has seen presenting a certificate from this CA.
    presented_by: Vec<String>,
}

/// The output of `cluster certs`.
#[derive(Clone, Debug, Serialize)]
struct CertReport {
    authorities: Vec<AuthorityUse>,
    processes: Vec<ProcessCredentials>,
    /// The number of revoked certificates that the cluster has replicated.
    replicated_revocations: u64,
    /// Problems that an operator must fix.
    findings: Vec<String>,
    /// Conditions that are safe, and do not fail `--check`.
    notes: Vec<String>,
}

pub async fn run(args: Certs, context: &mut Context) -> CommandResult {
    let processes = fetch_credentials(context).await?;
    let within = args.check.map_or(Millis(0), Millis::from);
    let report = build_report(processes, within);
    context.show(&report, |report, screen| format_report(report, &screen.terminal))?;
    let is_healthy = report.findings.is_empty();
    Ok(if args.check.is_some() && !is_healthy { Exit::CheckFailed } else { Exit::Done })
}

/// Returns the problems that `cluster certs` would list.
pub async fn findings(context: &Context) -> Result<Vec<String>, Failure> {
    Ok(build_report(fetch_credentials(context).await?, Millis::ZERO).findings)
}

/// Fetches the credentials of all nodes through one node, and those of each worker from its advertised address.
async fn fetch_credentials(context: &Context) -> Result<Vec<ProcessCredentials>, Failure> {
    let nodes: Vec<NodeCredentials> = context.client.get("/v1/cluster/certs").await?;
    let sessions: Vec<SessionStatus> = context.client.get("/v1/sessions").await?;
    let mut processes: Vec<ProcessCredentials> = nodes
        .into_iter()
        .map(|node| ProcessCredentials {
            process: format!("node {} in {}", node.node, node.region),
            credentials: node.credentials,
            cause: node.cause,
        })
        .collect();
    for session in sessions.into_iter().filter(|session| !session.barred) {
        let worker = context.client.at(&session.addresses.api);
        let (credentials, cause) = match worker.get::<Credentials>("/v1/certs").await {
            Ok(credentials) => (Some(credentials), None),
            Err(failure) => (None, Some(failure.to_string())),
        };
        let process = format!("worker {} in {}", session.session.worker, session.region);
        processes.push(ProcessCredentials { process, credentials, cause });
    }
    Ok(processes)
}

/// The latest certificate that an identity is known to present.
struct PresentedCert {
    seen_at: WallTime,
    authority: String,
    /// The CA that signed the certificate, which may be an intermediate one.
    issuer: String,
    expires_at: WallTime,
    /// True if the process reported the certificate itself; false if a peer saw it at the time `seen_at`.
    is_self_reported: bool,
}

fn build_report(processes: Vec<ProcessCredentials>, within: Millis) -> CertReport {
    let reported: Vec<&Credentials> =
        processes.iter().filter_map(|process| process.credentials.as_ref()).collect();
    let now = reported.iter().map(|one| one.wall).max().unwrap_or(WallTime(0));
    let ends_soon = |until: WallTime| Millis(until.0.saturating_sub(now.0)) <= within;
    let presented = latest_presented_certs(&reported, now);
    let authorities = authorities(&reported, &presented);
    let mut findings = Vec::new();
    for process in processes.iter().filter(|process| process.credentials.is_none()) {
        let cause = process.cause.as_deref().unwrap_or("no answer");
        findings.push(format!("{} does not respond: {cause}", process.process));
    }
    for one in &reported {
        if let Some(why) = &one.not_taken {
            findings.push(format!("{} still uses its old files: {why}", one.process));
        }
    }
    findings.extend(reported.iter().filter_map(|one| missing_crl_finding(one, &presented)));
    for (id, presents) in presented.iter().filter(|(_, presents)| ends_soon(presents.expires_at)) {
        findings.push(format!(
            "the certificate of {id} expires at {}",
            format_time(presents.expires_at)
        ));
    }
    for authority in authorities.values() {
        findings.extend(untrusted_ca_finding(authority, reported.len(), &presented));
        if let Some(until) = authority.until.filter(|until| ends_soon(*until)) {
            findings.push(format!("CA {} expires at {}", authority.authority, format_time(until)));
        }
    }
    let replicated_revocations =
        reported.iter().map(|one| one.replicated_revocations).max().unwrap_or(0);
    let mut notes = Vec::new();
    if let Some(outdated) = outdated_lists(&processes) {
        // A CA may drop expired certificates from its list, so a shorter list alone is no fault.
        let is_replicated = |one: &&Credentials| {
            one.unlisted == 0 || one.revoked.len() as u64 <= replicated_revocations
        };
        let (lines, effect) = match reported.iter().all(is_replicated) {
            true => (&mut notes, "They stay revoked"),
            false => {
                (&mut findings, "They are not replicated, so a restart would accept them again")
            }
        };
        lines.push(format!("{outdated}. {effect}. {OUTDATED_LIST_REMEDY}"));
    }
    let authorities = authorities.into_values().collect();
    CertReport { authorities, processes, replicated_revocations, findings, notes }
}

/// Names the processes whose lists lack certificates that they know to be revoked, if there are any.
fn outdated_lists(processes: &[ProcessCredentials]) -> Option<String> {
    let lacking: Vec<String> = processes
        .iter()
        .filter_map(|it| {
            let count = it.credentials.as_ref()?.unlisted;
            (count > 0).then(|| format!("{} ({count})", it.process))
        })
        .collect();
    (!lacking.is_empty()).then(|| {
        format!("revoked certificates are missing from the lists of {}", lacking.join(", "))
    })
}

fn latest_presented_certs(
    reported: &[&Credentials],
    now: WallTime,
) -> BTreeMap<String, PresentedCert> {
    let mut presented: BTreeMap<String, PresentedCert> = BTreeMap::new();
    // An invitation's certificate lasts a day and is never renewed.
    let is_guest =
        |id: &str| id.rsplit('/').next().is_some_and(|name| name.starts_with(GUEST_PREFIX));
    for peer in reported.iter().flat_map(|one| &one.peers).filter(|peer| !is_guest(&peer.id)) {
        let CertificateSeen { authority, issuer, until: expires_at, .. } = peer.certificate.clone();
        let seen = PresentedCert {
            seen_at: peer.at,
            authority,
            issuer,
            expires_at,
            is_self_reported: false,
        };
        match presented.get(&peer.id) {
            Some(newer) if newer.seen_at >= seen.seen_at => {}
            _ => drop(presented.insert(peer.id.clone(), seen)),
        }
    }
    for one in reported {
        let CertificateSeen { authority, issuer, until: expires_at, .. } = one.presents.clone();
        let own =
            PresentedCert { seen_at: now, authority, issuer, expires_at, is_self_reported: true };
        presented.insert(one.process.clone(), own);
    }
    presented
}

fn authorities(
    reported: &[&Credentials],
    presented: &BTreeMap<String, PresentedCert>,
) -> BTreeMap<String, AuthorityUse> {
    let mut authorities: BTreeMap<String, AuthorityUse> = BTreeMap::new();
    for root in reported.iter().flat_map(|one| &one.trusts) {
        let entry = authorities.entry(root.authority.clone()).or_default();
        entry.name = root.name.clone();
        entry.until = Some(root.until);
        entry.trusted_by += 1;
    }
    for (id, presents) in presented {
        let entry = authorities.entry(presents.authority.clone()).or_default();
        entry.presented_by.push(id.clone());
    }
    for (name, entry) in &mut authorities {
        entry.authority = name.clone();
    }
    authorities
}

/// Returns a description of the problem if a CA is in use but not trusted by all processes.
///
/// If no process trusts the CA, peers that were last seen with a certificate from that CA are ignored: they have a new
/// certificate by now, or are rejected.
fn untrusted_ca_finding(
    authority: &AuthorityUse,
    processes: usize,
    presented: &BTreeMap<String, PresentedCert>,
) -> Option<String> {
    let lacking = processes - authority.trusted_by;
    let by: Vec<&str> = authority
        .presented_by
        .iter()
        .filter(|id| {
            authority.trusted_by > 0
                || presented.get(*id).is_some_and(|presents| presents.is_self_reported)
        })
        .map(String::as_str)
        .collect();
    (lacking > 0 && !by.is_empty()).then(|| {
        format!(
            "CA {} is not trusted by {lacking} of {processes} processes, and {} presents a certificate from it",
            authority.authority,
            by.join(", ")
        )
    })
}

/// Returns a description of the problem if a process would accept revoked certificates because it lacks a CA's
/// revocation list.
fn missing_crl_finding(
    one: &Credentials,
    presented: &BTreeMap<String, PresentedCert>,
) -> Option<String> {
    if one.revocations.is_empty() {
        return Some(format!(
            "{} has no revocation list, so it accepts revoked certificates; set the CA's crl.pem as \
             tls.crl in its settings",
            one.process
        ));
    }
    // Some CAs issue revocation lists without a key id, so those lists cannot be matched to a CA.
    if one.revocations.iter().any(|list| list.authority == "-") {
        return None;
    }
    let has_list = |ca: &String| one.revocations.iter().any(|list| list.authority == *ca);
    let is_unchecked = |authority: &&str| {
        presented.values().any(|it| {
            it.authority == **authority && !has_list(&it.authority) && !has_list(&it.issuer)
        })
    };
    let trusted = one.trusts.iter().map(|root| root.authority.as_str());
    let without: Vec<&str> = trusted.filter(is_unchecked).collect();
    (!without.is_empty()).then(|| {
        format!(
            "{} has no revocation list of CA {}: add it to the file in tls.crl",
            one.process,
            without.join(", ")
        )
    })
}

fn format_report(report: &CertReport, terminal: &TerminalInfo) -> String {
    let reported = report.processes.iter().filter(|process| process.credentials.is_some()).count();
    let mut authorities =
        Table::new(&["AUTHORITY", "UNTIL", "TRUSTED BY", "PRESENTED BY"]).text_column("NAME");
    for one in &report.authorities {
        authorities.row(&[
            &one.authority,
            &one.until.map_or(NONE.to_owned(), format_time),
            &format!("{} of {reported}", one.trusted_by),
            &one.presented_by.len(),
            &one.name,
        ]);
    }
    let mut processes = Table::new(&["PROCESS", "PRESENTS", "OF", "UNTIL", "TRUSTS", "REVOKED"])
        .text_column("CAUSE");
    for one in &report.processes {
        let shown = |show: fn(&Credentials) -> String| {
            one.credentials.as_ref().map_or(NONE.to_owned(), show)
        };
        processes.row(&[
            &one.process,
            &shown(|c| c.presents.serial.chars().take(8).collect()),
            &shown(|c| c.presents.authority.clone()),
            &shown(|c| format_time(c.presents.until)),
            &shown(|c| {
                let keys: Vec<&str> = c.trusts.iter().map(|t| t.authority.as_str()).collect();
                keys.join(" ")
            }),
            &shown(|c| match c.revocations.is_empty() {
                true => "no list".to_owned(),
                false => c.revocations.iter().map(|list| list.revoked).sum::<u64>().to_string(),
            }),
            &one.cause.clone().unwrap_or_default(),
        ]);
    }
    let mut text = format!("{}\n{}", authorities.draw(terminal), processes.draw(terminal));
    if report.replicated_revocations > 0 {
        text.push_str(&format!("replicated revocations: {}\n", report.replicated_revocations));
    }
    for note in &report.notes {
        text.push_str(&format!("note: {note}\n"));
    }
    for finding in &report.findings {
        text.push_str(&format!("! {finding}\n"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::model::revocation::RevokedCertificate;
    use cryptorun_core::wire::{Presented, RevocationList, TrustedAuthority};

    const DAY: u64 = 86_400_000;

    fn certificate(authority: &str, until: u64) -> CertificateSeen {
        let (serial, authority) = ("01".to_owned(), authority.to_owned());
        CertificateSeen { serial, authority, until: WallTime(until), ..CertificateSeen::default() }
    }

    fn revocation_list(authority: &str) -> RevocationList {
        let (issued, next) = (WallTime(DAY), None);
        RevocationList { authority: authority.to_owned(), issued, next, revoked: 0 }
    }

    /// Builds a process with a certificate from the first CA in `trusts` and a revocation list for each CA.
    fn process(
        name: &str,
        trusts: &[&str],
        seen_peers: &[(&str, &str, u64)],
    ) -> ProcessCredentials {
        let root = |authority: &&str| TrustedAuthority {
            authority: (*authority).to_owned(),
            name: "trial".to_owned(),
            until: WallTime(900 * DAY),
        };
        let peer = |(id, authority, at): &(&str, &str, u64)| Presented {
            id: (*id).to_owned(),
            certificate: certificate(authority, 40 * DAY),
            at: WallTime(*at),
        };
        let credentials = Credentials {
            process: name.to_owned(),
            wall: WallTime(10 * DAY),
            presents: certificate(trusts[0], 30 * DAY),
            trusts: trusts.iter().map(root).collect(),
            revocations: trusts.iter().map(|authority| revocation_list(authority)).collect(),
            not_taken: None,
            expiries: Vec::new(),
            revoked: Default::default(),
            replicated_revocations: 0,
            unlisted: 0,
            peers: seen_peers.iter().map(peer).collect(),
        };
        ProcessCredentials { process: name.to_owned(), credentials: Some(credentials), cause: None }
    }

    fn findings(processes: Vec<ProcessCredentials>, within: u64) -> Vec<String> {
        build_report(processes, Millis(within)).findings
    }

    #[test]
    fn reports_ca_in_use_but_not_trusted_everywhere() {
        let both = || process("a", &["new", "old"], &[]);
        let one = || process("b", &["old"], &[]);
        let found = findings(vec![both(), one()], 0);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].contains("new is not trusted by 1 of 2") && found[0].contains(" a "));
        assert_eq!(findings(vec![both(), process("b", &["old", "new"], &[])], 0).len(), 0);
    }

    #[test]
    fn ignores_user_last_seen_with_a_retired_ca() {
        let seen_peers = |authority| vec![process("a", &["new"], &[("ben", authority, 5)])];
        assert_eq!(findings(seen_peers("old"), 0), Vec::<String>::new());
        // While process "b" trusts the old CA, the user ben may still use his old certificate, which process "a" would
        // reject.
        let mut some = seen_peers("old");
        some.push(process("b", &["new", "old"], &[]));
        assert_eq!(findings(some, 0).len(), 1);
    }

    #[test]
    fn ignores_the_short_lived_certificate_of_an_invitation() {
        let guest = "spiffe://cryptorun/cryptorun/prod/service/any/invitation-0a1b";
        let report = build_report(vec![process("a", &["new"], &[(guest, "new", 5)])], Millis(0));
        assert_eq!(report.authorities[0].presented_by, ["a"]);
    }

    #[test]
    fn uses_latest_certificate_and_reports_upcoming_expiry() {
        let seen_peers = [("ben", "old", 5), ("ben", "new", 6)];
        let drawn = build_report(vec![process("a", &["new"], &seen_peers)], Millis(0));
        let of = |name: &str| drawn.authorities.iter().find(|a| a.authority == name);
        assert!(of("old").is_none());
        assert_eq!(of("new").unwrap().presented_by, ["a", "ben"]);
        let ends = |days: u64| findings(vec![process("a", &["new"], &[])], days * DAY).len();
        assert_eq!((ends(19), ends(20)), (0, 1));
    }

    #[test]
    fn reports_missing_revocation_list_for_ca_in_use() {
        let with = |lists: &[&str]| {
            let mut process = process("a", &["new", "old", "unused"], &[("ben", "old", 5)]);
            let credentials = process.credentials.as_mut().unwrap();
            credentials.revocations =
                lists.iter().map(|authority| revocation_list(authority)).collect();
            findings(vec![process], 0)
        };
        assert_eq!(with(&["old", "new"]), Vec::<String>::new());
        assert!(with(&["new"])[0].contains("no revocation list of CA old:"));
        assert!(with(&[])[0].contains("tls.crl in its settings"));
    }

    #[test]
    fn outdated_list_is_a_problem_only_if_the_revocation_is_not_replicated() {
        let report = |unlisted, replicated| {
            let mut behind = process("b", &["new"], &[]);
            let credentials = behind.credentials.as_mut().unwrap();
            let (issuer, serial) = ("0a".to_owned(), "07".to_owned());
            credentials.revoked.insert(RevokedCertificate { issuer, serial });
            (credentials.unlisted, credentials.replicated_revocations) = (unlisted, replicated);
            build_report(vec![process("a", &["new"], &[]), behind], Millis(0))
        };
        let counts = |report: CertReport| (report.notes.len(), report.findings.len());
        assert_eq!(
            [report(0, 1), report(1, 1), report(1, 0)].map(counts),
            [(0, 0), (1, 0), (0, 1)]
        );
        let CertReport { notes, replicated_revocations, .. } = report(1, 1);
        assert!(notes[0].contains("the lists of b (1). They stay revoked"), "{notes:?}");
        assert_eq!(replicated_revocations, 1);
    }

    #[test]
    fn reports_unresponsive_process_and_failed_reload() {
        let mut stuck = process("a", &["new"], &[]);
        if let Some(credentials) = &mut stuck.credentials {
            credentials.not_taken = Some("key.pem is another's".to_owned());
        }
        let cause = Some("cut off".to_owned());
        let silent = ProcessCredentials { process: "b".to_owned(), credentials: None, cause };
        let found = findings(vec![stuck, silent], 0);
        assert_eq!(found.len(), 2, "{found:?}");
    }
}
