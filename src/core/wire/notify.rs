//! API types for notifications: the payload sent to drivers, and the delivery status.

use super::ReadAt;
use crate::model::audit::Signed;
use crate::model::config::{Cluster, ClusterId};
use crate::model::notify::{EscalationLevel, Lead, Notice, NoticeEvent, NoticeKey, Receipt};
use crate::model::severity::Severity;
use crate::types::text::one_line;
use crate::types::time::{Millis, WallTime};
use serde::{Deserialize, Serialize};

/// The body sent to a webhook or command. A repeated `id` is a retry of the same notice.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NoticeSent {
    /// The notice's id, such as `P-3/asked/61200`.
    pub id: String,
    pub cluster: String,
    pub cluster_id: ClusterId,
    /// The event: `asked`, `approved`, `expiring`, `ended`, `isolated`, `still_isolated`,
    /// `long_pause`, `test`, `alone`, `leads`, `moving`, `overdue`, `incident`, `resolved`, `recovery`,
    /// `roster_changed`, `data_changed`, `unlisted_worker`, `sign_again`, `renewal_due`, `removed`.
    pub event: String,
    /// The subject: a promotion such as `P-3`, a region or a scope.
    pub subject: String,
    /// The affected scope, such as `warm/global`, if there is one.
    pub scope: Option<String>,
    pub at: WallTime,
    /// Whether the notice pages an operator. An approval request that results from an incident does not page again.
    pub urgent: bool,
    /// A one-sentence summary, which chat tools display.
    pub text: String,
    pub loss: Option<String>,
    /// The command to run.
    pub command: Option<String>,
    /// The address at which an approver can approve the request with a passkey, if the roster names an approval page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<String>,
    /// The time at which the notice expires.
    pub until: Option<WallTime>,
    /// The alert that the notice opens, updates or resolves. All notices of one incident share an alert.
    #[serde(default)]
    pub alert: String,
    /// The key under which PagerDuty and Opsgenie get the notice. Each call for a new action has its own.
    #[serde(default)]
    pub pager_key: String,
    /// Whether the notice resolves `alert`.
    #[serde(default)]
    pub resolves: bool,
    /// `page`, `ticket` or `info`, as in the alerting rules.
    pub severity: Severity,
    /// The scope's current writer, to which traffic drivers redirect clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leads: Option<Lead>,
    /// A signed audit checkpoint. Stored outside the cluster, it proves later that earlier entries are unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audit: Option<Signed>,
}

impl NoticeSent {
    /// Builds the payload for a notice, without an audit checkpoint.
    pub fn of(notice: &Notice, cluster: &Cluster) -> Self {
        let severity = match notice.key.event {
            _ if notice.urgent => Severity::Page,
            NoticeEvent::LongPause => Severity::Ticket,
            _ => Severity::Info,
        };
        Self {
            id: notice.key.to_string(),
            cluster: cluster.config.name.clone(),
            cluster_id: cluster.id,
            alert: notice.alert.to_string(),
            pager_key: notice.pager_key.to_string(),
            resolves: notice.resolves,
            severity,
            event: notice.key.event.to_string(),
            subject: notice.key.subject.to_string(),
            scope: notice.scope.as_ref().map(ToString::to_string),
            at: notice.at.wall,
            urgent: notice.urgent,
            // A user's reason must not add a line that looks like the cluster's.
            text: one_line(&notice.summary),
            loss: notice.loss.clone(),
            command: notice.command.clone(),
            link: notice.link.clone(),
            until: notice.until,
            leads: notice.new_writer.clone(),
            audit: None,
        }
    }
}

/// `GET /v1/notify`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NotifyStatus {
    /// Metadata of the read.
    pub at: ReadAt,
    pub drivers: Vec<DriverStatus>,
    /// The escalation levels. The first is notified immediately.
    pub ladder: Vec<EscalationLevel>,
    /// Pending deliveries.
    pub due: Vec<CallDue>,
    /// Recent deliveries, newest first.
    pub receipts: Vec<Receipt>,
}

/// A driver and its latest result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DriverStatus {
    pub name: String,
    /// The delivery method, such as `webhook`, `alertmanager` or `command`.
    pub way: String,
    /// The host or program, without credentials.
    pub to: String,
    /// The result of the driver's latest delivery, if it is still retained.
    pub last: Option<Receipt>,
}

/// A pending delivery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CallDue {
    pub notice: NoticeKey,
    /// A one-sentence summary.
    pub text: String,
    pub driver: String,
    /// The time since the event.
    pub lasting: Millis,
    /// The cause of the last failure.
    pub failed: Option<String>,
}

/// `POST /v1/notify/test`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NotifyTestRequest {
    /// Tests only this driver.
    #[serde(default)]
    pub driver: Option<String>,
}

/// The result of testing one driver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DriverTried {
    pub driver: String,
    /// The delivery method, such as `webhook`, `alertmanager` or `command`.
    pub way: String,
    /// How long the test delivery took.
    pub took: Millis,
    /// The cause of the failure, with the regions of the nodes that failed.
    pub failed: Option<String>,
    /// The regions whose nodes delivered the test notice.
    #[serde(default)]
    pub delivered_by: Vec<crate::types::region::RegionName>,
}
