//! Streams lease changes as server-sent events: `GET /v1/leases?watch_from=`.
//!
//! A `state` event has all leases, and comes first if no index is given. A `change` event has one lease. A `progress`
//! event gives the index up to which no change was missed. Every event lists the valid leases. An index that is too old
//! gets status 410, with one `state` event as the body.
//!
//! A node without a quorum would miss changes, so it ends its streams and opens none.

use super::sessions::event_stream;
use super::{ApiCall, HttpState};
use crate::log::wait_applied;
use crate::problem::{ApiResult, RequestFailure};
use crate::routes::route;
use crate::service::Service;
use crate::watch::{LeaseWatch, WatchStart};
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::sse::Event;
use axum::response::{IntoResponse, Response};
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{LeaseEvent, LeaseState};
use cryptorun_platform::clock::BootTime;
use futures_util::StreamExt;
use serde::Deserialize;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// The time between `progress` events until the cluster is initialized and has its own timings.
const DEFAULT_PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const QUORUM_POLL_INTERVAL: Duration = Duration::from_millis(100);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of events buffered for a slow reader. Further changes wait in the [`LeaseWatch`].
const READER_BUFFER_EVENTS: usize = 64;

#[derive(Deserialize)]
struct WatchQuery {
    watch_from: Option<u64>,
}

/// A queued event's name, log index and leases. The remaining validity of the leases is added when the event is sent.
type QueuedEvent = (&'static str, u64, Vec<LeaseState>);

pub(super) async fn watch(State(web): State<HttpState>, call: ApiCall) -> ApiResult<Response> {
    let (WatchQuery { watch_from }, service) = (call.query()?, web.service.clone());
    let opened = service.boot_time();
    if service.partition().partition_mode {
        return Err(RequestFailure::not_ready("this node has no quorum"));
    }
    refresh_clock(&service).await;
    // An index that this node does not reach is from before a restore or an upgrade, where indexes begin anew.
    let is_known = wait_applied(service.log(), watch_from.unwrap_or(0), CATCH_UP_TIMEOUT).await;
    let watch_from = watch_from.filter(|_| is_known);
    let (first, from) = match service.deps().leases.start(watch_from) {
        WatchStart::Gone(index, state) => {
            return gone_response(&lease_event(&service, opened, index, state));
        }
        WatchStart::Fresh(index, state) => (Some(("state", index, state)), index),
        WatchStart::Changes(_) => (None, watch_from.unwrap_or(0)),
    };
    let (tx, rx) = mpsc::channel(READER_BUFFER_EVENTS);
    let task = async move {
        tokio::select! {
            () = follow(&service, from, &tx) => {}
            () = quorum_lost(&service) => {}
            () = keep_clock_fresh(&service) => {}
        }
    };
    web.service.deps().platform.spawn.spawn("lease watcher", Box::pin(task));
    let service = web.service.clone();
    let queued = futures_util::stream::iter(first).chain(ReceiverStream::new(rx));
    let events = queued.map(move |(name, index, leases)| {
        let event = Event::default().event(name).id(index.to_string());
        event.json_data(lease_event(&service, opened, index, leases)).unwrap_or_default()
    });
    Ok(event_stream(web, call.caller, const { route("get", "/v1/leases") }, events))
}

/// Sends the lease changes after log index `from` until the client disconnects.
async fn follow(service: &Service, mut from: u64, tx: &mpsc::Sender<QueuedEvent>) {
    let leases = &service.deps().leases;
    let mut seen = leases.checked_index();
    let every = progress_interval(service);
    let mut progress = tokio::time::interval_at(tokio::time::Instant::now() + every, every);
    progress.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while send_changes(leases, &mut from, tx).await {
        tokio::select! {
            changed = seen.changed() => if changed.is_err() { return },
            _ = progress.tick() => {
                // Read the index first, so that every change up to it is sent before the progress event.
                let index = *seen.borrow_and_update();
                if !send_changes(leases, &mut from, tx).await { return }
                if tx.send(("progress", index.max(from), vec![])).await.is_err() { return }
            }
            () = tx.closed() => return,
        }
    }
}

/// Sends the changes after index `from` and advances it. Returns false if the client has disconnected.
async fn send_changes(leases: &LeaseWatch, from: &mut u64, tx: &mpsc::Sender<QueuedEvent>) -> bool {
    match leases.start(Some(*from)) {
        WatchStart::Changes(changes) => {
            for (index, state) in changes {
                *from = index;
                if tx.send(("change", index, vec![state])).await.is_err() {
                    return false;
                }
            }
            true
        }
        WatchStart::Fresh(index, state) | WatchStart::Gone(index, state) => {
            *from = index;
            tx.send(("state", index, state)).await.is_ok()
        }
    }
}

/// Returns the time between `progress` events: half the lease renewal interval, so that a client learns of a lease's
/// extended validity well before the previous validity ends.
fn progress_interval(service: &Service) -> Duration {
    let every =
        service.read_machine(|machine, _| machine.timing().map(|timing| timing.renew_every));
    every.map_or(DEFAULT_PROGRESS_INTERVAL, |every| every.to_duration() / 2)
}

async fn quorum_lost(service: &Service) {
    while !service.partition().partition_mode {
        tokio::time::sleep(QUORUM_POLL_INTERVAL).await;
    }
}

async fn keep_clock_fresh(service: &Service) {
    loop {
        tokio::time::sleep(progress_interval(service)).await;
        refresh_clock(service).await;
    }
}

async fn refresh_clock(service: &Service) {
    let deps = service.deps();
    deps.leases.clock().refresh(service.log(), &*deps.platform.clock).await;
}

fn lease_event(
    service: &Service,
    opened: BootTime,
    index: u64,
    leases: Vec<LeaseState>,
) -> LeaseEvent {
    let now = service.boot_time();
    let valid = service.deps().leases.clock().valid_leases(service.log(), now);
    LeaseEvent { index, leases, valid, elapsed_ms: Millis::from(now - opened).0 }
}

fn gone_response(event: &LeaseEvent) -> ApiResult<Response> {
    let lease_event = serde_json::to_string(event).map_err(RequestFailure::internal)?;
    let body = format!("event: state\nid: {}\ndata: {lease_event}\n\n", event.index);
    Ok((StatusCode::GONE, [(header::CONTENT_TYPE, "text/event-stream")], body).into_response())
}
