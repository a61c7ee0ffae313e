//! Notifications: notices for users, the drivers that deliver them, and escalation when users do not respond.
//!
//! There is no queue. The notices are derived from the state machine ([`crate::machine::notify::due::notices`]),
//! deliveries are stored there as receipts, and [`crate::machine::notify::due::due_deliveries`] returns the difference.
//! A new leader therefore continues where the previous one stopped, and does not resend a notice whose delivery is
//! recorded.
//!
//! Invariants:
//!
//! 1. A delivery that has succeeded is never due again.
//! 2. A later escalation level is notified after its delay, or immediately if delivery to all earlier levels failed.
//! 3. A notice older than [`NOTICE_AGE_MAX`] is not sent, because a page about the past is of no use.

use crate::model::promotion::Kind;
use crate::model::scope::ScopeId;
use crate::types::name::Name;
use crate::types::region::RegionName;
use crate::types::time::{LogTime, Millis, Stamp, WallTime};
use crate::types::token::Token;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The age from which a notice is no longer sent.
pub const NOTICE_AGE_MAX: Millis = Millis::mins(60);
/// A region's isolation becomes critical after this long.
pub const ISOLATION_CRITICAL_AFTER: Millis = Millis::mins(30);
/// How long receipts are kept, after which their notices are too old to be sent again. The receipt of a traffic notice
/// that is still current is kept longer.
pub(crate) const RECEIPT_RETENTION: Millis = Millis::mins(120);

/// Notification settings. Without drivers, no notifications are sent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Notify {
    /// The drivers by name; at most [`Notify::DRIVERS_MAX`].
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, Driver>))]
    pub drivers: BTreeMap<Name, Driver>,
    /// The escalation levels. The first is notified immediately.
    pub ladder: Vec<EscalationLevel>,
}

impl Notify {
    /// The maximum number of drivers. More would not be useful, and each driver stores a receipt for each notice.
    pub const DRIVERS_MAX: usize = 8;
}

/// One escalation level.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct EscalationLevel {
    /// How long after the event this level is notified, if the event still needs action.
    pub after: Millis,
    /// The drivers to notify.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub ring: Vec<Name>,
}

/// A notification target. Credentials stay in files on the nodes and never enter the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Driver {
    /// The delivery method.
    pub way: Way,
    /// A file on each node with the bearer token, or with the key of PagerDuty or Opsgenie.
    pub bearer_file: Option<String>,
    /// For traffic drivers: whether the driver is asked before a move and may refuse it.
    #[serde(default)]
    pub may_refuse: bool,
}

/// A driver's delivery method.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = NotifyWay))]
pub enum Way {
    /// POSTs the notice as JSON. Any 2xx status counts as delivered.
    Webhook {
        /// An `http` or `https` URL.
        url: String,
    },
    /// Sends an alert to Alertmanager's API version 2.
    Alertmanager {
        /// Alertmanager's base URL, without `/api/v2/alerts`.
        url: String,
    },
    /// Runs a program on the leader's host with the notice as JSON on standard input. Exit code 0 counts as
    /// delivered.
    Command {
        /// Program and arguments, the program as an absolute path.
        argv: Vec<String>,
    },
    /// Triggers and resolves alerts through PagerDuty's Events API v2.
    Pagerduty {
        /// The address of `/v2/enqueue`.
        url: String,
    },
    /// Creates and closes alerts through Opsgenie's Alert API.
    Opsgenie {
        /// The address of `/v2/alerts`.
        url: String,
    },
    /// Posts a message to a Slack incoming webhook.
    Slack { url: String },
    /// Posts every minute while the cluster has a leader, to a service that pages when the posts stop. It gets no
    /// notices.
    Heartbeat { url: String },
}

impl Way {
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Webhook { .. } => "webhook",
            Self::Alertmanager { .. } => "alertmanager",
            Self::Command { .. } => "command",
            Self::Pagerduty { .. } => "pagerduty",
            Self::Opsgenie { .. } => "opsgenie",
            Self::Slack { .. } => "slack",
            Self::Heartbeat { .. } => "heartbeat",
        }
    }

    /// Returns the receiver's URL, or `None` for a driver that runs a program.
    pub fn url(&self) -> Option<&String> {
        match self {
            Self::Webhook { url }
            | Self::Alertmanager { url }
            | Self::Pagerduty { url }
            | Self::Opsgenie { url }
            | Self::Heartbeat { url }
            | Self::Slack { url } => Some(url),
            Self::Command { .. } => None,
        }
    }

    pub(crate) fn url_mut(&mut self) -> Option<&mut String> {
        match self {
            Self::Webhook { url }
            | Self::Alertmanager { url }
            | Self::Pagerduty { url }
            | Self::Opsgenie { url }
            | Self::Heartbeat { url }
            | Self::Slack { url } => Some(url),
            Self::Command { .. } => None,
        }
    }

    /// Returns whether the receiver keeps an alert open until it is resolved.
    pub fn keeps_alerts(&self) -> bool {
        matches!(self, Self::Pagerduty { .. } | Self::Opsgenie { .. })
    }

    pub fn is_heartbeat(&self) -> bool {
        matches!(self, Self::Heartbeat { .. })
    }

    /// Returns whether the receiver forgets active alerts unless they are sent again.
    pub fn needs_resend(&self) -> bool {
        matches!(self, Self::Alertmanager { .. })
    }
}

