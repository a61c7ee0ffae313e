//! Polls every node independently, and chooses the view of the cluster that the pages show.

use crate::cache::Reading;
use crate::seen::{SeenStatement, SeenStatements};
use cryptorun_core::model::promotion::{Kind, Promotion};
use cryptorun_core::model::roster::Roster;
use cryptorun_core::model::statement::{ProposalId, Statement};
use cryptorun_core::model::users::{Person, Role};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::{
    Consistency, PromotionStatus, RegionStatus, RosterStatus, RuleStatus, SessionStatus,
    StatementStatus, Status, WhoAmI,
};
use cryptorun_platform::lock;
use cryptorun_view::client::CliClient;
use cryptorun_view::failure::Failure;
use cryptorun_view::signing::differences;
use futures_util::future::{join_all, try_join_all};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout for reading from a node. It allows for a TLS handshake and a quorum read across an ocean.
pub const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// The age at which a node's last response counts as stale. It is longer than one poll of a node without a quorum,
/// because such a poll first waits for `READ_TIMEOUT`.
const STALE_AFTER: Duration = Duration::from_secs(5);
/// To avoid flicker, pages show the first node's response unless it is this much older than another node's.
const PREFERENCE_MARGIN: Duration = Duration::from_millis(1_200);

/// One node's view of the cluster.
pub struct NodeSnapshot {
    /// An API client for the node that this snapshot came from.
    pub client: CliClient,
    pub status: Status,
    pub regions: Vec<RegionStatus>,
    pub sessions: Vec<SessionStatus>,
    pub me: WhoAmI,
    /// The open promotions, oldest first.
    pub promotions: Vec<PromotionStatus>,
    /// The rule changes that await this user's approval, and the user's own.
    pub rules: Vec<RuleStatus>,
    /// The statements of all waiting requests. There are none while signed approvals are off.
    pub statements: Vec<StatementStatus>,
    /// The roster in force. It is read only while a waiting statement would replace it.
    roster: Option<Roster>,
}

impl NodeSnapshot {
    pub fn is_confirmed(&self) -> bool {
        self.status.at.consistency != Consistency::Stale
    }

    /// Returns the open promotion with this id.
    pub fn promotion(&self, request: ProposalId) -> Option<&PromotionStatus> {
        self.promotions.iter().find(|it| ProposalId::Promotion(it.promotion.id) == request)
    }

    pub fn statement(&self, request: ProposalId) -> Option<&StatementStatus> {
        self.statements.iter().find(|it| it.request == request)
    }

    /// Returns the lines that a statement removes from the roster and adds to it. They are computed here, because the
    /// statement's own summary of them is only a node's claim.
    pub fn roster_changes(&self, statement: &Statement) -> Vec<String> {
        let next = Roster::read(statement);
        next.map(|next| differences(self.roster.as_ref(), &next)).unwrap_or_default()
    }

    /// Returns whether the user has `role` for a promotion. The result only decides which buttons to show; the cluster
    /// enforces the roles.
    pub fn has_role(&self, role: Role, promotion: &Promotion) -> bool {
        self.user().has_role(role, Some(&promotion.scope), Some(&promotion.to))
    }

    pub fn user(&self) -> Person {
        Person { grants: self.me.grants.clone() }
    }

    /// Returns the region from which a request takes a scope without the holder's help.
    pub fn lost_region(&self, request: ProposalId) -> Option<RegionName> {
        let Promotion { kind, from, .. } = &self.promotion(request)?.promotion;
        (*kind != Kind::Switchover).then(|| from.clone())
    }
}

/// One endpoint and its last response.
#[derive(Clone)]
pub struct PolledNode {
    pub endpoint: String,
    pub reading: Reading<NodeSnapshot>,
}

impl PolledNode {
    /// Returns the node's view if it is recent.
    pub fn recent_snapshot(&self) -> Option<&NodeSnapshot> {
        let is_current = !self.reading.is_stale() && self.reading.age() < STALE_AFTER;
        self.reading.value.as_deref().filter(|_| is_current)
    }

    fn is_confirmed(&self) -> bool {
        self.recent_snapshot().is_some_and(NodeSnapshot::is_confirmed)
    }
}

/// The state of the connection to the cluster, which determines whether the displayed view is current.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Connection {
    Connecting,
    Confirmed,
    /// At least one node responds, but no node can confirm its view with a quorum.
    NoQuorum,
    Unreachable,
}

/// The latest poll results of all nodes.
#[derive(Clone)]
pub struct PolledCluster {
    pub nodes: Vec<PolledNode>,
}

impl PolledCluster {
    /// Returns the node to display: one whose view a quorum confirmed, or else the one with the highest applied index.
    pub fn displayed_node(&self) -> Option<&PolledNode> {
        let mut confirmed = self.nodes.iter().filter(|node| node.is_confirmed());
        if let Some(newest) = confirmed.clone().map(|node| node.reading.age()).min() {
            return confirmed.find(|node| node.reading.age() <= newest + PREFERENCE_MARGIN);
        }
        let rank = |node: &PolledNode| {
            Some((node.recent_snapshot().is_some(), node.reading.value.as_ref()?.status.at.index))
        };
        self.nodes.iter().filter(|node| rank(node).is_some()).max_by_key(|node| rank(node))
    }

