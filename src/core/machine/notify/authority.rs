//! The notices that tell the team who has acted, and what keeps users from approving.

use crate::machine::Machine;
use crate::machine::roster::tls_keys::{AUDIT_FIRST_KEY, AUDIT_UNLISTED_KEY};
use crate::machine::roster::worker_keys::AUDIT_UNLISTED;
use crate::model::audit::AuditEntry;
use crate::model::data_act::{self, BY_HOLDER};
use crate::model::notify::{Audience, NOTICE_AGE_MAX, Notice, NoticeEvent, NoticeKey};
use crate::model::statement::LostSignatures;
use crate::model::tls_key::{RecordedCertificate, describe_expiry};

pub(super) fn authority_notices(machine: &Machine) -> Vec<Notice> {
    let now = machine.now();
    let entries = machine.audit().values().rev();
    let recent = entries.take_while(|it| now.log.since(it.at.log) < NOTICE_AGE_MAX);
    let mut found: Vec<Notice> = recent.filter_map(audited_notice).collect();
    found.extend(machine.lost_signatures().map(lost_signatures_notice));
    found.extend(renewal_notice(machine));
    found
}

/// Returns the notice about a user's change of stored history, or about a key that is new or not listed.
fn audited_notice(entry: &AuditEntry) -> Option<Notice> {
    let AuditEntry { seq, at, action, subject, detail, .. } = entry;
    let (event, text) = match action.as_str() {
        AUDIT_UNLISTED => (
            NoticeEvent::UnlistedWorker,
            format!("the worker {subject} was refused, because the roster lacks its key {detail}"),
        ),
        AUDIT_UNLISTED_KEY => (
            NoticeEvent::UnknownKey,
            format!(
                "a certificate of {subject} was refused, because the roster lacks its {detail}"
            ),
        ),
        AUDIT_FIRST_KEY => (
            NoticeEvent::UnknownKey,
            format!("{subject} has connected for the first time, and is now bound to the {detail}"),
        ),
        _ if detail.starts_with(&format!("by {BY_HOLDER}: ")) => return None,
        other => {
            (NoticeEvent::DataChanged, format!("{subject}: {} {detail}", data_act::noun(other)?))
        }
    };
    let key = NoticeKey::new(format_args!("{subject}/{seq}"), event, at.log);
    let scope = subject.parse().ok().filter(|_| event == NoticeEvent::DataChanged);
    Some(Notice { scope, ..Notice::new(key, *at, text) })
}

/// Returns the notice that a request has lost signatures. It does not page, because the request's own alert is still open.
fn lost_signatures_notice(lost: &LostSignatures) -> Notice {
    let LostSignatures { request, at, .. } = lost;
    let key = NoticeKey::new(request, NoticeEvent::SignAgain, at.log);
    Notice {
        command: Some(format!("cryptorun replication approve {request}")),
        audience: Audience::AllLevels,
        ..Notice::new(key, *at, lost.to_string()).with_alert(format!("{request}/sign-again"))
    }
}

/// Returns one notice about all certificates that are due. It is sent again when another becomes due.
fn renewal_notice(machine: &Machine) -> Option<Notice> {
    let now = machine.now();
    let due = machine.due_certificates(now.wall);
    let records = machine.certificates().iter().filter(|it| due.contains(&&it.certificate));
    let began = |it: &RecordedCertificate| it.certificate.renew_from.max(it.recorded.wall);
    let latest = records.max_by_key(|it| began(it))?;
    let key =
        NoticeKey::new(&latest.certificate.user, NoticeEvent::RenewalDue, latest.recorded.log);
    let text =
        format!("{}; see docs/runbooks/renew-certificates.md", describe_expiry(&due, now.wall));
    Some(Notice::new(key, now.earlier(now.wall.since(began(latest))), text))
}
