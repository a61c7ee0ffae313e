//! Carries out approved changes of the voters while this node leads, in the name of their requester.

use crate::caller::Caller;
use crate::problem::{ApiResult, RequestFailure};
use crate::service::Service;
use cryptorun_core::model::command::{Command, RemoveNode};
use cryptorun_core::model::membership::MemberChange;
use cryptorun_core::model::restore::NodeAddress;
use cryptorun_core::model::users::Actor;
use cryptorun_core::wire::AddMemberRequest;
use std::time::Duration;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl Service {
    pub(crate) async fn carry_out_member_changes(&self) {
        let mut changes = self.log().last_change();
        loop {
            let pending = self.read_machine(|machine, _| {
                let all = machine.pending_node_changes();
                all.map(|(rule, change)| (rule.id, rule.requester.clone(), change))
                    .collect::<Vec<_>>()
            });
            if pending.is_empty() {
                let Ok(()) = changes.changed().await else { return };
                continue;
            }
            for (rule, by, change) in pending {
                if self.require_leader().is_ok()
                    && let Err(error) = self.carry_out(by, change).await
                {
                    tracing::warn!(%rule, %error, "cannot carry out an approved change of the members yet");
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn carry_out(&self, by: Actor, change: MemberChange) -> ApiResult<()> {
        let (caller, members) = (Caller::on_behalf_of(by)?, self.log().members());
        match change {
            MemberChange::Set(NodeAddress { region, node, raft, api }) => {
                let old = members.iter().find(|it| it.member.region == region && it.node != node);
                let (region, replaces) = (region.to_string(), old.map(|it| it.node));
                let request = AddMemberRequest { node, region, raft, api, replaces };
                self.add_member(&caller, request).await.map(drop)
            }
            MemberChange::Remove { node, .. } if node == self.log().node() => {
                let mut others = members.iter().filter(|it| it.voter && it.node != node);
                let next = others.find(|it| it.since_last_response.is_some());
                Ok(self.log().transfer_leader(next.ok_or(RequestFailure::NoLeader)?.node).await?)
            }
            MemberChange::Remove { node, .. } if members.iter().any(|it| it.node == node) => {
                self.remove_member(&caller, node).await.map(drop)
            }
            MemberChange::Remove { region, node } => self
                .submit(&caller, None, Command::RemoveNode(RemoveNode { region, node }))
                .await
                .map(drop),
        }
    }
}