/// The kind of event that a notice reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum NoticeEvent {
    /// A promotion waits for approvals.
    Asked,
    /// A user approved a promotion.
    Approved,
    /// A promotion expires soon.
    Expiring,
    /// A promotion ended.
    Ended,
    /// A region is cut off.
    Isolated,
    /// A region has been cut off for a long time.
    StillIsolated,
    /// A pause has lasted a long time.
    LongPause,
    /// A test notification.
    Test,
    /// One approver started a promotion without the other required approvals (break-glass).
    Alone,
    /// A scope has a new holder. Sent to traffic drivers only.
    Leads,
    /// A scope is about to move. Sent to drivers that may refuse.
    Moving,
    /// A step of a promotion has missed its deadline.
    Overdue,
    /// An incident needs attention now. For a lost region the event is `isolated`.
    Incident,
    /// An incident or a rule change has ended.
    Resolved,
    /// A recovery from lost keys waits, and takes effect unless an approver denies it.
    Recovery,
    /// The roster has a new entry.
    RosterChanged,
    /// A user has changed stored history, as with an import or a revert.
    DataChanged,
    /// A worker that the roster does not list has tried to join.
    UnlistedWorker,
    /// A waiting request has lost signatures.
    SignAgain,
    /// An approver's certificate expires soon.
    RenewalDue,
    /// A user or service has connected with its first TLS key, or with one that the roster lacks.
    UnknownKey,
    /// The target that gets this notice was removed.
    Removed,
}

impl NoticeEvent {
    /// Returns the key that [`Notice::with_own_pager_key`] gives this event.
    pub(crate) fn pager_key(self, subject: impl fmt::Display) -> Name {
        Name::new(format!("{subject}/{self}"))
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Asked => "asked",
            Self::Approved => "approved",
            Self::Expiring => "expiring",
            Self::Ended => "ended",
            Self::Isolated => "isolated",
            Self::StillIsolated => "still_isolated",
            Self::LongPause => "long_pause",
            Self::Test => "test",
            Self::Alone => "alone",
            Self::Leads => "leads",
            Self::Moving => "moving",
            Self::Overdue => "overdue",
            Self::Incident => "incident",
            Self::Resolved => "resolved",
            Self::Recovery => "recovery",
            Self::RosterChanged => "roster_changed",
            Self::DataChanged => "data_changed",
            Self::UnlistedWorker => "unlisted_worker",
            Self::SignAgain => "sign_again",
            Self::RenewalDue => "renewal_due",
            Self::UnknownKey => "unknown_key",
            Self::Removed => "removed",
        }
    }
}

impl fmt::Display for NoticeEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// Identifies a notice, so that a new leader does not send it again.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NoticeKey {
    /// The object of the notice: a promotion such as `P-3`, a region or a scope.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub subject: Name,
    pub event: NoticeEvent,
    pub at: LogTime,
}

impl NoticeKey {
    pub(crate) fn new(subject: impl ToString, event: NoticeEvent, at: LogTime) -> Self {
        Self { subject: Name::new(subject.to_string()), event, at }
    }
}

impl fmt::Display for NoticeKey {
    /// Formats the id that receivers see, such as `P-3/asked/61200`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.subject, self.event, self.at.0)
    }
}

/// Identifies the delivery of one notice through one driver.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CallKey {
    pub notice: NoticeKey,
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub driver: Name,
}

/// The result of a delivery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Receipt {
    /// The notice and the driver.
    pub call: CallKey,
    /// The time of the result.
    pub at: Stamp,
    /// The number of attempts.
    pub tries: u32,
    /// The cause of the last failure; absent after a successful delivery.
    pub failed: Option<String>,
    /// Whether the receiver refused the move.
    pub refused: bool,
}

impl Receipt {
    /// The maximum length of `failed` in bytes. The state machine refuses a longer reason.
    pub const WHY_MAX: usize = 256;

