//! The state of the approval page, and the meaning of a link.
//!
//! The cluster is polled in the background, so the number of visitors does not change the load on it.

use super::relay::RelayLimit;
use super::{SERVICE_HINT, cannot_serve};
use crate::monitor::{Connection, Monitor, NodeSnapshot};
use crate::seen::SeenStatement;
use crate::sources::promotions::PromotionSource;
use cryptorun_core::model::roster::Roster;
use cryptorun_core::model::statement::ProposalId;
use cryptorun_core::model::users::{OperatorId, Role};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::{StatementStatus, WhoAmI};
use cryptorun_platform::lock;
use cryptorun_view::client::CliClient;
use cryptorun_view::failure::Failure;
use cryptorun_view::signing::fetch_roster;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use subtle::ConstantTimeEq;
use tokio::time::Instant;

const ROSTER_POLL_INTERVAL: Duration = Duration::from_secs(30);
/// The minimum time between two reads of the roster, which a visitor can cause.
const ROSTER_AGE_MIN: Duration = Duration::from_secs(1);
/// How long, and for how many approvals, a link shows the outcome.
const RECEIPT_LIFETIME: Duration = Duration::from_secs(3600);
const RECEIPTS_MAX: usize = 256;

pub struct ApprovalSite {
    pub monitor: Monitor,
    pub promotions: PromotionSource,
    pub(super) relay_limit: RelayLimit,
    client: CliClient,
    roster: Mutex<Arc<Roster>>,
    /// Held during a read, so that concurrent visitors share it.
    roster_read_at: tokio::sync::Mutex<Instant>,
    receipts: Mutex<VecDeque<Receipt>>,
}

/// The record of an approval that the cluster accepted from this page.
#[derive(Clone)]
pub struct Receipt {
    pub request: ProposalId,
    pub user: OperatorId,
    nonce: String,
    lost_region: Option<RegionName>,
    at: Instant,
}

/// The requests that a link gives access to.
pub struct Linked<'a> {
    /// The link's own request and, if that is a failover, the other failovers from the same region.
    pub waiting: Vec<&'a StatementStatus>,
    /// The approvals of the same requests that were made on this page.
    pub receipts: Vec<Receipt>,
}

impl ApprovalSite {
    /// Checks with the cluster that the certificate has no power, and that the roster names an approval page.
    pub async fn connect(monitor: Monitor, client: CliClient) -> Result<Self, Failure> {
        let me: WhoAmI = client.get("/v1/whoami?consistency=stale").await?;
        if let Some(role) = excess_role(&me) {
            let cause = format_args!("{} has the role {role}, and may only be a reader", me.spiffe);
            return Err(cannot_serve(cause, SERVICE_HINT));
        }
        if me.grants.is_empty() {
            return Err(cannot_serve(format_args!("{} has no role", me.spiffe), SERVICE_HINT));
        }
        let roster = fetch_roster(&client).await?.current.ok_or_else(|| {
            cannot_serve("signed approvals are off", "turn them on with: cryptorun roster enable")
        })?;
        if roster.settings.approval_page.is_none() {
            return Err(cannot_serve(
                "the roster does not name its address",
                "request it with: cryptorun roster set --approval-page https://HOST",
            ));
        }
        Ok(Self {
            monitor,
            promotions: PromotionSource::default(),
            relay_limit: RelayLimit::default(),
            client,
            roster: Mutex::new(Arc::new(roster)),
            roster_read_at: Instant::now().into(),
            receipts: Mutex::default(),
        })
    }

    pub async fn poll(&self) {
        let roster = async {
            loop {
                tokio::time::sleep(ROSTER_POLL_INTERVAL).await;
                self.refresh_roster().await;
            }
        };
        tokio::join!(self.monitor.run(), roster);
    }

    pub fn roster(&self) -> Arc<Roster> {
        Arc::clone(&lock(&self.roster))
    }

