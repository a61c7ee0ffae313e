//! Converts notices to alerts for Alertmanager's API v2.
//!
//! Each active condition, such as a pending approval or an isolated region, is one alert. Alertmanager loses alerts on
//! restart, so they are resent every minute. An alert that is not resent expires after a few minutes.
//!
//! A resolved alert gets an end time well in the past. If Alertmanager's clock is behind, it would see the current time
//! as a future end, and keep the alert until the latest end that it has received.

use cryptorun_core::model::rules::RuleId;
use cryptorun_core::model::severity::Severity;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::NoticeSent;
use serde::Serialize;
use std::collections::BTreeMap;

/// An alert that is not resent expires after this long. Prometheus uses four minutes.
const ALERT_TTL: Millis = Millis::mins(5);
/// How far Alertmanager's clock may lag behind this node's.
const MAX_CLOCK_LAG: Millis = Millis::mins(5);

type Labels = BTreeMap<&'static str, String>;

#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Alert {
    labels: Labels,
    annotations: BTreeMap<&'static str, String>,
    starts_at: String,
    ends_at: String,
}

/// Returns the alerts to send for a new notice. Returns none if the notice only changes an alert's text, because the
/// next periodic resend carries the new text.
pub(super) fn alerts_for_notice(notice: &NoticeSent, now: WallTime) -> Vec<Alert> {
    match notice.event.as_str() {
        "approved" => Vec::new(),
        "resolved" => {
            let page = NoticeSent { event: "incident".to_owned(), ..notice.clone() };
            vec![resolved_alert(&page, now)]
        }
        "ended" => {
            let asked = NoticeSent { event: "asked".to_owned(), urgent: true, ..notice.clone() };
            let failure = notice.urgent.then(|| firing_alert(notice, now));
            std::iter::once(resolved_alert(&asked, now)).chain(failure).collect()
        }
        _ => vec![firing_alert(notice, now)],
    }
}

/// Returns the active and the resolved alerts to repeat, without duplicates.
pub(super) fn alerts_to_repeat(
    active: &[NoticeSent],
    ended: &[NoticeSent],
    now: WallTime,
) -> Vec<Alert> {
    let ended = ended.iter().map(|notice| resolved_alert(notice, now));
    // Active alerts come last, so that an alert that fired again overrides its resolution.
    let all = ended.chain(active.iter().map(|notice| firing_alert(notice, now)));
    let by_labels: BTreeMap<Labels, Alert> = all.map(|it| (it.labels.clone(), it)).collect();
    by_labels.into_values().collect()
}

fn firing_alert(notice: &NoticeSent, now: WallTime) -> Alert {
    alert(notice, notice.at, now + ALERT_TTL)
}

fn resolved_alert(notice: &NoticeSent, now: WallTime) -> Alert {
    let end = now - MAX_CLOCK_LAG;
    alert(notice, notice.at.min(end), end) // Alertmanager rejects an alert that ends before it starts.
}

/// Returns the alert's name and severity, which identify the alert together with its subject. The severities are those
/// of the Prometheus rules.
fn name_and_severity(notice: &NoticeSent) -> (&'static str, &'static str) {
    let (page, ticket, info) =
        (Severity::Page.as_str(), Severity::Ticket.as_str(), Severity::Info.as_str());
    match notice.event.as_str() {
        "incident" => ("CryptorunIncident", page),
        "asked" | "expiring" if notice.subject.parse::<RuleId>().is_ok() => {
            ("CryptorunRuleWaitsForPeople", if notice.urgent { page } else { info })
        }
        // A non-urgent approval request gets a low severity, because the incident that caused the request already pages
        // an operator.
        "asked" if !notice.urgent => ("CryptorunWaitsForPeople", info),
        "asked" | "expiring" => ("CryptorunWaitsForPeople", page),
        "ended" => ("CryptorunWentWrong", page),
        "isolated" if !notice.urgent => ("CryptorunRegionCutOff", info),
        "isolated" => ("CryptorunRegionCutOff", page),
        "still_isolated" => ("CryptorunRegionCutOffForLong", page),
        "overdue" => ("CryptorunPromotionOverdue", page),
        "alone" => ("CryptorunMovedAlone", page),
        "recovery" => ("CryptorunRecoveryWaits", page),
        "roster_changed" if notice.urgent => ("CryptorunRosterChanged", page),
        "roster_changed" => ("CryptorunRosterChanged", info),
        "data_changed" => ("CryptorunDataChanged", info),
        "unlisted_worker" => ("CryptorunUnlistedWorker", ticket),
        "sign_again" => ("CryptorunSignAgain", ticket),
        "unknown_key" => ("CryptorunUnknownKey", ticket),
        "renewal_due" => ("CryptorunApproverRenewalDue", ticket),
        "removed" => ("CryptorunTargetRemoved", ticket),
        "long_pause" => ("CryptorunPausedForLong", ticket),
        _ => ("CryptorunNotifyTest", info),
    }
}

fn alert(notice: &NoticeSent, from: WallTime, until: WallTime) -> Alert {
    let (name, severity) = name_and_severity(notice);
    let labels = [
        ("alertname", Some(name.to_owned())),
        ("cluster", Some(notice.cluster.clone())),
        ("subject", Some(notice.subject.clone())),
        ("scope", notice.scope.clone().filter(|_| notice.event != "incident")),
        ("severity", Some(severity.to_owned())),
    ];
    let annotations = [
        ("summary", Some(notice.text.clone())),
        ("loss", notice.loss.clone()),
        ("command", notice.command.clone()),
        ("link", notice.link.clone()),
        ("id", Some(notice.id.clone())),
    ];
    let if_set = |(key, value): (&'static str, Option<String>)| Some((key, value?));
    Alert {
        labels: labels.into_iter().filter_map(if_set).collect(),
        annotations: annotations.into_iter().filter_map(if_set).collect(),
        starts_at: from.to_string(),
        ends_at: until.to_string(),
    }
}
