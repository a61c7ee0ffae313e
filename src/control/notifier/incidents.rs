//! Observes the effects on every node, and records the start and the end of incidents while this node leads.

use crate::grace::GracePeriod;
use crate::log::Proposal;
use crate::service::Service;
use cryptorun_core::controller::incident::{Assessment, LocalView, Phase, assess};
use cryptorun_core::machine::Machine;
use cryptorun_core::machine::diagnose::diagnose;
use cryptorun_core::model::command::Command;
use cryptorun_core::model::notify::{NoticeEvent, PendingDelivery};
use cryptorun_core::model::users::Actor;
use cryptorun_platform::lock;
use std::time::Duration;

const OBSERVATION_INTERVAL: Duration = Duration::from_secs(1);

/// Observes forever. Time in which this node has no quorum or is suspended does not count.
pub(super) async fn observe(service: &Service) {
    loop {
        tokio::time::sleep(OBSERVATION_INTERVAL).await;
        if service.log().quorum_lost_for().is_none() {
            let local = service.local_view();
            let tracker =
                service.read_machine(|it, _| local.observed(it, OBSERVATION_INTERVAL.into()));
            *lock(&service.state.incident_tracker) = tracker;
        }
    }
}

/// Proposes to open new incidents and to close ended ones. A failed proposal is repeated by the next call.
pub(super) async fn record(service: &Service, grace: GracePeriod<'_>) {
    let local = service.local_view();
    let commands = service.read_machine(|machine, _| {
        let mut commands = assess(machine, &diagnose(machine), &local).commands;
        commands.retain(|it| !grace.delays(machine, it));
        commands
    });
    for command in commands {
        if let Err(error) = service.log().propose(Proposal::new(Actor::Controller, command)).await {
            tracing::warn!(%error, "cannot record an incident");
        }
    }
}

/// Removes the deliveries that must wait because of the state of an incident.
pub(super) fn retain_timely(due: &mut Vec<PendingDelivery>, machine: &Machine, local: &LocalView) {
    if due.is_empty() {
        return;
    }
    let Assessment { phases, commands } = assess(machine, &diagnose(machine), local);
    let are_recorded = !commands.iter().any(|it| matches!(it, Command::OpenIncident(_)));
    due.retain(|call| match call.notice.key.event {
        // These notices may belong to an incident, so they wait until a newly confirmed one is in the log.
        NoticeEvent::Asked | NoticeEvent::Overdue | NoticeEvent::Isolated => are_recorded,
        NoticeEvent::Incident => {
            phases.iter().all(|(of, it)| *it == Phase::Paged || of.key() != call.notice.key.subject)
        }
        _ => true,
    });
}
