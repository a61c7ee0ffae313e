//! The trade replication link with one other region for one venue. Both ends run the same protocol.

use super::Hot;
use super::gained_ids::{IdDeltas, LastIds};
use super::message::{Message, State};
use super::peer::Peer;
use super::quotes;
use super::recent::RecentTrades;
use crate::ingest::ids::IdSet;
use crate::ingest::model::{Source, VenueId};
use crate::ingest::region_updates::Update;
use crate::storage::codec;
use bytes::Bytes;
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::net::Duplex;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::mpsc;

/// New ids are announced in batches of about two venue socket reads, because each announcement wakes two processes.
const ANNOUNCE_EVERY: Duration = Duration::from_millis(90);
/// Minimum sleep before a due push. In a busy market, new trades wake the link earlier.
const PUSH_STEP: Duration = Duration::from_millis(60);
/// How often to recheck state that rarely changes: network delays, feed health and residency.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A change of the push delay smaller than this does not trigger a new `State` message.
const AFTER_STEP_MS: u32 = 50;
/// Maximum trades per message.
const TRADES_MAX: usize = 2_000;

/// Runs the link until either end closes it.
pub async fn run(hot: &Hot, venue: VenueId, region: &RegionName, duplex: Duplex) {
    let Duplex { tx, rx } = duplex;
    let peer = Mutex::new(Peer::default());
    tokio::select! {
        () = hear(hot, venue, region, rx, &peer) => {}
        () = send_updates(hot, venue, region, &tx, &peer) => {}
    }
}

async fn hear(
    hot: &Hot,
    venue: VenueId,
    region: &RegionName,
    mut rx: mpsc::Receiver<Bytes>,
    peer: &Mutex<Peer>,
) {
    while let Some(bytes) = rx.recv().await {
        match codec::decode(&bytes) {
            Ok(Message::State(state)) => {
                let gone = lock(peer).begin(state, &hot.recent());
                *lock(peer).past() = hot.catch_up_cursor(&gone);
            }
            Ok(Message::Have(gained)) => {
                let gained = lock(peer).gained(gained);
                hot.announced(&gained);
            }
            Ok(Message::Trades(trades)) => hot.told(venue, region, Update::Trades(trades)).await,
            Ok(Message::Complete { source, at_us }) => {
                hot.told(venue, region, Update::Complete { source, at_us }).await;
            }
            Ok(Message::Quotes(quotes)) => hot.take_quotes(region, quotes),
            Err(error) => {
                tracing::warn!(%region, error, "cannot decode a peer's message about trades");
                return;
            }
        }
    }
}

