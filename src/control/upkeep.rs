//! The leader's maintenance loop: completes interrupted membership changes, moves leadership to the preferred region,
//! and counts diverged nodes.

use crate::service::Service;
use cryptorun_core::controller::leader_preference::PreferenceTracker;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::node_condition::NodeCondition;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Millis;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long joint consensus may last before the leader completes the change itself. A change takes two commits, and a
/// client may still be waiting for the second.
const JOINT_CONSENSUS_TIMEOUT: Millis = Millis::secs(30);
const STATE_CHECK_INTERVAL: Millis = Millis::secs(30);
/// Number of entries that a node may lag behind and still take over leadership without a pause.
const MAX_TRANSFER_LAG: u64 = 64;

/// State that is kept while this node remains the leader.
struct LeaderState {
    preference: PreferenceTracker,
    joint_consensus_since: Option<Millis>,
    last_state_check: Millis,
}

/// Runs maintenance forever, acting only while this node is the leader.
pub async fn run(service: Service) {
    tokio::select! {
        biased;
        () = maintain(service.clone()) => {}
        () = service.carry_out_member_changes() => {}
    }
}

async fn maintain(service: Service) {
    let mut lead: Option<LeaderState> = None;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if !service.log().leadership().borrow().may_propose {
            lead = None;
            continue;
        }
        let now = Millis(service.boot_time().0 / 1_000_000);
        let lead = lead.get_or_insert_with(|| LeaderState {
            preference: PreferenceTracker::new(now),
            joint_consensus_since: None,
            last_state_check: now,
        });
        lead.finish_stale_membership_change(&service, now).await;
        if now.0.saturating_sub(lead.last_state_check.0) >= STATE_CHECK_INTERVAL.0 {
            lead.last_state_check = now;
            count_diverged_nodes(&service);
        }
        lead.transfer_leadership_if_due(&service, now).await;
    }
}

impl LeaderState {
    async fn finish_stale_membership_change(&mut self, service: &Service, now: Millis) {
        if !service.log().is_joint_consensus() {
            self.joint_consensus_since = None;
            return;
        }
        let since = *self.joint_consensus_since.get_or_insert(now);
        if now.0.saturating_sub(since.0) < JOINT_CONSENSUS_TIMEOUT.0 {
            return;
        }
        match service.log().finish_membership_change().await {
            Ok(true) => tracing::warn!("completed an interrupted membership change"),
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(%error, "cannot complete an interrupted membership change")
            }
        }
    }

    async fn transfer_leadership_if_due(&mut self, service: &Service, now: Millis) {
        let in_use = |machine: &Machine, region: &RegionName| !machine.is_cordoned(region);
        let (preferred, drained) = service.read_machine(|machine, _| {
            let preferred = machine.leader_preference().iter();
            let preferred = preferred.filter(|region| in_use(machine, region)).cloned();
            (preferred.collect::<Vec<RegionName>>(), !in_use(machine, service.region()))
        });
        let members = service.log().members();
        let (target, conditions) =
            (*service.log().applied().borrow(), service.log().node_conditions());
        let is_healthy = |region: &RegionName| {
            members.iter().any(|member| {
                member.member.region == *region
                    && member.voter
                    && member.since_last_response.is_some()
                    && !conditions.contains_key(&member.node)
                    && service.log().clock().is_peer_clock_accurate(member.node)
                    && member.matched_index.is_some_and(|at| at + MAX_TRANSFER_LAG >= target)
            })
        };
        // A leader in a drained region hands over to any healthy voter if no preferred region is ready.
        let others =
            members.iter().map(|it| &it.member.region).filter(|it| *it != service.region());
        let to = match drained {
            true => preferred.iter().chain(others).find(|region| is_healthy(region)).cloned(),
            false => self.preference.observe(now, service.region(), &preferred, is_healthy),
        };
        let Some(to) = to else { return };
        let voter = members.iter().find(|member| member.member.region == to && member.voter);
        let Some(node) = voter.map(|member| member.node) else { return };
        tracing::info!(%to, node, drained, "transferring leadership to the preferred region");
        if let Err(error) = service.log().transfer_leader(node).await {
            tracing::warn!(%error, %to, "leadership transfer failed");
        }
        self.preference = PreferenceTracker::new(now);
    }
}

/// Counts the nodes whose history contradicts the leader's, for the alert on that counter.
fn count_diverged_nodes(service: &Service) {
    let conditions = service.log().node_conditions().into_values();
    for _ in conditions.filter(|it| *it == NodeCondition::Diverged) {
        service.deps().metrics.state_divergence_total.inc([]);
    }
}
