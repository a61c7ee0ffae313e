//! Times the effects on every node, and records the start and the end of incidents while this node leads.

use crate::grace::GracePeriod;
use crate::log::Proposal;
use crate::service::Service;
use cryptorun_core::controller::incident::{
    LocalView, Recoveries, ended_incidents, incidents, open_incident_commands, recovering_incidents,
};
use cryptorun_core::machine::Machine;
use cryptorun_core::machine::diagnose::diagnose;
use cryptorun_core::model::notify::{NoticeEvent, PendingDelivery};
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::time::Millis;
use cryptorun_platform::lock;
use std::time::Duration;

const OBSERVATION_INTERVAL: Duration = Duration::from_secs(1);

/// Advances the effects' timers forever. Time in which this node has no quorum or is suspended does not count.
pub(super) async fn time_effects(service: &Service) {
    loop {
        tokio::time::sleep(OBSERVATION_INTERVAL).await;
        if service.log().quorum_lost_for().is_none() {
            let LocalView { wall, timers, .. } = service.local_view();
            let elapsed = OBSERVATION_INTERVAL.into();
            let timers = service.read_machine(|machine, _| timers.advanced(machine, wall, elapsed));
            *lock(&service.state.effect_timers) = timers;
        }
    }
}

/// Removes the deliveries that must wait because of the state of an incident.
pub(super) fn retain_timely(due: &mut Vec<PendingDelivery>, machine: &Machine, local: &LocalView) {
    if due.is_empty() {
        return;
    }
    let diagnoses = diagnose(machine);
    let are_recorded =
        open_incident_commands(machine, &incidents(machine, &diagnoses, local)).is_empty();
    let recovering = recovering_incidents(machine, &diagnoses, local);
    due.retain(|call| match call.notice.key.event {
        // These notices may belong to an incident, so they wait until a newly confirmed one is in the log.
        NoticeEvent::Asked | NoticeEvent::Overdue | NoticeEvent::Isolated => are_recorded,
        // A page that was delayed, or escalates, wakes no one unless the effects return.
        NoticeEvent::Incident => {
            recovering.iter().all(|it| it.opening.subject != call.notice.key.subject)
        }
        _ => true,
    });
}

pub(super) struct IncidentTracker<'a> {
    grace: GracePeriod<'a>,
    recoveries: Recoveries,
}

impl<'a> IncidentTracker<'a> {
    /// Creates the tracker of a leadership that has just begun.
    pub fn new(grace: GracePeriod<'a>) -> Self {
        Self { grace, recoveries: Recoveries::default() }
    }

    /// Proposes to open new incidents and to close ended ones. A failed proposal is repeated by the next call.
    pub async fn update(&mut self, service: &Service) {
        let (local, now) = (service.local_view(), service.boot_time());
        let (mut commands, gone) = service.read_machine(|machine, _| {
            let diagnoses = diagnose(machine);
            let found = incidents(machine, &diagnoses, &local);
            let gone = ended_incidents(machine, &diagnoses, &local);
            let mut commands = open_incident_commands(machine, &found);
            commands.retain(|command| !self.grace.delays(machine, command));
            (commands, gone)
        });
        commands.extend(self.recoveries.close_commands(gone, Millis(now.0 / 1_000_000)));
        for command in commands {
            if let Err(error) =
                service.log().propose(Proposal::new(Actor::Controller, command)).await
            {
                tracing::warn!(%error, "cannot record an incident");
            }
        }
    }
}
