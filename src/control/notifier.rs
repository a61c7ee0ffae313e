//! Delivers due notifications and traffic updates through their drivers while this node is the leader.
//!
//! Invariants:
//!  1. After a successful delivery, this node records a receipt in the log and does not send the notice again. A new
//!     leader resends it, with the same id, only if the receipt was not committed.
//!  2. A failed delivery is retried with exponential backoff, from [`INITIAL_BACKOFF`] to [`MAX_BACKOFF`].
//!  3. Up to [`MAX_CONCURRENT_DELIVERIES`] deliveries run at once, so a slow driver does not delay the others.

mod incidents;
mod no_quorum;
mod reminder;

use crate::drivers::DeliveryError;
use crate::grace::GracePeriod;
use crate::log::{Proposal, read_machine};
use crate::service::{Service, every_node};
use cryptorun_core::machine::notify::due::due_deliveries;
use cryptorun_core::model::command::{Command, NotificationResult};
use cryptorun_core::model::notify::{CallKey, PendingDelivery};
use cryptorun_core::model::users::Actor;
use cryptorun_core::wire::NoticeSent;
use cryptorun_platform::backoff::exponential_delay;
use cryptorun_platform::boxed;
use cryptorun_platform::clock::BootTime;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How often to check for due notifications. Polling is needed because an escalation becomes due with time, without any
/// new log entry.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const MAX_CONCURRENT_DELIVERIES: usize = 8;
const INITIAL_BACKOFF: Duration = Duration::from_secs(5);
const MAX_BACKOFF: Duration = Duration::from_secs(60);

/// Sends notifications while this node is the leader or has no quorum, until the log stops.
#[boxed]
pub async fn run(service: Service) {
    tokio::select! {
        biased;
        () = while_leading(&service) => {}
        () = no_quorum::run(&service) => {}
        () = incidents::observe(&service) => {}
    }
}

async fn while_leading(service: &Service) {
    let mut leadership = service.log().leadership();
    loop {
        if leadership.wait_for(|now| now.may_propose).await.is_err() {
            return;
        }
        // Losing leadership drops the pending deliveries. The next leader retries every delivery that the log does not
        // record as successful.
        tokio::select! {
            () = async { tokio::join!(deliver_due_notices(service), reminder::remind(service)); } => {}
            changed = leadership.wait_for(|now| !now.may_propose) => {
                if changed.is_err() {
                    return;
                }
            }
        }
    }
}

/// The retry state of one delivery, kept while this node is the leader.
#[derive(Clone, Copy, Default)]
struct DeliveryState {
    tries: u32,
    /// Whether the delivery succeeded. The log entry that records the success may not be committed yet.
    delivered: bool,
    not_before: BootTime,
}

async fn deliver_due_notices(service: &Service) {
    let grace = GracePeriod::begin(service.log(), &service.state.vacancy_timers);
    let mut tried: BTreeMap<CallKey, DeliveryState> = BTreeMap::new();
    let mut busy: BTreeSet<CallKey> = BTreeSet::new();
    let mut in_flight = FuturesUnordered::new();
    let mut last_change = service.log().last_change();
    loop {
        // Record incidents first, so that an approval request caused by an incident does not page the operators a
        // second time.
        incidents::record(service, grace).await;
        last_change.mark_unchanged();
        let now = service.boot_time();
        let local = service.local_view();
        let due = read_machine(service.log(), |machine, _| {
            let mut due = due_deliveries(machine);
            tried.retain(|key, _| due.iter().any(|call| call.key() == *key));
            incidents::retain_timely(&mut due, machine, &local);
            due
        });
        for call in due {
            let before = tried.get(&call.key()).copied().unwrap_or_default();
            if busy.len() < MAX_CONCURRENT_DELIVERIES
                && now >= before.not_before
                && busy.insert(call.key())
            {
                in_flight.push(attempt_delivery(service, call, before));
            }
        }
        tokio::select! {
            Some((key, after)) = in_flight.next() => {
                busy.remove(&key);
                tried.insert(key, after);
            }
            // Wake immediately on a state change: clients use the old region until traffic is redirected.
            Ok(()) = last_change.changed() => {}
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}

/// Makes one delivery attempt and proposes a log entry with the result. Returns the new retry state.
async fn attempt_delivery(
    service: &Service,
    call: PendingDelivery,
    before: DeliveryState,
) -> (CallKey, DeliveryState) {
    let key = call.key();
    let tries = if before.delivered { before.tries } else { before.tries + 1 };
    let delivery = if before.delivered { Ok(()) } else { send(service, &call).await };
    if let Err(why) = &delivery {
        tracing::warn!(notice = %key.notice, driver = %key.driver, %why, "notification failed");
    }
    let refused = matches!(delivery, Err(DeliveryError::Refused(_)));
    let why = delivery.as_ref().err().map(ToString::to_string);
    let result = NotificationResult {
        refused,
        ..NotificationResult::new(key.clone(), tries, why.as_deref())
    };
    // Record every success and refusal, but record a repeated failure only when its cause changes.
    if delivery.is_ok() || refused || call.failed != result.failed {
        let command = Command::NotificationResult(result);
        match service.log().propose(Proposal::new(Actor::Controller, command)).await {
            Ok(committed) => {
                if let Err(refusal) = committed.answer {
                    tracing::warn!(notice = %key.notice, %refusal, "delivery receipt refused");
                }
            }
            Err(error) => {
                tracing::warn!(notice = %key.notice, %error, "cannot record a delivery receipt")
            }
        }
    }
    let now = service.boot_time();
    let wait = match delivery {
        Ok(()) => POLL_INTERVAL,
        Err(_) => exponential_delay(INITIAL_BACKOFF, tries.saturating_sub(1), MAX_BACKOFF),
    };
    (key, DeliveryState { tries, delivered: delivery.is_ok(), not_before: now + wait })
}

/// Sends a notice through its driver, with a signed audit checkpoint attached.
async fn send(service: &Service, call: &PendingDelivery) -> Result<(), DeliveryError> {
    let notice = read_machine(service.log(), |machine, _| {
        Some(NoticeSent::of(&call.notice, machine.cluster()?))
    });
    let notice = notice.ok_or_else(|| "the cluster is not initialized".to_owned())?;
    every_node::deliver(
        service,
        &call.driver,
        &NoticeSent { audit: service.checkpoint(), ..notice },
    )
    .await
}
