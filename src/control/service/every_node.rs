//! Delivers a notice from every node instead of only from the leader.
//!
//! Test notices need this because any node may become the leader. Commands that redirect traffic need it because each
//! host may have its own load balancer.

use crate::drivers::{DELIVERY_TIMEOUT, DeliveryError, for_driver};
use crate::log::MemberView;
use crate::peer_rpc::{self, PeerReply, PeerRequest};
use crate::service::Service;
use cryptorun_core::model::notify::{NoticeEvent, Way};
use cryptorun_core::types::name::Name;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::NoticeSent;
use futures_util::future::join_all;
use std::time::Duration;

const REMOTE_DELIVERY_TIMEOUT: Duration = DELIVERY_TIMEOUT.saturating_add(Duration::from_secs(1));

/// The result of a delivery on one node.
pub(crate) enum NodeResult {
    Delivered,
    Failed(String),
    /// The node does not respond, or runs a version that cannot deliver a notice on the leader's behalf.
    Unavailable,
}

/// Delivers a notice through a driver. A command that redirects traffic runs on every node that responds. Every other
/// notice is delivered from this node only.
pub(crate) async fn deliver(
    service: &Service,
    driver: &Name,
    notice: &NoticeSent,
) -> Result<(), DeliveryError> {
    let is_command = service.read_machine(|machine, _| {
        machine.driver(driver).is_some_and(|it| matches!(it.way, Way::Command { .. }))
    });
    if !is_command || notice.event != NoticeEvent::Leads.as_str() {
        return deliver_here(service, driver, notice).await;
    }
    // A node that is unavailable now gets the notice when it is next repeated.
    let results = deliver_everywhere(service, driver, notice).await;
    describe_failures(&results, None).map_or(Ok(()), |why| Err(DeliveryError::Failed(why)))
}

pub(crate) async fn deliver_here(
    service: &Service,
    driver: &Name,
    notice: &NoticeSent,
) -> Result<(), DeliveryError> {
    let found = service.read_machine(|machine, _| {
        let config = &machine.cluster()?.config;
        Some((machine.driver(driver)?.clone(), for_driver(notice, driver, &config.notify)))
    });
    let (driver, notice) =
        found.ok_or_else(|| "the driver is not configured any more".to_owned())?;
    service.deps().notification_sender.send(&driver, &notice).await
}

/// Delivers a notice from all Raft members at once. Only the leader may ask other nodes to deliver a notice.
pub(crate) async fn deliver_everywhere(
    service: &Service,
    driver: &Name,
    notice: &NoticeSent,
) -> Vec<(RegionName, NodeResult)> {
    let request = PeerRequest::Deliver { driver: driver.clone(), notice: Box::new(notice.clone()) };
    let ask = async |member: MemberView| {
        let reply = match member.since_last_response {
            Some(_) => peer_rpc::ask(service.log(), member.node, &request, REMOTE_DELIVERY_TIMEOUT)
                .await
                .ok(),
            None => None,
        };
        let result = match reply {
            Some(PeerReply::Delivered { failed: None }) => NodeResult::Delivered,
            Some(PeerReply::Delivered { failed: Some(why) }) => NodeResult::Failed(why),
            _ => NodeResult::Unavailable,
        };
        (member.member.region, result)
    };
    let others = service.log().members().into_iter().filter(|it| it.node != service.log().node());
    let (own, others) =
        tokio::join!(deliver_here(service, driver, notice), join_all(others.map(ask)));
    let own =
        own.map_or_else(|why| NodeResult::Failed(why.to_string()), |()| NodeResult::Delivered);
    [(service.region().clone(), own)].into_iter().chain(others).collect()
}

/// Describes the failed deliveries by region, or gives a single cause if all deliveries failed in the same way. An
/// unavailable node counts as a failure only if `unavailable` is set, which is then used as the cause.
pub(crate) fn describe_failures(
    results: &[(RegionName, NodeResult)],
    unavailable: Option<&str>,
) -> Option<String> {
    let failed = results.iter().filter_map(|(region, result)| match result {
        NodeResult::Delivered => None,
        NodeResult::Failed(why) => Some((region, why.as_str())),
        NodeResult::Unavailable => Some((region, unavailable?)),
    });
    let failed: Vec<(&RegionName, &str)> = failed.collect();
    let (_, first) = *failed.first()?;
    if failed.len() == results.len() && failed.iter().all(|(_, why)| *why == first) {
        return Some(first.to_owned());
    }
    let lines: Vec<_> = failed.iter().map(|(region, why)| format!("{region}: {why}")).collect();
    Some(lines.join("; "))
}