    /// Returns whether no retry is needed, because the notice was delivered or the receiver refused the move.
    pub fn is_final(&self) -> bool {
        self.failed.is_none() || self.refused
    }
}

/// The escalation levels that receive a notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    /// The first level. A later level is used only if all earlier deliveries failed.
    FirstLevel,
    /// Each level in turn, once its delay has passed.
    Escalating,
    /// All levels at once.
    AllLevels,
    /// The levels that escalation reaches within this time.
    Within(Millis),
    /// No escalation level receives the notice. A notice that resolves an alert still goes to the drivers that keep
    /// alerts open.
    NoLevel,
}

/// A notification about one event, before it is delivered through a driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    pub key: NoticeKey,
    /// The time of the event.
    pub at: Stamp,
    /// Whether the notice calls for action, and so pages.
    pub urgent: bool,
    pub scope: Option<ScopeId>,
    /// A one-sentence description of the event.
    pub summary: String,
    /// A description of the possible data loss.
    pub loss: Option<String>,
    /// The command line that the user should run.
    pub command: Option<String>,
    /// The address at which a user can approve with a passkey, if the notice asks for approval.
    pub link: Option<String>,
    /// The time at which the notice expires, or `None` if it lasts as long as its cause.
    pub until: Option<WallTime>,
    /// The scope's writer, if the notice announces a change of writer.
    pub new_writer: Option<Lead>,
    /// The alert that this notice opens, updates or resolves. All notices of one incident share an alert.
    pub alert: Name,
    /// The key of the alert at a pager. A pager notifies no one of an event whose key is open, so each call for a new
    /// action has a key of its own.
    pub pager_key: Name,
    /// Whether this notice resolves `alert` and `pager_key`.
    pub resolves: bool,
    pub(crate) audience: Audience,
}

impl Notice {
    /// Creates a notice for testing the drivers.
    pub fn test(at: Stamp, by: &str) -> Self {
        let key = NoticeKey::new("notify", NoticeEvent::Test, at.log);
        let summary = format!("test notification from {by}; no action is needed");
        let alert = key.to_string();
        Self::new(key, at, summary).with_alert(alert)
    }

    pub(crate) fn new(key: NoticeKey, at: Stamp, summary: String) -> Self {
        Self {
            alert: key.subject.clone(),
            pager_key: key.subject.clone(),
            resolves: false,
            key,
            at,
            urgent: false,
            scope: None,
            summary,
            loss: None,
            command: None,
            link: None,
            until: None,
            new_writer: None,
            audience: Audience::FirstLevel,
        }
    }

    /// Creates a notice that only resolves an alert at the pagers.
    pub(crate) fn pager_resolution(pager_key: impl ToString, at: Stamp, summary: String) -> Self {
        let key = NoticeKey::new(pager_key, NoticeEvent::Resolved, at.log);
        Self { resolves: true, audience: Audience::NoLevel, ..Self::new(key, at, summary) }
    }

    pub(crate) fn with_alert(self, alert: String) -> Self {
        let alert = Name::new(alert);
        Self { pager_key: alert.clone(), alert, ..self }
    }

    /// Makes the notice reach a person even if an earlier alert about its subject is open.
    pub(crate) fn with_own_pager_key(self) -> Self {
        Self { pager_key: self.key.event.pager_key(&self.key.subject), ..self }
    }

    pub(crate) fn urgent(self, audience: Audience) -> Self {
        Self { urgent: true, audience, ..self }
    }
}

/// A notice that is due for delivery through one driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingDelivery {
    pub notice: Notice,
    pub driver: Name,
    /// The cause of the last failed attempt, once a receipt records it.
    pub failed: Option<String>,
}

impl PendingDelivery {
    pub fn key(&self) -> CallKey {
        CallKey { notice: self.notice.key.clone(), driver: self.driver.clone() }
    }
}

/// An optional policy that lowers the approvals needed when approvers do not respond.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct OnSilence {
    /// The delay after the first delivered notification.
    pub after: Millis,
    /// The kinds of promotion that the policy applies to.
    pub kinds: Vec<Kind>,
    /// The number of approvals that suffices after the delay; at least 1.
    pub people: u32,
    /// The largest known loss, in rows, for which the policy applies. The policy never applies to an unknown loss.
    /// Writes after the holder's last report are not counted.
    pub max_loss_rows: u64,
}

/// The writer of a scope, as sent to traffic drivers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Lead {
    pub region: RegionName,
    /// The previous region.
    pub from: Option<RegionName>,
    /// The fencing token. A higher token is newer.
    pub token: Token,
}