    pub fn snapshot(&self) -> Option<Arc<NodeSnapshot>> {
        self.displayed_node()?.reading.value.clone()
    }

    pub fn connection(&self) -> Connection {
        match self.displayed_node() {
            Some(node) if node.is_confirmed() => Connection::Confirmed,
            Some(node) if node.recent_snapshot().is_some() => Connection::NoQuorum,
            None if self.nodes.iter().any(|node| node.reading.is_pending()) => {
                Connection::Connecting
            }
            _ => Connection::Unreachable,
        }
    }
}

/// Polls the nodes and keeps the latest view of each.
pub struct Monitor {
    connect: Box<dyn Fn(Vec<String>) -> CliClient + Send + Sync>,
    cluster: watch::Sender<PolledCluster>,
    pub seen: Mutex<SeenStatements>,
}

impl Monitor {
    pub fn new(
        endpoints: Vec<String>,
        connect: impl Fn(Vec<String>) -> CliClient + Send + Sync + 'static,
    ) -> Self {
        let nodes = endpoints
            .into_iter()
            .map(|endpoint| PolledNode { endpoint, reading: Reading::pending() });
        Self {
            connect: Box::new(connect),
            seen: Mutex::default(),
            cluster: watch::Sender::new(PolledCluster { nodes: nodes.collect() }),
        }
    }

    pub fn cluster(&self) -> PolledCluster {
        self.cluster.borrow().clone()
    }

    /// Returns an API client that can use every node, and tries the responsive nodes first.
    pub fn client(&self) -> CliClient {
        let mut nodes = self.cluster().nodes;
        nodes.sort_by_cached_key(|node| (!node.is_confirmed(), node.reading.age()));
        (self.connect)(nodes.into_iter().map(|node| node.endpoint).collect())
    }

    /// Waits briefly until the displayed cluster state includes the log entry at `index`.
    pub async fn wait_for(&self, index: u64) {
        let mut cluster = self.cluster.subscribe();
        let includes =
            |it: &PolledCluster| it.snapshot().is_some_and(|it| it.status.at.index >= index);
        let _ = tokio::time::timeout(READ_TIMEOUT, cluster.wait_for(includes)).await;
    }

    pub async fn run(&self) {
        let endpoints = self.cluster().nodes.into_iter().map(|node| node.endpoint);
        join_all(endpoints.enumerate().map(|(index, endpoint)| self.poll(index, endpoint))).await;
    }

    async fn poll(&self, index: usize, endpoint: String) {
        let client = (self.connect)(vec![endpoint]).within(READ_TIMEOUT);
        loop {
            let last = self.cluster.borrow().nodes[index].reading.value.clone();
            let result = read_snapshot(&client, last.as_deref()).await;
            for (snapshot, it) in
                result.iter().flat_map(|it| it.statements.iter().map(move |one| (it, one)))
            {
                let (request, statement) = (it.request, it.statement.clone());
                let lost_region = snapshot.lost_region(request);
                lock(&self.seen).record(SeenStatement { request, statement, lost_region });
            }
            self.cluster.send_modify(|it| it.nodes[index].reading.update(result, POLL_INTERVAL));
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Reads the cluster state from one node. Only the first request, for the status, is confirmed by a quorum. That
/// request brings the node up to date, so the other requests can use the node's local state.
async fn read_snapshot(
    client: &CliClient,
    last: Option<&NodeSnapshot>,
) -> Result<NodeSnapshot, Failure> {
    let status: Status = match client.get("/v1/status").await {
        Err(Failure::Unreachable { .. }) => client.get("/v1/status?consistency=stale").await?,
        confirmed => confirmed?,
    };
    let promotions = status.open.iter().map(|id| async move {
        client.get(&format!("/v1/promotions/{id}?consistency=stale")).await
    });
    let (regions, sessions, me, promotions): (_, _, WhoAmI, _) = tokio::try_join!(
        client.get("/v1/regions?consistency=stale"),
        client.get("/v1/sessions?consistency=stale"),
        client.get("/v1/whoami?consistency=stale"),
        try_join_all(promotions),
    )?;
    let rules = BTreeSet::from_iter(me.rules.iter().chain(&me.requested))
        .into_iter()
        .map(|id| async move { client.get(&format!("/v1/rules/{id}?consistency=stale")).await });
    let (rules, mut statements): (_, Vec<StatementStatus>) =
        tokio::try_join!(try_join_all(rules), client.get("/v1/statements?consistency=stale"))?;
    // A promotion that was opened after the status was read appears with the next poll, together with its evidence.
    statements.retain(|it| match it.request {
        ProposalId::Promotion(id) => status.open.contains(&id),
        ProposalId::Rule(_) => true,
    });
    let next_entry = statements.iter().filter_map(|it| it.statement.parse::<u64>("entry")).max();
    let roster = match (next_entry, last.and_then(|it| it.roster.as_ref())) {
        (None | Some(1), _) => None,
        (Some(next), Some(known)) if known.number + 1 == next => Some(known.clone()),
        _ => client.get::<RosterStatus>("/v1/roster?consistency=stale").await?.current,
    };
    let client = client.clone();
    Ok(NodeSnapshot {
        client,
        status,
        regions,
        sessions,
        me,
        promotions,
        rules,
        statements,
        roster,
    })
}
