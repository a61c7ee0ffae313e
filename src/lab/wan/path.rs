//! One direction of a link between two regions: its delay, its bandwidth and whether it is cut.

use super::PathSettings;
use crate::protocol::LinkStatus;
use cryptorun_platform::clock::{BootTime, Clock};
use cryptorun_platform::lock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

/// The current delay, bandwidth and cut state of one direction of a link. They change atomically for all of its
/// connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct State {
    delay: Duration,
    /// The bandwidth limit in bytes per second.
    bandwidth: Option<u64>,
    cut: bool,
    healed_at: BootTime,
}

pub struct WanPath {
    pub from: String,
    pub to: String,
    clock: Arc<dyn Clock>,
    state: watch::Sender<State>,
    /// The time at which all queued bytes will have been transmitted. Used only with a bandwidth limit.
    busy_until: Mutex<BootTime>,
    outages: Mutex<Outages>,
    pub bytes: AtomicU64,
    pub held_bytes: AtomicU64,
    pub connections: AtomicU64,
}

#[derive(Default)]
struct Outages {
    count: u64,
    total: Duration,
    since: Option<BootTime>,
}

impl WanPath {
    pub fn new(settings: PathSettings, clock: Arc<dyn Clock>) -> Self {
        let PathSettings { from, to, delay, bandwidth } = settings;
        let healed_at = BootTime::default();
        let state = watch::Sender::new(State { delay, bandwidth, cut: false, healed_at });
        Self {
            from,
            to,
            clock,
            state,
            busy_until: Mutex::default(),
            outages: Mutex::default(),
            bytes: AtomicU64::new(0),
            held_bytes: AtomicU64::new(0),
            connections: AtomicU64::new(0),
        }
    }

    pub fn id(&self) -> String {
        format!("{}>{}", self.from, self.to)
    }

    pub fn now(&self) -> BootTime {
        self.clock.boot()
    }

    pub fn delay(&self) -> Duration {
        self.state.borrow().delay
    }

    pub fn is_cut(&self) -> bool {
        self.state.borrow().cut
    }

    /// Reserves bandwidth for `bytes` sent now, and returns their arrival time.
    pub fn schedule_arrival(&self, bytes: usize) -> BootTime {
        let now = self.now();
        let State { delay, bandwidth, .. } = *self.state.borrow();
        let Some(bandwidth) = bandwidth else { return now + delay };
        let mut wire = lock(&self.busy_until);
        let nanos = bytes as u128 * 1_000_000_000 / u128::from(bandwidth.max(1));
        let sent = (*wire).max(now) + Duration::from_nanos(nanos as u64);
        *wire = sent;
        sent + delay
    }

    /// Waits until the path is not cut, and returns the time at which it last healed.
    pub async fn wait_until_open(&self) -> BootTime {
        let mut state = self.state.subscribe();
        match state.wait_for(|state| !state.cut).await {
            Ok(state) => state.healed_at,
            // Unreachable, because `self` owns the sender.
            Err(_) => BootTime::default(),
        }
    }

    /// Cuts the path. Returns `false` if it was already cut.
    pub fn cut(&self) -> bool {
        let changed = self.state.send_if_modified(|state| !std::mem::replace(&mut state.cut, true));
        if changed {
            let mut outages = lock(&self.outages);
            outages.count += 1;
            outages.since = Some(self.now());
        }
        changed
    }

    /// Heals the path. Returns `false` if it was not cut.
    pub fn heal(&self) -> bool {
        let now = self.now();
        let changed = self.state.send_if_modified(|state| {
            state.healed_at = if state.cut { now } else { state.healed_at };
            std::mem::replace(&mut state.cut, false)
        });
        if changed {
            let mut outages = lock(&self.outages);
            if let Some(since) = outages.since.take() {
                outages.total += now - since;
            }
        }
        changed
    }

    pub fn set_delay(&self, delay: Duration) {
        self.state.send_modify(|state| state.delay = delay);
    }

    pub fn status(&self) -> LinkStatus {
        let State { delay, bandwidth, cut, .. } = *self.state.borrow();
        let outages = lock(&self.outages);
        let current = outages.since.map_or(Duration::ZERO, |since| self.now() - since);
        LinkStatus {
            id: self.id(),
            from: self.from.clone(),
            to: self.to.clone(),
            delay_us: delay.as_micros() as u64,
            bandwidth_bytes_per_second: bandwidth,
            cut,
            cuts: outages.count,
            cut_ms: (outages.total + current).as_millis() as u64,
            bytes: self.bytes.load(Ordering::Relaxed),
            held_bytes: self.held_bytes.load(Ordering::Relaxed),
            connections: self.connections.load(Ordering::Relaxed),
            routes: Vec::new(),
        }
    }
}
