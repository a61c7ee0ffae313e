//! The `doctor` checks that query a running cluster.

use super::{Finding, FindingBuilder};
use crate::commands::cluster::{certs, nodes};
use crate::{Context, Failure};
use cryptorun_core::model::config::market::VENUES;
use cryptorun_core::wire::{
    HotFeed, HotFeedState, NodeSeen, NodeStatus, RegionStatus, SessionStatus, Status, WhoAmI,
};
use cryptorun_platform::clock::{Clock, SystemClock};
use cryptorun_view::client::CliClient;
use cryptorun_view::render::status::problems;
use futures_util::future::join_all;

const CHECK_SERVICE_HINT: &str =
    "check the service and the firewall; on that host run: sudo cryptorun doctor";

pub(super) async fn check(context: &Context) -> Vec<Finding> {
    let client = &context.client;
    let endpoints =
        join_all(client.endpoints().iter().map(|endpoint| check_endpoint(client.at(endpoint))))
            .await;
    let mut findings = endpoints.concat();
    let cluster = FindingBuilder::new("cluster", "status");
    match client.get::<NodeStatus>("/v1/cluster/node").await {
        Err(Failure::Unreachable { .. }) if findings.iter().all(|it| it.fix.is_some()) => {
            return findings;
        }
        Ok(node) if node.cluster.is_some() => {}
        _ if client.get::<Status>("/v1/status").await.is_ok() => {}
        Err(failure @ Failure::Refused(_)) => {
            let fix = "ask an admin for the reader role, or run: cryptorun cluster init";
            findings.push(cluster.fail(describe_cause(&failure), fix));
            return findings;
        }
        _ => {
            let fix = "run: cryptorun cluster init --config FILE";
            findings.push(cluster.fail("the cluster is not initialized", fix));
            return findings;
        }
    }
    if let Err(failure) = check_processes(context, &mut findings).await {
        findings.push(
            cluster.fail(
                describe_cause(&failure),
                "see one node's own view: cryptorun status --local",
            ),
        );
    }
    findings
}

async fn check_endpoint(node: CliClient) -> Vec<Finding> {
    let (address, sent) = (node.endpoints().concat(), SystemClock.wall());
    let endpoint = FindingBuilder::new("endpoint", &address);
    match node.get::<WhoAmI>("/v1/whoami?consistency=stale").await {
        Ok(me) => {
            let clock = FindingBuilder::new("clock", &address);
            let clock =
                me.wall.map(|wall| clock.check_clock_offset(wall, (sent, SystemClock.wall())));
            [endpoint.ok("accepts your certificate")].into_iter().chain(clock).collect()
        }
        Err(failure) => vec![endpoint.fail(describe_cause(&failure), CHECK_SERVICE_HINT)],
    }
}

async fn check_processes(context: &Context, findings: &mut Vec<Finding>) -> Result<(), Failure> {
    let client = &context.client;
    for node in client.get::<Vec<NodeSeen>>("/v1/cluster/nodes").await? {
        findings.push(check_node(&node));
        let probe = FindingBuilder::new("notify", format!("node {} in {}", node.node, node.region));
        let fix = "give that node's user the file or program; then run: cryptorun notify test";
        let unusable = node.standing.iter().flat_map(|it| &it.unusable_drivers);
        findings.extend(unusable.map(|cause| probe.fail(cause, fix)));
    }
    let sessions: Vec<SessionStatus> = client.get("/v1/sessions").await?;
    for RegionStatus { region, .. } in client.get::<Vec<RegionStatus>>("/v1/regions").await? {
        let own: Vec<_> = sessions.iter().filter(|it| it.region == region && !it.barred).collect();
        if own.is_empty() {
            let probe = FindingBuilder::new("worker", &region);
            findings.push(probe.fail("no worker has a session", CHECK_SERVICE_HINT));
        }
        for session in own {
            let probe =
                FindingBuilder::new("worker", format!("{} in {region}", session.session.worker));
            match client.at(&session.addresses.api).get::<Vec<HotFeed>>("/v1/hot/feeds").await {
                Ok(feeds) => {
                    findings.push(probe.ok(format!("serves {} scopes", session.scopes.len())));
                    findings.extend(feeds.iter().flat_map(check_feed));
                }
                Err(failure) => {
                    findings.push(probe.fail(describe_cause(&failure), CHECK_SERVICE_HINT))
                }
            }
        }
    }
    let (probe, issues) =
        (FindingBuilder::new("certificate", "all processes"), certs::findings(context).await?);
    findings.extend(issues.is_empty().then(|| probe.ok("trust each other")));
    findings.extend(issues.iter().map(|line| probe.warn(line, "see: cryptorun cluster certs")));

    let (probe, status) =
        (FindingBuilder::new("cluster", "status"), client.get::<Status>("/v1/status").await?);
    let issues = problems(&status);
    findings.push(match issues.is_empty() {
        true => probe.ok("all scopes are held and within their targets"),
        false => probe.fail(
            issues.join("; "),
            status.todo.first().map_or("see: cryptorun slo", String::as_str),
        ),
    });
    let open = status.todo.iter().skip(usize::from(!issues.is_empty()));
    findings.extend(open.map(|line| probe.warn(line, "see: cryptorun status")));
    super::approvals::check(&sessions, context, findings).await
}

fn check_node(node: &NodeSeen) -> Finding {
    let probe = FindingBuilder::new("node", format!("{} in {}", node.node, node.region));
    if let Some(problem) = node.standing.as_ref().and_then(nodes::describe_condition) {
        return probe.fail(problem, "see the next step: cryptorun status");
    }
    match (node.standing.as_ref().map(|it| it.no_space.as_ref()), node.agrees) {
        (None, _) => {
            probe.fail(node.cause.as_deref().unwrap_or("does not respond"), CHECK_SERVICE_HINT)
        }
        (Some(Some(why)), _) => {
            probe.fail(format!("its disk is full: {why}"), "free space in its data folder")
        }
        (_, Some(false)) => probe
            .fail("its state differs from the others'", "follow docs/runbooks/diverged-nodes.md"),
        _ => probe.ok("is a member and has disk space"),
    }
}

fn check_feed(feed: &HotFeed) -> Vec<Finding> {
    let probe = FindingBuilder::new("venue", format!("{} from {}", feed.venue, feed.region));
    let why = feed.why.as_deref().unwrap_or("disabled there, or still connecting");
    let state = match feed.state {
        HotFeedState::Live => probe.ok(format!("live, {} pairs", feed.pairs)),
        // The scan works without a funding venue, and some refuse whole regions.
        HotFeedState::Down if !VENUES.contains(&feed.venue.as_str()) => probe
            .warn(why, "allow outbound HTTPS from that host, or set the venue's `enabled: false`"),
        HotFeedState::Down => probe
            .fail(why, "allow outbound HTTPS from that host, or set HTTPS_PROXY for its worker"),
        HotFeedState::Maintenance | HotFeedState::NotConnected => {
            probe.warn(why, "see: cryptorun hot feeds")
        }
    };
    let fix = "check the symbol: cryptorun hot pairs";
    let pairs =
        feed.set_aside.iter().map(|it| probe.warn(format!("{}: {}", it.symbol, it.reason), fix));
    [state].into_iter().chain(pairs).collect()
}

fn describe_cause(failure: &Failure) -> String {
    match failure {
        Failure::Unreachable { tried, .. } => {
            tried.last().map_or(failure.to_string(), |it| it.cause.clone())
        }
        other => other.to_string(),
    }
}
