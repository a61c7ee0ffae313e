//! The leader's maintenance loop: completes interrupted membership changes, moves leadership to the preferred region,
//! and checks that all nodes have the same state.

use crate::api::Api;
use cryptorun_core::controller::leader_preference::PreferenceTracker;
use cryptorun_core::machine::Machine;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Millis;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long joint consensus may last before the leader completes the change itself. A change takes two commits, and a
/// client may still be waiting for the second.
const JOINT_AT_MOST: Millis = Millis::secs(30);
const COMPARE_EVERY: Millis = Millis::secs(30);
/// Number of entries that a node may lag behind and still take over leadership without a pause.
const NEARLY_ALL: u64 = 64;

/// State that is kept while this node remains the leader.
struct Lead {
    watch: PreferenceTracker,
    joint_since: Option<Millis>,
    compared: Millis,
}

/// Runs maintenance forever, acting only while this node is the leader.
pub async fn run(api: Api) {
    let mut lead: Option<Lead> = None;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if !api.log().leadership().borrow().may_propose {
            lead = None;
            continue;
        }
        let now = boot(&api);
        let lead = lead.get_or_insert_with(|| Lead {
            watch: PreferenceTracker::new(now),
            joint_since: None,
            compared: now,
        });
        lead.settle_members(&api, now).await;
        if now.0.saturating_sub(lead.compared.0) >= COMPARE_EVERY.0 {
            lead.compared = now;
            compare(&api).await;
        }
        lead.hand_over(&api, now).await;
    }
}

fn boot(api: &Api) -> Millis {
    Millis(api.parts().platform.clock.boot().0 / 1_000_000)
}

impl Lead {
    async fn settle_members(&mut self, api: &Api, now: Millis) {
        if !api.log().members_joint() {
            self.joint_since = None;
            return;
        }
        let since = *self.joint_since.get_or_insert(now);
        if now.0.saturating_sub(since.0) < JOINT_AT_MOST.0 {
            return;
        }
        match api.log().settle_members().await {
            Ok(true) => tracing::warn!("completed an interrupted membership change"),
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(%error, "cannot complete an interrupted membership change")
            }
        }
    }

    async fn hand_over(&mut self, api: &Api, now: Millis) {
        let in_use = |machine: &Machine, region: &RegionName| !machine.is_cordoned(region);
        let (preferred, drained) = api.read_machine(|machine, _| {
            let preferred = machine.leader_preference().iter();
            let preferred = preferred.filter(|region| in_use(machine, region)).cloned();
            (preferred.collect::<Vec<RegionName>>(), !in_use(machine, api.region()))
        });
        let members = api.log().members();
        let target = *api.log().applied().borrow();
        let well = |region: &RegionName| {
            members.iter().any(|member| {
                member.at.region == *region
                    && member.voter
                    && member.answered.is_some()
                    && api.log().clock().is_peer_right(member.node)
                    && member.matched.is_some_and(|at| at + NEARLY_ALL >= target)
            })
        };
        // A leader in a drained region hands over to any healthy voter if no preferred region is ready.
        let anybody = || {
            let others = members.iter().map(|member| &member.at.region);
            others.filter(|region| *region != api.region()).find(|region| well(region)).cloned()
        };
        let to = match drained {
            true => preferred.iter().find(|region| well(region)).cloned().or_else(anybody),
            false => self.watch.observe(now, api.region(), &preferred, well),
        };
        let Some(to) = to else { return };
        let voter = members.iter().find(|member| member.at.region == to && member.voter);
        let Some(node) = voter.map(|member| member.node) else { return };
        tracing::info!(%to, node, drained, "transferring leadership to the preferred region");
        if let Err(error) = api.log().transfer_leader(node).await {
            tracing::warn!(%error, %to, "leadership transfer failed");
        }
        self.watch = PreferenceTracker::new(now);
    }
}

/// Compares each member's state hash with the leader's. A node that differs has applied other entries or has corrupt
/// state, and cannot be trusted until it is replaced.
async fn compare(api: &Api) {
    let members = api.log().members();
    let level = members.iter().filter(|m| m.answered.is_some()).filter_map(|m| m.matched).min();
    let applied = *api.log().applied().borrow();
    let index = level.unwrap_or(applied).min(applied);
    let Some(own) = api.log().state_hash_at(index) else { return };
    for member in members.iter().filter(|member| member.node != api.log().node()) {
        if api.agrees(member.node, index, own).await == Some(false) {
            api.parts().metrics.state_divergence_total.inc([]);
            tracing::error!(
                node = member.node,
                region = %member.at.region,
                index,
                "a node's state differs from the leader's; replace that node"
            );
        }
    }
}