    /// Reads the roster again, unless it has just been read. A failed read keeps the known roster, which is safe because
    /// the cluster verifies each signature against its own.
    pub async fn refresh_roster(&self) {
        let mut read_at = self.roster_read_at.lock().await;
        if read_at.elapsed() < ROSTER_AGE_MIN {
            return;
        }
        // Set before the read as well, because a visitor who disconnects cancels it.
        *read_at = Instant::now();
        if let Ok(Some(roster)) = fetch_roster(&self.client).await.map(|it| it.current) {
            *lock(&self.roster) = Arc::new(roster);
        }
        *read_at = Instant::now();
    }

    /// Returns the page's origin as browsers write it, or `None` if the roster no longer names one.
    pub fn origin(&self) -> Option<String> {
        let page = self.roster().settings.approval_page.clone()?;
        let default_port = if page.starts_with("https:") { ":443" } else { ":80" };
        Some(page.strip_suffix(default_port).unwrap_or(&page).to_owned())
    }

    /// Returns the cluster's state if a quorum has confirmed it, and this service is still only a reader.
    pub fn snapshot(&self) -> Result<Arc<NodeSnapshot>, &'static str> {
        let cluster = self.monitor.cluster();
        match cluster.snapshot().filter(|_| cluster.connection() == Connection::Confirmed) {
            None => Err("This page cannot reach a quorum of the cluster's nodes."),
            Some(it) if excess_role(&it.me).is_some() => {
                Err("This page is off, because its certificate has a role above reader.")
            }
            Some(snapshot) => Ok(snapshot),
        }
    }

    /// Returns `None` if the nonce leads to neither a waiting request nor a recent approval on this page. The link of a
    /// failover that has ended still leads to the others of its region.
    pub fn resolve<'a>(&self, snapshot: &'a NodeSnapshot, nonce: &str) -> Option<Linked<'a>> {
        let mut receipts = lock(&self.receipts);
        receipts.retain(|it| it.at.elapsed() < RECEIPT_LIFETIME);
        let (request, region) = match waiting_statement(snapshot, nonce) {
            Some(it) => (it.request, snapshot.lost_region(it.request)),
            None => match receipts.iter().find(|it| is_same(&it.nonce, nonce)) {
                Some(receipt) => (receipt.request, receipt.lost_region.clone()),
                None => {
                    let has_nonce = |it: &SeenStatement| {
                        it.statement.get("nonce").is_some_and(|it| is_same(it, nonce))
                    };
                    let ended = lock(&self.monitor.seen).find(has_nonce)?;
                    (ended.request, Some(ended.lost_region?))
                }
            },
        };
        let is_linked = |other: ProposalId, its_region: &Option<RegionName>| {
            other == request || (region.is_some() && *its_region == region)
        };
        let waiting = snapshot.statements.iter();
        let receipts = receipts.iter().filter(|it| is_linked(it.request, &it.lost_region));
        Some(Linked {
            waiting: waiting
                .filter(|it| is_linked(it.request, &snapshot.lost_region(it.request)))
                .collect(),
            receipts: receipts.cloned().collect(),
        })
        .filter(|it| !it.waiting.is_empty() || !it.receipts.is_empty())
    }

    pub(super) fn record_approval(
        &self,
        snapshot: &NodeSnapshot,
        request: ProposalId,
        nonce: &str,
        user: OperatorId,
    ) {
        let mut receipts = lock(&self.receipts);
        if receipts.len() >= RECEIPTS_MAX {
            receipts.pop_front();
        }
        let (nonce, lost_region) = (nonce.to_owned(), snapshot.lost_region(request));
        receipts.push_back(Receipt { request, user, nonce, lost_region, at: Instant::now() });
    }
}

/// Returns the waiting request whose statement has this nonce.
pub fn waiting_statement<'a>(
    snapshot: &'a NodeSnapshot,
    nonce: &str,
) -> Option<&'a StatementStatus> {
    let mut statements = snapshot.statements.iter();
    statements.find(|it| it.statement.get("nonce").is_some_and(|own| is_same(own, nonce)))
}

fn is_same(nonce: &str, given: &str) -> bool {
    nonce.as_bytes().ct_eq(given.as_bytes()).into()
}

fn excess_role(me: &WhoAmI) -> Option<Role> {
    me.grants.iter().map(|grant| grant.role).find(|role| *role != Role::Reader)
}