async fn send_updates(
    hot: &Hot,
    venue: VenueId,
    region: &RegionName,
    tx: &mpsc::Sender<Bytes>,
    peer: &Mutex<Peer>,
) {
    let mut changes = hot.changes(venue);
    let (mut own, mut looked) = (Announced::default(), None::<BootTime>);
    let mut quoted = (BootTime::default(), Vec::new());
    loop {
        let now = hot.now();
        let mut out = Vec::new();
        if looked.is_none_or(|at| now - at >= POLL_INTERVAL) {
            looked = Some(now);
            let state = hot.state_for(venue, region);
            out.extend(own.anew(state, hot.recent().first()).map(Message::State));
        }
        let through = *lock(peer).past();
        let (past, rest) = match through {
            Some(through) => hot.pass(through).await.unwrap_or_default(),
            None => (Vec::new(), None),
        };
        let wait = {
            let recent = hot.recent();
            out.extend(own.news(&recent, now).map(Message::Have));
            // Check residency again, because it can change between two polls.
            let mut allowed = BTreeMap::new();
            let mut leaves = |source: &Source| {
                *allowed.entry(source.clone()).or_insert_with(|| hot.shares(source, region))
            };
            let mut peer = lock(peer);
            let mut due = peer.lacking(past);
            if *peer.past() == through {
                *peer.past() = rest; // No new state has reset the cursor meanwhile.
            }
            due.extend(peer.due(&recent, now));
            due.retain(|trade| leaves(&trade.source));
            out.extend(due.chunks(TRADES_MAX).map(|some| Message::Trades(some.to_vec())));
            let complete = peer.complete(&recent).into_iter();
            let complete = complete.filter(|(source, _)| leaves(source));
            out.extend(complete.map(|(source, at_us)| Message::Complete { source, at_us }));
            let push = peer.next_due().map(|at| (at - now).max(PUSH_STEP));
            let announce = own.next_due(&recent).map(|at| at - now);
            match rest {
                Some(_) => Duration::ZERO,
                None => push.into_iter().chain(announce).fold(POLL_INTERVAL, Duration::min),
            }
        };
        let is_deaf = lock(peer).has_no_feed();
        if is_deaf {
            let quotes = hot.quotes_for(venue, region);
            if quoted.1 != quotes || now - quoted.0 >= quotes::AGAIN {
                out.push(Message::Quotes(quotes.clone()));
                quoted = (now, quotes);
            }
        }
        for message in out {
            let bytes = codec::encode(&message);
            hot.sent(region, bytes.len());
            if tx.send(bytes).await.is_err() {
                return;
            }
        }
        tokio::select! {
            change = changes.next(is_deaf) => if change.is_none() { return },
            () = tokio::time::sleep(wait) => {}
        }
    }
}

/// The state and trade ids that have been announced to the peer.
#[derive(Default)]
struct Announced {
    state: Option<State>,
    ends: LastIds,
    /// The offset of the first trade not yet announced.
    next: u64,
    at: BootTime,
}

impl Announced {
    /// Returns the state to send, if the peer's copy is outdated or unannounced trades were evicted from memory.
    fn anew(&mut self, (state, end): (State, u64), first: u64) -> Option<State> {
        let is_same = |known: &State| {
            let sources = |state: &State| -> Vec<Source> {
                state.sources.iter().map(|held| held.source.clone()).collect()
            };
            let (known_ms, now_ms) = (known.after_ms, state.after_ms);
            known_ms.abs_diff(now_ms) < AFTER_STEP_MS
                && (known_ms == 0) == (now_ms == 0)
                && known.first == state.first
                && sources(known) == sources(&state)
        };
        if self.next >= first && self.state.as_ref().is_some_and(is_same) {
            return None;
        }
        self.next = end;
        self.ends = LastIds::of(&state);
        self.state = Some(state.clone());
        Some(state)
    }

    /// Returns the ids received since the last announcement, if an announcement is due.
    fn news(&mut self, recent: &RecentTrades, now: BootTime) -> Option<IdDeltas> {
        if self.next_due(recent).is_none_or(|due| due > now) {
            return None;
        }
        let sources = &self.state.as_ref()?.sources;
        let places: BTreeMap<&Source, u16> =
            sources.iter().map(|held| &held.source).zip(0..).collect();
        let mut gained: BTreeMap<u16, IdSet> = BTreeMap::new();
        for offset in self.next..recent.end() {
            let Some(heard) = recent.get(offset) else { continue };
            if let Some(place) = places.get(&heard.trade.source) {
                gained.entry(*place).or_default().insert(heard.trade.id);
            }
        }
        (self.next, self.at) = (recent.end(), now);
        let news: Vec<_> =
            gained.into_iter().map(|(place, ids)| (place, ids.ranges().collect())).collect();
        (!news.is_empty()).then(|| self.ends.steps(news))
    }

    fn next_due(&self, recent: &RecentTrades) -> Option<BootTime> {
        (self.state.is_some() && self.next < recent.end()).then(|| self.at + ANNOUNCE_EVERY)
    }
}

fn lock(peer: &Mutex<Peer>) -> MutexGuard<'_, Peer> {
    peer.lock().unwrap_or_else(PoisonError::into_inner)
}
