//! Notifying people: what is sent to whoever notifies them, and how that stands.

use super::ReadAt;
use crate::audit::Signed;
use crate::config::ClusterId;
use crate::notify::{EscalationLevel, Notice, NoticeKey, Receipt};
use crate::time::{Millis, WallTime};
use crate::traffic::Lead;
use serde::{Deserialize, Serialize};

/// What a webhook or a command is sent. The same `id` again is the same news: it was not known whether
/// the first had been taken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NoticeSent {
    /// `P-3/asked/61200`.
    pub id: String,
    /// The cluster's name.
    pub cluster: String,
    /// Its id.
    pub cluster_id: ClusterId,
    /// What happened: `asked`, `approved`, `expiring`, `ended`, `isolated`, `still_isolated`,
    /// `long_pause`, `test`, `alone`, `leads`, `moving`.
    pub event: String,
    /// To what: `P-3`, a region, a scope.
    pub subject: String,
    /// `warm/global`, where it is about one.
    pub scope: Option<String>,
    /// When.
    pub at: WallTime,
    /// Whether it asks for something.
    pub urgent: bool,
    /// One sentence; many receivers of chat messages show this one.
    pub text: String,
    /// What may be lost.
    pub loss: Option<String>,
    /// The line to type.
    pub command: Option<String>,
    /// When it stands by itself no longer.
    pub until: Option<WallTime>,
    /// Who writes the scope now: traffic drivers follow it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leads: Option<Lead>,
    /// What the audit came to when this was sent, signed: kept where the cluster cannot reach, it shows
    /// later that nothing before it was touched.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audit: Option<Signed>,
}

impl NoticeSent {
    /// A notice of that cluster.
    pub fn of(notice: &Notice, cluster: &str, cluster_id: ClusterId) -> Self {
        Self {
            id: notice.key.to_string(),
            cluster: cluster.to_owned(),
            cluster_id,
            event: notice.key.event.to_string(),
            subject: notice.key.subject.to_string(),
            scope: notice.scope.as_ref().map(ToString::to_string),
            at: notice.at.wall,
            urgent: notice.urgent,
            text: notice.summary.clone(),
            loss: notice.loss.clone(),
            command: notice.command.clone(),
            until: notice.until,
            leads: notice.leads.clone(),
            audit: None,
        }
    }
}

/// `GET /v1/notify`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NotifyStatus {
    /// How it was read.
    pub at: ReadAt,
    /// The drivers.
    pub drivers: Vec<DriverStatus>,
    /// Who is notified when.
    pub ladder: Vec<EscalationLevel>,
    /// Calls that nobody has taken yet.
    pub due: Vec<CallDue>,
    /// What was notified lately, the newest first.
    pub receipts: Vec<Receipt>,
}

/// A driver and how it did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DriverStatus {
    /// Its name.
    pub name: String,
    /// `webhook`, `alertmanager`, `command`.
    pub way: String,
    /// Where to, without what may be a secret: a host, a program.
    pub to: String,
    /// Its last call, as far as that is remembered.
    pub last: Option<Receipt>,
}

/// A call that is due.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CallDue {
    /// What is to be told.
    pub notice: NoticeKey,
    /// In a sentence.
    pub text: String,
    /// Through which driver.
    pub driver: String,
    /// Since when it happened.
    pub lasting: Millis,
    /// Why nobody took it yet, once it was tried.
    pub failed: Option<String>,
}

/// `POST /v1/notify/test`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NotifyTestRequest {
    /// Only this one.
    #[serde(default)]
    pub driver: Option<String>,
}

/// How a try of one driver went.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DriverTried {
    /// Its name.
    pub driver: String,
    /// `webhook`, `alertmanager`, `command`.
    pub way: String,
    /// How long it took.
    pub took: Millis,
    /// Why it was not taken.
    pub failed: Option<String>,
}
