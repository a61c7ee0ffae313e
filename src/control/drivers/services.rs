//! Builds the requests for PagerDuty's Events API v2, Opsgenie's Alert API and Slack's incoming webhooks.
//!
//! PagerDuty and Opsgenie keep one alert per key. A paging notice opens the alert, and a resolving notice
//! closes it. A test and a target's own removal open an alert of the lowest priority.
//! Other notices are not sent to these two services, because each would open an alert that is never closed.

use cryptorun_core::model::notify::{Driver, NoticeEvent, Notify, Way};
use cryptorun_core::model::severity::Severity;
use cryptorun_core::types::name::Name;
use cryptorun_core::wire::NoticeSent;
use serde_json::{Value, json};

// The length limits that PagerDuty and Opsgenie impose, in characters.
const PAGERDUTY_SUMMARY_MAX: usize = 1024;
const PAGERDUTY_KEY_MAX: usize = 255;
const OPSGENIE_MESSAGE_MAX: usize = 130;
const OPSGENIE_DESCRIPTION_MAX: usize = 15_000;
/// The character limit for each of a Slack message's three parts, because Slack splits a message of more than 4,000
/// characters.
const SLACK_PART_MAX: usize = 1_200;

pub(super) struct ServiceRequest {
    pub url: String,
    pub authorization: Option<String>,
    pub body: Value,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum AlertAction {
    Page,
    /// Opens an alert of the lowest priority, which no notice resolves.
    Inform,
    Resolve,
}

/// Returns a notice with the key that one driver needs.
///
/// Opsgenie's aliases belong to the whole account, so a second team would not get an alert that the first has open.
pub(crate) fn for_driver(notice: &NoticeSent, name: &Name, notify: &Notify) -> NoticeSent {
    let is_opsgenie = |it: &Driver| matches!(it.way, Way::Opsgenie { .. });
    let shares_aliases = notify.drivers.get(name).is_some_and(is_opsgenie)
        && notify.drivers.values().filter(|it| is_opsgenie(it)).count() > 1;
    let key = &notice.pager_key;
    let pager_key = if shares_aliases { format!("{key}.{name}") } else { key.clone() };
    NoticeSent { pager_key, ..notice.clone() }
}

pub(super) fn pagerduty(
    url: &str,
    routing_key: &str,
    notice: &NoticeSent,
) -> Option<ServiceRequest> {
    let alert_action = alert_action(notice)?;
    let mut body = json!({
        "routing_key": routing_key,
        "event_action": if alert_action == AlertAction::Resolve { "resolve" } else { "trigger" },
        "dedup_key": alert_key(notice),
        "payload": {
            "summary": shortened(&notice.text, PAGERDUTY_SUMMARY_MAX),
            "source": notice.cluster,
            "severity": if alert_action == AlertAction::Page { "critical" } else { "info" },
            "timestamp": notice.at.to_string(),
            "component": notice.subject,
            "class": notice.event,
            "custom_details": details(notice),
        },
    });
    if let Some(link) = &notice.link {
        body["links"] = json!([{ "href": link, "text": "Review and approve" }]);
    }
    Some(ServiceRequest { url: url.to_owned(), authorization: None, body })
}

pub(super) fn opsgenie(url: &str, api_key: &str, notice: &NoticeSent) -> Option<ServiceRequest> {
    let (alert_action, alias) = (alert_action(notice)?, alert_key(notice));
    let (url, body) = match alert_action {
        AlertAction::Resolve => (
            format!("{}/{alias}/close?identifierType=alias", url.trim_end_matches('/')),
            json!({ "source": "cryptorun", "note": notice.text }),
        ),
        AlertAction::Page | AlertAction::Inform => {
            // The link comes first, so that a long text cannot cut it off.
            let lines = [notice.link.clone(), Some(notice.text.clone()), notice.command.clone()];
            let description = lines.into_iter().flatten().collect::<Vec<_>>().join("\n");
            let body = json!({
                "message": shortened(&format!("{}: {}", notice.cluster, notice.text), OPSGENIE_MESSAGE_MAX),
                "alias": alias,
                "description": shortened(&description, OPSGENIE_DESCRIPTION_MAX),
                "priority": if alert_action == AlertAction::Page { "P1" } else { "P5" },
                "source": "cryptorun",
                "entity": notice.subject,
                "details": details(notice),
            });
            (url.to_owned(), body)
        }
    };
    Some(ServiceRequest { url, authorization: Some(format!("GenieKey {api_key}")), body })
}

pub(super) fn slack(url: &str, notice: &NoticeSent) -> ServiceRequest {
    // Escape Slack's markup. Otherwise, text that a user typed could mention a channel or disguise a link.
    let escaped = |text: &str| {
        shortened(text, SLACK_PART_MAX)
            .replace('&', "&amp;")
            .replace('<', "&lt;")
            .replace('>', "&gt;")
    };
    let mut text = format!("{}: {}", notice.cluster, escaped(&notice.text));
    text.extend(notice.loss.as_deref().map(|loss| format!("\nPossible loss: {}", escaped(loss))));
    text.extend(notice.command.as_deref().map(|command| format!("\nRun: {}", escaped(command))));
    let mut body = json!({ "text": text, "mrkdwn": false });
    if let Some(link) = &notice.link {
        body["text"] = format!("{text}\nApprove: {}", escaped(link)).into();
        // Slack would otherwise fetch the page for a preview.
        body["unfurl_links"] = false.into();
        body["unfurl_media"] = false.into();
    }
    ServiceRequest { url: url.to_owned(), authorization: None, body }
}

fn alert_action(notice: &NoticeSent) -> Option<AlertAction> {
    match notice.severity {
        _ if notice.resolves => Some(AlertAction::Resolve),
        Severity::Page => Some(AlertAction::Page),
        _ => [NoticeEvent::Test, NoticeEvent::Removed]
            .iter()
            .any(|it| notice.event == it.as_str())
            .then_some(AlertAction::Inform),
    }
}

/// Returns a key that is safe in a URL's path.
fn alert_key(notice: &NoticeSent) -> String {
    let key = format!("cryptorun.{}.{}", notice.cluster, notice.pager_key);
    let safe = |c: char| if c.is_ascii_alphanumeric() || "._-".contains(c) { c } else { '_' };
    key.chars().map(safe).take(PAGERDUTY_KEY_MAX).collect()
}

fn details(notice: &NoticeSent) -> Value {
    let all = [
        ("scope", &notice.scope),
        ("loss", &notice.loss),
        ("command", &notice.command),
        ("link", &notice.link),
    ];
    all.into_iter().filter_map(|(key, value)| Some((key, value.clone()?))).collect()
}

fn shortened(text: &str, characters: usize) -> String {
    match text.chars().count() > characters {
        true => text.chars().take(characters - 1).chain(['…']).collect(),
        false => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drivers::tests::notice;

    fn paging_notice() -> NoticeSent {
        NoticeSent {
            severity: Severity::Page,
            pager_key: "app/a b".to_owned(),
            ..notice("incident")
        }
    }

    fn resolving_notice() -> NoticeSent {
        NoticeSent { resolves: true, urgent: false, severity: Severity::Info, ..paging_notice() }
    }

    #[test]
    fn pagerduty_resolves_the_key_that_it_triggered() {
        let [opened, closed] = [paging_notice(), resolving_notice()]
            .map(|it| pagerduty("u", "key", &it).unwrap().body);
        assert_eq!(opened["event_action"], "trigger");
        assert_eq!(closed["event_action"], "resolve");
        assert_eq!(opened["routing_key"], "key");
        assert_eq!(opened["dedup_key"], closed["dedup_key"]);
        assert_eq!(opened["payload"]["severity"], "critical");
        assert_eq!(opened["payload"]["source"], "prod");
    }

    #[test]
    fn opsgenie_closes_the_alias_that_it_created_and_keeps_its_limit() {
        let long = NoticeSent { text: "é".repeat(500), ..paging_notice() };
        let opened = opsgenie("https://o/v2/alerts", "key", &long).unwrap();
        assert_eq!(opened.body["message"].as_str().unwrap().chars().count(), 130);
        assert_eq!(opened.authorization.as_deref(), Some("GenieKey key"));
        assert_eq!(opened.body["alias"], "cryptorun.prod.app_a_b");
        let closed = opsgenie("https://o/v2/alerts/", "key", &resolving_notice()).unwrap();
        assert_eq!(
            closed.url,
            "https://o/v2/alerts/cryptorun.prod.app_a_b/close?identifierType=alias"
        );
    }

    #[test]
    fn pagers_get_no_notice_that_nothing_would_resolve() {
        let approved = NoticeSent { severity: Severity::Info, ..notice("approved") };
        assert!(pagerduty("u", "k", &approved).is_none());
        assert!(opsgenie("u", "k", &approved).is_none());
    }

    #[test]
    fn every_service_shows_the_link_if_there_is_one() {
        let link = "https://approve.example.org/approve/0f";
        let bodies = |notice: &NoticeSent| {
            [pagerduty("u", "k", notice), opsgenie("u", "k", notice), Some(slack("u", notice))]
                .map(|request| request.unwrap().body)
        };
        let text = "long ".repeat(5_000);
        let [pagerduty, opsgenie, slack] =
            bodies(&NoticeSent { link: Some(link.to_owned()), text, ..paging_notice() });
        assert_eq!(pagerduty["links"][0]["href"], link);
        assert!(opsgenie["description"].as_str().unwrap().starts_with(link));
        assert!(slack["text"].as_str().unwrap().ends_with(&format!("\nApprove: {link}")));
        for body in bodies(&paging_notice()) {
            assert!(!body.to_string().contains("link"), "{body}");
        }
    }

    #[test]
    fn slack_shows_the_command_and_escapes_user_text() {
        let sent =
            slack("u", &NoticeSent { text: "<!channel> & co".to_owned(), ..paging_notice() });
        let expected = "prod: &lt;!channel&gt; &amp; co\nPossible loss: 0\nRun: cryptorun replication approve P-3";
        assert_eq!(sent.body["text"], expected);
    }
}
